//! Implements the replicated state machine, which is identical on every node: the content of
//! entries, their effect on the state, and their index records.

pub mod abandonment;
pub mod applied;
pub mod apply;
pub mod base;
pub mod catalog;
pub mod cdc;
pub mod commit_times;
pub mod consumers;
pub mod delivery;
pub mod failover_state;
pub mod former_streams;
pub mod gaps;
pub mod index;
pub mod intents;
pub mod legacy;
pub mod meta;
pub mod safeguards;
pub mod schemas;
pub mod scn;
pub mod search;
pub mod source_events;
pub mod stale_tables;
pub(crate) mod stored;
pub mod streams;
pub mod verification;
