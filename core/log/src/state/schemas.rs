//! Where the log has the history of the source's tables ([`History`](kingbus_rows::schema::History)). It is too long
//! for the state, of which each checkpoint has a copy. So an entry holds it, and the state names that entry.
//!
//! Statements that came later are in the binlog behind it. It is written anew in each binlog file, so that
//! the files before can be purged.

use kingbus_base::types::{Index, Span};
use serde::{Deserialize, Serialize};

use super::catalog::SourceDefinition;

/// A history for the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewSchemas {
    /// It has followed the binlog up to this entry at least.
    pub needs: Index,
    /// It only counts while this entry has the last one: an operator may have come in between.
    pub replaces: Option<Index>,
    /// Its stored form.
    pub history: Vec<u8>,
}

/// The last one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptSchemas {
    /// The entry that has it.
    pub entry: Index,
    /// That entry's body, unless it is purged.
    pub span: Span,
    /// Binlog is kept from this entry on.
    pub needs: Index,
}

/// What a shell is told of it.
#[derive(Clone, Debug, Serialize)]
pub struct Schemas {
    /// None: no history is kept.
    pub kept: Option<KeptSchemas>,
    /// Its entry, or binlog behind it, was purged all the same.
    pub is_lost: bool,
    /// This node leads, and is to write it anew.
    pub is_due: bool,
    /// Where the tables can be read.
    pub source: Option<SourceDefinition>,
}
