//! Counts row changes by transaction, by table and by connection.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use kingbus_api::inspection::{TableChanges, Top, TopTransaction};
use kingbus_binlog::scn::Scn;
use kingbus_cdc::line::{Op, Transaction};
use kingbus_cdc::scanner::{STATEMENT_BYTES_SHOWN, Scanner};
use kingbus_cdc::table_cache::SelectedTable;
use kingbus_rows::image::Cell;
use kingbus_schema::{Name, tool_tables};

use super::connections::Connections;
use super::{changes_no_data, drops_database, is_tool_table, put_tagged, shortened};

/// Beyond this many tables, the less busy half is forgotten.
const TABLES_MAX: usize = 100_000;

#[derive(Debug, Default)]
pub(super) struct Counter {
    limit: usize,
    top: Top,
    tables: BTreeMap<Name, TableChanges>,
    connections: Connections,
    current: Vec<TableChanges>,
    /// Whether the transaction has written any table but a tool's own.
    has_user_rows: bool,
    /// The current statement and the transaction's largest one, each after its row count.
    statement: (u64, Vec<u8>),
    largest: (u64, Vec<u8>),
}

impl Counter {
    pub(super) fn new(limit: usize) -> Counter {
        Counter {
            limit,
            ..Counter::default()
        }
    }

    fn take_busiest(&mut self, count: usize) -> Vec<(Name, TableChanges)> {
        let mut all: Vec<_> = std::mem::take(&mut self.tables).into_iter().collect();
        all.sort_by_key(|(_, table)| Reverse(table.rows()));
        all.truncate(count);
        all
    }
}

impl Scanner for Counter {
    fn statement(&mut self, text: &[u8]) {
        let next = (0, text[..text.len().min(STATEMENT_BYTES_SHOWN)].to_vec());
        self.largest =
            std::mem::replace(&mut self.statement, next).max(std::mem::take(&mut self.largest));
    }

    fn row(
        &mut self,
        _: &mut Vec<u8>,
        _: &Transaction,
        table: &SelectedTable,
        before: &[Cell<'_>],
        after: &[Cell<'_>],
    ) {
        let logged = &table.logged;
        let (database, table) = (&logged.database, &logged.name);
        let known = self
            .current
            .iter()
            .rposition(|one| one.table == *table && one.database == *database);
        let at = known.unwrap_or_else(|| {
            self.has_user_rows |= !is_tool_table(logged);
            self.current.push(TableChanges {
                database: database.clone(),
                table: table.clone(),
                ..TableChanges::default()
            });
            self.current.len() - 1
        });
        match (before, after) {
            ([], _) => self.current[at].inserts += 1,
            (_, []) => self.current[at].deletes += 1,
            _ => self.current[at].updates += 1,
        }
        self.statement.0 += 1;
    }

    fn other(
        &mut self,
        _: &mut Vec<u8>,
        of: &Transaction,
        op: Op,
        name: (&str, Option<&str>),
        text: Option<&str>,
    ) {
        let all = &mut self.top.uncounted;
        let is_harmless = match (op, name) {
            (Op::Ddl, _) if text.is_some_and(changes_no_data) => true,
            (Op::Ddl, (_, None)) if !drops_database(text) => {
                self.top.other_ddl = Some(of.gtid_text());
                true
            }
            (Op::Ddl, (database, Some(table))) => {
                tool_tables::contains(&(database.into(), table.into()), [].into_iter())
            }
            (op, _) => op == Op::Rollback,
        };
        if !is_harmless && all.first().is_none_or(|last| last.scn.0 != of.scn) {
            all.insert(
                0,
                TopTransaction {
                    statement: text.map(shortened),
                    ..described(of)
                },
            );
            all.truncate(self.limit);
        }
    }

    fn unrelated_statement(&mut self, _: &mut Vec<u8>, _: &Transaction, _: &Name, _: bool) {
        self.top.unrelated_statements += 1;
    }

    fn end(&mut self, _: &mut Vec<u8>, of: &Transaction) {
        self.statement(&[]);
        let (mut tables, (_, text)) = (
            std::mem::take(&mut self.current),
            std::mem::take(&mut self.largest),
        );
        for one in &tables {
            self.tables
                .entry((one.database.clone(), one.table.clone()))
                .and_modify(|sum| sum.add(one))
                .or_insert_with(|| one.clone());
        }
        if self.tables.len() > TABLES_MAX {
            self.tables = self.take_busiest(TABLES_MAX / 2).into_iter().collect();
        }
        if !std::mem::take(&mut self.has_user_rows) {
            return;
        }
        self.connections.add(of, &tables);
        let rows = tables.iter().map(TableChanges::rows).sum();
        let rank = self
            .top
            .transactions
            .partition_point(|one| one.rows >= rows);
        if rank < self.limit {
            tables.sort_by_key(|table| Reverse(table.rows()));
            let statement = (!text.is_empty()).then(|| String::from_utf8_lossy(&text).into_owned());
            self.top.transactions.insert(
                rank,
                TopTransaction {
                    rows,
                    tables,
                    statement,
                    ..described(of)
                },
            );
            self.top.transactions.truncate(self.limit);
        }
    }

    fn finish(&mut self, out: &mut Vec<u8>) {
        self.top.tables = self
            .take_busiest(self.limit)
            .into_iter()
            .map(|(_, table)| table)
            .collect();
        self.top.connections = self.connections.busiest(self.limit);
        put_tagged(out, b'T', &self.top);
    }
}

fn described(transaction: &Transaction) -> TopTransaction {
    TopTransaction {
        scn: Scn(transaction.scn),
        gtid: transaction.gtid_text(),
        at: transaction.time_text(),
        connection: transaction.connection,
        ..TopTransaction::default()
    }
}
