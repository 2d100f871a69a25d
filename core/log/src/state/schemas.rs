//! Records where the log stores the schema history.
//! The history is too large for the state, which is copied into every checkpoint, so it is stored
//! in an entry that the state refers to.
//!
//! Later DDL statements are in the binlog after that entry. The history is rewritten in each binlog
//! file, so that earlier files can be purged.

use kingbus_base::types::{Index, Span};
use kingbus_binlog::gtid::Uuid;
use kingbus_binlog::scn::Scn;
use serde::{Deserialize, Serialize};

use super::applied::Applied;
use super::catalog::SourceDefinition;

/// In [`NewSchemas::replaces`]: there is no history, and tracking has not been stopped.
pub const NO_HISTORY: Index = Index(0);

/// The mode of schema tracking. Recorded since cluster version 4.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Tracking {
    /// The history, if there is one, was requested by an operator. It pins the binlog that it needs.
    #[default]
    Manual,
    /// The leader started the history, which pins nothing.
    Automatic,
    /// An operator removed the history, and only an operator starts another.
    Stopped,
}

/// A schema history to write to the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewSchemas {
    /// The history reflects the binlog at least up to this entry.
    pub needs: Index,
    /// The update takes effect only if this entry still holds the current history, since an
    /// operator may have replaced it in the meantime. `None` for an operator's request.
    pub replaces: Option<Index>,
    /// The encoded history.
    pub history: Vec<u8>,
}

/// The location of the current schema history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredSchemas {
    /// The entry that contains it.
    pub entry: Index,
    /// That entry's body, unless it has been purged.
    pub span: Span,
    /// Binlog is retained from this entry on.
    pub needs: Index,
}

/// The state of the schema history, as reported to the shell.
#[derive(Clone, Debug, Serialize)]
pub struct Schemas {
    /// `None` if no history is stored.
    pub kept: Option<StoredSchemas>,
    /// Its entry, or binlog after it, was purged.
    pub is_lost: bool,
    /// This node is the leader and should rewrite the history.
    pub is_due: bool,
    /// The source from which table definitions can be read.
    pub source: Option<SourceDefinition>,
    /// The last transaction, and the server from which its generation comes.
    pub end: (Scn, Option<Uuid>),
}

impl Applied {
    /// Applies a command that stores or removes the history. `span` is the body of its entry.
    pub(super) fn set_schemas(&mut self, new: Option<&NewSchemas>, span: Span) {
        let records_tracking = self.rules().records_schema_tracking;
        let may_start = records_tracking && self.schema_tracking != Tracking::Stopped;
        let tracking = match (new.map(|new| new.replaces), self.schemas) {
            (None, _) => Tracking::Stopped,
            (Some(None), _) => Tracking::Manual,
            (Some(Some(NO_HISTORY)), None) if may_start => Tracking::Automatic,
            (Some(Some(entry)), Some(kept)) if entry == kept.entry => self.schema_tracking,
            (Some(Some(_)), _) => return,
        };
        if records_tracking {
            self.schema_tracking = tracking;
        }
        self.schemas = new.map(|new| StoredSchemas {
            entry: self.index,
            span,
            needs: new.needs,
        });
    }
}

#[cfg(test)]
mod tests {
    use kingbus_base::types::Term;
    use kingbus_base::version::Version;

    use super::*;
    use crate::state::base::Base;

    #[test]
    fn stopped_tracking_survives_a_purge() {
        let applied = Applied {
            cluster_version: Version::LAST,
            schema_tracking: Tracking::Stopped,
            ..Applied::default()
        };
        let base = Base {
            applied,
            term: Term(1),
        };
        assert_eq!(Base::decode(&base.encode(), Version::LAST), Ok(base));
    }
}
