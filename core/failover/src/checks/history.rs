//! Compares a candidate's transactions with the stored binlog.

use kingbus_api::failover::{Check, CheckCode};
use kingbus_base::injected::{Bug, injected};
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::printable;

use super::mariadb::can_refetch_own;
use super::{Checker, gtids};
use crate::integrity::Mismatch;
use crate::topology::Topology;

const SALVAGE: &str = "It may have the only copy of some transactions. `kingbus replicas rebuild` saves them \
    to a file, and then replaces its data.";

const HELD_BACK: &str = "Its commits waited for kingbus when it was replaced, so no client was told that its \
    errant transactions succeeded, unless it was then shut down cleanly or semi-sync timed out.";

impl Checker<'_> {
    pub(super) fn tables(&mut self) {
        if let Some(name) = &self.topology.servers[self.server].tables.awaited {
            let text = format!(
                "Does not have {}. Until it has caught up, kingbus cannot tell whether that is lost.",
                printable(&name.to_string())
            );
            self.checks.warn(CheckCode::MissingTables, text);
        }
    }

    pub(super) fn history(&mut self) {
        let (topology, seen) = (self.topology, self.seen);
        if let Some(text) = topology.early_promotion(self.server) {
            return self
                .checks
                .block(CheckCode::LostGtids, format!("It {text}"));
        }
        if let Some(other) = topology.promoted_early() {
            let text = format!(
                "Its rows may differ from those of {other}, which was promoted too early. Resolve the \
                 alert `promoted-too-early` first."
            );
            self.checks.block(CheckCode::DataLoss, text);
        }
        if let Some(text) = topology.abandoned_rows(seen) {
            self.checks
                .forbid(CheckCode::ErrantGtids, format!("It {text}"));
        }
        let errant = topology.errant(self.server, seen);
        if !errant.is_empty()
            && let Some(writer) = topology.early_writer_of(&errant)
        {
            let text = format!("Has transactions of {writer}, which is not kingbus's source.");
            self.checks.block(CheckCode::LostGtids, text);
        } else if !errant.is_empty() && !injected(Bug::ErrantGtidsIgnored) {
            let text = format!(
                "Has errant GTIDs, which would spread to every replica: {}. {SALVAGE}",
                gtids(&errant)
            );
            self.checks.block(CheckCode::ErrantGtids, text);
            if topology.view.safeguards().held_back.contains(self.server)
                && errant.of_uuid(seen.uuid) == errant
            {
                self.checks
                    .warn(CheckCode::UnacknowledgedGtids, HELD_BACK.to_owned());
            }
        }
        let is_redundant = errant.is_empty() && topology.ahead(seen).is_empty();
        let remedy = if is_redundant {
            "Run `kingbus replicas rebuild`."
        } else {
            SALVAGE
        };
        let missing = topology.missing(seen);
        let lost = missing.of_uuid(seen.uuid);
        // A commit that waits for semi-sync is in the binlog, but is not executed yet.
        if !lost.is_empty()
            && seen.waiting_commits() == 0
            && !(errant.is_empty() && can_refetch_own(seen))
        {
            let text = format!("Has lost its own transactions {}. {remedy}", gtids(&lost));
            self.checks.forbid(CheckCode::LostGtids, text);
        }
        let gone = missing.intersection(&topology.view.applied.purged);
        if !gone.is_empty() {
            let text = format!(
                "Is missing {}, which kingbus has purged. If it is catching up from the archive, wait. \
                 {remedy}",
                gtids(&gone)
            );
            self.checks.forbid(CheckCode::PurgedGtids, text);
        }
        let undeliverable = seen.purged.minus(&topology.view.applied.executed);
        if !undeliverable.is_empty()
            && topology
                .source_watch()
                .is_some_and(|source| source.is_silent())
        {
            let text = format!(
                "Has purged {}, which kingbus has not stored.",
                gtids(&undeliverable)
            );
            self.checks.block(CheckCode::PurgedGtids, text);
        }
    }
}

pub(crate) fn mismatch_blocker(
    topology: Topology<'_>,
    server: &Server,
    mismatch: Mismatch,
) -> Check {
    let (code, text) = match mismatch {
        Mismatch::Replaced => (
            CheckCode::WrongServer,
            "Was emptied or replaced by another server. Run `kingbus switchover`, with --force if it cannot \
             rule out a loss. If you have restored all of the data, run `kingbus source set --force` \
             instead.".to_owned(),
        ),
        Mismatch::Unrelated => (
            CheckCode::WrongServer,
            format!(
                "Does not replicate from this stream and may be another primary, so kingbus does not change \
                 it. If the address is wrong, run `kingbus candidates remove {server}`."
            ),
        ),
        Mismatch::Reloading => (
            CheckCode::Reloading,
            "Was emptied or reloaded, so it may not have the data of its GTIDs. When the load has \
             finished, run `kingbus replicas attach`.".to_owned(),
        ),
        Mismatch::MissingTables => (
            CheckCode::MissingTables,
            format!(
                "Is missing databases or tables that the source has: {}. Run `kingbus replicas rebuild \
                 {server}`.",
                topology.missing_tables(server).join(", ")
            ),
        ),
    };
    Check {
        code,
        text,
        forceable: mismatch == Mismatch::MissingTables,
    }
}
