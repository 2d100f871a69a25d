//! Models global variables: their values at startup, at runtime and in `mysqld-auto.cnf`.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_source::Reply;

use super::commits::Work;
use super::plugins::DONORS;
use super::{Change, Server, SessionId, Version, error, on_off};

pub(super) const ENABLED: &str = "rpl_semi_sync_source_enabled";
pub(super) const TIMEOUT: &str = "rpl_semi_sync_source_timeout";
pub(super) const WAIT_POINT: &str = "rpl_semi_sync_source_wait_point";
pub(super) const WAIT_NO_REPLICA: &str = "rpl_semi_sync_source_wait_no_replica";
pub(super) const WAIT_COUNT: &str = "rpl_semi_sync_source_wait_for_replica_count";

const DEFAULTS: [(&str, &str); 19] = [
    ("read_only", "OFF"),
    ("super_read_only", "OFF"),
    ("offline_mode", "OFF"),
    ("gtid_mode", "ON"),
    ("enforce_gtid_consistency", "ON"),
    ("performance_schema", "ON"),
    ("max_allowed_packet", "67108864"),
    ("log_bin_trust_function_creators", "OFF"),
    ("log_bin", "ON"),
    ("log_replica_updates", "ON"),
    ("binlog_format", "ROW"),
    ("binlog_row_image", "FULL"),
    ("replica_skip_errors", "OFF"),
    ("replica_exec_mode", "STRICT"),
    ("replica_type_conversions", ""),
    ("tls_version", "TLSv1.2,TLSv1.3"),
    ("lower_case_table_names", "0"),
    ("system_time_zone", "UTC"),
    ("time_zone", "SYSTEM"),
];
const DEFAULTS_8: [(&str, &str); 3] = [
    ("binlog_encryption", "OFF"),
    ("binlog_row_metadata", "MINIMAL"),
    ("persisted_globals_load", "ON"),
];
const DEFAULTS_MARIADB: [(&str, &str); 2] = [
    ("binlog_row_metadata", "NO_LOG"),
    ("gtid_strict_mode", "ON"),
];
const ONLY_IN_MYSQL: [&str; 5] = [
    "super_read_only",
    "offline_mode",
    "gtid_mode",
    "enforce_gtid_consistency",
    WAIT_COUNT,
];
/// MySQL 8.3 removed these.
const DEFAULTS_REPOSITORIES: [(&str, &str); 2] = [
    ("master_info_repository", "TABLE"),
    ("relay_log_info_repository", "TABLE"),
];
const DEFAULTS_SEMI_SYNC: [(&str, &str); 5] = [
    (ENABLED, "OFF"),
    (TIMEOUT, "10000"),
    (WAIT_POINT, "AFTER_SYNC"),
    (WAIT_NO_REPLICA, "ON"),
    (WAIT_COUNT, "1"),
];

/// Variables, under their names in MySQL 8.4.
#[derive(Debug, Default)]
pub(super) struct Variables {
    pub(super) global: BTreeMap<&'static str, String>,
    /// A copy of `read_only`, which is read too often to look it up.
    pub(super) is_read_only: bool,
    /// In the order in which they were persisted, and are applied at startup.
    pub(super) persisted: Vec<(&'static str, String)>,
    /// Those whose value comes from a statement or from `mysqld-auto.cnf`.
    pub(super) set_at_runtime: BTreeSet<&'static str>,
    /// The user who last set each variable, and the same for its persisted value.
    pub(super) authors: BTreeMap<&'static str, String>,
    persisted_by: BTreeMap<&'static str, String>,
}

impl Server {
    /// Returns a global variable by its name in MySQL 8.4, or an empty string.
    pub fn variable(&self, name: &str) -> &str {
        self.variables.global.get(name).map_or("", String::as_str)
    }

    pub fn is_on(&self, name: &str) -> bool {
        self.variable(name) == "ON"
    }

    /// Returns the value of a variable in `mysqld-auto.cnf`.
    pub fn persisted(&self, name: &str) -> Option<&str> {
        let mut all = self.variables.persisted.iter();
        all.find(|(one, _)| *one == name)
            .map(|(_, value)| value.as_str())
    }

    /// Sets a global variable without a session or a lock, as a plugin does.
    pub fn assign(&mut self, name: &'static str, value: &str) {
        if self.variable(name) == value {
            return;
        }
        self.variables.global.insert(name, value.to_owned());
        self.variables.is_read_only = self.is_on("read_only");
        match (name, value) {
            ("super_read_only", "ON") => self.assign("read_only", "ON"),
            ("read_only", "OFF") if !self.is_mariadb() => self.assign("super_read_only", "OFF"),
            ("offline_mode", "ON") => self.go_offline(),
            (ENABLED | WAIT_NO_REPLICA, _) => {
                self.is_semi_sync_active = self.would_wait();
                if name == ENABLED {
                    self.acknowledged = self.binlog.len();
                }
            }
            _ => {}
        }
    }

    /// Edits the option file and `mysqld-auto.cnf`, so that the server starts read-only.
    pub fn make_start_read_only(&mut self) {
        self.variables
            .persisted
            .retain(|(name, _)| !name.ends_with("read_only"));
        self.options
            .variables
            .push((self.options.version.fence_variable(), "ON".to_owned()));
    }

    /// Whether `read_only` would be on after a restart.
    pub fn starts_read_only(&self) -> bool {
        let mut all = self
            .options
            .variables
            .iter()
            .chain(&self.variables.persisted);
        let last = all.rfind(|(name, value)| {
            *name == "read_only" || *name == "super_read_only" && value == "ON"
        });
        self.group.is_some() || last.is_some_and(|(_, value)| value == "ON")
    }

