//! Answers the queries that observe a server.

use kingbus_source::Reply;

use super::commits::Work;
use super::gtid_mode::shown;
use super::mariadb::privilege_names;
use super::variables::WAIT_POINT;
use super::{Entry, FIRST_SECOND, Server, SessionId, Version, error, on_off, rows, value};

const PAIR: [&str; 2] = ["Variable_name", "Value"];

/// Whether a `WHERE` clause with a list of names and a pattern for semi-sync selects a name.
fn selects(sql: &str, name: &str) -> bool {
    match name.contains("_semi_sync_") {
        _ if !sql.contains(" WHERE ") => true,
        true => sql.contains("_semi_sync_%'"),
        false => sql.split('\'').any(|literal| literal == name),
    }
}

impl Server {
    /// Answers a query that never waits, or returns `None` if it is not one of them.
    pub(super) fn query(&self, id: SessionId, sql: &str) -> Option<Result<Reply, Reply>> {
        let starts = |prefix| sql.starts_with(prefix);
        let identity = if self.is_mariadb() {
            "SELECT VERSION(), @@GLOBAL.server_id, CURRENT_USER(), "
        } else {
            "SELECT VERSION(), @@GLOBAL.server_uuid, CURRENT_USER(), "
        };
        let reply = if let Some(rest) = sql.strip_prefix(identity) {
            let locks = rest
                .strip_prefix("COALESCE(IS_USED_LOCK('")?
                .strip_suffix("'))")?;
            self.identity(id, locks.split("'), IS_USED_LOCK('"))
        } else if starts("SHOW GLOBAL VARIABLES") {
            let group = self
                .group
                .iter()
                .map(|group| ("group_replication_group_name", group.name.to_string()));
            let global = self
                .variables
                .global
                .iter()
                .map(|(name, value)| (*name, value.clone()));
            self.pairs(sql, global.chain(group))
        } else if starts("SHOW GLOBAL STATUS WHERE ") {
            self.pairs(sql, self.status(id).into_iter())
        } else if sql.contains("FROM performance_schema.") && self.options.version <= Version::V5_7
        {
            error(1146, "Table doesn't exist")
        } else if starts(
            "SELECT VARIABLE_NAME, VARIABLE_VALUE FROM performance_schema.persisted_variables ",
        ) {
            let all = self.variables.persisted.iter();
            let all = all.map(|(name, value)| vec![self.spelled(name), value.clone()]);
            let stale = ["rpl_semi_sync_master_enabled", "OFF"]
                .map(str::to_owned)
                .to_vec();
            let all = all.chain(self.options.has_stale_semi_sync.then_some(stale));
            rows(&PAIR, all.filter(|row| selects(sql, &row[0])).collect())
        } else if starts(
            "SELECT VARIABLE_NAME FROM performance_schema.variables_info WHERE SET_TIME",
        ) {
            let all = self.variables.authors.iter();
            let own = all
                .filter(|(_, user)| sql.contains("SET_USER") && **user == self.sessions[&id].user);
            rows(
                &["VARIABLE_NAME"],
                own.map(|(name, _)| vec![self.spelled(name)]).collect(),
            )
        } else if starts("SELECT VARIABLE_NAME FROM performance_schema.variables_info ") {
            let names = self
                .variables
                .set_at_runtime
                .iter()
                .filter(|name| selects(sql, name));
            rows(
                &["VARIABLE_NAME"],
                names.map(|name| vec![self.spelled(name)]).collect(),
            )
        } else if sql == "SELECT @@GLOBAL.gtid_executed, @@GLOBAL.gtid_purged" && !self.is_mariadb()
        {
            rows(
                &["executed", "purged"],
                vec![vec![shown(&self.executed), shown(&self.purged)]],
            )
        } else if sql == "SHOW GRANTS" {
            self.grants(&self.sessions[&id].user)
        } else if starts(
            "SELECT CONCAT(EVENT_SCHEMA, '.', EVENT_NAME) FROM information_schema.events ",
        ) {
            rows(&["name"], Vec::new())
        } else if sql == "SELECT group_replication_get_write_concurrency()" {
            return Some(self.require_group().map(|()| value("10")));
        } else if starts(
            "SELECT p.ID, p.USER, p.HOST, p.COMMAND, p.TIME, LEFT(p.INFO, 100), t.trx_rows_modified, ",
        ) {
            return Some(self.require(id, "PROCESS").map(|()| self.process_list(id)));
        } else {
            return None;
        };
        Some(Ok(reply))
    }

    pub(super) fn require_group(&self) -> Result<(), Reply> {
        match &self.group {
            Some(group) if group.is_online => Ok(()),
            Some(_) => Err(error(
                1123,
                "Can't initialize function; Member must be ONLINE and in the majority partition.",
            )),
            None => Err(error(1046, "No database selected")),
        }
    }

