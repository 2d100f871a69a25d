//! Records where the log stores the schema history.
//! The history is too large for the state, which is copied into every checkpoint, so it is stored
//! in an entry that the state refers to.
//!
//! Later DDL statements are in the binlog after that entry. The history is rewritten in each binlog
//! file, so that earlier files can be purged.

use kingbus_base::types::{Index, Span};
use serde::{Deserialize, Serialize};

use super::catalog::SourceDefinition;

/// A schema history to write to the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewSchemas {
    /// The history reflects the binlog at least up to this entry.
    pub needs: Index,
    /// The update takes effect only if this entry still holds the current history, since an
    /// operator may have replaced it in the meantime.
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
    /// Its entry, or binlog after it, was purged despite being pinned.
    pub is_lost: bool,
    /// This node is the leader and should rewrite the history.
    pub is_due: bool,
    /// The source from which table definitions can be read.
    pub source: Option<SourceDefinition>,
}
