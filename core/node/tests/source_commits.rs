//! Tests what a node does about semi-sync on its source, and about another cluster that claims it.

use kingbus_api::facts::SourceFacts;
use kingbus_api::states::Commits;
use kingbus_base::types::{Epoch, NodeId};
use kingbus_binlog::gtid::{GtidSet, Tsid};
use kingbus_fixtures::binlog::UUID;
use kingbus_node::config::RETRY_DUPLICATE_UUID_MS;
use kingbus_node::io::{AdminEffect, AdminInput, Input, SourceInput};
use kingbus_source::lease::{LeaseReport, Rival};

use crate::slow_leader_disk::Following;
use crate::source_retry::Alone;
use crate::support::upstream;

/// Returns the facts of a source without the plugin, or with semi-sync enabled or disabled.
fn source(semi_sync_enabled: Option<bool>) -> SourceFacts {
    SourceFacts {
        semi_sync: semi_sync_enabled.is_some(),
        semi_sync_enabled,
        ..upstream::empty(UUID)
    }
}

fn streaming(facts: SourceFacts) -> Alone {
    let mut alone = Alone::following();
    let epoch = alone.epoch;
    alone.tell(Input::Source(SourceInput::Established { epoch, facts }));
    alone.tell(Input::Source(SourceInput::Begun { epoch }));
    alone.wait(2_000);
    alone
}

fn probe(alone: &mut Alone, epoch: Epoch, facts: SourceFacts) -> Commits {
    alone.tell(Input::Source(SourceInput::Probed { epoch, facts }));
    alone.wait(4_000);
    alone.full_status().source.commits
}

fn follow(alone: &mut Alone, follow: bool) {
    alone.tell(Input::Admin(AdminInput::Follow { token: 2, follow }));
    alone.wait(4_000);
}

fn lease(epoch: Epoch, report: LeaseReport) -> Input {
    Input::Source(SourceInput::Lease { epoch, report })
}

fn alerts(alone: &mut Alone) -> Vec<String> {
    alone
        .full_status()
        .alerts
        .into_iter()
        .map(|one| one.name)
        .collect()
}

#[test]
fn settings_of_another_server_at_the_address_cause_no_reconnection() {
    let mut alone = streaming(source(None));
    let epoch = alone.epoch;
    let mut replica = source(Some(true));
    replica.server_uuid.0[0] ^= 1;
    replica.read_only = true;
    for _ in 0..5 {
        probe(&mut alone, epoch, replica.clone());
    }
    assert_eq!(alone.epoch, epoch);
}

#[test]
fn plugin_that_is_loaded_later_makes_the_node_reconnect() {
    let mut alone = streaming(source(None));
    let epoch = alone.epoch;
    assert_eq!(
        probe(&mut alone, epoch, source(None)),
        Commits::Asynchronous
    );
    assert_eq!(alone.epoch, epoch);
    probe(&mut alone, epoch, source(Some(true)));
    assert!(alone.epoch > epoch);
}

#[test]
fn first_commit_that_waits_shows_that_semi_sync_was_enabled() {
    let mut alone = streaming(source(Some(false)));
    let (epoch, waits) = (alone.epoch, true);
    alone.tell(Input::Source(SourceInput::Waits { epoch, waits }));
    assert_eq!(alone.full_status().source.commits, Commits::Quorum);
}

#[test]
fn semi_sync_that_was_never_enabled_raises_no_alert() {
    let mut alone = streaming(source(Some(false)));
    let epoch = alone.epoch;
    probe(&mut alone, epoch, source(Some(false)));
    assert_eq!(alerts(&mut alone), [""; 0]);
}

#[test]
fn pause_blocks_commits_until_semi_sync_is_disabled() {
    let mut alone = streaming(source(Some(true)));
    assert_eq!(alone.full_status().source.commits, Commits::Quorum);
    follow(&mut alone, false);
    assert_eq!(alerts(&mut alone), ["commits-blocked", "source-paused"]);
    assert_eq!(
        probe(&mut alone, Epoch(0), source(Some(false))),
        Commits::Asynchronous
    );
    assert_eq!(alerts(&mut alone), ["source-paused"]);
}

