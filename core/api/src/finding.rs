//! What can be wrong with a cluster, in the words that an operator gets everywhere.

use serde::{Deserialize, Serialize};

/// How soon somebody must look.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Urgency {
    /// Now: binlog is not taken from the source, or not served.
    Critical,
    /// Today: the next fault may stop the cluster.
    Warning,
    /// When there is time.
    Notice,
}

/// What is wrong. Nodes send the number of a variant to each other: new ones come last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Kind {
    /// No node leads, as far as this one knows.
    NoLeader,
    /// A member says nothing.
    NodeUnreachable,
    /// A node cannot trust its disk.
    DiskDamaged,
    /// A disk is full.
    DiskFull,
    /// A disk has room for few more segments.
    DiskNearlyFull,
    /// The source is not followed, and is tried again.
    SourceLost,
    /// The source is not followed, and is not tried again.
    SourceRefused,
    /// An operator paused.
    SourcePaused,
    /// No source is named.
    NoSource,
    /// A node serves no replicas, for another reason than those above.
    NotServing,
    /// A replica has transactions that the store lacks.
    ReplicaAhead,
    /// More is kept than configured.
    PurgeHindered,
    /// A node of another cluster was heard of.
    Stranger,
    /// A node said to be another one.
    Impostor,
    /// Some members run an older program.
    OlderProgram,
    /// The store lacks what the source had a while ago.
    SourceBehind,
    /// The source does not wait for the store, and should.
    SourceDoesNotWait,
    /// A node belongs to no cluster.
    Outside,
    /// The source is gone, and nobody took its place.
    NoSuccessor,
    /// A candidate has another history than the store.
    CandidateDiverged,
    /// A node runs twice.
    NodeDoubled,
    /// Closed binlog files do not get into the archive.
    NotArchived,
    /// A part of a node's log waits for its repair.
    DataDamaged,
    /// Nobody has a copy of such a part.
    DataLost,
}

impl Kind {
    /// Whether it is about the cluster, whichever node tells of it.
    pub fn is_of_cluster(self) -> bool {
        match self {
            Kind::NoLeader
            | Kind::SourceLost
            | Kind::SourceRefused
            | Kind::SourcePaused
            | Kind::NoSource
            | Kind::OlderProgram
            | Kind::SourceBehind
            | Kind::SourceDoesNotWait
            | Kind::NoSuccessor
            | Kind::CandidateDiverged
            | Kind::NotArchived => true,
            Kind::NodeUnreachable
            | Kind::DiskDamaged
            | Kind::DataDamaged
            | Kind::DataLost
            | Kind::DiskFull
            | Kind::DiskNearlyFull
            | Kind::NotServing
            | Kind::ReplicaAhead
            | Kind::PurgeHindered
            | Kind::Stranger
            | Kind::Impostor
            | Kind::NodeDoubled
            | Kind::Outside => false,
        }
    }

    /// All of them.
    pub const ALL: [Kind; 24] = [
        Kind::NoLeader,
        Kind::NodeUnreachable,
        Kind::DiskDamaged,
        Kind::DiskFull,
        Kind::DiskNearlyFull,
        Kind::SourceLost,
        Kind::SourceRefused,
        Kind::SourcePaused,
        Kind::NoSource,
        Kind::NotServing,
        Kind::ReplicaAhead,
        Kind::PurgeHindered,
        Kind::Stranger,
        Kind::Impostor,
        Kind::OlderProgram,
        Kind::SourceBehind,
        Kind::SourceDoesNotWait,
        Kind::Outside,
        Kind::NoSuccessor,
        Kind::CandidateDiverged,
        Kind::NodeDoubled,
        Kind::NotArchived,
        Kind::DataDamaged,
        Kind::DataLost,
    ];

