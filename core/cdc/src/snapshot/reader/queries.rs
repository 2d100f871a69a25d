//! Interprets the results and errors of an attempt's statements.

use std::collections::VecDeque;

use kingbus_api::refusal::Refusal;
use kingbus_binlog::gtid::GtidSet;
use kingbus_schema::Name;

use super::attempt::Attempt;
use super::{Call, Query, Watermark, unavailable};
use crate::snapshot::error::ReadError;
use crate::snapshot::{Found, Layout, Read, Rows, failure};

/// Prepares a session to return values as they are stored, and to take no locks.
pub const SESSION: [&str; 2] = [
    "character_set_results = binary, time_zone = '+00:00', sql_mode = 'ALLOW_INVALID_DATES', \
     max_sort_length = 8192, lock_wait_timeout = 30, autocommit = 1 \
     /*!80030 , show_gipk_in_create_table_and_information_schema = ON */",
    "TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ ONLY",
];

/// A scan takes as long as its consumer does. The server ends it if that stalls for an hour.
pub const SCAN_SESSION: &str = "net_write_timeout = 3600, wait_timeout = 3600, \
     sql_buffer_result = 0 /*!50708 , max_execution_time = 0 */ /*M! , max_statement_time = 0 */";

/// This many tables are described before a snapshot is accepted, and as many more without a key.
const CHECKED_TABLES_MAX: usize = 100;

/// MySQL's errors for a missing privilege.
pub const DENIED: [u16; 4] = [1044, 1142, 1143, 1227];
pub const NO_TABLE: [u16; 3] = [1049, 1146, 1356];
/// DDL has overtaken the statement.
pub const OUTDATED: [u16; 3] = [1054, 1176, 1412];
pub const INTERRUPTED: [u16; 6] = [1053, 1205, 1213, 1317, 1927, 4031];

/// The results that later statements of an attempt build on.
#[derive(Debug, Default)]
pub(super) struct Results {
    /// What is left of [`Target::probes`](crate::snapshot::Target::probes).
    probes: VecDeque<VecDeque<(String, Name)>>,
    first_denied: Option<String>,
    tables: Vec<Name>,
    columns: Rows,
    indexes: Rows,
    ddl: String,
}

impl Attempt {
    pub(super) fn describe(&mut self, name: Name) {
        self.agenda
            .extend([Query::Begin, Query::Open(name), Query::Rollback].map(Call::Query));
    }

    pub(super) fn take_rows(
        &mut self,
        query: Query,
        columns: &[String],
        rows: Rows,
    ) -> Result<(), Refusal> {
        let target = &self.request.target;
        match query {
            Query::Set(_) | Query::Begin | Query::BeginView | Query::Rollback => {}
            Query::Replication(_) => {
                for (field, rules) in rows.iter().flat_map(|row| columns.iter().zip(row)) {
                    target.check_filter(field, rules).map_err(failure)?;
                }
            }
            Query::Filters => {
                for (field, rules) in rows.iter().filter_map(|row| row.first().zip(row.get(1))) {
                    target.check_filter(field, rules).map_err(failure)?;
                }
            }
            Query::UnloggedUpdates if rows.is_empty() => {}
            Query::UnloggedUpdates => return Err(failure(ReadError::UnloggedUpdates)),
            Query::Grants => {
                target.check_revokes(&rows).map_err(failure)?;
                self.results.probes = target.probes();
                self.probe();
            }
            Query::Probe(_) => self.pass_probe(),
            Query::Tables(_) => self.take_tables(&rows),
            Query::KeyedTables(_) => self.check_tables(&rows)?,
            Query::Open(_) if self.select_in_view().is_some() => {}
            Query::Open(name) => {
                let needs_ddl = target.scope.has_column_rules();
                let queries = [Query::Columns, Query::Indexes, Query::Status];
                self.insert(queries.map(|query| Call::Query(query(name.clone()))));
                if needs_ddl {
                    self.insert([Call::Query(Query::Ddl(name))]);
                }
            }
            Query::Ddl(_) => {
                self.results.ddl = rows.concat().into_iter().nth(1).unwrap_or_default()
            }
            Query::Columns(_) => self.results.columns = rows,
            Query::Indexes(_) => self.results.indexes = rows,
            // `RENAME TABLE` also renames views.
            Query::Status(_) if rows.iter().flatten().any(|value| value == "VIEW") => {
                self.found = Some(Found::NoTable)
            }
            Query::Status(name) => {
                let Results {
                    columns, indexes, ..
                } = &self.results;
                let layout = Layout::parse(&name, target, columns, indexes, &rows.concat());
                let mut layout = layout.map_err(failure)?;
                layout.ddl = std::mem::take(&mut self.results.ddl);
                self.found = Some(Found::Layout(Box::new(layout)));
            }
            Query::Owned => self.watermarks.high = parse_owned(&rows.concat().concat())?,
        }
        Ok(())
    }

