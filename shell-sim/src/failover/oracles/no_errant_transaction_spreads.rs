//! Guarantee 3: neither the store nor a new source has a transaction that the primary did not have.

use kingbus_binlog::gtid::Gtid;

use super::{World, name};

const ORACLE: &str = "no_errant_transaction_spreads";

impl World {
    pub(super) fn no_errant_server_is_promoted(&mut self, promoted: usize) {
        let history = self.machines[self.oracles.primary].server.logged();
        let logged = self.machines[promoted].server.logged();
        // Once it is fenced again, kingbus has seen these transactions.
        let unseen = self.oracles.servers[promoted]
            .forgotten_fence
            .current(logged);
        let errant = logged.minus(history).minus(&unseen);
        if !errant.is_empty() {
            self.fail(
                ORACLE,
                format!(
                    "{} is promoted with the errant GTIDs {errant}",
                    name(promoted)
                ),
            );
        }
    }

    pub(super) fn no_errant_transaction_is_stored(&mut self, gtid: Gtid) {
        let primary = self.oracles.primary;
        if !self.machines[primary].server.logged().contains(&gtid) {
            self.fail(
                ORACLE,
                format!(
                    "{gtid} is stored, which the primary {} does not have",
                    name(primary)
                ),
            );
        }
    }
}