#[test]
fn commit_that_outlasts_two_probes_is_blocked() {
    let mut alone = streaming(source(Some(true)));
    let (epoch, mut owned) = (alone.epoch, GtidSet::new());
    owned.add_range(Tsid::untagged(UUID), 1, 1);
    let committing = || SourceFacts {
        owned: owned.clone(),
        ..source(Some(true))
    };
    assert_eq!(probe(&mut alone, epoch, committing()), Commits::Quorum);
    assert_eq!(probe(&mut alone, epoch, committing()), Commits::Blocked);
    assert_eq!(alerts(&mut alone)[0], "commits-blocked");
}

#[test]
fn cluster_stays_down_after_it_has_lost_the_source_to_another() {
    let mut alone = streaming(source(Some(true)));
    let epoch = alone.epoch;
    let rival = |rival| lease(epoch, LeaseReport::Rival(rival));
    alone.tell(rival(Rival::RecoveredFrom(NodeId(1))));
    assert!(
        alone.full_status().serving,
        "the member is here, so the rival is a copy"
    );
    alone.tell(rival(Rival::Established));
    alone.wait(RETRY_DUPLICATE_UUID_MS + 5_000);
    let status = alone.full_status();
    assert_eq!(
        (alone.epoch, status.serving, status.writer),
        (epoch, false, None)
    );
    assert_eq!(alerts(&mut alone), ["stood-down"]);
    follow(&mut alone, true);
    assert!(alone.epoch > epoch);
    assert!(!alone.full_status().serving, "the rival may still be there");
    let (epoch, facts) = (alone.epoch, source(Some(true)));
    alone.tell(Input::Source(SourceInput::Established { epoch, facts }));
    alone.wait(100);
    assert!(alone.full_status().serving && alone.epoch == epoch);
}

#[test]
fn resumed_cluster_serves_if_the_source_is_down() {
    let mut alone = streaming(source(None));
    alone.tell(lease(alone.epoch, LeaseReport::Rival(Rival::Established)));
    follow(&mut alone, true);
    assert!(!alone.full_status().serving);
    let (epoch, failure) = (alone.epoch, "connection refused".into());
    alone.tell(Input::Source(SourceInput::Failed { epoch, failure }));
    assert!(alone.full_status().serving);
}

#[test]
fn replicating_without_the_lease_raises_an_alert() {
    let mut alone = streaming(source(None));
    let missing = LeaseReport::Missing("error 1226".to_owned());
    for (report, expected) in [(missing, &["no-lease"][..]), (LeaseReport::Held, &[])] {
        alone.tell(lease(alone.epoch, report));
        alone.wait(4_000);
        assert_eq!(alerts(&mut alone), expected);
    }
}

#[test]
fn alert_says_how_to_stop_acknowledging_in_place_of_a_standby() {
    let mut alone = streaming(source(Some(true)));
    let epoch = alone.epoch;
    let facts = SourceFacts {
        has_spare_acknowledgements: true,
        ..source(Some(true))
    };
    for _ in 0..4 {
        assert_eq!(
            probe(&mut alone, epoch, facts.clone()),
            Commits::OtherReplicas
        );
    }
    let alerts = alone.full_status().alerts;
    assert!(
        alerts
            .iter()
            .any(|alert| alert.text.contains("--semi-sync=false")),
        "{alerts:?}"
    );
}

#[test]
fn leadership_is_transferred_only_to_a_voter_that_logs_in_to_the_source() {
    let mut following = Following::new();
    let (leader, to) = following.cluster.roles();
    let epoch = Epoch(1);
    let cluster = &mut following.cluster;
    cluster.tell(leader, Input::Source(SourceInput::Begun { epoch }));
    let transfer = || {
        Input::Admin(AdminInput::TransferLeadershipTo {
            token: 2,
            to: NodeId(to),
        })
    };
    cluster.tell(leader, transfer());
    following.commit(1, 100);
    following.cluster.wait(100);
    assert_eq!(following.cluster.status(leader).executed.count(), 1);
    following.cluster.wait(5_000);
    let Some(AdminEffect::Refused { refusal, .. }) = following.machine().told.pop() else {
        panic!("it is refused");
    };
    assert!(refusal.text.contains("cannot log in"), "{refusal:?}");

    let cluster = &mut following.cluster;
    assert_eq!(cluster.roles().0, leader);
    cluster.tell(leader, transfer());
    let probed = SourceInput::Probed {
        epoch: Epoch(0),
        facts: upstream::empty(UUID),
    };
    cluster.tell(to, Input::Source(probed));
    cluster.wait(500);
    assert_eq!(cluster.roles().0, to);
}