    pub(super) fn take_error(
        &mut self,
        call: Call,
        code: u16,
        message: String,
    ) -> Result<(), Refusal> {
        let is_outdated = NO_TABLE.contains(&code) || OUTDATED.contains(&code);
        match call {
            _ if INTERRUPTED.contains(&code) => return Err(unavailable(message)),
            Call::Query(Query::Replication("SLAVE")) => self.insert([Call::Query(Query::Filters)]),
            Call::Query(Query::Replication(_)) => {
                self.insert([Call::Query(Query::Replication("SLAVE"))])
            }
            Call::Query(Query::Filters) => return Err(failure(ReadError::FiltersHidden)),
            Call::Query(Query::Probe(_)) if DENIED.contains(&code) => self.fail_probe()?,
            Call::Query(Query::Probe(_)) => self.pass_probe(),
            Call::Query(Query::Open(_)) | Call::Select(_)
                if is_outdated && self.select_in_view().is_some() =>
            {
                self.found = Some(Found::Outdated);
                self.agenda = [
                    Call::Query(Query::Rollback),
                    Call::Executed(Watermark::High),
                ]
                .into();
            }
            Call::Query(Query::Open(_)) if NO_TABLE.contains(&code) => {
                self.found = Some(Found::NoTable)
            }
            Call::Query(Query::Open((database, table)) | Query::Ddl((database, table)))
                if DENIED.contains(&code) =>
            {
                return Err(failure(ReadError::Denied {
                    tables: format!("all columns of {database}.{table}"),
                    user: self.server().user.clone(),
                }));
            }
            Call::Select(_) if is_outdated => self.found = Some(Found::Outdated),
            _ => return Err(failure(ReadError::Server { code, message })),
        }
        Ok(())
    }

    /// Tests the next privilege, or lists the tables once a whole set has passed.
    fn probe(&mut self) {
        let query = match self.results.probes[0].front() {
            Some((_, example)) => Query::Probe(example.clone()),
            None => Query::Tables(self.request.target.listing_condition()),
        };
        self.insert([Call::Query(query)]);
    }

    fn pass_probe(&mut self) {
        self.results.probes[0].pop_front();
        self.probe();
    }

    fn fail_probe(&mut self) -> Result<(), Refusal> {
        let set = self.results.probes.pop_front().expect("it was probed");
        let (pattern, _) = &set[0];
        let tables = self.results.first_denied.get_or_insert(pattern.clone());
        if self.results.probes.is_empty() {
            return Err(failure(ReadError::Denied {
                tables: tables.clone(),
                user: self.server().user.clone(),
            }));
        }
        self.probe();
        Ok(())
    }

    fn take_tables(&mut self, listing: &Rows) {
        let mut tables = self.request.target.tables(listing);
        if let Read::Tables(first) = &self.request.read {
            tables.retain(|name| Some(name) >= first.as_ref());
        } else {
            self.results.tables.clone_from(&tables);
            let condition = self.request.target.listing_condition();
            self.insert([Call::Query(Query::KeyedTables(condition))]);
        }
        self.found = Some(Found::Tables(tables));
    }

    fn check_tables(&mut self, keyed: &Rows) -> Result<(), Refusal> {
        let tables = std::mem::take(&mut self.results.tables);
        if let Err(error) = self.request.target.check_spelling(&tables) {
            if self.watermarks.low.contains_set(&self.request.floor) {
                return Err(failure(error));
            }
            return Err(failure(format!("{error}, or wait: the query server lags")));
        }
        let keyed = self.request.target.tables(keyed);
        let keyless = tables
            .iter()
            .filter(|name| keyed.binary_search(name).is_err());
        for name in keyless
            .take(CHECKED_TABLES_MAX)
            .chain(tables.iter().take(CHECKED_TABLES_MAX))
        {
            self.describe(name.clone());
        }
        Ok(())
    }
}

/// Parses a GTID set in which each number is followed by `#` and a thread ID.
pub fn parse_owned(text: &str) -> Result<GtidSet, Refusal> {
    let mut parts = text.split('#');
    let mut gtids = parts.next().unwrap_or_default().to_owned();
    gtids.extend(parts.map(|part| part.trim_start_matches(|c: char| c.is_ascii_digit())));
    gtids
        .parse()
        .map_err(|error| unavailable(format!("its gtid_owned is malformed: {error}")))
}
