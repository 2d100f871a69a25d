//! Tests that the CAs of servers and channels outlast leaders, upgrades and switchovers.

use kingbus_api::alert::Kind;
use kingbus_api::refusal::ErrorCode;
use kingbus_base::version::Version;
use kingbus_failover::{Request, Switchover};
use kingbus_log::state::catalog::Start;
use kingbus_log::state::failover_state::Server;
use kingbus_log::state::verification::{CaKey, ChannelCa, ServerCa};
use kingbus_node::io::{AdminInput, Input};
use kingbus_source::trust::CaReport;

use super::topology::{DB1, DB2, Topology};
use crate::support::upstream;

fn address(host: &str) -> Server {
    upstream::definition(host, Start::Earliest).server()
}

fn report(topology: &mut Topology, key: CaKey, problems: Vec<(Server, String)>) {
    let unrecorded = vec![(address(DB1), key)];
    let report = AdminInput::CaReport(CaReport {
        unrecorded,
        problems,
        expiries: Vec::new(),
    });
    topology.cluster.tell(topology.leader, Input::Admin(report));
    topology.wait(15_000);
}

fn recorded(topology: &Topology) -> Option<ServerCa> {
    let follower = &topology.cluster.machines[&topology.follower()];
    follower.node.applied().server_ca(&address(DB1))
}

#[test]
fn only_an_operator_replaces_a_recorded_ca() {
    let (first, second) = (CaKey([1; 32]), CaKey([2; 32]));
    let mut topology = Topology::new(Version::LAST);
    assert_eq!(recorded(&topology), None);
    report(&mut topology, first, Vec::new());
    report(
        &mut topology,
        second,
        vec![(address(DB1), "another CA".to_owned())],
    );
    assert_eq!(recorded(&topology), Some(ServerCa::Key(first)));
    let alert = topology
        .cluster
        .alert(topology.leader, Kind::ServerUnverified);
    assert_eq!(alert.as_deref(), Some("Server db1:3306: another CA"));

    let accept = |host| AdminInput::AcceptCa {
        token: 1,
        server: address(host),
        key: second,
    };
    let refusal = topology.request(accept("db9")).expect_err("it is unknown");
    assert_eq!(refusal.code, ErrorCode::NotFound);
    topology.request(accept(DB1)).expect("it is accepted");
    topology.wait(1_000);
    assert_eq!(recorded(&topology), Some(ServerCa::Key(second)));
}

#[test]
fn former_source_verifies_its_source_as_it_did_before_its_promotion() {
    let ca = ChannelCa {
        file: "/etc/mysql/kingbus-ca.pem".to_owned(),
        directory: String::new(),
        verifies_name: true,
    };
    let versions = [Version::MINIMUM, Version::LAST];
    for (version, is_direct) in versions
        .into_iter()
        .flat_map(|one| [(one, false), (one, true)])
    {
        let mut topology = Topology::without_candidate(version);
        let source_uuid = topology.server(DB1).seen.uuid;
        let channels = topology.server(DB2).seen.channels.as_mut();
        let channel = &mut channels.expect("it has one")[0];
        channel.ca = Some(ca.clone());
        if is_direct {
            channel.source_uuid = Some(source_uuid);
        }
        topology.add_candidate();
        topology.wait(1_000);
        for to in [DB2, DB1] {
            let request = Request::Switchover(Switchover {
                to: Some(address(to)),
                attaches: true,
                ..Switchover::default()
            });
            let started = topology.request(AdminInput::Failover { token: 1, request });
            started.expect("a switchover starts");
            topology.wait(10_000);
            topology.assert_source(to);
            let executed = topology.server(to).seen.executed.clone();
            for host in [DB1, DB2] {
                topology.server(host).seen.executed = executed.clone();
            }
            if version == Version::LAST {
                topology.transfer_leadership();
                topology.wait(10_000);
            }
        }
        let mut ca_of = |host| {
            topology.server(host).seen.channels.clone().expect("seen")[0]
                .ca
                .clone()
        };
        assert_eq!(ca_of(DB2), Some(ca.clone()));
    }
}
