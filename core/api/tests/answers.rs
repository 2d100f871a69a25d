//! Tests the four answers, each case as an edit of a healthy cluster of three nodes.

use kingbus_api::alert::{Alert, Kind};
use kingbus_api::answers::{Answers, ArchiveState, StatusAnswer, UsableBackups};
use kingbus_api::failover::{
    CandidateStatus, Check, CheckCode, FailoverStatus, Fence, OperationStatus, Step,
};
use kingbus_api::report::{NodeReport, Report};
use kingbus_api::states::{Commits, DiskState, MemberRole, NodeRole, SourceState};
use kingbus_api::status::{MemberStatus, SourceStatus, Status};
use kingbus_base::types::NodeId;

/// The view of node 2, a follower of node 1.
struct Cluster {
    status: Status,
    source: SourceStatus,
    failover: FailoverStatus,
    backups: UsableBackups,
}

type Edit = fn(&mut Cluster);

impl Cluster {
    fn healthy() -> Cluster {
        let mut status = kingbus_fixtures::status::status();
        status.node = 2;
        status.writer = Some("db1:3306".to_owned());
        for node in 1..=3 {
            status.members.push(MemberStatus {
                node,
                address: String::new(),
                role: MemberRole::Voter,
                outgoing: false,
                becomes_voter: false,
                lacks: None,
                supported_version: None,
            });
            let report = Report {
                role: NodeRole::Follower,
                disk: DiskState::Ok,
                ..Report::for_corrupt_node(NodeId(node), "")
            };
            status.nodes.push(NodeReport {
                node,
                address: String::new(),
                silent_ms: 0,
                round_trip_ms: None,
                report: Some(report),
            });
        }
        Cluster {
            source: SourceStatus {
                state: SourceState::Streaming,
                host: Some("db1".to_owned()),
                port: Some(3306),
                semi_sync: true,
                commits: Commits::Quorum,
                confirmed_ms: Some(100),
                ..status.source.clone()
            },
            status,
            failover: FailoverStatus {
                after_ms: Some(5_000),
                promotes: true,
                had_all: true,
                next: Some("db2:3306".to_owned()),
                failover_fence: Fence::SemiSync,
                candidates: vec![CandidateStatus {
                    host: "db2".to_owned(),
                    port: 3306,
                    ready: true,
                    version: Some("8.4.2".to_owned()),
                    ..CandidateStatus::default()
                }],
                ..FailoverStatus::default()
            },
            backups: UsableBackups {
                count: 1,
                oldest_s: 86_400,
                oldest_age_s: 7 * 86_400,
                newest_s: 86_400,
                has_good: true,
                last_drill_failed: false,
                last_passed_drill_s: None,
            },
        }
    }

    fn raise(&mut self, kind: Kind) {
        let alert = Alert {
            kind,
            node: 0,
            for_ms: 0,
            text: String::new(),
        };
        self.status.alerts.push(alert.into());
    }

    fn block_candidate(&mut self, code: CheckCode) {
        self.failover.candidates[0].blockers.push(Check {
            code,
            text: String::new(),
            forceable: false,
        });
    }

    fn lose_leader(&mut self) {
        self.status.nodes[0].silent_ms = 5_000;
    }

    fn start_switchover(&mut self) {
        self.failover.operation = Some(OperationStatus {
            id: 1,
            from: None,
            to: "db2:3306".to_owned(),
            step: Step::Preparing,
        });
    }

    fn answers(mut self) -> Answers {
        self.source.failover_state = Some(self.failover);
        let leader = self.status.nodes[0].report.as_mut().expect("a report");
        leader.source = Some(self.source);
        Answers::of(&self.status, &ArchiveState::Usable(self.backups))
    }
}

/// Each case has an edit, the expected level and summary, and a part of the details.
#[track_caller]
fn check(question: fn(Answers) -> StatusAnswer, cases: &[(Edit, &str, &str)]) {
    for (edit, expected, detail) in cases {
        let mut cluster = Cluster::healthy();
        edit(&mut cluster);
        let answer = question(cluster.answers());
        assert_eq!(
            format!("{} {}", answer.level, answer.summary),
            *expected,
            "{detail}"
        );
        assert!(answer.details.join(" ").contains(detail), "{answer:?}");
    }
}

#[test]
fn writer_is_ok_only_while_kingbus_replicates_from_the_only_writable_server() {
    check(
        |answers| answers.writer,
        &[
            (|_| {}, "ok db1:3306", "replicates from it"),
            (Cluster::lose_leader, "critical Unknown", "no leader"),
            (
                |c| c.source.port = Some(0),
                "notice No source",
                "source set",
            ),
            (
                |c| c.source.state = SourceState::Failed,
                "critical Unknown",
                "not connected",
            ),
            (
                |c| c.source.state = SourceState::Paused,
                "warning db1:3306",
                "paused",
            ),
            (
                |c| c.source.state = SourceState::Stalled,
                "critical db1:3306",
                "stalled",
            ),
            (
                |c| c.source.confirmed_ms = Some(20_000),
                "warning db1:3306",
                "20 s ago",
            ),
            (|c| c.status.writer = None, "warning None", "not confirmed"),
            (
                |c| c.raise(Kind::MultipleWritable),
                "critical Several servers",
                "another server",
            ),
            (
                |c| c.raise(Kind::SourceLag),
                "warning db1:3306",
                "source-behind",
            ),
            (
                Cluster::start_switchover,
                "active db1:3306",
                "changing to db2:3306",
            ),
        ],
    );
}

