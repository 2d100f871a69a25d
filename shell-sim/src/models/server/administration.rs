//! Executes the statements that only the commands send, and not the reconciler.

use kingbus_binlog::gtid::GtidSet;
use kingbus_source::Reply;

use super::gtid_mode::shown;
use super::statements::{Outcome, unquoted};
use super::{Entry, Server, SessionId, error, rows, value};
use crate::models::source::mariadb::state;

/// Queries for what no model server has: other engines, JSON columns, row history, events to disable,
/// a list of sources to fail over to, and applier workers.
const EMPTY_QUERIES: [&str; 10] = [
    "WHERE ENGINE <> 'InnoDB'",
    "WHERE DATA_TYPE = 'json'",
    "WHERE DATA_TYPE = 'float'",
    "WHERE EXTRA LIKE '%STORED GENERATED%'",
    "WHERE DATA_TYPE IN ('enum', 'set')",
    "WHERE GENERATION_EXPRESSION = 'ROW START'",
    "WHERE TABLE_TYPE = 'SYSTEM VERSIONED'",
    "FROM information_schema.events ",
    "FROM mysql.replication_asynchronous_connection_failover ",
    "FROM performance_schema.replication_applier_status_by_worker ",
];

impl Server {
    /// Returns the entries from the start of a binlog file on, and the GTIDs that precede it.
    pub fn binlog_from(&self, file: &str) -> Option<(&[Entry], GtidSet)> {
        let number: usize = file.strip_prefix("binlog.")?.parse().ok()?;
        let rotations = (1..).zip(&self.binlog);
        let starts = rotations.filter_map(|(at, entry)| (*entry == Entry::Rotation).then_some(at));
        let start = [0].into_iter().chain(starts).nth(number.checked_sub(1)?)?;
        let mut before: GtidSet = self.binlog[..start]
            .iter()
            .filter_map(Entry::gtid)
            .collect();
        if !self.is_mariadb() {
            before.union(&self.purged);
        }
        Some((&self.binlog[start..], before))
    }

    /// Returns `None` if the model does not implement the statement.
    pub(super) fn administration(&mut self, id: SessionId, sql: &str) -> Option<Outcome> {
        let answer = self.dictionary(sql).or_else(|| self.plugin_query(sql));
        if let Some(reply) = answer.or_else(|| self.command_query(sql)) {
            return Some(Err(reply));
        }
        if let Some(rest) = sql.strip_prefix("INSTALL PLUGIN ") {
            return self.install_plugin(id, rest.split(' ').next()?.trim_matches('`'));
        }
        self.account_statement(id, sql)
            .or_else(|| self.data_statement(id, sql))
    }

    fn command_query(&self, sql: &str) -> Option<Reply> {
        let starts = |prefix| sql.starts_with(prefix);
        let literal = sql.split('\'').nth(1);
        let dumps = self.sessions.values();
        let dumps = dumps.filter_map(|one| Some((&one.user, one.dump?.0)));
        let found: Vec<Vec<String>> = if EMPTY_QUERIES.iter().any(|part| sql.contains(part))
            || starts("XA RECOVER") && !self.has_prepared_xa()
        {
            Vec::new()
        } else if sql == "SELECT @@version_comment" {
            return Some(value("Source distribution"));
        } else if starts("SELECT IS_USED_LOCK('") {
            let holder = self.user_locks.get(literal?);
            return Some(value(holder.map(|id| id.0.to_string()).unwrap_or_default()));
        } else if starts("SELECT USER, HOST FROM information_schema.processlist ") {
            let reader = |(user, _): (&String, _)| vec![user.clone(), "localhost:1".to_owned()];
            dumps.map(reader).collect()
        } else if let "SHOW REPLICAS" | "SHOW SLAVE HOSTS" = sql {
            let ids =
                dumps.map(|(_, uuid)| uuid.as_mariadb().map_or(uuid.0[0].into(), |(_, id)| id));
            ids.map(|id| vec![id.to_string(), String::new(), "3306".to_owned()])
                .collect()
        } else if sql == "SHOW GLOBAL STATUS LIKE 'Ongoing_anonymous_transaction_count'" {
            let open = self.logged.minus(&self.executed).of_uuid(super::ANONYMOUS);
            vec![vec![literal?.to_owned(), open.count().to_string()]]
        } else if starts("SELECT SOURCE_POS_WAIT(") || starts("SELECT MASTER_POS_WAIT(") {
            let [_, position, _, channel] = Vec::from_iter(sql.split(", "))[..] else {
                return None;
            };
            let channel = unquoted(channel.strip_suffix(')')?)?;
            return Some(value(self.position_wait(&channel, position.parse().ok()?)));
        } else if sql == "SHOW BINARY LOGS" {
            let rotations = self.binlog.iter().filter(|one| **one == Entry::Rotation);
            let numbers = 1..=1 + rotations.count();
            numbers
                .map(|nth| vec![format!("binlog.{nth:06}")])
                .collect()
        } else if starts("SHOW BINLOG EVENTS IN ") {
            let (_, before) = self.binlog_from(literal?)?;
            let (kind, list) = if self.is_mariadb() {
                let gtids = Vec::from_iter(state(&before).iter().map(ToString::to_string));
                ("Gtid_list", format!("[{}]", gtids.join(",")))
            } else {
                ("Previous_gtids", shown(&before))
            };
            vec![[literal?, "", kind, &list].map(str::to_owned).to_vec()]
        } else if starts("SELECT Host FROM mysql.user WHERE User = ") {
            Vec::from_iter(self.accounts.get(literal?).map(|_| vec!["%".to_owned()]))
        } else if starts("SHOW GRANTS FOR ") {
            return Some(self.grants(literal?));
        } else {
            return None;
        };
        Some(rows(&["value"], found))
    }

    /// Executes `CREATE USER` or a global `GRANT`. Neither reaches a replica's accounts.
    fn account_statement(&mut self, id: SessionId, sql: &str) -> Option<Outcome> {
        let user = sql.split('\'').nth(1)?;
        if sql.starts_with("CREATE USER ") {
            let password = sql.rsplit('\'').nth(1)?;
            return Some(self.change_data(id, |server| {
                if server.accounts.contains_key(user) {
                    return Err(error(1396, "Operation CREATE USER failed"));
                }
                server.create_account(user, password, &[]);
                Ok(())
            }));
        }
        let (names, _) = sql.strip_prefix("GRANT ")?.split_once(" ON *.* TO ")?;
        self.accounts.get(user)?;
        Some(self.change_data(id, |server| {
            let account = server.accounts.get_mut(user).expect("it exists");
            let names = names.split(", ").map(str::to_owned);
            account.privileges.extend(names);
            Ok(())
        }))
    }
}
