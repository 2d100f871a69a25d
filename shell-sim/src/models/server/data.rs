//! Models databases and rows, and the statements that erase or load them.
//!
//! Every transaction inserts one row into `d.t`, so a set of GTIDs stands for the rows. A server has the
//! rows of its executed transactions, unless one of these statements has separated the two.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_binlog::gtid::{Gtid, GtidSet};
use kingbus_source::Reply;

use super::commits::Work;
use super::statements::{Outcome, unquoted};
use super::{Server, SessionId, Version, error, rows, syntax_error};

/// A dump's statement for the rows of the transactions that its comment names.
pub const LOAD: &str = "INSERT INTO d.t VALUES (NULL) -- ";

#[derive(Clone, Debug)]
pub(super) struct Data {
    /// The tables of each database.
    pub(super) databases: BTreeMap<String, BTreeSet<String>>,
    /// The transactions whose rows are there, although their GTIDs are not.
    unrecorded: GtidSet,
}

impl Default for Data {
    fn default() -> Data {
        Data {
            databases: [("d".to_owned(), ["t".to_owned()].into())].into(),
            unrecorded: GtidSet::new(),
        }
    }
}

impl Server {
    /// Returns the transactions whose rows are in `d.t`.
    pub fn rows(&self) -> GtidSet {
        let mut rows = self.executed.minus(&self.filtered);
        rows.union(&self.data.unrecorded);
        rows
    }

    pub fn has_table(&self, database: &str, table: &str) -> bool {
        let tables = self.data.databases.get(database);
        tables.is_some_and(|tables| tables.contains(table))
    }

    /// Creates or drops an empty table of `d` without logging that.
    pub fn set_table(&mut self, table: &str, exists: bool) {
        // It may be in that state already.
        let _ = self.define(exists, true, &format!("d.{table}"));
    }

    pub fn databases(&self) -> Vec<String> {
        self.data.databases.keys().cloned().collect()
    }

    /// Executes a statement that changes tables or GTIDs, or returns `None` if it is another one.
    pub(super) fn data_statement(&mut self, id: SessionId, sql: &str) -> Option<Outcome> {
        if let "RESET MASTER" | "RESET BINARY LOGS AND GTIDS" = sql {
            if (sql == "RESET MASTER") != (self.options.version < Version::V8_4) {
                return Some(Err(syntax_error()));
            }
            return Some(self.require(id, "RELOAD").map(|()| {
                self.reset_binlog();
                None
            }));
        }
        if let Some(gtids) = sql.strip_prefix(LOAD) {
            let gtids: GtidSet = gtids.parse().ok()?;
            return Some(self.change_data(id, |server| {
                server.require_table()?;
                server.filtered.subtract(&gtids);
                server.data.unrecorded.union(&gtids.minus(&server.executed));
                Ok(())
            }));
        }
        let sql = sql.replace('`', "");
        let mut words = Vec::from_iter(sql.split(' '));
        let is_optional = words.contains(&"EXISTS");
        words.retain(|word| !["IF", "NOT", "EXISTS"].contains(word));
        let [
            verb @ ("CREATE" | "DROP"),
            kind @ ("DATABASE" | "TABLE"),
            name,
            ..,
        ] = words[..]
        else {
            return None;
        };
        Some(self.change_data(id, |server| {
            match server.define(verb == "CREATE", kind == "TABLE", name) {
                Err(code) if !is_optional => Err(error(code, format!("Cannot {verb} '{name}'"))),
                Ok(()) | Err(_) => Ok(()),
            }
        }))
    }

    /// Makes a change, and logs it unless the session has turned that off.
    pub(super) fn change_data(
        &mut self,
        id: SessionId,
        change: impl FnOnce(&mut Server) -> Result<(), Reply>,
    ) -> Outcome {
        self.check_writable(id)?;
        change(self)?;
        let is_logged = self.sessions[&id].is_logged;
        Ok(is_logged.then_some(Work::Flushing { holds_lock: true }))
    }

    pub(super) fn require_table(&self) -> Result<(), Reply> {
        if !self.has_table("d", "t") {
            return Err(error(1146, "Table 'd.t' doesn't exist"));
        }
        Ok(())
    }

    /// Returns the error with which the applier fails, because the rows do not fit a new transaction.
    pub(super) fn conflict(&self, gtid: Gtid) -> Option<u16> {
        if !self.has_table("d", "t") {
            return Some(1146);
        }
        self.data.unrecorded.contains(&gtid).then_some(1062)
    }

