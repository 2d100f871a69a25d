//! Tests that limits and preconditions are enforced when a command is applied, regardless of what
//! its proposer knew.

use kingbus_base::sealed::Sealed;
use kingbus_base::types::{Index, SegmentId, Span};
use kingbus_base::version::Version;
use kingbus_binlog::gtid::Uuid;
use kingbus_log::state::applied::Applied;
use kingbus_log::state::catalog::{Command, Identity, SemiSync, SourceDefinition, Start};
use kingbus_log::state::consumers::{CONSUMERS_MAX, Consumer, ConsumerChange};
use kingbus_log::state::failover_state::{CANDIDATES_MAX, Candidate, FailoverChange, Switch};
use kingbus_log::state::meta::Meta;
use kingbus_log::state::safeguards::SafeguardChange;
use kingbus_log::state::schemas::NewSchemas;
use kingbus_log::state::verification::ServerCa;
use raft::eraftpb::Entry;

/// Returns the state after applying these commands as entries 2 and up.
fn after(commands: impl IntoIterator<Item = Command>) -> Applied {
    after_at(Version::LAST, commands)
}

fn after_at(version: Version, commands: impl IntoIterator<Item = Command>) -> Applied {
    let mut applied = Applied::default();
    for (index, command) in (1..).zip(
        [Command::SetClusterVersion(version)]
            .into_iter()
            .chain(commands),
    ) {
        let entry = Entry {
            index,
            term: 1,
            data: command.encode().into(),
            ..Entry::default()
        };
        let span = Span {
            segment: SegmentId(1),
            offset: index,
            len: entry.data.len() as u32,
        };
        applied.apply(&mut Meta::of(&entry, span, Version::LAST).expect("an entry"));
    }
    applied
}

fn server(host: &str, port: u16) -> SourceDefinition {
    SourceDefinition {
        host: host.to_owned(),
        port,
        user: String::new(),
        password: Sealed(Vec::new()),
        start: Start::Earliest,
        semi_sync: SemiSync::On,
        compression: Default::default(),
        encryption: Default::default(),
    }
}

#[test]
fn consumers_are_bounded_and_those_that_are_there_go_on() {
    let all = (0..=CONSUMERS_MAX)
        .chain([0])
        .zip(0..)
        .map(|(name, number)| {
            let consumer = Consumer {
                name: name.to_string(),
                scn: Default::default(),
                entry: Index(1),
                reported_unix_s: number,
            };
            Command::Consume {
                by: 1,
                number,
                change: ConsumerChange::Is(consumer),
            }
        });
    let consumers = after(all).catalog.consumers;
    assert_eq!(consumers.iter().count(), CONSUMERS_MAX);
    assert!(
        consumers
            .get("0")
            .is_some_and(|first| first.reported_unix_s > 0)
    );
}

#[test]
fn a_history_replaces_only_the_one_that_it_was_made_of() {
    let kept = |replaced: &[Option<u64>]| {
        let all = replaced.iter().map(|entry| NewSchemas {
            needs: Index(1),
            replaces: entry.map(Index),
            history: vec![1],
            part: None,
        });
        after(all.map(|new| Command::Schemas {
            by: 1,
            number: 1,
            new: Some(new),
        }))
        .schemas
        .map(|kept| kept.entry.0)
    };
    assert_eq!(
        [
            kept(&[Some(1)]),
            kept(&[None, None]),
            kept(&[None, Some(2), Some(2)])
        ],
        [None, Some(3), Some(3)]
    );
}

#[test]
fn sources_that_were_replaced_are_candidates_up_to_the_bound() {
    let all = (0..20).flat_map(|port| {
        let source = server("db", port);
        let switch = Switch {
            to: source.server(),
            promotes: true,
            left: true,
            fences: false,
            stays: false,
        };
        [
            Command::ChangeFailover {
                by: 1,
                number: 1,
                change: FailoverChange::Switch(Some(switch)),
            },
            Command::SetSource {
                by: 1,
                number: 1,
                definition: Some(source),
            },
        ]
    });
    let failover_state = after(all).catalog.failover_state;
    assert_eq!(
        (failover_state.candidates.len(), failover_state.switch),
        (CANDIDATES_MAX, None)
    );
}

