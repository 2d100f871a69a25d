//! Defines what the failover reconciler has committed to do. An intent is in the Raft log before the
//! action that it allows, so a new leader needs nothing else to continue.
//!
//! ```text
//! Operation  Preparing ──> Fencing ──> Detached        can be abandoned; the source stays
//!                                         │ SetSource
//! Promotion                            Connecting ──> Promoting ──> Finishing
//! ```
//!
//! Only the configured source is ever made writable. A promotion that fails is therefore not undone:
//! another operation replaces that source like any other.
//!
//! These types are stored as they are in cluster version 3.

use kingbus_api::failover::Fence;
use kingbus_binlog::gtid::Uuid;
use serde::{Deserialize, Serialize};

use super::catalog::SourceDefinition;
use super::failover_state::{CANDIDATES_MAX, Server};

/// Maximum number of `after` hooks that wait to be run.
const HOOKS_MAX: usize = 4;

/// Maximum length of the reason for an abandoned operation.
const FAILURE_BYTES_MAX: usize = 2_000;

/// The reconciler's replicated state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Intents {
    /// The ID of the latest operation.
    pub last_id: u64,
    pub operation: Option<Operation>,
    /// Suspended while there is an operation.
    pub promotion: Option<Promotion>,
    /// Former sources, oldest first. They are kept read-only.
    pub demoted: Vec<Demoted>,
    /// Replication channels that still have to be put into this state.
    pub channels: Vec<(Server, ChannelGoal)>,
    /// `after` hooks that have not succeeded yet, oldest first.
    pub hooks: Vec<AfterHook>,
    pub source: SourceRecord,
    /// Why the latest operation was abandoned.
    pub failure: Option<String>,
}

/// A failover or switchover, up to the change of the source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    pub id: u64,
    pub cause: Cause,
    pub phase: Phase,
    /// The server that applications last wrote to.
    pub origin: Server,
    pub to: Server,
    /// Whether kingbus makes `to` writable. Otherwise another tool or a replication group does.
    pub promotes: bool,
    /// Whether an operator accepted the forceable blockers.
    pub force: bool,
    /// Whether the old source becomes a replica afterwards.
    pub attaches: bool,
    /// What keeps the old source from acknowledging writes.
    pub fence: Fence,
    /// Whether the `fence` hook has succeeded or was skipped.
    pub fence_hook_done: bool,
    /// If this operation makes the source read-only: what the source had persisted before.
    pub unfence: Option<Persisted>,
    /// The state of the channel of `to` before the operation.
    pub channel: Option<ChannelGoal>,
}

/// Why the source is replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// The source is alive, and is drained first.
    Switchover,
    /// Nobody can reach the source, or it cannot write its binlog.
    Unreachable,
    /// The source has nothing more to deliver: it is refused, or its promotion never began.
    Unusable,
}

/// The phase of an [`Operation`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Phase {
    /// Only the candidate's replication may be changed.
    Preparing,
    /// The source may be made read-only.
    Fencing,
    /// No node acknowledges anything to the source.
    Detached,
}

/// The obligation to make the configured source writable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promotion {
    pub id: u64,
    pub stage: Stage,
    /// The server that applications last wrote to. `None` if the source was not replaced, and only
    /// has to be restored after an abandoned switchover or a restart.
    pub origin: Option<Server>,
    /// Whether to proceed beside a server that cannot be fenced.
    pub force: bool,
    /// What the source must have persisted in the end. `None` leaves that alone.
    pub persist: Option<Persisted>,
}

/// The stage of a [`Promotion`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Stage {
    /// No node has tried to make the source writable.
    Connecting,
    /// The source may be writable.
    Promoting,
    /// The source was observed to be writable.
    Finishing,
}

/// The values of `read_only` and `super_read_only` in `mysqld-auto.cnf`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Persisted {
    pub read_only: Option<bool>,
    pub super_read_only: Option<bool>,
}

impl Persisted {
    pub const fn both(read_only: bool) -> Persisted {
        Persisted {
            read_only: Some(read_only),
            super_read_only: Some(read_only),
        }
    }
}

/// A former source. It has its own definition because DNS may stop listing it as a candidate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Demoted {
    pub definition: SourceDefinition,
    pub fence: Fence,
    /// Whether it still has to be attached as a replica.
    pub attaches: bool,
    /// Whether kingbus may have enabled `offline_mode`, and so has to disable it again.
    pub offline: bool,
}

/// A state of the channel through which a server replicates from kingbus or the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChannelGoal {
    Absent,
    /// The channel exists, and these threads run.
    Threads {
        receiver: bool,
        applier: bool,
    },
}

impl ChannelGoal {
    pub const RUNNING: ChannelGoal = ChannelGoal::Threads {
        receiver: true,
        applier: true,
    };
}

/// An `after` hook that is due.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AfterHook {
    pub operation: u64,
    pub from: Server,
    pub to: Server,
}

/// What must still be known about the source once it is gone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceRecord {
    pub uuid: Option<Uuid>,
    /// Changes whenever the server restarts.
    pub boot: Option<i64>,
    pub writable: bool,
    /// How its commits are meant to wait for kingbus. A new source inherits this.
    pub semi_sync: Option<SemiSyncSettings>,
    /// Whether semi-sync alone would fence it.
    pub waits_forever: bool,
    /// Its `binlog-do-db` and `binlog-ignore-db` options.
    pub binlog_filters: String,
    /// The name of its replication group.
    pub group: Option<String>,
}

/// The source-side semi-sync settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SemiSyncSettings {
    pub timeout_ms: u64,
    /// Whether the wait point is `AFTER_COMMIT`.
    pub after_commit: bool,
    /// `rpl_semi_sync_source_wait_no_replica`.
    pub waits_without_replica: bool,
}

