//! What the leader has servers do that can be the source, or were.

use kingbus_api::facts::SourceFacts;
use kingbus_log::state::succession::{Server, Targets};
use serde::{Deserialize, Serialize};

/// What came of an order.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Outcome {
    /// It was carried out.
    Done,
    /// The server says this of itself.
    Facts(Box<SourceFacts>),
    /// The SRV records name these servers.
    Targets(Targets),
}

/// What a server is told that can be the source, or was.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    /// Say how it is.
    Look,
    /// It is the name of SRV records: ask for them.
    Resolve,
    /// Let nobody write.
    Retire,
    /// Take writes again, since it stays the source.
    Stay,
    /// Get what it lacks from this store.
    CatchUp,
    /// Take writes, and replicate from nobody.
    Promote {
        /// Whether its commits are to wait for acknowledgements, as those of the source before.
        semi_sync: bool,
    },
    /// It is about to take the place of `from`: the operators' own command may want to do something first, or
    /// to forbid it.
    Begins {
        /// The source so far.
        from: Option<Server>,
    },
    /// It has taken that place.
    Ends {
        /// The source before.
        from: Option<Server>,
    },
}