    pub(super) fn load_variables(&mut self) {
        let options = self.options.clone();
        let defaults = DEFAULTS.into_iter();
        let defaults = defaults.chain(
            DEFAULTS_8
                .into_iter()
                .filter(|_| options.version > Version::V5_7),
        );
        let defaults = defaults.chain(
            DEFAULTS_REPOSITORIES
                .into_iter()
                .filter(|_| matches!(options.version, Version::V5_7 | Version::V8_0)),
        );
        let is_mariadb = self.is_mariadb();
        self.variables.global = defaults
            .chain(DEFAULTS_MARIADB.into_iter().filter(|_| is_mariadb))
            .filter(|(name, _)| !is_mariadb || !ONLY_IN_MYSQL.contains(name))
            .map(|(name, value)| (name, value.to_owned()))
            .collect();
        self.variables
            .global
            .insert("server_id", options.id.to_string());
        self.load_plugin_variables();
        (self.is_semi_sync_active, self.variables.is_read_only) = (false, false);
        let persisted = self.variables.persisted.clone();
        self.variables.set_at_runtime = persisted.iter().map(|(name, _)| *name).collect();
        self.variables.authors = self.variables.persisted_by.clone();
        for (name, value) in options.variables.iter().chain(&persisted) {
            if self.variables.global.contains_key(name) {
                self.assign(name, value);
            }
        }
        if self.group.is_some() {
            self.assign("super_read_only", "ON");
        }
    }

    /// Adds the variables of the loaded plugins that do not have theirs yet.
    pub(super) fn load_plugin_variables(&mut self) {
        let semi_sync = DEFAULTS_SEMI_SYNC.into_iter();
        let semi_sync = semi_sync.filter(|_| self.options.has_semi_sync);
        let is_mariadb = self.is_mariadb();
        for (name, value) in semi_sync.chain(self.options.has_clone.then_some((DONORS, ""))) {
            if !is_mariadb || !ONLY_IN_MYSQL.contains(&name) {
                self.variables
                    .global
                    .entry(name)
                    .or_insert(value.to_owned());
            }
        }
    }

    /// Returns the name under which this server shows a variable or a status variable.
    pub fn spelled(&self, name: &str) -> String {
        let is_old = match name.contains("_semi_sync_") {
            true => self.options.has_old_semi_sync,
            false => self.options.version <= Version::V5_7 && name.contains("replica"),
        };
        match is_old {
            true => name.replace("source", "master").replace("replica", "slave"),
            false => name.to_owned(),
        }
    }

    /// Executes `SET GLOBAL` or `SET PERSIST`. Returns the work if it needs the global read lock.
    pub(super) fn set(
        &mut self,
        id: SessionId,
        name: &str,
        value: &str,
        persists: bool,
    ) -> Result<Option<Work>, Reply> {
        if persists && self.options.version <= Version::V5_7 {
            return Err(super::syntax_error());
        }
        let known = self
            .variables
            .global
            .keys()
            .find(|one| self.spelled(one) == name);
        let name =
            *known.ok_or_else(|| error(1193, format!("Unknown system variable '{name}'")))?;
        self.require(id, "SYSTEM_VARIABLES_ADMIN")?;
        let running = self.variable(name).to_owned();
        let value = match (running.as_str(), value.trim_matches('\'')) {
            (running, value) if value.starts_with("@@GLOBAL.") => running,
            ("ON" | "OFF", value @ ("0" | "1")) => on_off(value == "1"),
            (_, "DEFAULT") if name == DONORS => "",
            (_, value) => value,
        };
        if name == "gtid_mode" {
            self.check_gtid_mode(value)?;
        }
        if name == "offline_mode" {
            self.require(id, "CONNECTION_ADMIN")?;
        }
        if name.ends_with("read_only") && value == "ON" && !self.is_on(name) {
            return Ok(Some(Work::ReadOnly { name, persists }));
        }
        self.store(id, name, value, persists);
        Ok(None)
    }

    pub(super) fn store(&mut self, id: SessionId, name: &'static str, value: &str, persists: bool) {
        if self.variable(name) != value {
            self.record(id, Change::Variable(name, value.to_owned()));
        }
        self.assign(name, value);
        self.variables.set_at_runtime.insert(name);
        let user = self.sessions[&id].user.clone();
        self.variables.authors.insert(name, user.clone());
        if persists {
            self.check_clock(id, name);
            self.variables.persisted_by.insert(name, user);
            self.variables.persisted.retain(|(one, _)| *one != name);
            self.variables.persisted.push((name, value.to_owned()));
        }
    }

    pub(super) fn reset_persisted(&mut self, id: SessionId, name: &str) -> Result<(), Reply> {
        if self.options.version <= Version::V5_7 {
            return Err(super::syntax_error());
        }
        self.require(id, "SYSTEM_VARIABLES_ADMIN")?;
        self.variables.persisted.retain(|(one, _)| *one != name);
        self.variables.persisted_by.remove(name);
        Ok(())
    }

    /// Records something that gets its date from a session's clock, if that is fixed.
    pub(super) fn check_clock(&mut self, id: SessionId, what: &'static str) {
        if self.sessions[&id].timestamp.is_some() {
            self.record(id, Change::Misdated(what));
        }
    }

    pub(super) fn record(&mut self, id: SessionId, change: Change) {
        self.changes.push((self.sessions[&id].user.clone(), change));
    }
}