#[test]
fn commits_are_protected_only_on_current_evidence() {
    check(
        |answers| answers.commits,
        &[
            (|_| {}, "ok Protected", "3 of 3 voters are up"),
            (
                |c| c.source.confirmed_ms = Some(12_001),
                "warning Unknown",
                "12 s ago",
            ),
            (
                Cluster::lose_leader,
                "critical Unknown",
                "No leader: 2 of 3",
            ),
            (
                |c| drop(c.status.nodes.remove(0)),
                "warning Unknown",
                "no report from the leader",
            ),
            (
                |c| c.status.nodes[2].silent_ms = 5_000,
                "warning Protected",
                "one more failure",
            ),
            (
                |c| c.status.nodes.truncate(1),
                "critical Unknown",
                "No quorum: 1 of 3 voters is up",
            ),
            (
                |c| c.source.commits = Commits::Unknown,
                "warning Unknown",
                "not connected",
            ),
            (
                |c| c.source.commits = Commits::Asynchronous,
                "notice Not protected",
                "do not wait",
            ),
            (
                |c| c.source.commits = Commits::OtherReplicas,
                "warning Not guaranteed",
                "Another",
            ),
            (
                |c| c.source.commits = Commits::Blocked,
                "critical Blocked",
                "waiting for a semi-sync",
            ),
            (
                |c| c.raise(Kind::CommitsBlocked),
                "critical Protected",
                "commits-blocked",
            ),
        ],
    );
}

#[test]
fn failover_is_ready_only_if_nothing_would_keep_it_from_happening() {
    let external: Edit = |c| {
        c.failover.promotes = false;
        c.block_candidate(CheckCode::Privileges);
    };
    check(
        |answers| answers.failover,
        &[
            (|_| {}, "ok Ready", "db2:3306. After 5 s"),
            (
                Cluster::lose_leader,
                "critical Unavailable",
                "needs a leader",
            ),
            (Cluster::start_switchover, "active In progress", "preparing"),
            (
                |c| c.raise(Kind::FailoverBlocked),
                "critical Blocked",
                "cannot be replaced",
            ),
            (
                |c| c.failover.candidates[0].is_source = true,
                "warning No candidate",
                "would fail",
            ),
            (
                |c| c.source.state = SourceState::Paused,
                "warning Suspended",
                "paused",
            ),
            (
                |c| c.failover.candidates[0].version = None,
                "warning Blocked",
                "No candidate would",
            ),
            (
                |c| c.block_candidate(CheckCode::Privileges),
                "warning Blocked",
                "No candidate would",
            ),
            (
                |c| c.block_candidate(CheckCode::Maintenance),
                "warning Blocked",
                "maintenance: db2:3306",
            ),
            (|c| c.failover.after_ms = None, "notice Manual", "is off"),
            (
                |c| c.source.state = SourceState::Failed,
                "warning Waiting",
                "Nothing arrives",
            ),
            (
                |c| c.source.confirmed_ms = Some(20_000),
                "warning Waiting",
                "Nothing arrives",
            ),
            (
                |c| c.failover.had_all = false,
                "warning Not ready",
                "kingbus is lagging",
            ),
            (external, "notice External", "externally promoted"),
            (
                |c| c.failover.candidates[0].ready = false,
                "warning Not ready",
                "caught up",
            ),
            (
                |c| c.failover.failover_fence = Fence::None,
                "warning No fence",
                "wait for an operator",
            ),
            (
                |c| {
                    c.failover.failover_fence = Fence::None;
                    c.failover.allows_data_loss = true;
                },
                "warning No fence",
                "cut off",
            ),
        ],
    );
}

#[test]
fn restore_is_ok_only_with_a_good_backup() {
    check(
        |answers| answers.restore,
        &[
            (|_| {}, "ok 7 days back", "From 1970-01-02 00:00:00 UTC"),
            (
                |c| c.backups.last_passed_drill_s = Some(0),
                "ok 7 days back",
                "passed on 1970-01-01.",
            ),
            (Cluster::lose_leader, "warning 7 days back", "outdated"),
            (
                |c| c.backups.has_good = false,
                "warning 7 days back",
                "Every backup",
            ),
            (
                |c| c.backups.last_drill_failed = true,
                "warning 7 days back",
                "has failed",
            ),
            (
                |c| c.raise(Kind::BackupOverdue),
                "warning 7 days back",
                "backup-overdue",
            ),
        ],
    );
    for (archive, expected) in [
        (ArchiveState::Unconfigured, "notice No archive"),
        (ArchiveState::Unlisted, "warning Unknown"),
        (ArchiveState::Unreported, "warning Unknown"),
        (ArchiveState::NoUsableBackup, "warning No usable backup"),
    ] {
        let answer = Answers::of(&Cluster::healthy().status, &archive).restore;
        assert_eq!(format!("{} {}", answer.level, answer.summary), expected);
    }
}
