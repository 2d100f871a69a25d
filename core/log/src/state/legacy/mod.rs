//! Reads what cluster versions 1 to 5 stored, and replays their entries as those versions did.
//!
//! Entries are immutable and may be retained forever, so none of this can be migrated away. Nothing else
//! distinguishes between these versions.

pub(crate) mod layouts;
mod switch;

use kingbus_base::version::Version;

use super::applied::Applied;
use super::catalog::{Command, SourceDefinition};

/// How an entry changes the state at some cluster version. All are true from [`Version::MINIMUM`] on.
/// Some determine SCNs, and all nodes must arrive at the same state.
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    pub(crate) counts_generations: bool,
    pub(crate) records_last_transaction: bool,
    /// Otherwise the last transaction is identified by its commit time alone.
    pub(crate) records_last_content: bool,
    pub(crate) records_commit_times: bool,
    pub(crate) excludes_implausible_start: bool,
    pub(crate) records_schema_tracking: bool,
    /// Otherwise the leader may have persisted variables on the servers with a date in 2033.
    pub dates_variables_correctly: bool,
    pub(crate) marks_gaps_in_sinks: bool,
    pub(crate) has_safeguards: bool,
    /// Otherwise a stale table has only its latest reason.
    pub(crate) keeps_stale_reasons: bool,
}

impl Rules {
    pub fn of(Version(version): Version) -> Rules {
        Rules {
            counts_generations: version >= 2,
            records_last_transaction: version >= 2,
            records_last_content: version >= 3,
            records_commit_times: version >= 3,
            excludes_implausible_start: version >= 3,
            records_schema_tracking: version >= 4,
            dates_variables_correctly: version >= 4,
            marks_gaps_in_sinks: version >= 5,
            has_safeguards: version >= 6,
            keeps_stale_reasons: version >= 6,
        }
    }
}

impl Applied {
    pub(super) fn rules(&self) -> Rules {
        Rules::of(self.cluster_version)
    }

    /// Whether the state is too old to act on. The node then only votes, replicates and applies. That
    /// includes a new log, until its first leader has recorded a version.
    pub fn is_upgrading(&self) -> bool {
        self.cluster_version < Version::MINIMUM || self.catalog.failover_state.switch.is_some()
    }

    /// Returns the next command that a leader must commit while the state [is upgrading](Self::is_upgrading).
    pub fn next_upgrade(&self) -> Option<Command> {
        if self.cluster_version < Version::MINIMUM {
            return Some(Command::SetClusterVersion(Version::MINIMUM));
        }
        let unfinished = self.catalog.failover_state.switch.as_ref()?;
        let source = self.catalog.source.as_ref().map(SourceDefinition::server);
        let intents = source.map(|source| switch::to_intents(unfinished, &source));
        Some(Command::SetIntents(Box::new(intents.unwrap_or_default())))
    }
}
