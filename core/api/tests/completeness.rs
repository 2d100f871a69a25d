//! Tests when a node's binlog counts as complete up to a time.

use kingbus_api::completeness::Completeness;
use kingbus_api::states::SourceState;
use kingbus_api::status::Status;
use kingbus_fixtures::status::status;

fn leader(state: SourceState, confirmed_ms: Option<u64>) -> Status {
    let mut status = status();
    (status.source.state, status.source.confirmed_ms) = (state, confirmed_ms);
    status
}

fn is_unknown(status: &Status, ago_ms: Option<u64>) -> bool {
    matches!(Completeness::of(status, ago_ms), Completeness::Unknown(_))
}

#[test]
fn recent_time_waits_for_the_next_query_of_the_source() {
    let status = leader(SourceState::Streaming, Some(3_000));
    assert_eq!(
        Completeness::of(&status, Some(4_000)),
        Completeness::Complete
    );
    assert_eq!(
        Completeness::of(&status, Some(3_500)),
        Completeness::Pending
    );
    assert!(is_unknown(&status, None), "the future");
    assert!(
        is_unknown(&leader(SourceState::Streaming, Some(60_000)), Some(30_000)),
        "lag"
    );
}

#[test]
fn confirmation_outlives_the_source() {
    let status = leader(SourceState::Failed, Some(60_000));
    assert_eq!(
        Completeness::of(&status, Some(90_000)),
        Completeness::Complete
    );
    assert!(is_unknown(&status, Some(30_000)));
    assert!(is_unknown(&leader(SourceState::Paused, None), Some(90_000)));
}

#[test]
fn node_without_a_leader_knows_nothing() {
    let mut status = leader(SourceState::Streaming, Some(0));
    for leader in [None, Some(2)] {
        status.leader = leader;
        assert!(is_unknown(&status, Some(90_000)));
    }
}