    pub(super) fn binlog_status(&self) -> Reply {
        let number = 1 + self
            .binlog
            .iter()
            .filter(|one| **one == Entry::Rotation)
            .count();
        let position = self.binlog.len().to_string();
        let row = vec![
            format!("binlog.{number:06}"),
            position,
            String::new(),
            String::new(),
        ];
        rows(
            &["File", "Position", "Binlog_Do_DB", "Binlog_Ignore_DB"],
            vec![row],
        )
    }

    fn identity<'a>(&self, id: SessionId, mut locks: impl Iterator<Item = &'a str>) -> Reply {
        let row = vec![
            self.options.version.text().to_owned(),
            if self.is_mariadb() {
                self.options.id.to_string()
            } else {
                self.uuid().to_string()
            },
            format!("{}@%", self.sessions[&id].user),
            locks
                .find_map(|lock| self.user_locks.get(lock))
                .map(|holder| holder.0.to_string())
                .unwrap_or_default(),
        ];
        rows(&["version", "uuid", "account", "holder"], vec![row])
    }

    fn pairs(&self, sql: &str, all: impl Iterator<Item = (&'static str, String)>) -> Reply {
        let all = all.map(|(name, value)| vec![self.spelled(name), value]);
        rows(&PAIR, all.filter(|row| selects(sql, &row[0])).collect())
    }

    fn status(&self, id: SessionId) -> Vec<(&'static str, String)> {
        let now_s = self.sessions[&id]
            .timestamp
            .unwrap_or(FIRST_SECOND + self.now_ms / 1_000);
        // Only the leader of a commit group waits in the plugin, except after the commit in 5.7 and MariaDB.
        let waiting = match (self.variable(WAIT_POINT), self.options.version) {
            ("AFTER_COMMIT", Version::V5_7 | Version::MariaDb) => self.waiting_commits(),
            _ => self.waiting_commits().min(1),
        };
        let mut all = vec![("Uptime", now_s.saturating_sub(self.started_s).to_string())];
        let counters = self.xa.counters.map(|count| count.to_string());
        all.extend(
            ["Com_xa_start", "Com_xa_prepare", "Com_xa_rollback"]
                .into_iter()
                .zip(counters),
        );
        if self.options.has_semi_sync {
            all.extend([
                (
                    "Rpl_semi_sync_source_status",
                    on_off(self.is_semi_sync_active).to_owned(),
                ),
                (
                    "Rpl_semi_sync_source_clients",
                    self.semi_sync_clients().to_string(),
                ),
                ("Rpl_semi_sync_source_wait_sessions", waiting.to_string()),
            ]);
        }
        all
    }

    pub(super) fn grants(&self, user: &str) -> Reply {
        let all = self
            .accounts
            .get(user)
            .into_iter()
            .flat_map(|one| &one.privileges)
            .filter_map(|name| {
                if self.is_mariadb() {
                    privilege_names(name)
                } else {
                    Some(name.as_str())
                }
            });
        let (dynamic, fixed): (Vec<&str>, Vec<&str>) =
            all.partition(|name| name.ends_with("_ADMIN"));
        let fixed = if fixed.is_empty() {
            "USAGE".to_owned()
        } else {
            fixed.join(", ")
        };
        let lists = [fixed, dynamic.join(",")]
            .into_iter()
            .filter(|list| !list.is_empty());
        rows(
            &["Grants"],
            lists
                .map(|list| vec![format!("GRANT {list} ON *.* TO `{user}`@`%`")])
                .collect(),
        )
    }

    fn process_list(&self, own: SessionId) -> Reply {
        let mut all: Vec<_> = self
            .sessions
            .iter()
            .filter(|(id, one)| **id != own && one.dump.is_none())
            .collect();
        all.sort_by_key(|(_, one)| {
            (
                one.is_killed,
                self.uncommitted_since(one).is_none(),
                one.work.is_none(),
                self.uncommitted_since(one),
                one.since_ms,
            )
        });
        let seconds = |since_ms: u64| ((self.now_ms - since_ms) / 1_000).to_string();
        let row = |(id, one): (&SessionId, &super::Session)| {
            let command = match &one.work {
                _ if one.is_killed => "Killed",
                Some(_) => "Query",
                None => "Sleep",
            };
            vec![
                id.0.to_string(),
                one.user.clone(),
                "localhost".to_owned(),
                command.to_owned(),
                seconds(one.since_ms),
                one.work
                    .as_ref()
                    .map(|_: &Work| one.statement.clone())
                    .unwrap_or_default(),
                self.uncommitted_since(one)
                    .map(|_| "1".to_owned())
                    .unwrap_or_default(),
                self.uncommitted_since(one).map(seconds).unwrap_or_default(),
            ]
        };
        let columns = [
            "ID",
            "USER",
            "HOST",
            "COMMAND",
            "TIME",
            "INFO",
            "trx_rows_modified",
            "trx_seconds",
        ];
        rows(&columns, all.into_iter().map(row).collect())
    }
}
