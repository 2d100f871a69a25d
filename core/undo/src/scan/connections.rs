//! Sums up transactions by the connection that wrote them.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use kingbus_api::inspection::{TableChanges, TopConnection};
use kingbus_binlog::scn::Scn;
use kingbus_cdc::line::Transaction;

/// Beyond this many, only the busiest and the most recent quarter are kept.
const CONNECTIONS_MAX: usize = 16_384;
const TABLES_MAX: usize = 16;

/// By server ID and connection ID.
#[derive(Debug, Default)]
pub(super) struct Connections(BTreeMap<(u32, u32), TopConnection>);

impl Connections {
    pub(super) fn add(&mut self, of: &Transaction, tables: &[TableChanges]) {
        let Some(connection) = of.connection.filter(|_| !tables.is_empty()) else {
            return;
        };
        if self.0.len() >= CONNECTIONS_MAX {
            self.shrink();
        }
        let entry = self.0.entry((of.server_id, connection));
        let sum = entry.or_insert_with(|| TopConnection {
            connection,
            first_scn: Scn(of.scn),
            first_at: of.time_text(),
            ..TopConnection::default()
        });
        sum.transactions += 1;
        (sum.last_scn, sum.last_at) = (Scn(of.scn), of.time_text());
        for changes in tables {
            sum.rows += changes.rows();
            let is_same =
                |one: &TableChanges| one.table == changes.table && one.database == changes.database;
            match sum.tables.iter().position(is_same) {
                Some(at) => sum.tables[at].add(changes),
                None if sum.tables.len() < TABLES_MAX => sum.tables.push(changes.clone()),
                None => {}
            }
        }
    }

    pub(super) fn busiest(&mut self, count: usize) -> Vec<TopConnection> {
        let mut all = Vec::from_iter(std::mem::take(&mut self.0).into_values());
        all.sort_by_key(|one| Reverse(one.rows));
        all.truncate(count);
        for one in &mut all {
            one.tables.sort_by_key(|table| Reverse(table.rows()));
        }
        all
    }

    /// A job that has just begun is not busy yet, and would lose its start.
    fn shrink(&mut self) {
        let mut all = Vec::from_iter(std::mem::take(&mut self.0));
        all.sort_by_key(|(_, one)| Reverse(one.rows));
        all[CONNECTIONS_MAX / 4..].sort_by_key(|(_, one)| Reverse(one.last_scn.number()));
        all.truncate(CONNECTIONS_MAX / 2);
        self.0 = all.into_iter().collect();
    }
}

#[test]
fn job_keeps_its_start_among_many_short_connections() {
    let (mut all, mut of) = (Connections::default(), Transaction::default());
    for scn in 1..=5 * CONNECTIONS_MAX as u32 {
        let is_job = scn % 1_000 == 0;
        (of.scn, of.connection) = (scn.into(), Some(if is_job { 0 } else { scn }));
        let changes = TableChanges {
            updates: if is_job { 1 } else { 20 },
            ..TableChanges::default()
        };
        all.add(&of, &[changes]);
    }
    assert!(all.0.len() <= CONNECTIONS_MAX);
    let job = &all.busiest(1)[0];
    assert_eq!(
        (job.connection, job.first_scn, job.rows),
        (0, Scn(1_000), 81)
    );
}
