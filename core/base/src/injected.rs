//! Defines injected bugs, which show that the simulator would find real ones. Each is an `if` in
//! the affected code, and is a constant `false` unless the feature `injected-bugs` is enabled.

macro_rules! bugs {
    ($($bug:ident = $name:literal: $doc:literal,)*) => {
        /// An injected bug.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Bug {
            $(#[doc = $doc] $bug,)*
        }

        impl Bug {
            /// All injected bugs.
            pub const ALL: &[Bug] = &[$(Bug::$bug),*];

            pub fn name(self) -> &'static str {
                match self {
                    $(Bug::$bug => $name,)*
                }
            }
        }
    };
}

bugs! {
    // Log.
    SyncNotAsked = "sync-not-asked": "Entries are written without requesting `fdatasync`.",
    ReadErrorCutAsTail = "read-error-cut-as-tail":
        "Records that are unreadable at startup are truncated as a torn tail.",
    ClaimSoughtNearby = "claim-sought-nearby":
        "Proof that a bad record was durable is searched for only just after it.",
    DurableClaimedEarly = "durable-claimed-early":
        "A record claims that all earlier records are durable.",

    // Recovery.
    VoteForgottenAtStart = "vote-forgotten-at-start": "A node forgets its vote on restart.",
    UncommittedAppliedAtStart = "uncommitted-applied-at-start":
        "Recovery applies uncommitted entries.",
    CheckpointOfNextSegment = "checkpoint-of-next-segment":
        "A checkpoint points to the next segment.",
    CheckpointForgetsOpen = "checkpoint-forgets-open": "A checkpoint omits the open transaction.",
    IndexNotRefilled = "index-not-refilled": "Rows that the index lost are not restored.",
    WrittenBehindSeal = "written-behind-seal": "A restarted node appends to a sealed segment.",

    // Disk failures.
    CorruptionForgotten = "damage-forgotten": "A successful write clears a disk failure.",

    // Transaction numbers (SCN).
    ClockForgetsPurged = "clock-forgets-purged": "The SCN does not count purged transactions.",

    // Source failover.
    PromotedBehind = "promoted-behind":
        "A server is promoted while missing transactions that the store has.",
    LeftSourceFollowed = "left-source-followed":
        "Replication from the old source continues during a failover.",
    ErrorTakenForSilence = "error-taken-for-silence":
        "A source that refuses logins counts as unreachable.",
    BlindStoreCurrent = "blind-store-current":
        "A cluster that could not replicate counts as caught up.",
    ErrantGtidsIgnored = "errant-gtids-ignored": "A candidate with errant GTIDs is promoted.",
    FilterIgnored = "filter-ignored": "A candidate with a replication filter is promoted.",
    BrokenCandidateRetried = "broken-candidate-retried":
        "A candidate that has just failed is chosen again.",
    FenceUnbounded = "fence-unbounded": "Statements have no lock wait timeout.",
    LostReplyTakenForFailure = "lost-reply-taken-for-failure":
        "A promotion whose outcome is unknown counts as not done.",
    OldSourceNotFenced = "old-source-not-fenced": "A former source that returns stays writable.",
    RoleNotPersisted = "role-not-persisted": "`read_only` is not persisted.",
    AllChannelsReset = "all-channels-reset": "Replication statements name no channel.",
    SemiSyncNotCarriedOver = "semi-sync-not-carried-over":
        "Semi-sync is not enabled on the new source.",
    AfterHookDropped = "after-hook-dropped": "An `after` hook that fails is not retried.",
    WritesStoppedEarly = "writes-stopped-early":
        "A switchover stops writes before the candidate has caught up.",
    GroupIgnored = "group-ignored": "A member of a replication group is made writable.",
    PermitNotConfirmed = "permit-not-confirmed":
        "A task gets its permit without a quorum confirming the leader.",
    OrdersNumberedAnew = "orders-numbered-anew": "Task numbers restart at 1 in each term.",

    // Replication.
    AppliedWhenWritten = "applied-when-written": "Entries are applied as soon as they are written.",

    OwnDiskCountedEarly = "own-disk-counted-early":
        "A follower counts its unsynced writes as durable.",

    // Members.
    LearnerCounted = "learner-counted": "A learner counts toward the quorum.",
    OutgoingIgnored = "outgoing-ignored":
        "Joint consensus does not require a quorum of the old voters.",
    CommitWrittenLate = "commit-written-late":
        "A record stores the applied index instead of the leader's commit index.",
    CheckpointForgetsMembers = "checkpoint-forgets-members": "A checkpoint omits the membership.",
    MembersTakenWhenRead = "members-taken-when-read":
        "Recovery applies an uncommitted membership change.",

    // Recovery from quorum loss.
    RecoveryDropsTail = "recovery-drops-tail":
        "Forcing a new cluster drops entries not known to be committed.",
    RecoveryKeepsFounder = "recovery-keeps-founder":
        "Forcing a new cluster keeps the old cluster ID.",
    RecoveryTakesAnyCopy = "recovery-takes-any-copy":
        "A stream is recovered from its first surviving copy, not from the most complete one.",

    // Retention by time.
    YoungFilePurged = "young-file-purged": "The search by age goes one file too far.",

    // Ingest.
    AcknowledgedWhenProposed = "acknowledged-when-proposed":
        "A transaction is acknowledged before it is committed.",
    GtidCountedAtFirstPart = "gtid-counted-at-first-part":
        "A GTID counts as executed at its first part.",
    OpenCountedInDump = "open-counted-in-dump":
        "The dump request counts a partial transaction as received.",
    DumpWithoutPurged = "dump-without-purged": "The dump request omits the purged set.",
    PurgedSourceAccepted = "purged-source-accepted":
        "A source that has purged required transactions is accepted.",
    FileNumberNotRaised = "file-number-not-raised": "A new source's files are not renumbered.",

    // Purge and snapshots.
    PurgedOnlyHere = "purged-only-here": "A leader purges without a log entry.",
    PurgeOneTooFar = "purge-one-too-far":
        "A purge also removes the first entry that it should keep.",
    DeletedEarly = "deleted-early": "Files are deleted before the new log start is durable.",
    OldLogKept = "old-log-kept": "Installing a snapshot keeps the old log.",
    SnapshotCommitsTail = "snapshot-commits-tail":
        "A torn snapshot commits the tail of the old log.",
    SnapshotAnsweredEarly = "snapshot-answered-early":
        "A snapshot is acknowledged before it is durable.",
    SnapshotForgetsFile = "snapshot-forgets-file": "A snapshot omits the binlog file.",
    SnapshotForgetsPurged = "snapshot-forgets-purged": "A snapshot omits the purged set.",

    // Scrub and repair.
    CorruptVotePassed = "damaged-vote-passed":
        "Recovery skips a corrupt range that may hold the last vote.",
    ScrubbedOnce = "scrubbed-once": "The scrub stops after its first pass.",
    OneMemberAsked = "one-member-asked": "A repair asks only one member.",
    ArchiveNotVerified = "archive-not-verified": "A purge does not verify the archived copies.",
    NewIndexMissesPurge = "new-index-misses-purge": "A rebuilt index starts with deleted segments.",
    UncommittedAcknowledgedAhead = "uncommitted-acknowledged-ahead":
        "A leader that is ahead of its disk acknowledges uncommitted entries.",

    // Cursors.
    SearchOneTooFar = "search-one-too-far": "The search goes one entry too far.",
    SearchOneCheckpointTooFar = "search-one-checkpoint-too-far":
        "The search ends at the first checkpoint with GTIDs that the replica is missing.",
    SearchInsideTransaction = "search-inside-transaction": "The search may end between two parts.",
    KnownForgotten = "known-forgotten": "Transactions that the replica has are sent again.",
    KnownDroppedAtFirstPart = "known-dropped-at-first-part":
        "Only the first part of a transaction that the replica has is skipped.",
    RefusedDumpGoesOn = "refused-dump-goes-on":
        "A dump continues after the error for a lost entry.",

    // Serving.
    ServedUncommitted = "served-uncommitted": "Entries are served before they are committed.",
    AcknowledgementForgotten = "acknowledgement-forgotten":
        "The status shows only a replica's first ACK.",
    ListingKept = "listing-kept": "A finished file listing is not released.",
    AccountsToldOnce = "accounts-told-once": "The shell is not notified of account changes.",

    // Operators.
    OldConnectionHeard = "old-connection-heard":
        "Inputs from a closed source connection are processed.",

    // Protocol sessions.
    AcknowledgedUncommitted = "acknowledged-uncommitted":
        "A commit also acknowledges later chunks.",
    HeartbeatPositionCut = "heartbeat-position-cut":
        "A heartbeat's position is truncated to 32 bits.",
    HeartbeatsEnd = "heartbeats-end": "Heartbeats to an idle replica stop after 30 s.",

    // SQL pass-through.
    BarrierIsLocal = "barrier-is-local": "A statement waits only for what its own node has applied.",
    LaggingServerAnswers = "lagging-server-answers": "A statement is forwarded when its wait times out.",

    // Sinks.
    CascadeUnnoticed = "cascade-unnoticed": "A foreign key cascade is not reported.",
    OvertakenRowSent = "overtaken-row-sent": "A snapshot sends a row that a delivered change has replaced.",
    FailedRecordPassed = "failed-record-passed": "A sink's position passes a record that has failed.",
    LateMarkRepaired = "late-mark-repaired": "A read repairs a table that became stale after it started.",
    LeftoverRowsRepaired = "leftover-rows-repaired": "A read without markers repairs deleted rows.",
    RenamesIgnored = "renames-ignored": "Column rules do not follow a renamed table.",
    ResetPinIgnored = "reset-pin-ignored": "A purge ignores a consumer that has just moved back.",
    AddedTableLive = "added-table-live": "A table that joins a sink without a snapshot is live.",
    KafkaPositionIgnored = "kafka-position-ignored": "An exactly-once sink resumes at the stored position.",
    TopicEndsIgnored = "topic-ends-ignored": "A new epoch of a sink ignores the stored ends of its topics.",
}

/// Whether this bug is injected on this thread.
#[cfg(feature = "injected-bugs")]
#[inline]
pub fn injected(bug: Bug) -> bool {
    INJECTED.get() == Some(bug)
}

/// Always false without the feature.
#[cfg(not(feature = "injected-bugs"))]
pub const fn injected(_: Bug) -> bool {
    false
}

/// Injects a bug on this thread, replacing the previous one.
#[cfg(feature = "injected-bugs")]
pub fn plant(bug: Option<Bug>) {
    INJECTED.set(bug);
}

#[cfg(feature = "injected-bugs")]
thread_local! {
    static INJECTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}
