//! Parses the rows that describe variables, channels, sessions and transactions.

use std::collections::BTreeMap;

use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_log::state::verification::ChannelCa;

use crate::action::{CONNECT_RETRY, RETRY_COUNT};
use crate::observation::{Channel, ClientSession, Login, ObjectName, Observation, OpenWrites};
use crate::{printable, without_literals};

/// `ER_ACCESS_DENIED_ERROR`, as a channel's status shows it.
const ACCESS_DENIED: &str = "1045";

/// Statements that keep a server from becoming read-only while they run.
const WRITES: [&str; 10] = [
    "INSERT", "UPDATE", "DELETE", "REPLACE", "LOAD", "ALTER", "CREATE", "DROP", "TRUNCATE",
    "OPTIMIZE",
];

/// Statements that commit nothing unless their transaction has written.
const READS: [&str; 3] = ["SELECT", "SHOW", "DO"];

/// Converts a name to lower case and to the terms of MySQL 8.4.
pub(crate) fn modern(name: &str) -> String {
    name.to_ascii_lowercase()
        .replace("master", "source")
        .replace("slave", "replica")
}

pub(crate) fn pairs(rows: &[Vec<String>]) -> Option<BTreeMap<String, String>> {
    let pair = |row: &Vec<String>| Some((modern(row.first()?), printable(row.get(1)?)));
    rows.iter().map(pair).collect()
}

type NamedRow<'a> = BTreeMap<String, &'a str>;

pub(crate) fn named<'a>(columns: &[String], row: &'a [String]) -> NamedRow<'a> {
    columns
        .iter()
        .map(|name| modern(name))
        .zip(row.iter().map(String::as_str))
        .collect()
}

/// Lists the non-empty columns among `names` as server options.
pub(crate) fn options(row: &NamedRow<'_>, names: &[&str]) -> String {
    let option = |name: &&str| {
        let value = row.get(*name).filter(|value| !value.is_empty())?;
        Some(format!("{}={value}", name.replace('_', "-")))
    };
    printable(
        &names
            .iter()
            .filter_map(option)
            .collect::<Vec<_>>()
            .join(", "),
    )
}

pub(crate) fn channel(row: &NamedRow<'_>) -> Option<Channel> {
    const FILTERS: [&str; 10] = [
        "replicate_do_domain_ids",
        "replicate_ignore_domain_ids",
        "replicate_do_db",
        "replicate_ignore_db",
        "replicate_do_table",
        "replicate_ignore_table",
        "replicate_wild_do_table",
        "replicate_wild_ignore_table",
        "replicate_rewrite_db",
        "replicate_ignore_server_ids",
    ];
    let text = |name: &str| row.get(name).copied().unwrap_or_default();
    let error = |code: &str, message: &str| {
        let code = Some(text(code)).filter(|code| !matches!(*code, "" | "0"))?;
        Some(format!("error {code}: {}", printable(text(message))))
    };
    let receiver = *row.get("replica_io_running")?;
    let read = (text("source_log_file"), text("read_source_log_pos"));
    let applied = (text("relay_source_log_file"), text("exec_source_log_pos"));
    let has_ca = !options(row, &["source_ssl_ca_file", "source_ssl_ca_path"]).is_empty();
    let verifies_name = text("source_ssl_verify_server_cert") == "Yes";
    let mut channel = Channel {
        name: text("channel_name").to_owned(),
        host: printable(text("source_host")),
        port: text("source_port").parse().unwrap_or(0),
        user: text("source_user").to_owned(),
        source_uuid: text("source_uuid").parse().ok(),
        receiver: receiver != "No",
        is_connected: receiver == "Yes",
        is_denied: text("last_io_errno") == ACCESS_DENIED,
        applier: *row.get("replica_sql_running")? == "Yes",
        receiver_error: error("last_io_errno", "last_io_error"),
        applier_error: error("last_sql_errno", "last_sql_error"),
        delay_s: text("sql_delay").parse().unwrap_or(0),
        skip_counter: 0,
        filters: options(row, &FILTERS),
        has_ca,
        verifies_source: has_ca || verifies_name,
        // MariaDB's default verification needs no CA, and works only between MariaDB servers.
        ca: (has_ca || verifies_name && !row.contains_key("connection_name")).then(|| ChannelCa {
            file: text("source_ssl_ca_file").to_owned(),
            directory: text("source_ssl_ca_path").to_owned(),
            verifies_name,
        }),
        has_certificate: !text("source_ssl_cert").is_empty(),
        retrieved: text("retrieved_gtid_set").parse::<GtidSet>().ok()?,
        auto_position: text("auto_position") == "1" || !matches!(text("using_gtid"), "" | "No"),
        has_unapplied_events: !read.0.is_empty() && read != applied,
        applied: (applied.1.parse().ok())
            .filter(|_| !applied.0.is_empty())
            .map(|offset| (applied.0.to_owned(), offset)),
        has_our_options: text("connect_retry") == CONNECT_RETRY
            && (text("source_retry_count") == RETRY_COUNT || row.contains_key("connection_name")),
    };
    // Only MariaDB has this column.
    if let Some(name) = row.get("connection_name") {
        (channel.name, channel.source_uuid) = (
            (*name).to_owned(),
            Uuid::of_identity(text("source_server_id")),
        );
        channel.skip_counter = text("skip_counter").parse().unwrap_or(0);
        // It discards the relay log of a stopped channel.
        if channel.is_running() {
            channel.retrieved = text("gtid_io_pos").parse().ok()?;
        }
    }
    Some(channel)
}

