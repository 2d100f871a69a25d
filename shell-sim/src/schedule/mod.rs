//! Defines the schedule, which describes all faults and settings of a run as data.
//!
//! The schedule is complete before the run starts. It is generated from a seed
//! ([`generate`](Schedule::generate)) or parsed from text ([`parse`](Schedule::parse)), so a
//! failure can be shrunk by removing parts of it.

mod fault;
pub(crate) mod generate;
mod hardware;
mod limits;
mod members;
mod misbehavior;
mod node;
mod settings;
mod suggestions;
mod syntax;
mod text;
mod upstream;
mod workload;

pub use fault::{Change, Fault, IndexLoss, MemberChanges, Moment, Sides, Target, What};
pub use generate::Profile;
pub use hardware::{BadReads, CorruptionKind, Hardware, Structure};
pub use limits::NODES_MAX;
pub use members::address;
pub use misbehavior::Misbehavior;
pub use node::{CLUSTER, STORE_SERVER_ID};
pub use settings::Settings;
pub use suggestions::unknown;
pub(crate) use syntax::syntax;
pub use syntax::{Syntax, SyntaxError, Words, expect_word, one_of};
pub use text::TextError;
pub use upstream::{OldSource, Upstream};
pub use workload::{FaultSyntax, Setting, WorkloadFault};

/// The faults and settings of one run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Schedule {
    /// A short description.
    pub title: String,
    /// Probes that must be hit, each at least once.
    pub expect: Vec<String>,
    /// Probes that must not be hit.
    pub never: Vec<String>,
    /// The seed of all random choices during the run.
    pub seed: u64,
    /// The total number of nodes, including the `learners` and `spares` in the settings.
    pub nodes: u64,
    /// The parameters of the simulated environment.
    pub settings: Settings,
    /// The faults, ordered by time.
    pub faults: Vec<Fault>,
}
