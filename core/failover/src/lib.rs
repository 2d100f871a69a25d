//! Reconciles the MySQL servers with the desired state: exactly one is writable, and it is the source.
//!
//! ```text
//!  intents (Raft log) ─┐
//!                      ├─> plan ─> at most one task per server ─> the shell runs the SQL or the hook
//!  observations ───────┘     ^                                              │
//!                            └────────────────── observe again <────────────┘
//! ```
//!
//! The leader runs the plan all the time. The reply to a statement is only a hint: an effect counts
//! once it has been observed. `docs/internals/failover.md` has the guarantees and their reasons.

#![forbid(unsafe_code)]

mod admission;
mod alerts;
mod checks;
mod choice;
mod early_promotion;
mod events;
mod hooks;
mod integrity;
mod lag;
mod liveness;
mod loss;
mod plan;
mod precautions;
mod readiness;
mod reconciler;
mod recovery;
mod servers;
mod status;
mod summary;
mod tables;
mod task;
#[cfg(test)]
mod tests;
mod topology;
mod trials;
mod view;
mod visits;

pub use admission::Role;
pub use hooks::{HOOK_TIMEOUT_MS, Hook, HookEvent};
pub use lag::LagMonitor;
pub use liveness::{GAP_MS_MAX, GAP_SEMI_SYNC_MS_MAX};
pub use reconciler::{Output, Proposal, Reconciler, Request, Switchover};
pub use servers::SERVERS_MAX;
pub use summary::{Summarizer, Summary};
pub use task::{PERMIT_TIMEOUT_MS, Task, TaskResult};
pub use trials::judge_test;
pub use view::{HookOptions, LoginRules, Replica, Stream, View};
