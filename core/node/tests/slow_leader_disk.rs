//! Tests what a leader acknowledges to the source while its own disk is stalled.

use kingbus_api::facts::SourceFacts;
use kingbus_base::types::{Epoch, TICK_MS};
use kingbus_binlog::gtid::{Gtid, GtidSet, Tsid, Uuid};
use kingbus_failover::{Request, Switchover, Task, TaskResult};
use kingbus_fixtures::binlog::{Binlog, UUID};
use kingbus_log::chunk::{ChunkBuilder, Part, Transaction};
use kingbus_log::state::catalog::Start;
use kingbus_log::state::failover_state::{Candidate, FailoverChange};
use kingbus_mysql::{Observation, VisitResult};
use kingbus_node::config::{
    AHEAD_BYTES_MAX, PENDING_MAX, PURGED_GTIDS_GRACE_MS, STEADY_MS, UNAPPLIED_ENTRIES_MAX,
};
use kingbus_node::io::{AdminEffect, AdminInput, DiskInput, Input, SourceEffect, SourceInput};

use crate::support::nodes::{Cluster, Machine};
use crate::support::upstream;

const EPOCH: Epoch = Epoch(1);

/// Three nodes that replicate from a source.
pub(crate) struct Following {
    pub(crate) cluster: Cluster,
    pub(crate) leader: u64,
    position: u64,
    chunks: u64,
}

/// Returns three nodes that have stored binlog, and so serve replicas.
pub(crate) fn serving_cluster() -> Cluster {
    Following::new().cluster
}

impl Following {
    /// Creates a cluster that has stored the header of the first file.
    pub(crate) fn new() -> Following {
        Following::on(Cluster::founded())
    }

    pub(crate) fn on(mut cluster: Cluster) -> Following {
        let (leader, _) = cluster.roles();
        let (token, definition) = (1, Some(upstream::definition("db1", Start::Earliest)));
        cluster.ask(leader, AdminInput::SetSource { token, definition });
        cluster.wait(100);
        let (epoch, facts) = (EPOCH, upstream::empty(UUID));
        cluster.tell(
            leader,
            Input::Source(SourceInput::Established { epoch, facts }),
        );
        let file = Binlog::new(true);
        let mut head = ChunkBuilder::new(epoch, &file.file, 1, 4, true);
        head.begins_file(0);
        head.push(&file.bytes);
        let body = head.finish(Part::Whole, file.position).into();
        cluster.tell(
            leader,
            Input::Source(SourceInput::Chunk {
                epoch,
                seq: 0,
                body,
            }),
        );
        // The slower follower gets its batch, and the cluster becomes idle.
        cluster.wait(2 * TICK_MS);
        let mut following = Following {
            cluster,
            leader,
            position: file.position,
            chunks: 0,
        };
        following.machine().for_source.clear();
        following
    }

    /// Like `new`, but the leader's disk then stalls.
    fn without_the_leaders_disk() -> Following {
        let mut following = Following::new();
        following.machine().unanswered = Some(0);
        following
    }

    /// Starts a switchover that never gets past its first step.
    fn begin_a_switch(&mut self) {
        let change = FailoverChange::Add(Box::new(Candidate {
            definition: upstream::definition("db2", Start::Earliest),
            priority: 1,
            named_by: None,
        }));
        let token = 2;
        self.tell(Input::Admin(AdminInput::ChangeFailover { token, change }));
        self.tell(Input::Source(SourceInput::Begun { epoch: EPOCH }));
        let request = Request::Switchover(Switchover {
            force: true,
            ..Switchover::default()
        });
        self.tell(Input::Admin(AdminInput::Failover { token: 3, request }));
        for effect in std::mem::take(&mut self.machine().for_source) {
            let SourceEffect::Task {
                number,
                task: Task::Visit(server, _),
            } = effect
            else {
                continue;
            };
            let on = ["log_bin", "gtid_mode"].map(|name| (name.to_owned(), "ON".to_owned()));
            let observed = Ok(Observation {
                uuid: if server.host == "db1" {
                    UUID
                } else {
                    Uuid([2; 16])
                },
                variables: on.into(),
                privileges: ["ALL PRIVILEGES".to_owned()].into(),
                ..Observation::default()
            });
            let result = TaskResult::Visited(Box::new(VisitResult {
                observed,
                error: None,
            }));
            self.tell(Input::Source(SourceInput::TaskFinished { number, result }));
        }
        self.cluster.wait(100);
        let told = self.machine().told.last();
        assert!(
            matches!(told, Some(AdminEffect::Done { token: 3 })),
            "{told:?}"
        );
    }

    /// The source reports that it has purged everything, and the leader gets time to react.
    fn source_purges_up_to(&mut self, gno: u64) {
        let mut purged = GtidSet::new();
        purged.add_range(Tsid::untagged(UUID), 1, gno);
        let facts = SourceFacts {
            executed: purged.clone(),
            purged,
            ..upstream::empty(UUID)
        };
        self.tell(Input::Source(SourceInput::Probed {
            epoch: EPOCH,
            facts,
        }));
        self.cluster.wait(STEADY_MS + PURGED_GTIDS_GRACE_MS);
    }

    pub(crate) fn machine(&mut self) -> &mut Machine {
        self.cluster
            .machines
            .get_mut(&self.leader)
            .expect("it runs")
    }

