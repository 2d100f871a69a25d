//! Checks the target before the first write: that it is the right server, and has what the plan assumes.
//!
//! The account that runs the undo may see more than kingbus did, and a script may run much later.

use kingbus_api::inspection::ReferentialAction::Restrict;
use kingbus_binlog::gtid::Gtid;
use kingbus_rows::sql;

use super::change::Change;
use super::writer::{Writer, join, text};
use crate::line::Type;
use crate::plan::table::Table;
use crate::{Obstacle, Plan, facts, server};

const CASCADES: &str = "('CASCADE', 'SET NULL')";

/// A search for foreign keys takes no further table once it is this long.
const SEARCH_BYTES_MAX: usize = 512 << 10;

pub(super) fn put(writer: &mut Writer, plan: &Plan) {
    let ignores = |obstacle| plan.options.ignores(obstacle);
    if !ignores(Obstacle::OtherServer) {
        put_transactions(writer, plan);
    }
    if !ignores(Obstacle::ReadOnly) {
        writer.fail_if(
            "CONCAT(@@read_only) NOT IN ('0', 'OFF')",
            "The server is read-only. Run the undo on the source, or add --ignore read-only",
        );
    }
    put_foreign_keys(writer, plan);
    for table in plan.tables() {
        let mut guard = Guard { writer, table };
        if !ignores(Obstacle::Triggers) {
            guard.put_triggers();
        }
        guard.put_definition();
        guard.put_new_columns(ignores(Obstacle::Differences));
    }
}

/// For a script, which may be run twice. `--apply` finds an earlier run in the binlog.
pub(super) fn put_repeats(writer: &mut Writer, plan: &Plan) {
    if plan.options.ignores(Obstacle::Repeats) {
        return;
    }
    for table in plan
        .tables()
        .filter(|table| !table.has_key() && table.usage.deletes > 0)
    {
        let lines = table.usage.removed.lines();
        let changes = lines.filter_map(|line| Change::parse(plan, line));
        let rows = text(|out| join(out, " OR ", changes, |out, change| change.put_sample(out)));
        if !rows.is_empty() {
            let label = &table.label;
            writer.fail_if(
                &format!("EXISTS (SELECT 1 FROM {} WHERE {rows})", table.name),
                &format!(
                    "{label} already has rows to restore. Unless this undo has run before, add \
                     --ignore repeats"
                ),
            );
        }
    }
}

/// Fails if the mistake or its undo cascades through a foreign key that the plan does not have. The search
/// opens all tables of some servers, so each is for many of the plan's.
fn put_foreign_keys(writer: &mut Writer, plan: &Plan) {
    let ignores_unlogged = plan.options.ignores(Obstacle::Cascades);
    let mut tables = plan.tables().peekable();
    while tables.peek().is_some() {
        let (mut searched, mut cases) = (Vec::new(), String::new());
        while let Some(table) = tables.next_if(|_| cases.len() < SEARCH_BYTES_MAX) {
            let condition = is_unknown_cascade(table, ignores_unlogged);
            cases += &format!("\n  WHEN {condition} THEN {}", searched.len());
            searched.push(table);
        }
        let names = Vec::from_iter(searched.iter().map(|table| table.usage.logged.name.clone()));
        writer.set(&format!(
            "@undo_parent = (SELECT MIN(CASE{cases} END)\n  {} WHERE DELETE_RULE IN {CASCADES} OR \
             UPDATE_RULE IN {CASCADES})",
            facts::references(&names)
        ));
        for (at, Table { label, .. }) in searched.into_iter().enumerate() {
            writer.fail_if(
                &format!("@undo_parent = {at}"),
                &format!(
                    "Changes of {label} cascade through an unknown foreign key; see kingbus undo \
                    --host"
                ),
            );
        }
    }
}

fn is_unknown_cascade(table: &Table, ignores_unlogged: bool) -> String {
    let lost_children =
        table.usage.deletes > 0 && table.has_unlogged_cascades() && !ignores_unlogged;
    let deletes = table.usage.inserts > 0 || lost_children;
    let updated = columns(table, |at| {
        table.usage.updated[at] || table.replaces && !table.identity.contains(&at)
    });
    let (database, name) = &table.usage.logged.name;
    let mut condition = format!(
        "REFERENCED_TABLE_SCHEMA = {} AND REFERENCED_TABLE_NAME = {} AND (DELETE_RULE IN {CASCADES} AND \
         {deletes} OR UPDATE_RULE IN {CASCADES} AND REFERENCED_COLUMN_NAME IN ({updated}))",
        sql::text(database),
        sql::text(name)
    );
    let known = table
        .children
        .iter()
        .map(|children| &children.reference.key);
    for key in known.filter(|key| key.on_delete != Restrict || key.on_update != Restrict) {
        condition += &format!(
            " AND NOT (TABLE_SCHEMA = {} AND TABLE_NAME = {} AND CONSTRAINT_NAME = {})",
            sql::text(&key.child.0),
            sql::text(&key.child.1),
            sql::text(&key.name)
        );
    }
    condition
}

/// Returns the names of some logged columns, as a list that is never empty.
fn columns(table: &Table, is_wanted: impl Fn(usize) -> bool) -> String {
    let mut list = "''".to_owned();
    for (at, (name, _)) in table.usage.logged.columns.iter().enumerate() {
        if is_wanted(at) {
            list += &format!(", {}", sql::text(name));
        }
    }
    list
}

