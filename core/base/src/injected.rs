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
    HeaderCrcIgnored = "header-crc-ignored": "A record's header checksum is not verified.",
    BodyCrcIgnored = "body-crc-ignored": "A record's body checksum is not verified.",
    CorruptionCutAsTail = "damage-cut-as-tail":
        "Corrupt durable records are truncated as a torn tail.",
    ReadErrorCutAsTail = "read-error-cut-as-tail":
        "Records that are unreadable at startup are truncated as a torn tail.",
    ClaimSoughtNearby = "claim-sought-nearby":
        "Proof that a bad record was durable is searched for only just after it.",
    ChainIgnored = "chain-ignored": "The checksum chain between records is not verified.",
    ColdReadUnchecked = "cold-read-unchecked":
        "Checksums are not verified when a record is read from disk.",
    DurableClaimedEarly = "durable-claimed-early":
        "A record claims that all earlier records are durable.",
    VoteNotWritten = "vote-not-written": "Changes of term and vote are not persisted.",
    SegmentForgetsVote = "segment-forgets-vote": "A new segment omits the vote.",

    // Recovery.
    VoteForgottenAtStart = "vote-forgotten-at-start": "A node forgets its vote on restart.",
    ReplacedEntriesKept = "replaced-entries-kept":
        "Recovery keeps entries that a later record replaced.",
    UncommittedAppliedAtStart = "uncommitted-applied-at-start":
        "Recovery applies uncommitted entries.",
    CheckpointOfNextSegment = "checkpoint-of-next-segment":
        "A checkpoint points to the next segment.",
    CheckpointForgetsOpen = "checkpoint-forgets-open": "A checkpoint omits the open transaction.",
    IndexNotRefilled = "index-not-refilled": "Rows that the index lost are not restored.",
    WrittenBehindSeal = "written-behind-seal": "A restarted node appends to a sealed segment.",

    // Disk failures.
    CorruptNodeVotes = "damaged-node-votes": "A node with a failed disk stays in the cluster.",
    CorruptNodeAnswers = "damaged-node-answers":
        "A node with a failed disk sends messages that were waiting for a sync.",
    CorruptNodeServes = "damaged-node-serves": "A node with a failed disk keeps serving.",
    CorruptionForgotten = "damage-forgotten": "A successful write clears a disk failure.",
    SilenceNotFound = "silence-not-found": "An unreachable member is not reported.",
    HandedOverToNobody = "handed-over-to-nobody":
        "A leadership transfer reports success before there is a new leader.",
    StuckLeaderStays = "stuck-leader-stays": "A leader with a stalled disk keeps leadership.",

    // Transaction numbers (SCN).
    ClockForgetsPurged = "clock-forgets-purged": "The SCN does not count purged transactions.",
    ConsumerRepeats = "consumer-repeats":
        "A change stream consumer receives its last transaction again.",
    SearchIgnoresPurge = "search-ignores-purge":
        "A search keeps counting across rows that were purged meanwhile.",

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
    AnsweredOnce = "answered-once": "A follower never repeats an append response.",
    SyncNotAwaited = "sync-not-awaited": "A follower responds before its write is durable.",
    AllSettledAtOnce = "all-settled-at-once":
        "One completed write marks later writes as durable too.",
    AppliedWhenWritten = "applied-when-written": "Entries are applied as soon as they are written.",
    RaftEntriesKept = "raft-entries-kept": "Raft still sees the entries after a replaced one.",

    OwnDiskCountedEarly = "own-disk-counted-early":
        "A follower counts its unsynced writes as durable.",
    OtherTermCounted = "other-term-counted":
        "A follower commits entries that may not be the leader's.",

    // Members.
    EmptiedDiskCounts = "emptied-disk-counts": "A node's disk ID is not checked.",
    FoundedByQuorum = "founded-by-majority":
        "A cluster is bootstrapped by a quorum instead of all voters.",
    LearnerCounted = "learner-counted": "A learner counts toward the quorum.",
    OutgoingIgnored = "outgoing-ignored":
        "Joint consensus does not require a quorum of the old voters.",
    JointNeverLeft = "joint-never-left": "The cluster never leaves joint consensus.",
    CommitWrittenLate = "commit-written-late":
        "A record stores the applied index instead of the leader's commit index.",
    ImpostorHeard = "impostor-heard": "A message is accepted under another node's ID.",
    VersionRaisedEarly = "version-raised-early":
        "The cluster version is raised before all members support it.",
    SentToOlderProgram = "sent-to-older-program":
        "A member is sent entries that its binary cannot read.",
    QuorumNotAsked = "majority-not-asked":
        "Membership changes although no quorum of the new voters is reachable.",
    LeavingLeaderStays = "leaving-leader-stays": "A removed leader keeps leadership.",
    CheckpointForgetsMembers = "checkpoint-forgets-members": "A checkpoint omits the membership.",
    MembersTakenWhenRead = "members-taken-when-read":
        "Recovery applies an uncommitted membership change.",
    EntryTypeForgotten = "entry-type-forgotten":
        "A lagging follower receives a membership change as an unknown entry.",

    // Recovery from quorum loss.
    RecoveryDropsTail = "recovery-drops-tail":
        "Forcing a new cluster drops entries not known to be committed.",
    RecoveryKeepsFounder = "recovery-keeps-founder":
        "Forcing a new cluster keeps the old cluster ID.",
    AncestorsForgotten = "ancestors-forgotten":
        "A new node that reads the log from before a recovery gets a cluster ID mismatch.",
    LearnerNotPaced = "learner-not-paced": "A lagging learner is not throttled.",

    // Retention by time.
    OneClockBelieved = "one-clock-believed": "A file's age is decided by a single clock.",
    YoungFilePurged = "young-file-purged": "The search by age goes one file too far.",

    // Memory.
    MetasKept = "metas-kept": "Applied entries stay in memory.",

    // Reports.
    LackingForgotten = "lacking-forgotten": "A lagging replica is reported as caught up.",

    // Ingest.
    UnreachedSourceKept = "unreached-source-kept":
        "A leader that cannot reach the source keeps leadership although a peer can.",
    OldConfirmationCounts = "old-confirmation-counts":
        "A node that was frozen trusts a stale leadership confirmation.",
    LeadNotConfirmed = "lead-not-confirmed":
        "A node connects to the source without confirming its leadership.",
    AcknowledgedWhenProposed = "acknowledged-when-proposed":
        "A transaction is acknowledged before it is committed.",
    AcknowledgedWithChunkBefore = "acknowledged-with-chunk-before":
        "A transaction is acknowledged with the chunk before its own.",
    GtidCountedAtFirstPart = "gtid-counted-at-first-part":
        "A GTID counts as executed at its first part.",
    RepeatedGtidCounted = "repeated-gtid-counted":
        "The dump is requested too early, and resent transactions are applied twice.",
    RefusedEpochForgotten = "refused-epoch-forgotten":
        "The dump is requested too early, and a chunk after a rejected one is applied.",
    OpenCountedInDump = "open-counted-in-dump":
        "The dump request counts a partial transaction as received.",
    DumpWithoutPurged = "dump-without-purged": "The dump request omits the purged set.",
    LackingSourceAccepted = "lacking-source-accepted":
        "A source that is missing stored transactions is accepted.",
    PurgedSourceAccepted = "purged-source-accepted":
        "A source that has purged required transactions is accepted.",
    SourceJudgedEarly = "source-judged-early":
        "A source is validated before the previous source's chunks are applied.",
    OwnedIgnored = "owned-ignored":
        "Transactions waiting for our ACK count as missing on the source.",
    FileNumberNotRaised = "file-number-not-raised": "A new source's files are not renumbered.",
    FileHeadNotCompared = "file-head-not-compared":
        "A file is resumed by name without comparing its header.",
    PreviousGtidsNotCompared = "previous-gtids-not-compared":
        "A new file's previous GTIDs are not checked.",
    LastNotCompared = "last-not-compared":
        "The source is not checked for the store's last transaction.",
    RefusalForgotten = "refusal-forgotten":
        "A source that lost transactions is accepted once it has reused their GTIDs.",
    FileMayGoBack = "file-may-go-back": "A truncated file may continue with different contents.",
    FileHeaderAlone = "file-header-alone": "A file's format description is emitted on its own.",

    // Purge and snapshots.
    PurgedOnlyHere = "purged-only-here": "A leader purges without a log entry.",
    PurgeForgetsGtids = "purge-forgets-gtids": "Purged GTIDs are not added to the purged set.",
    SecondPurgeMissed = "second-purge-missed":
        "A purge that overlaps another one deletes no segments.",
    PurgeOneTooFar = "purge-one-too-far":
        "A purge also removes the first entry that it should keep.",
    PurgedUnderReader = "purged-under-reader":
        "A replica keeps reading after its position is purged.",
    DeletedEarly = "deleted-early": "Files are deleted before the new log start is durable.",
    OldLogKept = "old-log-kept": "Installing a snapshot keeps the old log.",
    SnapshotCommitsTail = "snapshot-commits-tail":
        "A torn snapshot commits the tail of the old log.",
    SnapshotAnsweredEarly = "snapshot-answered-early":
        "A snapshot is acknowledged before it is durable.",
    SnapshotForgetsFile = "snapshot-forgets-file": "A snapshot omits the binlog file.",
    SnapshotForgetsPurged = "snapshot-forgets-purged": "A snapshot omits the purged set.",

    // Scrub and repair.
    CorruptRangeCostsVote = "flaw-costs-vote":
        "A node that cannot read an old entry leaves the cluster.",
    CorruptRangesForgotten = "flaws-forgotten": "A node forgets its corrupt ranges on restart.",
    CorruptVotePassed = "damaged-vote-passed":
        "Recovery skips a corrupt range that may hold the last vote.",
    ScrubbedOnce = "scrubbed-once": "The scrub stops after its first pass.",
    GapsNotChecked = "gaps-not-checked": "The scrub skips the bytes between entries.",
    PatchBreaksChain = "patch-breaks-chain": "A repaired header breaks the checksum chain.",
    PatchForgetsType = "patch-forgets-type": "A repaired membership change becomes a normal entry.",
    PurgedEntriesPadded = "purged-entries-padded":
        "A repair overwrites purged entries that recovery still needs.",
    ReplacedEntriesMissed = "replaced-entries-missed":
        "Recovery expects replaced entries that a repair overwrote.",
    RepairsHurry = "repairs-hurry": "Repairs are not throttled.",
    OneMemberAsked = "one-member-asked": "A repair asks only one member.",
    ArchiveNotAsked = "archive-not-asked": "A repair does not try the archive.",
    SilenceIsDenial = "silence-is-denial": "An unreachable member is assumed to have no copy.",
    NewIndexMissesPurge = "new-index-misses-purge": "A rebuilt index starts with deleted segments.",
    NewIndexEndsEarly = "new-index-ends-early":
        "A rebuilt index omits entries whose commit is not yet on disk.",
    NewIndexMissesLostWrite = "new-index-misses-lost-write":
        "An index rebuild mistakes a lost write for a torn tail.",
    NewIndexKeepsPurged = "new-index-keeps-purged":
        "A rebuilt index keeps rows of deleted segments.",
    BookmarkUnchecked = "bookmark-unchecked": "Recovery trusts a corrupt bookmark.",
    ForeignBookmarkBelieved = "foreign-bookmark-believed":
        "Recovery trusts another log's bookmark.",
    LostEndUnnoticed = "lost-end-unnoticed":
        "A log that is shorter than its index is considered complete.",
    IndexNotMadeAfterStart = "index-not-made-after-start":
        "A node that starts from its bookmark does not rebuild its index.",
    QuestionsNotRepeated = "questions-not-repeated": "Queries to a failed index are not retried.",
    PromotedUnchecked = "promoted-unchecked":
        "A learner is promoted before it has verified its log.",
    NeverPromoted = "never-promoted": "A learner that is due for promotion is never promoted.",
    RejoinLosesVote = "rejoin-loses-vote": "A wiped voter rejoins as a permanent learner.",
    SilentBetweenSegments = "silent-between-segments":
        "A node sends nothing while a seal is being synced.",
    OwnDiskAwaited = "own-disk-awaited": "A leader waits for its own disk before acknowledging.",
    UncommittedAcknowledgedAhead = "uncommitted-acknowledged-ahead":
        "A leader that is ahead of its disk acknowledges uncommitted entries.",
    StatesPileUp = "states-pile-up": "A leader with a slow disk queues a write for every commit.",

    // Cursors.
    SearchOneTooFar = "search-one-too-far": "The search goes one entry too far.",
    SearchOneCheckpointTooFar = "search-one-checkpoint-too-far":
        "The search ends at the first checkpoint with GTIDs that the replica is missing.",
    SearchInsideTransaction = "search-inside-transaction": "The search may end between two parts.",
    AbortedPartSent = "aborted-part-sent": "An aborted transaction is sent.",
    KnownForgotten = "known-forgotten": "Transactions that the replica has are sent again.",
    KnownDroppedAtFirstPart = "known-dropped-at-first-part":
        "Only the first part of a transaction that the replica has is skipped.",
    KnownSentInChunk = "known-sent-in-chunk": "Transactions are not filtered within a chunk.",
    HeaderOfOtherFile = "header-of-other-file": "A dump may start with an earlier file's header.",
    JumpForgetsFile = "jump-forgets-file":
        "A replica is not sent the header of the file that it skips to.",
    RotateForgotten = "rotate-forgotten":
        "A heartbeat names a file that the replica has rotated out of.",
    FileNotAnnounced = "file-not-announced": "A new file is not announced to the replica.",
    RestartTold = "restart-told": "A replica that resumes is told that the source restarted.",
    RefusedDumpGoesOn = "refused-dump-goes-on":
        "A dump continues after the error for a lost entry.",
    CreditIgnored = "credit-ignored": "A replica is sent more than its credit allows.",

    // Serving.
    ServedPastVisible = "served-past-visible": "Parts of an incomplete transaction are served.",
    ServedUncommitted = "served-uncommitted": "Entries are served before they are committed.",
    PurgedNotMissed = "purged-not-missed":
        "A replica that needs GTIDs which the store never had is served.",
    OldDumpKept = "old-dump-kept": "A replica that reconnects keeps its old dump.",
    StaleNodeServes = "stale-node-serves": "A node without a leader keeps serving.",
    AcknowledgementForgotten = "acknowledgement-forgotten":
        "The status shows only a replica's first ACK.",
    ServesOnlyWithAll = "serves-only-with-all":
        "A leader does not serve while a member is unreachable.",
    ListingKept = "listing-kept": "A finished file listing is not released.",
    AccountsToldOnce = "accounts-told-once": "The shell is not notified of account changes.",

    // Operators.
    RequestKept = "request-kept": "A request that times out is never answered.",
    PauseForgotten = "pause-forgotten": "Reconfiguring a paused source does not resume it.",
    ConsumerNotHeld = "consumer-not-held": "Binlog that a consumer needs is purged.",
    SemiSyncStays = "semi-sync-stays":
        "The status shows semi-sync after the connection has closed.",
    AlertToldAtOnce = "finding-told-at-once": "A transient condition raises an alert immediately.",
    OldConnectionHeard = "old-connection-heard":
        "Inputs from a closed source connection are processed.",

    // Protocol sessions.
    SkipInChunkUntold = "skip-in-chunk-untold":
        "No heartbeat is sent for transactions skipped within a chunk.",
    AcknowledgedUncommitted = "acknowledged-uncommitted":
        "A commit also acknowledges later chunks.",
    SilenceUnnoticed = "silence-unnoticed": "The source connection never times out.",
    HeartbeatPositionCut = "heartbeat-position-cut":
        "A heartbeat's position is truncated to 32 bits.",
    HeartbeatsEnd = "heartbeats-end": "Heartbeats to an idle replica stop after 30 s.",
    NumberedOn = "numbered-on":
        "Packet sequence IDs are not reset after an event that requests an ACK.",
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
