//! Defines the stored formats of cluster version 4, which adds the mode of schema tracking, the query
//! server, snapshots, sinks and streams.
//!
//! State is stored as in version 3, followed by an [`Extension`] for the state and one for its base.

use std::collections::BTreeMap;

use kingbus_base::version::Version;
use serde::{Deserialize, Serialize};

use super::{v2, v3};
use crate::state::applied::Applied;
use crate::state::base::Base;
use crate::state::catalog;
use crate::state::cdc::{self, CdcChange, ConsumerState, QueryServer, Rejection, Sink};
use crate::state::schemas::Tracking;
use crate::state::streams::{Placement, Registry, RegistryChange};

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Extension {
    schema_tracking: Tracking,
    cdc: Cdc,
    registry: Registry,
    placement: Placement,
}

#[derive(Default, Serialize, Deserialize)]
pub struct Cdc {
    query_server: Option<QueryServer>,
    consumers: BTreeMap<String, ConsumerState>,
    sinks: BTreeMap<String, Sink>,
    indexed_tables: Option<String>,
    rejection: Option<Rejection>,
}

/// The extensions of a state and of its base: those of version 3, then those of version 4.
#[derive(Serialize, Deserialize)]
pub struct Extensions(v3::Extensions, Vec<Extension>);

#[derive(Serialize, Deserialize)]
pub enum Command {
    Purge {
        by: u64,
        number: u64,
        base: Box<v2::Base>,
        extensions: Extensions,
    },
    SetClusterVersion(Version),
    Cdc {
        by: u64,
        number: u64,
        change: Box<CdcChange>,
    },
    Registry {
        by: u64,
        number: u64,
        change: Box<RegistryChange>,
    },
    Place(Placement),
}

impl Extensions {
    pub fn of(applied: &Applied) -> Extensions {
        let base = applied.base.as_ref().map(|base| &base.applied);
        let all = [applied].into_iter().chain(base).map(|applied| Extension {
            schema_tracking: applied.schema_tracking,
            cdc: (&applied.catalog.cdc).into(),
            registry: applied.catalog.registry.clone(),
            placement: applied.catalog.placement.clone(),
        });
        Extensions(v3::Extensions::of(applied), all.collect())
    }

    /// Completes a state that was decoded from its version 2 part.
    pub fn restore(self, applied: &mut Applied) {
        self.0.restore(applied);
        let mut extensions = self.1.into_iter();
        extensions.next().unwrap_or_default().restore(applied);
        if let Some(base) = &mut applied.base {
            extensions
                .next()
                .unwrap_or_default()
                .restore(&mut base.applied);
        }
    }
}

impl Extension {
    fn restore(self, applied: &mut Applied) {
        applied.schema_tracking = self.schema_tracking;
        applied.catalog.cdc = self.cdc.into();
        applied.catalog.registry = self.registry;
        applied.catalog.placement = self.placement;
    }
}

impl From<&cdc::Cdc> for Cdc {
    fn from(cdc: &cdc::Cdc) -> Cdc {
        Cdc {
            query_server: cdc.query_server.clone(),
            consumers: cdc.consumers.clone(),
            sinks: cdc.sinks.clone(),
            indexed_tables: cdc.indexed_tables.clone(),
            rejection: cdc.rejection,
        }
    }
}

impl From<Cdc> for cdc::Cdc {
    fn from(cdc: Cdc) -> cdc::Cdc {
        cdc::Cdc {
            query_server: cdc.query_server,
            consumers: cdc.consumers,
            sinks: cdc.sinks,
            indexed_tables: cdc.indexed_tables,
            rejection: cdc.rejection,
            deliveries: BTreeMap::new(),
            snapshot_tables: BTreeMap::new(),
        }
    }
}

impl From<Command> for catalog::Command {
    fn from(command: Command) -> catalog::Command {
        match command {
            Command::Purge {
                by,
                number,
                base,
                extensions,
            } => {
                let mut base: Box<Base> = Box::new((*base).into());
                extensions.restore(&mut base.applied);
                catalog::Command::Purge { by, number, base }
            }
            Command::SetClusterVersion(version) => catalog::Command::SetClusterVersion(version),
            Command::Cdc { by, number, change } => catalog::Command::Cdc { by, number, change },
            Command::Registry { by, number, change } => {
                catalog::Command::Registry { by, number, change }
            }
            Command::Place(placement) => catalog::Command::Place(placement),
        }
    }
}
