//! Lists the tables of both servers, and makes sure that privileges hide none.

use std::collections::{BTreeSet, VecDeque};

use kingbus_api::stream_position::Job;
use kingbus_cdc::StreamOptions;
use kingbus_cdc::snapshot::Target;
use kingbus_cdc::snapshot::error::ReadError;
use kingbus_cdc::snapshot::reader::{DENIED, Query};
use kingbus_schema::{Name, Selection};

use crate::error::Error;
use crate::servers::Servers;
use crate::world::Side;

pub(crate) struct Listing {
    target: Target,
    pub(crate) selection: Selection,
}

impl Listing {
    pub(crate) fn new(servers: &mut Servers<'_>, tables: &str) -> Result<Listing, Error> {
        let folding = servers
            .rows(Side::Source, "SELECT @@lower_case_table_names")?
            .concat();
        let mut options = StreamOptions::default();
        options.source.folds_case = Some(folding != ["0"]);
        options.filter = tables
            .parse()
            .map_err(|error| Error::Tables(format!("{error}")))?;
        let job = Job {
            tables: tables.to_owned(),
            ..Job::default()
        };
        let listing = Listing {
            target: Target::of(&job, &options)?,
            selection: options.filter.for_source(options.source.folds_case),
        };
        for side in Side::BOTH {
            listing.check_privileges(servers, side)?;
        }
        Ok(listing)
    }

    /// Returns the wanted tables that either server has.
    pub(crate) fn names(&self, servers: &mut Servers<'_>) -> Result<BTreeSet<Name>, Error> {
        let query = Query::Tables(self.target.listing_condition()).sql();
        let mut names = BTreeSet::new();
        for side in Side::BOTH {
            names.extend(self.target.tables(&servers.rows(side, &query)?));
        }
        Ok(names)
    }

    pub(crate) fn check_spelling(&self, names: &BTreeSet<Name>) -> Result<(), Error> {
        let names: Vec<Name> = names.iter().cloned().collect();
        match self.selection.unmatched_inclusion(&names) {
            Some(pattern) => Err(Error::Tables(format!(
                "{pattern} matches no table. Check its spelling and case"
            ))),
            None => Ok(()),
        }
    }

    fn check_privileges(&self, servers: &mut Servers<'_>, side: Side) -> Result<(), Error> {
        let grants = servers.rows(side, &Query::Grants.sql())?;
        if let Err(ReadError::Revoked { database }) = self.target.check_revokes(&grants) {
            let tables = format!("{database}.*");
            return Err(Error::Denied { side, tables });
        }
        let mut denied = Vec::new();
        for probes in self.target.probes() {
            match first_denied(servers, side, probes)? {
                Some(pattern) => denied.push(pattern),
                None => return Ok(()),
            }
        }
        let tables = denied.swap_remove(0);
        Err(Error::Denied { side, tables })
    }
}

fn first_denied(
    servers: &mut Servers<'_>,
    side: Side,
    probes: VecDeque<(String, Name)>,
) -> Result<Option<String>, Error> {
    for (pattern, example) in probes {
        match servers.rows(side, &Query::Probe(example).sql()) {
            Err(error) if error.has_code(&DENIED) => return Ok(Some(pattern)),
            Ok(_) | Err(Error::Server { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}