impl Intents {
    /// Returns the entry of a former source.
    pub fn demoted(&self, server: &Server) -> Option<&Demoted> {
        self.demoted
            .iter()
            .find(|one| one.definition.server() == *server)
    }

    pub fn demoted_mut(&mut self, server: &Server) -> Option<&mut Demoted> {
        self.demoted
            .iter_mut()
            .find(|one| one.definition.server() == *server)
    }

    /// Whether applications must not write to the configured source. One that is only being restored
    /// has never stopped being the writer, and its clients keep their connections.
    pub fn blocks_writes(&self) -> bool {
        let is_pending = |one: &Promotion| one.origin.is_some() && one.stage < Stage::Finishing;
        self.is_detached() || self.promotion.as_ref().is_some_and(is_pending)
    }

    pub fn is_detached(&self) -> bool {
        self.operation
            .as_ref()
            .is_some_and(|one| one.phase == Phase::Detached)
    }

    /// Drops every intent about a server.
    pub fn forget(&mut self, server: &Server) {
        self.demoted
            .retain(|one| one.definition.server() != *server);
        self.channels.retain(|(one, _)| one != server);
    }

    pub fn set_channel_goal(&mut self, server: &Server, goal: ChannelGoal) {
        self.channels.retain(|(one, _)| one != server);
        push_bounded(&mut self.channels, (server.clone(), goal), CANDIDATES_MAX);
    }

    /// Queues the `after` hook, unless applications keep writing to the same server.
    pub fn queue_hook(&mut self, operation: u64, from: Server, to: Server) {
        if from != to {
            let hook = AfterHook {
                operation,
                from,
                to,
            };
            push_bounded(&mut self.hooks, hook, HOOKS_MAX);
        }
    }

    pub fn set_failure(&mut self, text: &str) {
        let end = text.floor_char_boundary(FAILURE_BYTES_MAX);
        self.failure = Some(text[..end].to_owned());
    }

    /// Ends the operation, and records what has to be undone.
    pub fn abandon(&mut self, reason: &str) {
        let Some(operation) = self.operation.take() else {
            return;
        };
        self.set_failure(reason);
        if let Some(goal) = operation.channel {
            self.set_channel_goal(&operation.to, goal);
        }
        match (&mut self.promotion, operation.unfence) {
            (_, None) => {}
            (Some(promotion), Some(_)) => promotion.stage = promotion.stage.min(Stage::Promoting),
            (None, persist @ Some(_)) => {
                self.promotion = Some(Promotion {
                    id: operation.id,
                    stage: Stage::Promoting,
                    origin: None,
                    force: false,
                    persist,
                });
            }
        }
    }

    /// Applies a change of the source, by the reconciler or by an operator.
    pub fn source_changed(&mut self, before: Option<&SourceDefinition>, named: Option<&Server>) {
        if named == before.map(SourceDefinition::server).as_ref() {
            return self.abandon(
                "The operation was cancelled by `kingbus source set`. The source is unchanged.",
            );
        }
        let completed = self
            .operation
            .take_if(|one| one.phase == Phase::Detached && Some(&one.to) == named);
        // What would have restored the previous source is void.
        let was_changing = self.operation.is_some() || self.promotion.is_some();
        let origin = self.promotion.as_ref().and_then(|one| one.origin.clone());
        self.abandon("");
        self.promotion = None;
        if completed.is_none() {
            let text =
                "The operation was cancelled by `kingbus source set` or `kingbus source unset`.";
            self.failure = was_changing.then(|| text.to_owned());
        }
        let record = std::mem::take(&mut self.source);
        let (Some(before), Some(named)) = (before, named) else {
            return;
        };
        self.forget(named);
        self.source.semi_sync = record.semi_sync;
        if let Some(operation) = completed {
            // The successor in a group may vanish before it has been observed as the source.
            self.source.group = record.group.clone().filter(|_| !operation.promotes);
            return self.complete(operation, before, record.group.is_some());
        }
        if was_changing && record.group.is_none() {
            self.demote(before, Fence::None, false);
        }
        // The operator has called off a promotion, so the old source takes writes again.
        if origin.as_ref() == Some(named) {
            self.promote(self.last_id, named.clone(), false);
        }
    }

    fn complete(&mut self, operation: Operation, before: &SourceDefinition, is_grouped: bool) {
        let is_fenced_by_us = operation.promotes || operation.unfence.is_some();
        if is_fenced_by_us && !is_grouped {
            self.demote(before, operation.fence, operation.attaches);
        }
        match operation.promotes {
            true => self.promote(operation.id, operation.origin, operation.force),
            false => self.queue_hook(operation.id, operation.origin, operation.to),
        }
    }

    fn promote(&mut self, id: u64, origin: Server, force: bool) {
        self.promotion = Some(Promotion {
            id,
            stage: Stage::Connecting,
            origin: Some(origin),
            force,
            persist: Some(Persisted::both(false)),
        });
    }

    fn demote(&mut self, definition: &SourceDefinition, fence: Fence, attaches: bool) {
        self.forget(&definition.server());
        let demoted = Demoted {
            definition: definition.clone(),
            fence,
            attaches,
            offline: false,
        };
        push_bounded(&mut self.demoted, demoted, CANDIDATES_MAX);
    }
}

/// Appends an item, and drops the oldest if there are more than `max`.
fn push_bounded<T>(all: &mut Vec<T>, item: T, max: usize) {
    all.push(item);
    if all.len() > max {
        all.remove(0);
    }
}
