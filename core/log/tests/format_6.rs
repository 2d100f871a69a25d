//! Tests the tagged fields of version 6.

use kingbus_base::version::Version;
use kingbus_log::state::applied::Applied;
use kingbus_log::state::catalog::Command;
use kingbus_log::state::failover_state::Server;
use kingbus_log::state::index::Checkpoint;
use kingbus_log::state::safeguards::{Quarantine, SafeguardChange, Safeguards};

use crate::released_format_5;
use crate::released_formats::checkpoint;

#[test]
fn fields_follow_version_5_with_their_tags() {
    let fields: &[u8] =
        b"\x06\x00\x03\x01\x01\x01a\x07\x02\x01\x01a\x07\x01\x03\x04\x05\x01\x01a\x07\x01\x01t";
    let bytes = checkpoint(state()).encode();
    assert!(bytes.ends_with(&[fields, fields].concat()), "{bytes:?}");
    assert_eq!(Checkpoint::decode(&bytes), Ok(checkpoint(state())));
}

#[test]
fn unknown_tag_is_rejected() {
    let mut state = state();
    let base = state.base.as_mut().expect("it has one");
    base.applied.catalog.safeguards.missing_tables.clear();
    let mut bytes = checkpoint(state).encode();
    *bytes.last_mut().expect("a tag") = 100;
    assert!(Checkpoint::decode(&bytes).is_err());
}

#[test]
fn commands_need_version_6() {
    let commands = [
        Command::SetClusterVersion(Version::SIXTH),
        Command::Purge {
            by: 1,
            number: 2,
            base: state().base.expect("it has one"),
        },
        Command::Safeguard {
            by: 1,
            number: 2,
            change: SafeguardChange::ExpectVoters(3),
        },
    ];
    for command in commands {
        let bytes = command.encode();
        assert!(Command::decode(&bytes, Version::FIFTH).is_err_and(|error| error.is_later()));
        assert_eq!(Command::decode(&bytes, Version::SIXTH), Ok(command));
    }
}

fn state() -> Applied {
    let raise = |applied: &mut Applied| {
        let server = Server {
            host: "a".to_owned(),
            port: 7,
        };
        applied.cluster_version = Version::SIXTH;
        applied.catalog.safeguards = Safeguards {
            expected_voters: 3,
            maintenance: [server.clone()].into(),
            quarantined: [(server.clone(), Quarantine::Reset)].into(),
            missing_tables: [(server, vec!["t".to_owned()])].into(),
            is_source_unconfirmed: true,
            is_role_unpersisted: true,
        };
    };
    let mut applied = released_format_5::state();
    raise(&mut applied);
    raise(&mut applied.base.as_mut().expect("it has one").applied);
    applied
}
