//! The engine of the simulation: one event queue, the machines and their network, and the shell's part
//! for each node.
//!
//! A [`World`] has one or more streams. Each has its own nodes, sources, oracles and [`Workload`]s. An
//! event belongs to one stream, and sees the world through an [`Env`].

mod admission;
mod env;
mod faults;
pub mod frames;
mod machine;
mod machine_faults;
mod messages;
mod node;
mod per_node;
pub mod probe;
mod queue;
pub(crate) mod shell;
mod summary;
mod timeline;
pub mod trace;
mod transport;
mod watch;
mod workload;
mod world;

pub use self::admission::may_lose_data;
pub use self::env::Env;
pub use self::machine::{Channel, Machine};
pub use self::messages::{Callback, refusal};
pub use self::node::{ProcessId, SimulatedNode, node_id, node_index};
pub use self::per_node::PerNode;
pub use self::transport::Transport;
pub use self::watch::WATCH_US;
pub use self::workload::{AppliedEntry, Workload};
pub use self::world::{Progress, SimulatedStream, World};
