//! Tests how long the cluster remembers that its source is meant to use semi-sync.

use kingbus_fixtures::binlog::UUID;
use kingbus_log::state::catalog::{SemiSync, Start};
use kingbus_log::state::failover_state::{Candidate, FailoverChange};
use kingbus_node::io::{AdminInput, Input};

use crate::spares::Stage;
use crate::support::upstream;

fn has_alert(stage: &mut Stage) -> bool {
    stage.alert("source-does-not-wait").is_some()
}

#[test]
fn source_that_restarts_without_semi_sync_is_reported_until_it_is_enabled() {
    // Disabled, or without the plugin.
    for semi_sync_enabled in [Some(false), None] {
        let mut stage = Stage::start(UUID);
        stage.semi_sync_enabled = semi_sync_enabled;
        stage.cut_dump(6_000).expect("a new dump");
        assert!(has_alert(&mut stage));

        stage.semi_sync_enabled = Some(true);
        stage.cut_dump(6_000).expect("a new dump");
        assert!(!has_alert(&mut stage));
    }
}

#[test]
fn next_leader_reports_a_loss_of_semi_sync_that_was_never_announced() {
    let mut stage = Stage::start(UUID);
    stage.semi_sync_enabled = Some(false);
    stage.cut_dump(1_500).expect("a new dump");
    assert!(!has_alert(&mut stage));

    let (leader, _) = stage.cluster.roles();
    let transfer = AdminInput::StepDown { token: 2 };
    stage.cluster.tell(leader, Input::Admin(transfer));
    stage.wait(6_000);
    assert_ne!(stage.cluster.roles().0, leader);
    assert!(has_alert(&mut stage));
}

#[test]
fn loss_of_semi_sync_outlasts_a_new_source_but_not_the_choice_to_do_without() {
    let mut stage = Stage::start(UUID);
    stage.semi_sync_enabled = Some(false);
    let mut reports_after = |change| {
        stage.configure(change);
        stage.wait(6_000);
        has_alert(&mut stage)
    };
    assert!(reports_after(|_| {}));
    assert!(reports_after(|source| source.port += 1));
    assert!(!reports_after(|source| source.semi_sync = SemiSync::Off));
    assert!(!reports_after(|_| {}));
}

#[test]
fn first_candidate_does_not_hide_an_earlier_loss_of_semi_sync() {
    let mut stage = Stage::start(UUID);
    stage.semi_sync_enabled = Some(false);
    stage.cut_dump(6_000).expect("a new dump");

    let change = FailoverChange::Add(Box::new(Candidate {
        definition: upstream::definition("db2", Start::Earliest),
        priority: 1,
        named_by: None,
    }));
    let (leader, _) = stage.cluster.roles();
    let request = AdminInput::ChangeFailover { token: 2, change };
    stage.cluster.tell(leader, Input::Admin(request));
    stage.wait(20_000);
    let failover = stage.cluster.status(leader).source.failover_state;
    assert_eq!(failover.expect("a candidate").candidates.len(), 1);
    assert!(has_alert(&mut stage));
}

#[test]
fn first_connection_leaves_acknowledgements_to_a_standby_that_stays() {
    for (stays, acknowledges) in [(true, false), (false, true)] {
        let mut stage = Stage::start(UUID);
        stage.configure(|source| source.semi_sync = SemiSync::Off);
        stage.has_standby = true;
        stage.configure(|source| source.semi_sync = SemiSync::UnlessStandby);
        assert_eq!(stage.dump, None);

        // Otherwise it was a closed connection of kingbus.
        stage.has_standby = stays;
        stage.wait(2_000);
        assert!(stage.dump.is_some());
        for machine in stage.cluster.machines.values() {
            let source = machine
                .node
                .applied()
                .catalog
                .source
                .as_ref()
                .expect("a source");
            assert_eq!(source.semi_sync, acknowledges.into());
        }
    }
}