/// Returns a condition that is NULL if the source is unknown.
fn is_source(plan: &Plan) -> String {
    match plan.gtids.flavor().zip(plan.source.server.as_ref()) {
        Some((flavor, source)) => format!(
            "CAST({} AS BINARY) = {}",
            server::identity(flavor),
            sql::text(source)
        ),
        None => "NULL".to_owned(),
    }
}

fn put_transactions(writer: &mut Writer, plan: &Plan) {
    const MESSAGE: &str = "This server has not executed the transactions to undo. Check the host. For a \
        rehearsal on a copy without their GTIDs, add --ignore other-server";
    let Some(flavor) = plan.gtids.flavor() else {
        return;
    };
    writer.fail_if(
        &format!("(VERSION() LIKE '%MariaDB%') <> {}", flavor.is_mariadb()),
        MESSAGE,
    );
    if !flavor.is_mariadb() {
        let gtids = plan.gtids.to_string().replace('\n', "");
        writer.fail_if(
            &format!("NOT GTID_SUBSET('{gtids}', @@global.gtid_executed)"),
            MESSAGE,
        );
    }
    for gtid in plan.gtids.state() {
        let Some((domain, server_id)) = gtid.tsid.uuid.as_mariadb() else {
            continue;
        };
        let has = |variable| has_mariadb_gtid(variable, &format!(",{domain}-{server_id}-"), gtid);
        let is_source = is_source(plan);
        writer.fail_if(
            &format!(
                "({is_source} OR {} OR {}) IS NOT TRUE",
                has("gtid_binlog_state"),
                has("gtid_slave_pos")
            ),
            MESSAGE,
        );
    }
    writer.fail_if(
        &format!("NOT ({})", is_source(plan)),
        "This server is not the source. On a replica, the undo would create errant GTIDs. For a rehearsal \
         on a copy, add --ignore other-server",
    );
}

fn has_mariadb_gtid(variable: &str, prefix: &str, gtid: Gtid) -> String {
    let rest = format!("SUBSTRING_INDEX(CONCAT('0,', @@global.{variable}), '{prefix}', -1)");
    format!(
        "CAST(SUBSTRING_INDEX({rest}, ',', 1) AS UNSIGNED) >= {}",
        gtid.gno
    )
}

struct Guard<'a> {
    writer: &'a mut Writer,
    table: &'a Table,
}

impl Guard<'_> {
    fn put_triggers(&mut self) {
        let Table { usage, label, .. } = self.table;
        let triggers = facts::triggers(&usage.logged.name);
        self.fail_if_any(
            &format!(
                "{triggers} AND EVENT_MANIPULATION REGEXP '{}'",
                self.table.events().join("|")
            ),
            &format!("Triggers of {label} would fire; see kingbus undo --ignore"),
        );
        if !self.table.facts.sees_triggers {
            self.fail_if_any(
                &facts::hidden_triggers(&usage.logged.name),
                &format!(
                    "Checking {label} for triggers needs the TRIGGER privilege; \
                     see kingbus undo --host"
                ),
            );
        }
    }

    /// Checks what reading a row back would not show.
    fn put_definition(&mut self) {
        let table = self.table;
        let label = &table.label;
        let of_table = facts::of_table("TABLE_SCHEMA", "TABLE_NAME", &table.usage.logged.name);
        if !table.may_have_changed {
            let timestamps = columns(self.table, |at| {
                table.columns[at].value_type == Type::Timestamp
            });
            let datetimes = columns(self.table, |at| {
                table.columns[at].value_type == Type::DateTime
            });
            self.fail_if_any(
                &format!(
                    "FROM information_schema.COLUMNS {of_table} AND \
                     IF(DATA_TYPE = 'timestamp', COLUMN_NAME IN ({datetimes}), COLUMN_NAME IN ({timestamps}))"
                ),
                &format!("A column of {label} has changed to or from TIMESTAMP; see kingbus undo --ignore"),
            );
        }
        if !table.is_seen() {
            self.fail_if_any(
                &format!(
                    "FROM information_schema.TABLES {of_table} AND \
                     (TABLE_TYPE = 'SYSTEM VERSIONED' OR ENGINE NOT IN ('InnoDB', 'ROCKSDB'))"
                ),
                &format!(
                    "{label} is system-versioned or cannot roll back; see kingbus undo --host"
                ),
            );
        }
    }

    /// Without strict mode, the server would make up a value for a new column that has no default.
    fn put_new_columns(&mut self, is_listed: bool) {
        let Table { usage, label, .. } = self.table;
        if usage.deletes == 0 {
            return;
        }
        let exists = format!(
            "EXISTS (SELECT 1 FROM information_schema.COLUMNS {} AND COLUMN_NAME NOT IN ({}) AND \
             IS_NULLABLE = 'NO' AND COLUMN_DEFAULT IS NULL AND EXTRA = '' AND DATA_TYPE <> 'enum')",
            facts::of_table("TABLE_SCHEMA", "TABLE_NAME", &usage.logged.name),
            columns(self.table, |_| true)
        );
        let message = format!(
            "{label} has a new NOT NULL column without a default, which gets zeros or blanks"
        );
        if is_listed {
            self.writer.list_if(&exists, "differs", &message);
        } else {
            self.writer
                .fail_if(&exists, &format!("Difference: {message}"));
        }
    }

    fn fail_if_any(&mut self, clauses: &str, message: &str) {
        self.writer
            .fail_if(&format!("EXISTS (SELECT 1 {clauses})"), message);
    }
}
