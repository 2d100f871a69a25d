//! Defines the stored formats of cluster version 5, which adds the state of the sinks' tables,
//! the members that have moved to another address, and more changes of the registry.
//!
//! State is stored as in version 4, followed by the deliveries and moved members of it and its base.

use std::collections::BTreeMap;

use kingbus_base::types::NodeId;
use kingbus_base::version::Version;
use serde::{Deserialize, Serialize};

use super::{v2, v4};
use crate::members;
use crate::state::applied::Applied;
use crate::state::base::Base;
use crate::state::catalog;
use crate::state::cdc::CdcChange;
use crate::state::delivery::Delivery;
use crate::state::streams::RegistryChange;

/// The extensions of a state and of its base: those of version 4, then those of version 5.
#[derive(Serialize, Deserialize)]
pub struct Extensions(
    v4::Extensions,
    [BTreeMap<String, Delivery>; 2],
    [Vec<NodeId>; 2],
);

/// A membership, and its members that have moved.
#[derive(Serialize, Deserialize)]
pub struct Members(v2::Members, Vec<NodeId>);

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
}

impl Extensions {
    pub fn of(applied: &Applied) -> Extensions {
        let of = |applied: &Applied| applied.catalog.cdc.deliveries.clone();
        let of_base = applied.base.as_ref().map(|base| of(&base.applied));
        let deliveries = [of(applied), of_base.unwrap_or_default()];
        let moved_in_base = applied
            .base
            .as_ref()
            .map(|base| moved_ids(&base.applied.members));
        let moved = [
            moved_ids(&applied.members),
            moved_in_base.unwrap_or_default(),
        ];
        Extensions(v4::Extensions::of(applied), deliveries, moved)
    }

    /// Completes a state that was decoded from its version 2 part.
    pub fn restore(self, applied: &mut Applied) {
        let Extensions(earlier, [own, of_base], [moved, moved_in_base]) = self;
        earlier.restore(applied);
        applied.catalog.cdc.deliveries = own;
        applied.members.set_moved(&moved);
        if let Some(base) = &mut applied.base {
            base.applied.catalog.cdc.deliveries = of_base;
            base.applied.members.set_moved(&moved_in_base);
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
        }
    }
}

impl From<&members::Members> for Members {
    fn from(members: &members::Members) -> Members {
        Members(members.into(), moved_ids(members))
    }
}

impl From<Members> for members::Members {
    fn from(Members(earlier, moved): Members) -> members::Members {
        let mut members = members::Members::from(earlier);
        members.set_moved(&moved);
        members
    }
}

fn moved_ids(members: &members::Members) -> Vec<NodeId> {
    members.moved().map(|member| member.id).collect()
}
