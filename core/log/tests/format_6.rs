//! Tests the tagged fields of version 6.

use kingbus_base::version::Version;
use kingbus_log::state::applied::Applied;
use kingbus_log::state::base::Base;
use kingbus_log::state::catalog::Command;
use kingbus_log::state::failover_state::{
    FailoverChange, FailoverState, Policy, PolicyUpdate, Server,
};
use kingbus_log::state::index::Checkpoint;
use kingbus_log::state::safeguards::{Quarantine, SafeguardChange, Safeguards};

use crate::released_format_5;
use crate::released_formats::checkpoint;

#[test]
fn fields_follow_version_5_with_their_tags() {
    let fields: &[u8] = b"\x0a\x00\x03\x01\x01\x01a\x07\x02\x01\x01a\x07\x01\x03\x04\
        \x05\x01\x01a\x07\x01\x01t\x06\x01\x01a\x07\x07\x01\x01a\x07\x01\x01u\x08\x01\x01a\x07\x0b";
    let bytes = checkpoint(state()).encode();
    assert!(bytes.ends_with(&[fields, fields].concat()), "{bytes:?}");
    assert_eq!(Checkpoint::decode(&bytes), Ok(checkpoint(state())));
}

#[test]
fn unknown_tag_is_rejected() {
    let mut state = state();
    let base = state.base.as_mut().expect("it has one");
    base.applied.catalog.safeguards.missing_tables.clear();
    base.applied.catalog.safeguards.unchecked.clear();
    base.applied.catalog.safeguards.differing_tables.clear();
    base.applied.catalog.safeguards.held_back.clear();
    let mut bytes = checkpoint(state).encode();
    *bytes.last_mut().expect("a tag") = 100;
    assert!(Checkpoint::decode(&bytes).is_err());
}

#[test]
fn commands_need_version_6() {
    let commands = [
        Command::SetClusterVersion(Version(6)),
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
        Command::ChangeFailover {
            by: 1,
            number: 2,
            change: FailoverChange::UpdatePolicy(PolicyUpdate::default()),
        },
    ];
    for command in commands {
        let bytes = command.encode();
        assert!(Command::decode(&bytes, Version(5)).is_err_and(|error| error.is_later()));
        assert_eq!(Command::decode(&bytes, Version(6)), Ok(command));
    }
}

#[test]
fn version_7_has_the_same_layout_under_a_number_that_version_6_rejects() {
    let mut base = state().base.expect("it has one");
    base.applied.cluster_version = Version(7);
    let text =
        "a snapshot has format version 7, but this binary supports only up to 6. Upgrade kingbus";
    let decoded = Base::decode(&base.encode(), Version(6));
    assert_eq!(decoded.expect_err("it is later").to_string(), text);
    assert_eq!(
        Base::decode(&base.encode(), Version(7)).as_ref(),
        Ok(&*base)
    );
    let (by, number) = (1, 2);
    for command in [
        Command::SetClusterVersion(Version(7)),
        Command::Purge { by, number, base },
    ] {
        let bytes = command.encode();
        assert!(Command::decode(&bytes, Version(6)).is_err_and(|error| error.is_later()));
        assert_eq!(Command::decode(&bytes, Version(7)), Ok(command));
    }
}

#[test]
fn concurrent_policy_updates_keep_each_other_and_never_enable_failover() {
    let delay = PolicyUpdate {
        after_ms: Some(9_000),
        ..PolicyUpdate::default()
    };
    let promotion = PolicyUpdate {
        promotes: Some(true),
        ..PolicyUpdate::default()
    };
    let mut state = FailoverState::default();
    state.change(&FailoverChange::UpdatePolicy(delay));
    assert_eq!(state.policy, Policy::default());

    state.policy.after_ms = Some(1_000);
    state.change(&FailoverChange::UpdatePolicy(delay));
    state.change(&FailoverChange::UpdatePolicy(promotion));
    assert_eq!(state.policy.after_ms, Some(9_000));
    assert!(state.policy.promotes);
}

pub(crate) fn state() -> Applied {
    let raise = |applied: &mut Applied| {
        let server = Server {
            host: "a".to_owned(),
            port: 7,
        };
        applied.cluster_version = Version(6);
        applied.catalog.safeguards = Safeguards {
            expected_voters: 3,
            maintenance: [server.clone()].into(),
            quarantined: [(server.clone(), Quarantine::Reset)].into(),
            unchecked: [server.clone()].into(),
            missing_tables: [(server.clone(), vec!["t".to_owned()])].into(),
            differing_tables: [(server.clone(), ["u".to_owned()].into())].into(),
            held_back: [server].into(),
            is_source_unconfirmed: true,
            is_role_unpersisted: true,
            is_semi_sync_expected: true,
            ..Safeguards::default()
        };
    };
    let mut applied = released_format_5::state();
    raise(&mut applied);
    raise(&mut applied.base.as_mut().expect("it has one").applied);
    applied
}