    /// Executes `SET GLOBAL gtid_purged` or `gtid_slave_pos`.
    pub(super) fn set_gtids(&mut self, id: SessionId, literal: &str) -> Option<Outcome> {
        let text = unquoted(literal)?;
        let gtids: GtidSet = text.trim_start_matches('+').parse().ok()?;
        if let Err(denied) = self.require(id, "SYSTEM_VARIABLES_ADMIN") {
            return Some(Err(denied));
        }
        let own_binlog = self.logged.minus(&self.purged);
        let purged = if self.is_mariadb() {
            if self.channels.iter().any(|channel| channel.is_running()) {
                return Some(Err(error(1198, "You have a running slave")));
            }
            self.replicated = self.rows().through(&gtids);
            self.replicated.minus(&own_binlog)
        } else if self.options.version == Version::V5_7 && !self.executed.is_empty() {
            return Some(Err(error(1840, "GTID_EXECUTED is not empty")));
        } else if gtids.intersects(if text.starts_with('+') {
            &self.executed
        } else {
            &own_binlog
        }) {
            return Some(Err(error(
                3546,
                "The added GTID set overlaps with GTID_EXECUTED",
            )));
        } else {
            let mut purged = self.purged.clone();
            purged.union(&gtids);
            purged
        };
        self.record_gtids(own_binlog, purged);
        Some(Ok(None))
    }

    /// Deletes the binlog. MariaDB keeps `gtid_slave_pos`.
    pub(super) fn reset_binlog(&mut self) {
        self.binlog.clear();
        self.acknowledged = 0;
        let kept = if self.is_mariadb() {
            self.replicated.clone()
        } else {
            GtidSet::new()
        };
        self.record_gtids(GtidSet::new(), kept);
    }

    /// Replaces the GTIDs, and leaves the rows alone.
    pub(super) fn record_gtids(&mut self, in_binlog: GtidSet, purged: GtidSet) {
        let rows = self.rows();
        self.executed = in_binlog;
        self.executed.union(&purged);
        self.logged = self.executed.clone();
        self.purged = purged;
        self.set_rows(&rows);
    }

    pub(super) fn set_rows(&mut self, rows: &GtidSet) {
        self.filtered = self.executed.minus(rows);
        self.data.unrecorded = rows.minus(&self.executed);
    }

    /// Creates or drops something. Returns the error code if it is already in that state.
    fn define(&mut self, creates: bool, is_table: bool, name: &str) -> Result<(), u16> {
        let databases = &mut self.data.databases;
        let (database, table) = name.split_once('.').unwrap_or((name, ""));
        let (is_changed, code) = match (creates, is_table, databases.get_mut(database)) {
            (true, false, Some(_)) => (false, 1007),
            (true, false, None) => (databases.insert(name.to_owned(), [].into()).is_none(), 0),
            (false, false, _) => (databases.remove(name).is_some(), 1008),
            (true, true, Some(tables)) => (tables.insert(table.to_owned()), 1050),
            (true, true, None) => (false, 1049),
            (false, true, tables) => (tables.is_some_and(|all| all.remove(table)), 1051),
        };
        if !self.has_table("d", "t") {
            self.set_rows(&GtidSet::new());
        }
        if is_changed { Ok(()) } else { Err(code) }
    }

    /// Answers a query about databases and tables, or returns `None` if it is another one.
    pub(super) fn dictionary(&self, sql: &str) -> Option<Reply> {
        let starts = |prefix| sql.starts_with(prefix);
        let literal = |name: &str| sql.split_once(name)?.1.split('\'').nth(1);
        let databases = self.data.databases.keys();
        let tables = self.data.databases.iter();
        let tables = tables.flat_map(|(name, all)| all.iter().map(move |table| (name, table)));
        let found: Vec<Vec<String>> = if starts("SELECT SCHEMA_NAME, '' FROM information_schema.") {
            let databases = databases.map(|name| vec![name.clone(), String::new()]);
            let tables = tables.map(|(name, table)| vec![name.clone(), table.clone()]);
            databases.chain(tables).collect()
        } else if starts("SELECT SCHEMA_NAME FROM information_schema.schemata WHERE ") {
            databases.map(|name| vec![name.clone()]).collect()
        } else if sql == "SELECT DISTINCT TABLE_SCHEMA FROM information_schema.tables" {
            let used = BTreeSet::from_iter(tables.map(|(name, _)| name));
            used.into_iter().map(|name| vec![name.clone()]).collect()
        } else if starts("SELECT CONCAT(TABLE_SCHEMA, '.', TABLE_NAME) FROM information_schema.") {
            let names = tables.map(|(name, table)| vec![format!("{name}.{table}")]);
            names.take(1).collect()
        } else if starts("SELECT (SELECT COUNT(*) FROM information_schema.tables ") {
            let tables = self.data.databases.get(literal("SCHEMA_NAME = ")?);
            let table = literal("TABLE_NAME = ")?;
            Vec::from_iter(tables.map(|all| vec![u8::from(all.contains(table)).to_string()]))
        } else if starts("SELECT 1 FROM information_schema.tables ") {
            let exists = self.has_table(literal("TABLE_SCHEMA = ")?, literal("TABLE_NAME = ")?);
            Vec::from_iter(exists.then(|| vec!["1".to_owned()]))
        } else {
            return None;
        };
        Some(rows(&["name"], found))
    }
}
