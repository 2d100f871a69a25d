//! Tests when the nodes open, use and close their spare connections to the source.

use std::collections::BTreeSet;

use kingbus_api::facts::SourceFacts;
use kingbus_base::types::Epoch;
use kingbus_binlog::gtid::Uuid;
use kingbus_fixtures::binlog::UUID;
use kingbus_log::state::catalog::{SemiSync, SourceDefinition, Start};
use kingbus_node::io::{
    AdminInput, Input, SourceEffect, SourceInput, SpareId, SpareOrder, SpareReport,
};
use kingbus_protocol::encryption::SslMode;
use kingbus_source::spare::Lockout;
use kingbus_source::{Failure, Retry};

use crate::support::nodes::Cluster;
use crate::support::upstream;

/// Three nodes and a semi-sync source.
pub(crate) struct Stage {
    pub cluster: Cluster,
    /// How new logins fail.
    login_failure: Option<Failure>,
    /// The server that new spares reach.
    spare_server: Uuid,
    /// What new connections find.
    pub semi_sync_enabled: Option<bool>,
    pub has_standby: bool,
    /// The answer to a check, or `None` if the source is frozen.
    is_lease_free: Option<bool>,
    /// The open spares, each with its node.
    spares: BTreeSet<(u64, SpareId)>,
    /// The node and the epoch of the running dump.
    pub dump: Option<(u64, Epoch)>,
}

impl Stage {
    pub(crate) fn start(spare_server: Uuid) -> Stage {
        let mut stage = Stage {
            cluster: Cluster::founded(),
            login_failure: None,
            spare_server,
            semi_sync_enabled: Some(true),
            has_standby: false,
            is_lease_free: Some(true),
            spares: BTreeSet::new(),
            dump: None,
        };
        stage.configure(|_| {});
        stage
    }

    pub(crate) fn configure(&mut self, change: fn(&mut SourceDefinition)) {
        let mut definition = upstream::definition("db1", Start::Earliest);
        change(&mut definition);
        let (leader, _) = self.cluster.roles();
        let request = AdminInput::SetSource {
            token: 1,
            definition: Some(definition),
        };
        self.dump = None;
        self.cluster.tell(leader, Input::Admin(request));
        self.wait(3_000);
    }

    /// Ends the dump, and returns the node that has started another one within this time.
    pub(crate) fn cut_dump(&mut self, ms: u64) -> Option<u64> {
        let (node, epoch) = self.dump.take().expect("a dump");
        let failure = "the connection is lost".into();
        self.cluster
            .tell(node, Input::Source(SourceInput::Failed { epoch, failure }));
        self.wait(ms);
        self.dump.map(|(node, _)| node)
    }

    pub(crate) fn wait(&mut self, ms: u64) {
        for _ in 0..ms / 10 {
            self.cluster.wait(10);
            for node in 1..=3 {
                let machine = self.cluster.machines.get_mut(&node).expect("it runs");
                for effect in std::mem::take(&mut machine.for_source) {
                    if let Some(input) = self.answer(node, effect) {
                        self.cluster.tell(node, Input::Source(input));
                    }
                }
            }
        }
    }

    fn answer(&mut self, node: u64, effect: SourceEffect) -> Option<SourceInput> {
        match effect {
            SourceEffect::Connect {
                epoch, takeover, ..
            } => {
                if let Some(takeover) = takeover {
                    assert!(self.spares.remove(&(node, takeover.spare)));
                } else if let Some(failure) = self.login_failure.clone() {
                    return Some(SourceInput::Failed { epoch, failure });
                }
                let facts = SourceFacts {
                    semi_sync: self.semi_sync_enabled.is_some(),
                    semi_sync_enabled: self.semi_sync_enabled,
                    has_spare_acknowledgements: self.has_standby,
                    ..upstream::empty(UUID)
                };
                Some(SourceInput::Established { epoch, facts })
            }
            SourceEffect::Dump { epoch, .. } => {
                self.dump = Some((node, epoch));
                Some(SourceInput::Begun { epoch })
            }
            SourceEffect::Spare { id, order } => {
                let report = match (order, &self.login_failure) {
                    (SpareOrder::Open(_), Some(failure)) => {
                        SpareReport::Failed(failure.text.clone())
                    }
                    (SpareOrder::Open(_), None) => {
                        self.spares.insert((node, id));
                        SpareReport::Opened {
                            server: self.spare_server,
                        }
                    }
                    (SpareOrder::Check, _) => SpareReport::Checked {
                        is_lease_free: self.is_lease_free?,
                    },
                    (SpareOrder::Close, _) => {
                        self.spares.remove(&(node, id));
                        return None;
                    }
                };
                Some(SourceInput::Spare { id, report })
            }
            _ => None,
        }
    }