#[test]
fn servers_of_a_service_are_candidates_up_to_the_bound_and_go_with_it() {
    let service = server("_mysql._tcp.test", 0);
    let add = |definition| {
        FailoverChange::Add(Box::new(Candidate {
            definition,
            priority: 0,
            named_by: None,
        }))
    };
    let targets = (0..20).map(|port| (server("db", port).server(), 0));
    let changes = [
        add(service.clone()),
        FailoverChange::Resolved(service.server(), targets.collect()),
        add(server("other", 1)),
        FailoverChange::Remove(service.server()),
    ];
    let count_after = |count: usize| {
        let commands = changes[..count]
            .iter()
            .cloned()
            .map(|change| Command::ChangeFailover {
                by: 1,
                number: 1,
                change,
            });
        after(commands).catalog.failover_state.candidates.len()
    };
    assert_eq!(
        [1, 2, 3, 4].map(count_after),
        [1, CANDIDATES_MAX, CANDIDATES_MAX, 0]
    );
}

#[test]
fn only_a_server_that_was_unknown_is_marked_as_new() {
    let service = server("_mysql._tcp.test", 0);
    let add = |definition| {
        FailoverChange::Add(Box::new(Candidate {
            definition,
            priority: 0,
            named_by: None,
        }))
    };
    let source = Command::SetSource {
        by: 1,
        number: 1,
        definition: Some(server("db", 1)),
    };
    let changes = [
        add(server("db", 1)),
        add(server("db", 2)),
        add(service.clone()),
        FailoverChange::Resolved(service.server(), vec![(server("db", 3).server(), 0)]),
    ];
    let changes = changes.map(|change| Command::ChangeFailover {
        by: 1,
        number: 1,
        change,
    });
    let safeguards = after([source].into_iter().chain(changes))
        .catalog
        .safeguards;
    let is_new = |port| safeguards.is_new(&server("db", port).server());
    assert_eq!([1, 2, 3].map(is_new), [false, true, true]);
    assert!(!safeguards.is_new(&service.server()));
}

#[test]
fn unpersisted_role_is_remembered_until_another_server_is_the_source() {
    let set_source = |definition| Command::SetSource {
        by: 1,
        number: 1,
        definition,
    };
    let identify = |id| {
        Command::Identify(Identity {
            server_uuid: Uuid([id; 16]),
            ..Identity::default()
        })
    };
    for id in [1, 2] {
        let unpersist = Command::Safeguard {
            by: 0,
            number: 0,
            change: SafeguardChange::RoleUnpersisted(true),
        };
        let commands = [
            set_source(Some(server("db", 1))),
            identify(1),
            unpersist,
            set_source(None),
            set_source(Some(server("10.0.0.1", 1))),
            identify(id),
        ];
        assert_eq!(after(commands).catalog.is_restoring_role(), id == 1);
    }
}

#[test]
fn semi_sync_is_expected_until_the_source_is_removed_or_not_acknowledged() {
    let set_source = |definition| Command::SetSource {
        by: 1,
        number: 1,
        definition,
    };
    let asynchronous = SourceDefinition {
        semi_sync: SemiSync::Off,
        ..server("db", 1)
    };
    for (next, is_expected) in [
        (Some(server("db", 1)), true),
        (Some(asynchronous), false),
        (None, false),
    ] {
        let expect = Command::Safeguard {
            by: 0,
            number: 0,
            change: SafeguardChange::ExpectSemiSync,
        };
        let commands = [set_source(Some(server("db", 1))), expect, set_source(next)];
        let safeguards = after(commands).catalog.safeguards;
        assert_eq!(safeguards.is_semi_sync_expected, is_expected);
    }
}

#[test]
fn upgrade_exempts_only_the_servers_in_use_from_having_a_ca() {
    let set = |host| Command::SetSource {
        by: 1,
        number: 1,
        definition: Some(server(host, 3306)),
    };
    let commands = [
        set("old"),
        Command::Identify(Identity::default()),
        Command::SetClusterVersion(Version::LAST),
        set("new"),
    ];
    let cas = |applied: Applied| {
        ["old", "new"].map(|host| applied.server_ca(&server(host, 3306).server()))
    };
    let upgraded = after_at(Version::MINIMUM, commands.clone());
    assert_eq!(cas(upgraded), [Some(ServerCa::Exempt), None]);
    assert_eq!(cas(after(commands)), [None, None]);
}
