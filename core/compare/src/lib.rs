//! Compares a replica's tables, rows and stored programs with the source's, while writes continue.
//!
//! ```text
//! scan both ── suspects ──> read the source, then the replica, then the source again
//!                  ^                                   │
//!                  └── unexplained, but not proven ── replay the binlog between those reads
//! ```
//!
//! A row is equal if the replica has any version that the source had meanwhile, and no write was logged as a
//! statement. It differs only if nothing in the binlog can have changed it, in two rounds. Everything else is
//! retried, or reported as not checked.

#![forbid(unsafe_code)]

mod cursor;
mod definition;
mod error;
mod listing;
mod objects;
mod replay;
mod report;
mod scan;
mod servers;
mod settle;
mod table;
#[cfg(test)]
mod tests;
mod values;
mod world;

use std::collections::BTreeSet;

pub use self::error::Error;
use self::listing::Listing;
pub use self::report::{
    DatabaseResult, Difference, Mismatch, Report, RowDifference, TableResult, Verdict,
};
use self::servers::Servers;
use self::table::Tables;
pub use self::world::{Side, World, session};

/// DDL can rename a table that has not been compared yet. The tables are listed again at most this often.
const LISTINGS_MAX: usize = 3;

/// What to compare, and how fast.
#[derive(Clone, Debug)]
pub struct Comparison {
    /// Table patterns, or empty for all.
    pub tables: String,
    pub rows_per_s_max: Option<u64>,
    /// How long to wait for a replica that applies nothing, or for rows that keep changing.
    pub timeout_ms: u64,
}

impl Comparison {
    /// Fails only if it cannot start. A later failure is part of the report.
    pub fn run(&self, world: &mut dyn World) -> Result<Report, Error> {
        let mut servers = Servers::open(world, self)?;
        let listing = Listing::new(&mut servers, &self.tables)?;
        servers.synchronize()?;
        let names = listing.names(&mut servers)?;
        listing.check_spelling(&names)?;
        let mut report = Report {
            remaining: names,
            ..Report::default()
        };
        report.error = compare_all(&mut servers, &listing, &mut report).err();
        Ok(report)
    }
}

fn compare_all(
    servers: &mut Servers<'_>,
    listing: &Listing,
    report: &mut Report,
) -> Result<(), Error> {
    let mut tables = Tables::default();
    let mut compared = BTreeSet::new();
    for pass in 1..=LISTINGS_MAX {
        while let Some(name) = report.remaining.first().cloned() {
            if let Some(result) = tables.compare(servers, &name)? {
                report.tables.push(result);
                compared.insert(name.clone());
            }
            report.remaining.remove(&name);
        }
        if pass < LISTINGS_MAX {
            report.remaining = &listing.names(servers)? - &compared;
        }
    }
    report.databases = objects::compare(servers, &listing.selection, &compared)?;
    servers.world.stored().map(drop)
}