    pub(crate) fn alert(&mut self, name: &str) -> Option<String> {
        let mut alerts = self.cluster.status(1).alerts.into_iter();
        alerts
            .find(|alert| alert.name == name)
            .map(|alert| alert.text)
    }
}

fn too_many_connections() -> Option<Failure> {
    Some(Failure {
        answered: true,
        lockout: Some(Lockout::TooManyConnections),
        .."error 1040".into()
    })
}

#[test]
fn every_spare_of_every_voter_is_used_before_an_alert_asks_for_help() {
    let mut stage = Stage::start(UUID);
    let (leader, _) = stage.cluster.roles();
    stage.login_failure = too_many_connections();
    for _ in 0..2 {
        assert_eq!(stage.cut_dump(1_000), Some(leader));
    }
    for _ in 0..4 {
        assert!(stage.cut_dump(8_000).is_some_and(|node| node != leader));
    }
    assert_eq!(stage.cut_dump(8_000), None);
    assert!(
        stage
            .alert("commits-blocked")
            .unwrap()
            .contains("SET GLOBAL max_connections")
    );

    stage.login_failure = None;
    stage.wait(4_000);
    assert_eq!(stage.spares.len(), 6);
    assert_eq!(stage.alert("commits-blocked"), None);
}

#[test]
fn spare_does_not_displace_the_holder_of_the_lease() {
    let mut stage = Stage::start(UUID);
    stage.login_failure = too_many_connections();
    stage.is_lease_free = Some(false);
    assert_eq!(stage.cut_dump(10_000), None);
    stage.is_lease_free = Some(true);
    stage.wait(1_000);
    assert!(stage.dump.is_some());
}

#[test]
fn spare_does_not_bypass_a_rejected_account() {
    let mut stage = Stage::start(UUID);
    stage.login_failure = Some(Failure {
        answered: true,
        retry: Retry::Seldom,
        .."error 1045".into()
    });
    assert_eq!(stage.cut_dump(10_000), None);
}

#[test]
fn silent_spares_are_replaced_only_while_the_leader_streams() {
    let mut stage = Stage::start(UUID);
    let first = stage.spares.clone();
    stage.is_lease_free = None;
    stage.wait(35_000);
    let second = stage.spares.clone();
    assert!(second.len() == 6 && second.is_disjoint(&first));

    stage.login_failure = Some("timed out".into());
    assert_eq!(stage.cut_dump(60_000), None);
    assert_eq!(stage.spares, second);
}

#[test]
fn spares_survive_a_new_password_but_not_stricter_tls() {
    let mut stage = Stage::start(UUID);
    stage.login_failure = too_many_connections();
    stage.configure(|source| source.password.0.push(2));
    assert!(stage.dump.is_some());
    stage.configure(|source| source.encryption.mode = SslMode::Required);
    assert!(stage.dump.is_none() && stage.spares.is_empty());
}

#[test]
fn source_that_kingbus_does_not_acknowledge_gets_no_spares() {
    let mut stage = Stage::start(UUID);
    stage.configure(|source| source.semi_sync = SemiSync::Off);
    assert!(stage.spares.is_empty());
}

#[test]
fn spares_that_reach_another_server_raise_an_alert() {
    let mut stage = Stage::start(Uuid([7; 16]));
    stage.wait(18_000);
    assert!(stage.spares.is_empty());
    assert!(stage.alert("no-spare-connection").is_some());
    stage.spare_server = UUID;
    stage.wait(13_000);
    assert_eq!(stage.alert("no-spare-connection"), None);
}