    /// Its name, which is also the heading of its section in `docs/findings.md`.
    pub fn name(self) -> &'static str {
        self.texts().0
    }

    /// How soon somebody must look.
    pub fn urgency(self) -> Urgency {
        self.texts().1
    }

    /// What follows from it.
    pub fn means(self) -> &'static str {
        self.texts().2
    }

    /// What to do.
    pub fn todo(self) -> &'static str {
        self.texts().3
    }

    fn texts(self) -> (&'static str, Urgency, &'static str, &'static str) {
        use Urgency::{Critical, Notice, Warning};
        match self {
            Kind::NoLeader => (
                "no-leader",
                Critical,
                "Nothing is taken from the source, and replicas are sent away.",
                "A majority of the voters must run and reach each other: start those that are down, or mend \
                 the network between them.",
            ),
            Kind::NodeUnreachable => (
                "node-unreachable",
                Warning,
                "There is one copy of new binlog less. The cluster goes on as long as a majority of its \
                 voters is there.",
                "Look whether the machine and `kingbus serve` run there, and whether nodes reach it at its \
                 address. Replace a node that does not come back.",
            ),
            Kind::DiskDamaged => (
                "disk-damaged",
                Warning,
                "The node neither votes nor serves replicas.",
                "Look at the disk and at the log of the machine. If the other nodes are a majority, move the \
                 data folder aside, start the node, and run `kingbus members rejoin` there. Otherwise keep \
                 the folder: it may have the only copy.",
            ),
            Kind::DiskFull => (
                "disk-full",
                Critical,
                "The node writes nothing.",
                "Make room: writing goes on by itself.",
            ),
            Kind::DiskNearlyFull => (
                "disk-nearly-full",
                Warning,
                "Where a majority of the nodes has no more room, binlog waits at the source.",
                "Purge old binlog, keep less of it (`kingbus retention`), or make room.",
            ),
            Kind::SourceLost => (
                "source-lost",
                Critical,
                "Replicas get nothing new. Binlog waits at the source, which is tried again by itself.",
                "Mend what the text says. If the source is dead, name the new one with `kingbus source set`.",
            ),
            Kind::SourceRefused => (
                "source-refused",
                Critical,
                "Replicas get nothing new, and the source is not tried again.",
                "Name a source that has all transactions of the store with `kingbus source set`.",
            ),
            Kind::SourcePaused => (
                "source-paused",
                Notice,
                "Replicas get nothing new. Binlog waits at the source.",
                "`kingbus source resume` goes on.",
            ),
            Kind::NoSource => (
                "no-source",
                Notice,
                "There is no binlog to come.",
                "Name a source with `kingbus source set`.",
            ),
            Kind::NotServing => (
                "not-serving",
                Warning,
                "Replicas of this node go to other nodes.",
                "Wait while it catches up. If it does not, look at its log and at its way to the leader.",
            ),
            Kind::ReplicaAhead => (
                "replica-ahead",
                Warning,
                "Somebody wrote on the replica, or the source lost these transactions. The replica can not \
                 become a source for others.",
                "Commit empty transactions with these GTIDs on the source, or give the replica a new copy of \
                 the data.",
            ),
            Kind::PurgeHindered => (
                "purge-hindered",
                Warning,
                "The disks fill. What a replica or a node still needs stays for a while; then it goes, too.",
                "Look at the replica or the node that the text names: let it catch up, or stop it.",
            ),
            Kind::Stranger => (
                "stranger",
                Warning,
                "The two clusters do not mix, and the node that was meant is missing.",
                "Remove the node where it was added, or start it again with `join = true` and an empty data \
                 folder.",
            ),
            Kind::Impostor => (
                "impostor",
                Critical,
                "Nothing that it said was heard. Either a certificate was copied to another node, or \
                 somebody knows the cluster's secret.",
                "Look which machine it is. If you do not know it, change the secret.",
            ),
            Kind::OlderProgram => (
                "older-program",
                Notice,
                "What is new is not used before all members can read it.",
                "Install the same version on all nodes, one after the other.",
            ),
            Kind::SourceBehind => (
                "source-behind",
                Warning,
                "What the source committed meanwhile is there alone, and lost with it if it dies. Replicas \
                 get it later.",
                "Look at the way to the source, and how long the disks of the nodes take: a majority must \
                 write as fast as the source commits.",
            ),
            Kind::SourceDoesNotWait => (
                "source-does-not-wait",
                Warning,
                "Clients are told of a commit before the store has it. It is lost if the source dies at that \
                 moment.",
                "Look at `rpl_semi_sync_source_enabled` and `rpl_semi_sync_source_timeout` there. A source \
                 that got no answer in time goes on alone, and waits again by itself when the store has all.",
            ),
            Kind::Outside => (
                "not-a-member",
                Warning,
                "The node gets nothing, and serves no replicas.",
                "Add a new node with `kingbus members add`. Stop one that was removed: it can come back \
                 under a new number, with an empty data folder.",
            ),
            Kind::NoSuccessor => (
                "no-successor",
                Critical,
                "Nobody takes writes, or nobody gives them to the store. It is tried again every half a \
                 minute.",
                "`kingbus source candidates` says how each of them is. Mend what the text says, or name a \
                 source with `kingbus source set`.",
            ),
            Kind::CandidateDiverged => (
                "candidate-diverged",
                Warning,
                "It was the source, or somebody wrote on it: these transactions are there alone. It does not \
                 take the source's place.",
                "Look whether they are still needed. Then give the server a new copy of the data.",
            ),
            Kind::NodeDoubled => (
                "node-doubled",
                Critical,
                "Only one of the two may have what it acknowledged. So the others count neither of them, for \
                 commits or for votes, until 10 s after one has stopped.",
                "Stop the one that you did not mean to run. A node is restored from a copy of its disk only \
                 while the original is gone for good.",
            ),
            Kind::DataDamaged => (
                "data-damaged",
                Warning,
                "The node votes, and serves all but this part. It repairs the part from another node or from \
                 the archive.",
                "If this lasts, start the nodes that are down, or make room. Replace a disk that does it \
                 again.",
            ),
            Kind::DataLost => (
                "data-lost",
                Critical,
                "No node and no archive has this part. A replica that needs it gets error 1236, and a new \
                 node does not get past it.",
                "Put back a copy of the segment, or purge up to the next binlog file. Make anew the replicas \
                 that lack these transactions.",
            ),
            Kind::NotArchived => (
                "not-archived",
                Warning,
                "Binlog is kept for the archive, and the disks fill. Without `archive.required`, it is \
                 purged after a while all the same, and the archive has a gap.",
                "Mend what the text says. It is tried again within a minute.",
            ),
        }
    }
}

