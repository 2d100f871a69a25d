//! Leaves out a managed service's own tables, which its dumps do not contain, with a replication filter.

use std::collections::BTreeSet;

use kingbus_base::sql::string_without_escapes;
use kingbus_binlog::gtid::Gtid;
use kingbus_schema::service_tables::is_service_filter;
use kingbus_source::Reply;

use crate::error::RestoreError;

const WILD_IGNORE: &str = "replicate_wild_ignore_table";

/// Without a sign of a managed service, only this much binlog is searched for its writes.
const SAMPLE_BYTES: u64 = 64 << 20;

/// The writes to service tables in the transactions to apply.
#[derive(Clone, Debug, Default)]
pub struct ServiceTables {
    pub patterns: BTreeSet<&'static str>,
    /// The first transaction with a statement that may also write user data. A filter would skip all of
    /// that statement.
    pub mixed: Option<Gtid>,
}

impl ServiceTables {
    /// Returns how much binlog to search for a first write, given a file's name and server version.
    pub fn search_bytes(server_has_filters: bool, file: &str, version: &str) -> u64 {
        let is_managed = file.starts_with("mysql-bin-changelog.")
            || ["-google", "-azure"]
                .iter()
                .any(|suffix| version.contains(suffix));
        if is_managed || server_has_filters {
            u64::MAX
        } else {
            SAMPLE_BYTES
        }
    }

    /// Returns the patterns that the restore filters.
    pub fn ignored(&self) -> Vec<&'static str> {
        match self.mixed {
            Some(_) => Vec::new(),
            None => self.patterns.iter().copied().collect(),
        }
    }

    /// Refuses a server whose own filters for service tables could skip user data.
    pub fn check(&self, server_has_filters: bool) -> Result<(), RestoreError> {
        match self.mixed {
            Some(gtid) if server_has_filters => Err(RestoreError::Blocked(vec![format!(
                "A statement in {gtid} may write both a service table and user data, and the server's \
                 replication filters would skip it. Remove them, and create the service tables on the \
                 server with sql_log_bin = 0."
            )])),
            _ => Ok(()),
        }
    }
}

/// The rules of a server's channels, each with the name of its filter.
#[derive(Debug, Default)]
pub(crate) struct Filters(Vec<(String, String)>);

impl Filters {
    /// Parses the reply to `SHOW REPLICA STATUS`.
    pub(crate) fn parse(status: &Reply) -> Filters {
        let mut all = Vec::new();
        if let Reply::Rows { columns, rows } = status {
            for (column, rules) in rows.iter().flat_map(|row| columns.iter().zip(row)) {
                let filter = column.to_ascii_lowercase();
                if filter.starts_with("replicate_") && !rules.is_empty() {
                    all.extend(
                        rules
                            .split(',')
                            .map(|rule| (filter.clone(), rule.to_owned())),
                    );
                }
            }
        }
        Filters(all)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn keep_user_data(&self) -> bool {
        self.0
            .iter()
            .all(|(filter, rule)| is_service_filter(filter, rule))
    }

    pub(crate) fn wild_ignored(&self) -> BTreeSet<String> {
        let rules = self.0.iter().filter(|(filter, _)| filter == WILD_IGNORE);
        rules.map(|(_, rule)| rule.clone()).collect()
    }
}

/// Returns the statement that replaces the rules of `replicate-wild-ignore-table`.
pub(crate) fn wild_ignore_statement(is_mariadb: bool, rules: &BTreeSet<String>) -> String {
    let rules = rules.iter().map(String::as_str);
    if is_mariadb {
        let list = string_without_escapes(&Vec::from_iter(rules).join(","));
        return format!("SET GLOBAL {WILD_IGNORE} = {list}");
    }
    let list = Vec::from_iter(rules.map(string_without_escapes)).join(", ");
    format!("CHANGE REPLICATION FILTER {WILD_IGNORE} = ({list})")
}
