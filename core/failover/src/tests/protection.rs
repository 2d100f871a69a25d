//! Tests that no decision exposes a password or a binlog, or ends a channel's verification.

use kingbus_log::state::verification::ChannelCa;
use kingbus_mysql::Observation;

use super::{Fixture, db, uuid};
use crate::admission::{Objection, Role};
use crate::checks::obstacle_to_connect;

#[test]
fn channel_that_verifies_the_source_cannot_be_pointed_at_a_node() {
    for (is_direct, is_refused) in [(true, true), (false, false)] {
        let mut fixture = Fixture::new();
        fixture.see(2, |seen| {
            let channel = &mut seen.channels.as_mut().expect("it has one")[0];
            channel.ca = Some(ChannelCa {
                file: "ca.pem".to_owned(),
                directory: String::new(),
                verifies_name: true,
            });
            channel.source_uuid = is_direct.then(|| uuid(1)).or(channel.source_uuid);
        });
        let obstacle = fixture.ask(|topology| {
            let seen = topology.current(&db(2)).expect("observed");
            obstacle_to_connect(topology, seen, topology.own_channel(&db(2), seen))
        });
        assert_eq!(obstacle.is_some(), is_refused);
    }
}

#[test]
fn only_a_new_server_is_refused_for_its_certificate_or_its_encrypted_binlog() {
    let encrypted = |name: &str| Observation {
        variables: [(name.to_owned(), "ON".to_owned())].into(),
        ..Observation::default()
    };
    let unverified = Observation {
        certificate_risk: Some("it sends no CA".to_owned()),
        ..Observation::default()
    };
    let new_source = Role::NewSource {
        defers_to_standby: false,
    };
    let fixture = Fixture::new();
    for seen in [
        unverified,
        encrypted("binlog_encryption"),
        encrypted("encrypt_binlog"),
    ] {
        for role in [new_source, Role::Candidate] {
            let objection =
                |id| fixture.ask(|topology| topology.objection(role, &db(id), Some(&seen)));
            assert!(matches!(objection(9), Some(Objection::Unprotected(_))));
            assert_eq!(objection(2), None);
        }
    }
}
