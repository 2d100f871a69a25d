//! Tests that a production setup passes, and that each deviation from it fails exactly its own check.

use kingbus_api::alert::{Alert, Kind};
use kingbus_api::failover::{CandidateStatus, Check, CheckCode, FailoverStatus, Fence};
use kingbus_api::report::{NodeReport, Report as HealthReport};
use kingbus_base::types::NodeId;
use kingbus_log::state::catalog::SemiSync;
use kingbus_protocol::encryption::SslMode;
use serde_json::json;

use super::*;

struct Setup {
    status: Status,
    settings: NodeSettings,
    definition: SourceDefinition,
    source: Observation,
    candidate: Observation,
    files: Vec<String>,
    needs_previous_secret: bool,
}

impl Setup {
    fn production() -> Setup {
        let member = |node| {
            let address = format!("h{node}:1");
            json!({ "node": node, "address": address, "role": "voter", "outgoing": false })
        };
        let mut status: Status = serde_json::from_value(json!({
            "node": 1, "role": "leader", "leader": 1, "term": 1, "commit": 1, "applied": 1, "last": 1,
            "serving": true, "executed": "", "purged": "", "first": 1,
            "binlog": { "file": "", "position": 0 }, "source": { "state": "streaming", "semi_sync": true },
            "members": ([1, 2, 3].map(member)), "replicas": [], "disk": { "state": "ok", "segment": 1 },
        }))
        .expect("a status");
        status.retention.seconds = Some(604_800);
        status.nodes.extend([1, 2, 3].map(|node| NodeReport {
            node,
            address: String::new(),
            silent_ms: 0,
            round_trip_ms: None,
            report: Some(HealthReport {
                unix_s: Some(1_000),
                ..HealthReport::for_corrupt_node(NodeId(node), "")
            }),
        }));
        status.source.failover_state = Some(FailoverStatus {
            after_ms: Some(5_000),
            promotes: true,
            failover_fence: Fence::SemiSync,
            candidates: vec![CandidateStatus {
                host: "db2".to_owned(),
                port: 3306,
                ready: true,
                ..CandidateStatus::default()
            }],
            ..FailoverStatus::default()
        });
        let mut definition = SourceDefinition {
            host: "db1".to_owned(),
            port: 3306,
            user: "repl".to_owned(),
            password: kingbus_base::sealed::Sealed(Vec::new()),
            start: kingbus_log::state::catalog::Start::Earliest,
            semi_sync: SemiSync::On,
            compression: Default::default(),
            encryption: Default::default(),
        };
        definition.encryption.mode = SslMode::VerifyIdentity;
        let mut server = Observation {
            version: "8.4.2".to_owned(),
            privileges: ["CONNECTION_ADMIN".to_owned()].into(),
            persisted: Some(Default::default()),
            ..Observation::default()
        };
        set(
            &mut server,
            "sync_binlog=1 innodb_flush_log_at_trx_commit=1 binlog_format=ROW binlog_expire_logs_seconds=0 \
             rpl_semi_sync_source_enabled=ON rpl_semi_sync_source_timeout=3600000 \
             rpl_semi_sync_source_wait_point=AFTER_SYNC rpl_semi_sync_source_wait_no_replica=ON",
        );
        Setup {
            status,
            settings: NodeSettings {
                has_admin_token: true,
                has_monitor_token: true,
                has_archive: true,
                ..NodeSettings::default()
            },
            definition,
            source: server.clone(),
            candidate: server,
            needs_previous_secret: false,
            files: vec!["db1-bin.000001".into(), "db1-bin.000002".into()],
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

    fn failover(&mut self) -> &mut FailoverStatus {
        self.status.source.failover_state.as_mut().expect("set")
    }

    fn health(&mut self) -> &mut HealthReport {
        self.status.nodes[1].report.as_mut().expect("set")
    }

    /// Returns the checks that do not pass.
    fn problems(self) -> Vec<Diagnosis> {
        let (host, port) = ("db2".to_owned(), 3306);
        let mut all = diagnose(&Evidence {
            status: &self.status,
            elapsed_ms: 1_000,
            replication: &self.status.source,
            settings: self.settings,
            source: Some(SourceEvidence {
                definition: self.definition,
                connection: Ok(()),
                observed: Ok(self.source),
            }),
            candidates: vec![(Server { host, port }, Ok(self.candidate))],
            files: Some(self.files),
            password_warning: None,
            sinks: Vec::new(),
            skips_streams: false,
            needs_previous_secret: Some(self.needs_previous_secret),
            stream: StreamKind::Default,
        });
        all.retain(|one| one.verdict != Verdict::Ok);
        all
    }
}

fn set(server: &mut Observation, assignments: &str) {
    for (name, value) in assignments.split(' ').filter_map(|one| one.split_once('=')) {
        server.variables.insert(name.to_owned(), value.to_owned());
    }
}

fn blocker() -> Check {
    Check {
        code: CheckCode::Privileges,
        text: String::new(),
        forceable: true,
    }
}

#[test]
fn production_setup_passes() {
    assert_eq!(Setup::production().problems(), []);
}

#[test]
fn voter_is_up_only_if_it_has_reported_since_the_checks_began() {
    let cases = [
        (&[3][..], 1, Verdict::Warning),
        (&[3], 3, Verdict::Failed),
        (&[2, 3], 1, Verdict::Failed),
    ];
    for (stopped, leader, expected) in cases {
        let mut setup = Setup::production();
        assert!(!awaits_reports(&setup.status, 1_000));
        setup.status.leader = Some(leader);
        for node in &mut setup.status.nodes {
            node.silent_ms = if stopped.contains(&node.node) {
                1_100
            } else {
                0
            };
        }
        assert!(awaits_reports(&setup.status, 1_000));
        let problems = setup.problems();
        let checks = Vec::from_iter(problems.iter().map(|one| &*one.check));
        assert_eq!(checks, ["voters", "versions", "clocks", "disk-space"]);
        assert_eq!(problems[0].verdict, expected, "{stopped:?}");
    }
}

#[test]
fn each_deviation_fails_its_own_check() {
    type Deviation = fn(&mut Setup);
    let cases: [(&str, Deviation); 36] = [
        ("alerts failed", |it| it.raise(Kind::NoLeader)),
        ("alerts warning", |it| it.raise(Kind::NoLease)),
        ("lockout warning", |it| it.source.privileges.clear()),
        ("lockout warning", |it| {
            set(
                &mut it.source,
                "thread_handling=pool-of-threads extra_port=0",
            )
        }),
        ("lockout warning", |it| {
            set(&mut it.source, "extra_port=3306 extra_max_connections=1")
        }),
        ("lockout warning", |it| {
            set(
                &mut it.candidate,
                "thread_handling=pool-of-threads extra_port=0",
            )
        }),
        ("voters failed", |it| it.status.members.truncate(2)),
        ("placement failed", |it| {
            it.status.members[2].address = "h1:2".into()
        }),
        ("versions warning", |it| {
            it.health().program = "0.0.1".into()
        }),
        ("clocks warning", |it| it.health().unix_s = Some(1_060)),
        ("disk-space warning", |it| {
            it.health().full_in_s = Some(3_600)
        }),
        ("data-directory warning", |it| {
            it.settings.is_data_in_memory = true
        }),
        ("retention failed", |it| it.status.retention.seconds = None),
        ("secret failed", |it| it.needs_previous_secret = true),
        ("archive warning", |it| it.settings.has_archive = false),
        ("admin-token failed", |it| {
            it.settings.has_admin_token = false
        }),
        ("monitor-token warning", |it| {
            it.settings.has_monitor_token = false
        }),
        ("admin-tls warning", |it| {
            it.settings.admin_allows_plaintext = true
        }),
        ("replica-tls warning", |it| {
            it.settings.replicas_allow_plaintext = true
        }),
        ("configuration warning", |it| {
            it.settings.config_error = Some(String::new())
        }),
        ("certificates warning", |it| {
            it.settings.certificate_warnings.push(String::new())
        }),
        ("tls warning", |it| {
            it.definition.encryption.mode = SslMode::Required
        }),
        ("durability failed", |it| {
            set(&mut it.source, "sync_binlog=0")
        }),
        ("durability failed", |it| {
            set(&mut it.candidate, "innodb_flush_log_at_trx_commit=2")
        }),
        ("binlog-expiry warning", |it| {
            set(&mut it.source, "expire_logs_days=1")
        }),
        ("binlog-format warning", |it| {
            set(&mut it.source, "binlog_format=MIXED")
        }),
        ("semi-sync warning", |it| {
            it.definition.semi_sync = SemiSync::Off
        }),
        ("semi-sync failed", |it| it.status.source.semi_sync = false),
        ("semi-sync warning", |it| {
            set(&mut it.source, "rpl_semi_sync_source_timeout=10000")
        }),
        ("semi-sync warning", |it| {
            it.source.set_at_runtime = ["rpl_semi_sync_source_enabled".into()].into();
        }),
        ("semi-sync warning", |it| {
            it.source.status = [("rpl_semi_sync_source_clients".into(), "2".into())].into();
        }),
        ("automatic warning", |it| it.failover().after_ms = None),
        ("fence failed", |it| {
            it.failover().failover_fence = Fence::None
        }),
        ("switchover failed", |it| {
            it.failover().source_blockers.push(blocker())
        }),
        ("promotion failed", |it| {
            it.failover().candidates[0].blockers.push(blocker())
        }),
        ("promotion warning", |it| {
            it.failover().candidates[0].ready = false
        }),
    ];
    for (expected, deviate) in cases {
        let mut setup = Setup::production();
        deviate(&mut setup);
        let problems = setup.problems().into_iter();
        let found = problems.map(|one| format!("{} {}", one.check, one.verdict));
        assert_eq!(found.collect::<Vec<_>>(), [expected]);
    }
}

#[test]
fn candidate_that_another_tool_promotes_is_a_standby() {
    let mut setup = Setup::production();
    setup.failover().promotes = false;
    setup.source.status = [("rpl_semi_sync_source_clients".into(), "2".into())].into();
    assert_eq!(setup.problems()[0].check, "standby");
}

#[test]
fn fix_is_in_the_syntax_of_the_server() {
    let fix = |version: &str| {
        let mut setup = Setup::production();
        setup.source.version = version.to_owned();
        setup
            .source
            .variables
            .remove("rpl_semi_sync_source_enabled");
        setup.problems().remove(0).fix.expect("a fix")
    };
    assert!(
        fix("8.4.2")
            .contains("'semisync_source.so'`. Run `SET PERSIST rpl_semi_sync_source_enabled")
    );
    assert!(
        fix("5.7.20")
            .contains("'semisync_master.so'`. Run `SET GLOBAL rpl_semi_sync_master_enabled")
    );
}

#[test]
fn differing_base_names_are_named() {
    let mut setup = Setup::production();
    setup.files.push("db2-bin.000012".into());
    set(&mut setup.source, "log_bin_basename=/a/db2-bin");
    set(&mut setup.candidate, "log_bin_basename=/b/db3-bin");
    let problems = setup.problems();
    assert!(problems[0].text.contains("db1-bin, db2-bin."));
    assert!(
        problems[1]
            .text
            .contains("db2-bin on the source, but db3-bin")
    );

    let mut setup = Setup::production();
    set(&mut setup.source, "log_bin_basename=/a/db1-bin");
    set(&mut setup.candidate, r"log_bin_basename=C:\b\db1-bin");
    assert_eq!(setup.problems(), []);
}

#[test]
fn retention_passes_only_if_it_is_known() {
    use Verdict::{Skipped, Warning};
    for (version, variables, hours, expected) in [
        ("8.4.2", "basedir=/rdsdbbin/mysql/", None, Some(Skipped)),
        ("8.4.2", "", Some(""), Some(Warning)),
        ("8.4.2", "", Some("24"), Some(Warning)),
        ("8.4.2", "binlog_expire_logs_seconds=9", Some("72"), None),
        ("8.0.32", "aurora_version=3.05.2", None, Some(Skipped)),
        ("8.4.2-google", "", None, Some(Skipped)),
        ("8.0.21", "aad_auth_only=OFF", None, Some(Warning)),
        (
            "8.4.2-azure",
            "binlog_expire_logs_seconds=604800",
            None,
            None,
        ),
        ("8.4.2", "binlog_space_limit=1000000", None, Some(Skipped)),
    ] {
        let mut setup = Setup::production();
        setup.source.version = version.into();
        set(&mut setup.source, variables);
        let retention = hours.map(|hours| ("binlog retention hours".into(), hours.into()));
        setup.source.variables.extend(retention);
        let problems = setup.problems();
        let found = problems.iter().find(|one| one.check == "binlog-expiry");
        assert_eq!(
            found.map(|one| one.verdict),
            expected,
            "{version} {variables}"
        );
    }
}