    pub(crate) fn commit(&mut self, gno: u64, len: u32) {
        self.send(Part::Whole, gno, len);
    }

    pub(crate) fn send(&mut self, part: Part, gno: u64, len: u32) {
        let mut chunk = ChunkBuilder::new(EPOCH, "binlog.000001", 1, self.position, true);
        chunk.push(&vec![7; len as usize]);
        let tsid = Tsid::untagged(UUID);
        chunk.transaction(Transaction {
            gtid: Gtid { tsid, gno },
            offset: 0,
            len,
            commit_timestamp: 1,
        });
        self.position += u64::from(len);
        self.chunks += 1;
        let (epoch, seq) = (EPOCH, self.chunks);
        let body = chunk.finish(part, self.position).into();
        self.tell(Input::Source(SourceInput::Chunk { epoch, seq, body }));
    }

    fn tell(&mut self, input: Input) {
        self.cluster.tell(self.leader, input);
        let bounds = self.machine().node.bounds();
        assert_eq!(bounds.iter().find(|bound| bound.is_exceeded()), None);
    }

    fn disk_answers(&mut self) {
        let seq = self.machine().unanswered.take().expect("it did not");
        self.tell(Input::Disk(DiskInput::Written { seq }));
    }

    /// Returns the number of acknowledged chunks, asserting that each was acknowledged once and in
    /// order.
    pub(crate) fn acknowledged(&mut self) -> u64 {
        let all = self.machine().for_source.iter();
        let all = all.filter_map(|effect| match effect {
            SourceEffect::Committed { seq, .. } => Some(*seq),
            _ => None,
        });
        let all: Vec<u64> = all.collect();
        assert!(all.iter().copied().eq(1..=all.len() as u64), "{all:?}");
        all.len() as u64
    }

    fn is_disconnected(&mut self) -> bool {
        let mut all = self.machine().for_source.iter();
        all.any(|effect| matches!(effect, SourceEffect::Disconnect { .. }))
    }
}

#[test]
fn many_commits_go_on_and_the_leader_stays() {
    let mut three = Following::without_the_leaders_disk();
    let count = 2 * PENDING_MAX as u64;
    (1..=count).for_each(|gno| three.commit(gno, 100));
    assert_eq!(three.acknowledged(), count);
    three.cluster.wait(2_000);
    assert_eq!(three.cluster.roles().0, three.leader);
    three.disk_answers();
    assert_eq!(three.acknowledged(), count);
    assert_eq!(three.cluster.status(three.leader).executed.count(), count);
}

#[test]
fn the_source_waits_when_the_disk_is_too_many_bytes_behind() {
    const LEN: u32 = 256 << 10;
    let mut three = Following::without_the_leaders_disk();
    let most = AHEAD_BYTES_MAX / u64::from(LEN);
    // The segment is full after the first few.
    (1..=most + 8).for_each(|gno| three.commit(gno, LEN));
    assert_eq!(three.acknowledged(), most);
    three.disk_answers();
    assert_eq!(three.acknowledged(), most + 8);
}

#[test]
fn the_source_waits_when_the_disk_is_too_many_entries_behind() {
    let mut three = Following::without_the_leaders_disk();
    let most = UNAPPLIED_ENTRIES_MAX as u64;
    (1..=most + 8).for_each(|gno| three.commit(gno, 100));
    assert_eq!(three.acknowledged(), most);
    three.disk_answers();
    assert_eq!(three.acknowledged(), most + 8);
}

#[test]
fn one_follower_is_no_quorum() {
    let mut three = Following::without_the_leaders_disk();
    three.cluster.machines.remove(&(three.leader % 3 + 1));
    three.commit(1, 100);
    assert_eq!(three.acknowledged(), 0);
    three.disk_answers();
    assert_eq!(three.acknowledged(), 1);
}

#[test]
fn a_chunk_that_will_not_count_is_never_acknowledged() {
    let mut three = Following::without_the_leaders_disk();
    for gno in [1, 2, 1, 3] {
        three.commit(gno, 100);
    }
    assert_eq!(three.acknowledged(), 2);
    three.disk_answers();
    assert!(three.is_disconnected());
    assert_eq!(three.acknowledged(), 2);
}

#[test]
fn commits_pass_a_command_unless_it_ends_the_connection() {
    let mut three = Following::without_the_leaders_disk();
    let (token, limits) = (2, None);
    three.tell(Input::Admin(AdminInput::SetLimits { token, limits }));
    three.commit(1, 100);
    assert_eq!(three.acknowledged(), 1);
    let (token, follow) = (3, false);
    three.tell(Input::Admin(AdminInput::Follow { token, follow }));
    three.commit(2, 100);
    three.disk_answers();
    assert!(three.is_disconnected());
    assert_eq!(three.acknowledged(), 1);
}

#[test]
fn the_source_waits_for_the_disk_while_another_one_takes_over() {
    let mut three = Following::new();
    three.begin_a_switch();
    three.machine().unanswered = Some(0);
    three.commit(1, 100);
    assert_eq!(three.acknowledged(), 0);
    three.disk_answers();
    assert_eq!(three.acknowledged(), 1);
}

#[test]
fn the_source_may_purge_what_was_acknowledged() {
    let mut three = Following::without_the_leaders_disk();
    three.commit(1, 100);
    three.source_purges_up_to(1);
    assert!(!three.is_disconnected());
    three.source_purges_up_to(2);
    assert!(three.is_disconnected());
}