/// Something that is wrong.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// What kind of thing.
    pub kind: Kind,
    /// The node that it is about; 0: the cluster.
    pub node: u64,
    /// For how long, in milliseconds.
    pub for_ms: u64,
    /// What exactly.
    pub text: String,
}

/// A [`Finding`] as an operator gets it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindingStatus {
    /// What it is called, as in `docs/findings.md`.
    pub name: String,
    /// `critical`, `warning` or `notice`.
    pub urgency: Urgency,
    /// The node that it is about; None: the cluster.
    pub node: Option<u64>,
    /// For how many seconds.
    pub for_s: u64,
    /// What is wrong.
    pub text: String,
    /// What follows from it.
    pub means: String,
    /// What to do.
    pub todo: String,
}

impl From<Finding> for FindingStatus {
    fn from(finding: Finding) -> FindingStatus {
        let Finding {
            kind,
            node,
            for_ms,
            text,
        } = finding;
        FindingStatus {
            name: kind.name().to_owned(),
            urgency: kind.urgency(),
            node: Some(node).filter(|node| *node != 0),
            for_s: for_ms / 1_000,
            text,
            means: kind.means().to_owned(),
            todo: kind.todo().to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_kinds_are_listed_and_have_names_of_their_own() {
        let names = Kind::ALL.map(Kind::name);
        let mut sorted = names;
        sorted.sort_unstable();
        assert!(sorted.windows(2).all(|pair| pair[0] != pair[1]));
        for (number, kind) in Kind::ALL.into_iter().enumerate() {
            assert_eq!(kind as usize, number);
        }
        assert_eq!(Kind::DataLost as usize + 1, Kind::ALL.len());
    }

    /// `docs/findings.md` has the texts of the program, in sections that are named like the findings.
    #[test]
    fn page_has_every_finding_in_the_words_of_the_program() {
        let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
        let page = words(include_str!("../../../docs/findings.md"));
        for kind in Kind::ALL {
            let urgency = format!("{:?}", kind.urgency());
            let section = format!(
                "## {} {urgency}. {} {}",
                kind.name(),
                kind.means(),
                kind.todo()
            );
            assert!(page.contains(&words(&section)), "missing: {section}");
        }
    }
}
