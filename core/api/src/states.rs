//! Defines the roles and states that appear in the status and in health reports.

use crate::string_enum::string_enum;

string_enum! {
    /// The role that a node currently has in its cluster.
    NodeRole {
        /// The Raft leader, which replicates from the source.
        Leader = "leader",
        /// A voter that is not the leader.
        Follower = "follower",
        /// A voter that is running an election.
        Candidate = "candidate",
        /// Receives the log but does not vote.
        Learner = "learner",
        /// Not yet or no longer a member.
        Outside = "outside",
        /// Out of the cluster until its disk is repaired.
        Corrupt = "damaged",
    }
}

string_enum! {
    /// The role that the membership assigns to a node.
    MemberRole {
        /// Counts toward quorum.
        Voter = "voter",
        /// Receives the log but does not count toward quorum.
        Learner = "learner",
        /// Is removed when the change in progress completes.
        Leaving = "leaving",
    }
}

string_enum! {
    /// The state of replication from the source, as seen by one node.
    SourceState {
        /// No source is configured.
        Unconfigured = "none",
        /// Connecting, or waiting for the first event.
        Connecting = "connecting",
        /// Receiving binlog.
        Streaming = "streaming",
        /// Connected, but nothing is ingested until there is space on the disks and in the quota.
        Stalled = "stalled",
        /// The last attempt failed. It is retried automatically unless the source is refused.
        Failed = "failed",
        /// Paused by an operator.
        Paused = "paused",
        /// This node is not the leader, so it has no connection to the source.
        OnLeader = "followed by the leader",
    }
}

impl SourceState {
    /// Whether the source has started to send its binlog on the current connection.
    pub fn is_connected(self) -> bool {
        matches!(self, SourceState::Streaming | SourceState::Stalled)
    }
}

string_enum! {
    /// The state of a node's disk.
    #[derive(Default)]
    DiskState {
        /// Healthy.
        #[default]
        Ok = "ok",
        /// Only a few segments of space are left.
        NearlyFull = "nearly full",
        /// Writes fail for lack of space, and are retried.
        Full = "full",
        /// The log cannot be trusted, so the node neither votes nor serves.
        Corrupt = "damaged",
    }
}

string_enum! {
    /// The state of a client's binlog dump.
    ReplicaState {
        /// Searching for the start position.
        Locating = "locating",
        /// Sending binlog.
        Streaming = "streaming",
        /// Caught up, and waiting for new binlog from the source.
        Waiting = "waiting",
    }
}

string_enum! {
    /// The state of a long-running operation.
    OperationState {
        /// In progress.
        Running = "running",
        /// Completed successfully.
        Done = "done",
        /// Ended with an error.
        Failed = "failed",
    }
}

string_enum! {
    /// What commits on the source wait for. `Unknown` also stands for no current information.
    Commits {
        /// They wait until a quorum has them on disk.
        Quorum = "quorum",
        /// They do not wait.
        Asynchronous = "asynchronous",
        /// Other semi-sync replicas can release them, or kingbus does not acknowledge.
        OtherReplicas = "other_replicas",
        /// They wait for an acknowledgement that does not come.
        Blocked = "blocked",
        /// They are blocked if the source is running with semi-sync and without other replicas.
        MayBeBlocked = "may_be_blocked",
    }
}

#[expect(clippy::derivable_impls, reason = "the macro declares that variant")]
impl Default for Commits {
    fn default() -> Commits {
        Commits::Unknown
    }
}
