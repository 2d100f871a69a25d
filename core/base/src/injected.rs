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
    SyncNotAsked = "sync-not-asked": "Entries are written without asking for `fdatasync`.",
    HeaderCrcIgnored = "header-crc-ignored": "A record's header is believed without its checksum.",
    BodyCrcIgnored = "body-crc-ignored": "A record's body is believed without its checksum.",
    CorruptionCutAsTail = "damage-cut-as-tail": "What was durable and is bad is cut like a torn tail.",
    ReadErrorCutAsTail = "read-error-cut-as-tail":
        "What cannot be read when a node starts is cut like a torn tail.",
    ClaimSoughtNearby = "claim-sought-nearby":
        "What says that a bad record was durable is looked for close behind it only.",
    ChainIgnored = "chain-ignored": "A record need not follow the one before it.",
    ColdReadUnchecked = "cold-read-unchecked": "A record is read back without a look at its checksums.",
    DurableClaimedEarly = "durable-claimed-early": "A record says that all before it is durable.",
    VoteNotWritten = "vote-not-written": "Term and vote are not written when they change.",
    SegmentForgetsVote = "segment-forgets-vote": "A segment begins without the vote.",

    // Recovery.
    VoteForgottenAtStart = "vote-forgotten-at-start": "A node starts without the vote it gave.",
    ReplacedEntriesKept = "replaced-entries-kept": "A later record replaces nothing.",
    UncommittedAppliedAtStart = "uncommitted-applied-at-start": "All that was written is applied.",
    CheckpointOfNextSegment = "checkpoint-of-next-segment": "A checkpoint names the segment after.",
    CheckpointForgetsOpen = "checkpoint-forgets-open":
        "A checkpoint leaves out the open transaction.",
    IndexNotRefilled = "index-not-refilled": "What the index lost is not put into it again.",
    WrittenBehindSeal = "written-behind-seal": "A node that starts goes on behind a seal.",

    // Disk failures.
    CorruptNodeVotes = "damaged-node-votes": "A damaged node stays in the cluster.",
    CorruptNodeAnswers = "damaged-node-answers":
        "A damaged node sends what waited for its disk before.",
    CorruptNodeServes = "damaged-node-serves": "A damaged node goes on serving.",
    CorruptionForgotten = "damage-forgotten": "A durable write makes a damaged node sound again.",
    SilenceNotFound = "silence-not-found": "A member that says nothing is not told of.",
    HandedOverToNobody = "handed-over-to-nobody":
        "A leader that was asked to hand over is done before another one leads.",
    StuckLeaderStays = "stuck-leader-stays": "A leader whose disk does not answer goes on leading.",

    // Transaction numbers (SCN).
    ClockForgetsPurged = "clock-forgets-purged": "Purged transactions do not count for the clock.",
    ConsumerRepeats = "consumer-repeats": "A reader of changes gets its last transaction again.",
    SearchIgnoresPurge = "search-ignores-purge": "A search counts on over rows that were purged meanwhile.",

    // Source failover.
    PromotedBehind = "promoted-behind":
        "A server takes the source's place without all that the store has.",
    LeftSourceFollowed = "left-source-followed":
        "A source is followed while another one takes its place.",

    // Replication.
    AnsweredOnce = "answered-once": "A follower never says the same again of its log.",
    SyncNotAwaited = "sync-not-awaited": "A follower answers before its write is durable.",
    AllSettledAtOnce = "all-settled-at-once": "A durable write counts for the later ones too.",
    AppliedWhenWritten = "applied-when-written": "Entries count when they are written.",
    RaftEntriesKept = "raft-entries-kept": "Raft sees entries behind one that was replaced.",

    OwnDiskCountedEarly = "own-disk-counted-early":
        "A follower counts what is written for what its disk has.",
    OtherTermCounted = "other-term-counted":
        "A follower counts entries that may not be the leader's.",

    // Members.
    EmptiedDiskCounts = "emptied-disk-counts": "A node counts whatever disk it comes with.",
    FoundedByQuorum = "founded-by-majority": "A cluster begins with the votes of a majority.",
    LearnerCounted = "learner-counted": "A learner counts like a voter.",
    OutgoingIgnored = "outgoing-ignored": "A change of voters needs no majority of the old ones.",
    JointNeverLeft = "joint-never-left": "Nobody ends a change of voters.",
    CommitWrittenLate = "commit-written-late":
        "A record says what is applied, not what its entries' leader knew as committed.",
    ImpostorHeard = "impostor-heard":
        "A node is heard in the name of another one.",
    VersionRaisedEarly = "version-raised-early":
        "The cluster speaks a version that some members do not know.",
    SentToOlderProgram = "sent-to-older-program":
        "A member is sent entries that its program cannot read.",
    QuorumNotAsked = "majority-not-asked":
        "Members are changed although too few of the new voters answer.",
    LeavingLeaderStays = "leaving-leader-stays": "A leader that leaves does not hand over, and goes on.",
    CheckpointForgetsMembers = "checkpoint-forgets-members":
        "A checkpoint leaves out who belongs to the cluster.",
    MembersTakenWhenRead = "members-taken-when-read":
        "A node that starts takes a change of the members that is not committed.",
    EntryTypeForgotten = "entry-type-forgotten":
        "A follower that is far behind gets a change of the members as an unknown entry.",

    // Recovery from quorum loss.
    RecoveryDropsTail = "recovery-drops-tail":
        "A node goes on alone without the entries that it did not know to be committed.",
    RecoveryKeepsFounder = "recovery-keeps-founder": "A node goes on alone as the cluster of before.",
    AncestorsForgotten = "ancestors-forgotten":
        "A new node that reads the log of before a recovery is taken for a stranger.",
    LearnerNotPaced = "learner-not-paced": "A learner that lacks much is sent it at once.",

    // Retention by time.
    OneClockBelieved = "one-clock-believed": "One clock is enough to judge the age of a file.",
    YoungFilePurged = "young-file-purged": "The search by age ends one file too far.",

    // Memory.
    MetasKept = "metas-kept": "Applied entries stay in memory.",

    // Reports.
    LackingForgotten = "lacking-forgotten":
        "A replica that is behind is said to lack nothing.",

    // Ingest.
    UnreachedSourceKept = "unreached-source-kept":
        "A leader that does not reach the source keeps the lead, whoever else does.",
    OldConfirmationCounts = "old-confirmation-counts":
        "A node that was frozen trusts a confirmation of its lead from before.",
    LeadNotConfirmed = "lead-not-confirmed":
        "A node that believes that it leads connects to the source.",
    AcknowledgedWhenProposed = "acknowledged-when-proposed":
        "The source is told before the commit.",
    AcknowledgedWithChunkBefore = "acknowledged-with-chunk-before":
        "A transaction is taken to be in the chunk before its own.",
    GtidCountedAtFirstPart = "gtid-counted-at-first-part": "A GTID counts with its first part.",
    RepeatedGtidCounted = "repeated-gtid-counted":
        "The source is asked too early, and what it sends again counts twice.",
    RefusedEpochForgotten = "refused-epoch-forgotten":
        "The source is asked too early, and a chunk counts that follows one which did not.",
    OpenCountedInDump = "open-counted-in-dump":
        "The source is not asked for the rest of a transaction.",
    DumpWithoutPurged = "dump-without-purged":
        "The source is asked for what the store will never have.",
    LackingSourceAccepted = "lacking-source-accepted":
        "A source is followed that lacks transactions which the store has.",
    PurgedSourceAccepted = "purged-source-accepted":
        "A source is followed that purged transactions which the store needs.",
    SourceJudgedEarly = "source-judged-early":
        "A source is judged before what an earlier one brought has counted.",
    OwnedIgnored = "owned-ignored": "What waits for our acknowledgement counts as lacking.",
    FileNumberNotRaised = "file-number-not-raised":
        "The files of another source keep their numbers.",
    FileHeadNotCompared = "file-head-not-compared":
        "A file goes on whatever its head says, as long as its name is the same.",
    PreviousGtidsNotCompared = "previous-gtids-not-compared":
        "What the head of a new file says of the transactions before it is believed.",
    LastNotCompared = "last-not-compared":
        "A source need not show that it still has the store's last transaction.",
    RefusalForgotten = "refusal-forgotten":
        "A source that lost transactions of its own is followed as soon as it has their numbers again.",
    FileMayGoBack = "file-may-go-back":
        "A file that lost its end may go on with something else.",
    FileHeaderAlone = "file-header-alone": "A file's format description is given out alone.",

    // Purge and snapshots.
    PurgedOnlyHere = "purged-only-here": "A leader purges without an entry.",
    PurgeForgetsGtids = "purge-forgets-gtids": "What a purge takes is not in the purged set.",
    SecondPurgeMissed = "second-purge-missed": "A purge that comes during another one deletes no segment.",
    PurgeOneTooFar = "purge-one-too-far": "The first entry that stays goes too.",
    PurgedUnderReader = "purged-under-reader":
        "A replica reads on when what it is to read is purged.",
    DeletedEarly = "deleted-early": "Files are deleted before the log knows on disk.",
    OldLogKept = "old-log-kept": "A snapshot is restored beside the old log.",
    SnapshotCommitsTail = "snapshot-commits-tail":
        "A snapshot that is torn commits what was in the log before.",
    SnapshotAnsweredEarly = "snapshot-answered-early":
        "A snapshot is answered before it is durable.",
    SnapshotForgetsFile = "snapshot-forgets-file": "A snapshot leaves out the binlog file.",
    SnapshotForgetsPurged = "snapshot-forgets-purged": "A snapshot leaves out the purged set.",

    // Scrub and repair.
    CorruptRangeCostsVote = "flaw-costs-vote": "A node that cannot read an old entry leaves the cluster.",
    CorruptRangesForgotten = "flaws-forgotten": "A node that starts does not know its damage.",
    CorruptVotePassed = "damaged-vote-passed":
        "A start passes over damage that may hold the last vote.",
    ScrubbedOnce = "scrubbed-once": "The scrub ends with its first pass.",
    GapsNotChecked = "gaps-not-checked": "The scrub reads entries alone.",
    PatchBreaksChain = "patch-breaks-chain":
        "A repaired header has another checksum than the next record names.",
    PatchForgetsType = "patch-forgets-type": "A repaired change of members is an ordinary entry.",
    PurgedEntriesPadded = "purged-entries-padded":
        "A repair overwrites purged entries that a start still needs.",
    ReplacedEntriesMissed = "replaced-entries-missed":
        "A start misses the replaced entries that a repair overwrote.",
    RepairsHurry = "repairs-hurry": "One repair follows the other without a pause.",
    OneMemberAsked = "one-member-asked": "A repair asks one member alone.",
    ArchiveNotAsked = "archive-not-asked": "A repair does without the archive.",
    SilenceIsDenial = "silence-is-denial":
        "A member that does not answer is taken to have no copy.",
    NewIndexMissesPurge = "new-index-misses-purge": "A new index begins with segments that are deleted.",
    NewIndexEndsEarly = "new-index-ends-early":
        "A new index lacks the entries whose commit is not written yet.",
    NewIndexMissesLostWrite = "new-index-misses-lost-write":
        "A new index takes a lost write for a torn tail.",
    NewIndexKeepsPurged = "new-index-keeps-purged":
        "An index that is made whole keeps rows of deleted segments.",
    BookmarkUnchecked = "bookmark-unchecked": "A start believes a bookmark that has gone bad.",
    ForeignBookmarkBelieved = "foreign-bookmark-believed": "A start believes the bookmark of another log.",
    LostEndUnnoticed = "lost-end-unnoticed": "A log that ends before its index is taken for whole.",
    IndexNotMadeAfterStart = "index-not-made-after-start":
        "A node that starts at its bookmark leaves the index as it is.",
    QuestionsNotRepeated = "questions-not-repeated":
        "What a failed index was asked is never answered.",
    PromotedUnchecked = "promoted-unchecked": "A learner votes before it has read back its log.",
    NeverPromoted = "never-promoted": "A learner that is to become a voter stays a learner.",
    RejoinLosesVote = "rejoin-loses-vote": "A voter with a new disk comes back as a learner for good.",
    SilentBetweenSegments = "silent-between-segments":
        "A node sends nothing while a seal is being synced.",
    OwnDiskAwaited = "own-disk-awaited": "A leader acknowledges only what its own disk has.",
    UncommittedAcknowledgedAhead = "uncommitted-acknowledged-ahead":
        "A leader that is ahead of its disk acknowledges what is not committed.",
    StatesPileUp = "states-pile-up": "A leader with a slow disk makes a write of each commit.",

    // Cursors.
    SearchOneTooFar = "search-one-too-far": "The search ends one entry too far.",
    SearchOneCheckpointTooFar = "search-one-checkpoint-too-far":
        "The search ends at the first checkpoint that has what the replica lacks.",
    SearchInsideTransaction = "search-inside-transaction": "The search may end between two parts.",
    AbortedPartSent = "aborted-part-sent": "A transaction that was given up is sent.",
    KnownForgotten = "known-forgotten": "What the replica has is sent again.",
    KnownDroppedAtFirstPart = "known-dropped-at-first-part":
        "A transaction that the replica has is passed over with its first part only.",
    KnownSentInChunk = "known-sent-in-chunk": "A chunk is sent as a whole or not at all.",
    HeaderOfOtherFile = "header-of-other-file":
        "A dump may begin with the header of a file before.",
    JumpForgetsFile = "jump-forgets-file":
        "A replica is not given the header of the file in which a jump ends.",
    RotateForgotten = "rotate-forgotten":
        "A heartbeat names a file whose end the replica was sent.",
    FileNotAnnounced = "file-not-announced": "The replica is not told of a new file.",
    RestartTold = "restart-told": "A replica that goes on is told of a restart of the source.",
    RefusedDumpGoesOn = "refused-dump-goes-on": "A dump goes on behind the error for a lost entry.",
    CreditIgnored = "credit-ignored": "A replica is sent more than it reads.",

    // Serving.
    ServedPastVisible = "served-past-visible": "Parts are served before the last one is there.",
    ServedUncommitted = "served-uncommitted": "Entries are served before they are committed.",
    PurgedNotMissed = "purged-not-missed":
        "A replica is served that lacks what the store never had.",
    OldDumpKept = "old-dump-kept": "A replica that comes again keeps its earlier dump.",
    StaleNodeServes = "stale-node-serves": "A node without a leader serves.",
    AcknowledgementForgotten = "acknowledgement-forgotten":
        "Only the first acknowledgement of a replica is in the status.",
    ServesOnlyWithAll = "serves-only-with-all": "A leader does not serve while a member is silent.",
    ListingKept = "listing-kept": "A list of files keeps its place when it is made.",
    AccountsToldOnce = "accounts-told-once": "The shell is not told when its accounts change.",

    // Operators.
    RequestKept = "request-kept": "A request that is not confirmed in time is never answered.",
    PauseForgotten = "pause-forgotten": "A source stays paused when an operator names it again.",
    ConsumerNotHeld = "consumer-not-held": "Binlog is purged that a consumer needs.",
    SemiSyncStays = "semi-sync-stays": "The status says semi-sync when the connection is gone.",
    AlertToldAtOnce = "finding-told-at-once": "What is wrong for a moment is a finding.",
    OldConnectionHeard = "old-connection-heard": "What an old connection to the source says counts.",
    OrdersNumberedAnew = "orders-numbered-anew": "Each lead numbers its orders to servers from 1.",

    // Protocol sessions.
    SkipInChunkUntold = "skip-in-chunk-untold": "No heartbeat stands for what is left out inside of a chunk.",
    AcknowledgedUncommitted = "acknowledged-uncommitted": "A commit acknowledges later chunks, too.",
    SilenceUnnoticed = "silence-unnoticed": "A connection to the source never times out.",
    HeartbeatPositionCut = "heartbeat-position-cut": "A heartbeat has only 32 bits of its position.",
    HeartbeatsEnd = "heartbeats-end": "An idle replica gets heartbeats for half a minute only.",
    NumberedOn = "numbered-on": "Packets are not numbered anew behind an event that asks for an answer.",
}

/// Whether this bug is injected on this thread.
#[cfg(feature = "injected-bugs")]
pub(crate) fn injected(bug: Bug) -> bool {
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
