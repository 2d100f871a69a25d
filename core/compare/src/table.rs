//! Compares one table, and starts over if DDL or a lost connection interferes.

use kingbus_schema::{Name, exact_pattern};

use crate::definition::{Definition, difference};
use crate::error::{Error, Scope};
use crate::report::{Difference, TableResult, Verdict};
use crate::scan::Scan;
use crate::servers::Servers;
use crate::settle::{DIFFERENCES_MAX, Settlement};
use crate::world::Side;

/// A table gets this many attempts, even if each takes longer than the timeout.
const ATTEMPTS_MIN: u32 = 3;

/// Once statements have spoiled this many attempts in a row, each table gets only one.
const SPOILED_ATTEMPTS_MAX: u32 = 200;

/// Selects no rows. The lines of statements pass every filter.
const NO_TABLES: &str = "information_schema.none";

/// What the two servers' definitions of a table allow.
enum Definitions {
    Dropped,
    Different(Difference),
    Equal(Box<[Definition; 2]>),
}

const MEMORY_TABLES: &str = "SELECT TABLE_SCHEMA, TABLE_NAME FROM information_schema.tables \
    WHERE TABLE_SCHEMA <> 'information_schema' AND ENGINE = 'MEMORY'";

/// Compares tables one after another.
#[derive(Default)]
pub(crate) struct Tables {
    /// How many attempts in a row have met a statement-format write.
    spoiled_attempts: u32,
    /// The replica's `MEMORY` tables. It logs a `TRUNCATE` when one is first opened after a restart.
    in_memory: Option<Vec<Name>>,
}

impl Tables {
    /// Returns `None` if the table has been dropped, and an error if no other table can be compared either.
    pub(crate) fn compare(
        &mut self,
        servers: &mut Servers<'_>,
        name: &Name,
    ) -> Result<Option<TableResult>, Error> {
        let mut retry = servers.retry();
        let mut attempts = 0;
        let error = loop {
            attempts += 1;
            let error = match self.attempt(servers, name) {
                Ok(result) => return Ok(result),
                Err(error) => error,
            };
            let is_transient = match error.scope() {
                Scope::Attempt | Scope::Connection => true,
                Scope::Table | Scope::Comparison => false,
            };
            let is_hopeless =
                error == Error::Statements && self.spoiled_attempts >= SPOILED_ATTEMPTS_MAX;
            if !is_transient || is_hopeless || !retry.pause(servers) && attempts >= ATTEMPTS_MIN {
                break error;
            }
        };
        match error.scope() {
            Scope::Attempt | Scope::Table => Ok(Some(TableResult {
                name: name.clone(),
                rows: 0,
                verdict: Verdict::NotChecked(error.to_string()),
            })),
            Scope::Connection | Scope::Comparison => Err(error),
        }
    }

    fn attempt(
        &mut self,
        servers: &mut Servers<'_>,
        name: &Name,
    ) -> Result<Option<TableResult>, Error> {
        if self.in_memory.is_none() {
            let rows = servers.rows(Side::Replica, MEMORY_TABLES)?.into_iter();
            let names = rows.filter_map(|row| <[String; 2]>::try_from(row).ok());
            self.in_memory = Some(names.map(Name::from).collect());
        }
        if self.in_memory.iter().any(|tables| tables.contains(name)) {
            let reason =
                "it is a MEMORY table, and opening it could give the replica an errant GTID";
            return Err(Error::Unreadable(reason.to_owned()));
        }
        let definitions = match definitions(servers, name)? {
            Definitions::Dropped => return Ok(None),
            Definitions::Different(difference) => {
                return Ok(Some(TableResult {
                    name: name.clone(),
                    rows: 0,
                    verdict: Verdict::Different(difference),
                }));
            }
            Definitions::Equal(definitions) => definitions,
        };
        if (1..SPOILED_ATTEMPTS_MAX).contains(&self.spoiled_attempts) {
            // This leaves the last statement out of the bracket.
            servers.synchronize()?;
        }
        let (mut result, bracket) =
            servers.bracketed(|servers| compare_rows(servers, &definitions))?;
        // A new collation of the key could have made the chunks skip rows.
        let now = Definition::read(servers, Side::Source, name)?;
        if difference(Some(&definitions[0]), now.as_ref()).is_some() {
            return Err(Error::Outdated);
        }
        // A row image overwrites a difference, but a statement carries it along. A counter that has drifted
        // then equals an earlier or a later version of the source's.
        if !servers.has_op(&bracket, NO_TABLES, "statement")? {
            self.spoiled_attempts = 0;
            return Ok(Some(result));
        }
        self.spoiled_attempts += 1;
        match &mut result.verdict {
            Verdict::Equal => return Err(Error::Statements),
            Verdict::Different(Difference::Rows { is_complete, .. }) => *is_complete = false,
            Verdict::Different(_) | Verdict::NotChecked(_) => {}
        }
        Ok(Some(result))
    }
}

fn definitions(servers: &mut Servers<'_>, name: &Name) -> Result<Definitions, Error> {
    let source = Definition::read(servers, Side::Source, name)?;
    let replica = Definition::read(servers, Side::Replica, name)?;
    let Some(seen) = difference(source.as_ref(), replica.as_ref()) else {
        let both = source.zip(replica).map(|both| Box::new(both.into()));
        return Ok(both.map_or(Definitions::Dropped, Definitions::Equal));
    };
    for _ in 0..2 {
        let reads = servers.read_both(|servers, side| Definition::read(servers, side, name))?;
        let is_seen = |source: &Option<Definition>| {
            difference(source.as_ref(), reads.replica.as_ref()).as_ref() == Some(&seen)
        };
        let is_proven = is_seen(&reads.before)
            && is_seen(&reads.after)
            && !servers.has_op(&reads.bracket, &exact_pattern(name), "ddl")?;
        if !is_proven {
            return Err(Error::Outdated);
        }
    }
    Ok(Definitions::Different(seen))
}

fn compare_rows(
    servers: &mut Servers<'_>,
    definitions: &[Definition; 2],
) -> Result<TableResult, Error> {
    let mut settlement = Settlement::new(definitions);
    let mut rows = 0;
    let mut next = Some(0);
    while let Some(first) = next.filter(|_| !settlement.is_full()) {
        let scan = Scan::run(servers, definitions, first)?;
        rows = scan.rows;
        next = scan.ids.end().checked_add(1);
        settlement.settle(servers, scan.suspects)?;
    }
    let is_complete = !settlement.is_full() && settlement.unsettled.is_none();
    let mut differences = settlement.differences;
    // This puts numbers in order too.
    differences.sort_by(|one, other| (one.key.len(), &one.key).cmp(&(other.key.len(), &other.key)));
    differences.truncate(DIFFERENCES_MAX);
    let verdict = if differences.is_empty() {
        settlement
            .unsettled
            .map_or(Verdict::Equal, Verdict::NotChecked)
    } else {
        Verdict::Different(Difference::Rows {
            rows: differences,
            is_complete,
        })
    };
    Ok(TableResult {
        name: definitions[0].name(),
        rows,
        verdict,
    })
}
