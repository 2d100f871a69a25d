//! Defines the stored formats of cluster version 3, which adds the failover reconciler's intents, the
//! content of the last transaction, the commit times of the current file, and standing down.
//!
//! State is stored as in version 2, followed by an [`Extension`] for the state and one for its base.

use kingbus_base::version::Version;
use serde::{Deserialize, Serialize};

use super::v2;
use crate::state::applied::Applied;
use crate::state::base::Base;
use crate::state::catalog::{self, SourceUpdate, StandDown};
use crate::state::commit_times::CommitTimes;
use crate::state::failover_state::{FailoverChange, Policy};
use crate::state::intents::Intents;
use crate::state::meta::LastTransaction;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Extension {
    attaches: bool,
    intents: Intents,
    stood_down: Option<StandDown>,
    last: Option<LastTransaction>,
    commit_times: Option<CommitTimes>,
}

/// The extensions of a state and of its base.
#[derive(Serialize, Deserialize)]
pub struct Extensions(Vec<Extension>);

#[derive(Serialize, Deserialize)]
pub enum Command {
    Purge {
        by: u64,
        number: u64,
        base: Box<v2::Base>,
        extensions: Extensions,
    },
    SetClusterVersion(Version),
    SetPolicy {
        by: u64,
        number: u64,
        policy: v2::Policy,
        attaches: bool,
    },
    SetIntents(Box<Intents>),
    StandDown(Option<StandDown>),
    UpdateSource {
        by: u64,
        number: u64,
        update: Box<SourceUpdate>,
    },
}

impl Extensions {
    pub fn of(applied: &Applied) -> Extensions {
        let base = applied.base.as_ref().map(|base| &base.applied);
        let all = [applied].into_iter().chain(base).map(|applied| Extension {
            attaches: applied.catalog.failover_state.policy.attaches,
            intents: applied.catalog.failover_state.intents.clone(),
            stood_down: applied.catalog.stood_down,
            last: applied.last.filter(|last| last.tail.is_some()),
            commit_times: applied.commit_times,
        });
        Extensions(all.collect())
    }

    /// Completes a state that was decoded from its version 2 part.
    pub fn restore(self, applied: &mut Applied) {
        let mut extensions = self.0.into_iter();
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
        applied.catalog.failover_state.policy.attaches = self.attaches;
        applied.catalog.failover_state.intents = self.intents;
        applied.catalog.stood_down = self.stood_down;
        applied.last = self.last.or(applied.last);
        applied.commit_times = self.commit_times;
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
            Command::SetPolicy {
                by,
                number,
                policy,
                attaches,
            } => catalog::Command::ChangeFailover {
                by,
                number,
                change: FailoverChange::Policy(Policy {
                    attaches,
                    ..policy.into()
                }),
            },
            Command::SetIntents(intents) => catalog::Command::SetIntents(intents),
            Command::StandDown(reason) => catalog::Command::StandDown(reason),
            Command::UpdateSource { by, number, update } => {
                catalog::Command::UpdateSource { by, number, update }
            }
        }
    }
}