/// Parses the result of `SHOW CREATE USER`.
pub(crate) fn login(statement: &str, seen: &Observation) -> Login {
    let lifetime = match statement.split_once(" PASSWORD EXPIRE INTERVAL ") {
        Some((_, rest)) => rest.split(' ').next().unwrap_or_default(),
        None if statement.contains(" PASSWORD EXPIRE NEVER") => "0",
        None => seen.variable("default_password_lifetime"),
    };
    Login {
        is_native: statement.contains(" IDENTIFIED WITH 'mysql_native_password'"),
        lifetime_days: lifetime.parse().unwrap_or(0),
        age_days: None,
    }
}

/// Parses a row of `Slice::query`.
pub(crate) fn object_name(row: &[String]) -> Option<ObjectName> {
    let [database, table] = row else {
        return None;
    };
    Some(ObjectName {
        database: database.to_lowercase(),
        table: (!table.is_empty()).then(|| table.to_lowercase()),
    })
}

pub(crate) fn session(row: &[String]) -> Option<ClientSession> {
    let [
        id,
        user,
        host,
        command,
        time,
        statement,
        rows_modified,
        transaction_s,
    ] = row
    else {
        return None;
    };
    let verb = statement.split_whitespace().next().unwrap_or_default();
    let is_write = WRITES.iter().any(|write| write.eq_ignore_ascii_case(verb));
    let is_read = READS.iter().any(|read| read.eq_ignore_ascii_case(verb));
    let has_written = !matches!(rows_modified.as_str(), "" | "0");
    let statement_s = time.parse().ok().filter(|_| is_write);
    let transaction_s = transaction_s.parse().ok().filter(|_| has_written);
    Some(ClientSession {
        id: id.parse().ok()?,
        client: printable(&format!("{user}@{host}")),
        is_killed: command == "Killed",
        may_be_committing: command != "Sleep" && (has_written || !is_read),
        writing_s: statement_s.max(transaction_s),
        statement: without_literals(statement),
    })
}

/// Counts the write transactions in `SHOW ENGINE INNODB STATUS`. Returns `None` if the list is incomplete.
///
/// `XA RECOVER` would need another privilege, and `innodb_trx` is a cache that is not refreshed while it is
/// being polled. A statement that imitates this format can only add to the counts.
pub(crate) fn open_writes(status: &str) -> Option<OpenWrites> {
    if status.contains("... truncated...") || !status.contains("END OF INNODB MONITOR OUTPUT") {
        return None;
    }
    let mut open = OpenWrites::default();
    for transaction in status.split("\n---TRANSACTION ").skip(1) {
        let (head, details) = transaction.split_once('\n').unwrap_or((transaction, ""));
        if let Some((_, age)) = head.split_once("ACTIVE (PREPARED) ") {
            let age_s = age.split(' ').next().and_then(|age| age.parse().ok());
            open.prepared += 1;
            open.prepared_s = open.prepared_s.max(age_s.unwrap_or(0));
        } else if details.contains("undo log entries") && !details.contains("\nROLLING BACK ") {
            open.unprepared += 1;
        }
    }
    Some(open)
}

#[cfg(test)]
mod tests {
    use super::*;

    const STATUS: &str = "LIST OF TRANSACTIONS FOR EACH SESSION:
---TRANSACTION 421871220001792, not started
0 lock struct(s), heap size 1128, 0 row lock(s)
---TRANSACTION 1388, ACTIVE 3 sec
1 lock struct(s), heap size 1128, 0 row lock(s), undo log entries 1
MySQL thread id 79, OS thread handle 140396243171008, query id 293 localhost app
---TRANSACTION 1383, ACTIVE (PREPARED) 7 sec recovered trx
1 lock struct(s), heap size 1128, 0 row lock(s), undo log entries 1
--------
END OF INNODB MONITOR OUTPUT
";

    #[test]
    fn only_a_complete_list_of_transactions_is_counted() {
        let expected = OpenWrites {
            prepared: 1,
            prepared_s: 7,
            unprepared: 1,
        };
        assert_eq!(open_writes(STATUS), Some(expected));
        assert_eq!(open_writes(&STATUS[..200]), None);
        assert_eq!(open_writes(&format!("... truncated...\n{STATUS}")), None);
    }
}
