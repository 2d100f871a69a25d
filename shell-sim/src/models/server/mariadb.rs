//! Models the GTIDs of a MariaDB server in strict mode, and the statements that only MariaDB has.

use kingbus_binlog::gtid::{Gtid, GtidSet};

use super::commits::Work;
use super::statements::Outcome;
use super::{Channel, Server, SessionId, Version, error, rows, value};
use crate::models::source::mariadb::{last_in, position, state};

/// It gets a GTID, but neither obeys nor holds up `read_only`.
pub(super) const FLUSH_ENGINE_LOGS: &str = "FLUSH ENGINE LOGS";

const GTIDS: &str =
    "SELECT @@GLOBAL.gtid_binlog_state, BINLOG_GTID_POS('', 4), @@GLOBAL.gtid_slave_pos";

impl Server {
    pub fn is_mariadb(&self) -> bool {
        self.options.version == Version::MariaDb
    }

    /// Returns the transactions up to a channel's `Gtid_IO_Pos`, which ignores local writes.
    pub fn fetched(&self, channel: &Channel) -> GtidSet {
        let mut fetched = self.replicated.clone();
        fetched.union(&channel.retrieved);
        fetched
    }

    /// Whether `gtid_strict_mode` rejects a replicated transaction. The server's own are skipped instead.
    pub(super) fn is_out_of_order(&self, gtid: Gtid) -> bool {
        let domain = gtid.tsid.domain();
        let last = domain.and_then(|domain| last_in(&self.logged, domain));
        last.is_some_and(|last| last.gno >= gtid.gno) && gtid.tsid.uuid.server() != self.uuid()
    }

    /// Executes a statement that differs from MySQL, or returns `None` if it is another one.
    pub(super) fn mariadb_statement(&mut self, id: SessionId, sql: &str) -> Option<Outcome> {
        let reply = if sql == FLUSH_ENGINE_LOGS {
            let work = Work::Flushing { holds_lock: false };
            return Some(self.require(id, "RELOAD").map(|()| Some(work)));
        } else if sql == "SHOW ALL SLAVES STATUS" {
            let allowed = self.require(id, "REPLICATION CLIENT");
            allowed.err().unwrap_or_else(|| self.replica_status())
        } else if sql == GTIDS {
            let applied = position(&self.replicated.intersection(&self.executed));
            let row = vec![
                state_text(&self.logged.minus(&self.purged)),
                String::new(),
                state_text(&applied),
            ];
            rows(&["state", "purged", "replicated"], vec![row])
        } else if sql.contains("@@GLOBAL.server_uuid") {
            error(1193, "Unknown system variable 'server_uuid'")
        } else if sql.ends_with("GLOBAL_VALUE_ORIGIN = 'SQL'") {
            let names = self.variables.set_at_runtime.iter();
            let names = names.map(|name| vec![self.spelled(name).to_uppercase()]);
            rows(&["VARIABLE_NAME"], names.collect())
        } else if sql.ends_with("VARIABLE_NAME = 'UPTIME'") {
            let (clock_s, _) = sql
                .strip_prefix("SELECT ")?
                .split_once(" - UNIX_TIMESTAMP() + ")?;
            value((clock_s.parse::<u64>().ok()? - self.started_s).to_string())
        } else {
            return None;
        };
        Some(Err(reply))
    }

    /// Returns the columns that replace MySQL's in a channel's status.
    pub(super) fn connection_status(&self, channel: &Channel) -> [String; 4] {
        let source = channel.source_uuid.and_then(|uuid| uuid.as_mariadb());
        [
            source.map_or(0, |(_, server_id)| server_id).to_string(),
            state_text(&position(&self.fetched(channel))),
            channel.name.clone(),
            "Slave_Pos".to_owned(),
        ]
    }
}

/// Returns MariaDB's equivalent of a privilege of MySQL 8.
pub fn privilege_names(name: &str) -> Option<&str> {
    Some(match name {
        "REPLICATION CLIENT" => "BINLOG MONITOR, SLAVE MONITOR",
        "REPLICATION_SLAVE_ADMIN" => "REPLICATION SLAVE ADMIN",
        "SYSTEM_VARIABLES_ADMIN" => "READ_ONLY ADMIN, REPLICATION MASTER ADMIN",
        "CONNECTION_ADMIN" => "CONNECTION ADMIN",
        "GROUP_REPLICATION_ADMIN" => return None,
        _ => name,
    })
}

fn state_text(set: &GtidSet) -> String {
    Vec::from_iter(state(set).iter().map(Gtid::to_string)).join(",")
}
