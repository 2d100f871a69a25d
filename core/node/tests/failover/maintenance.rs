//! Tests that an operator is told that a server is in maintenance only if it is.

use kingbus_base::version::Version;
use kingbus_log::state::catalog::Start;
use kingbus_node::io::{AdminEffect, AdminInput, Input};

use super::topology::{DB2, Topology};
use crate::support::upstream;

#[test]
fn maintenance_is_refused_if_the_server_becomes_the_source_first() {
    for is_overtaken in [false, true] {
        let mut topology = Topology::new(Version::LAST);
        let (leader, definition) = (topology.leader, upstream::definition(DB2, Start::Earliest));
        let server = definition.server();
        // Neither entry is applied before both requests have been accepted.
        topology.cluster.distance = 1;
        let requests = [
            AdminInput::SetSource {
                token: 1,
                definition: Some(definition),
            },
            AdminInput::SetMaintenance {
                token: 2,
                server,
                is_on: true,
            },
        ];
        for request in requests.into_iter().skip(usize::from(!is_overtaken)) {
            topology.cluster.tell(leader, Input::Admin(request));
        }
        topology.cluster.wait(1_000);
        match topology.cluster.machines[&leader].told.last() {
            Some(AdminEffect::Done { token: 2, .. }) if !is_overtaken => {}
            Some(AdminEffect::Refused {
                token: 2, refusal, ..
            }) if is_overtaken => {
                assert!(refusal.text.contains("has just become the source"));
            }
            other => panic!("{other:?}"),
        }
    }
}
