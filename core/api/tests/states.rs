//! Tests that roles and states keep their released encodings and tolerate newer values.

use std::fmt::Debug;

use kingbus_api::report::Report;
use kingbus_api::states::{
    DiskState, MemberRole, NodeRole, OperationState, ReplicaState, SourceState,
};
use kingbus_base::types::NodeId;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Asserts that the values are encoded exactly like these strings, in JSON and in postcard.
fn assert_names<T: Serialize + DeserializeOwned + PartialEq + Debug>(values: &[T], names: &str) {
    let names: Vec<&str> = names.split(", ").collect();
    let json = serde_json::to_string(&names).expect("encodable");
    assert_eq!(serde_json::to_string(values).expect("encodable"), json);
    assert_eq!(
        serde_json::from_str::<Vec<T>>(&json).expect("decodable"),
        values
    );
    let bytes = postcard::to_stdvec(&names).expect("encodable");
    assert_eq!(postcard::to_stdvec(values).expect("encodable"), bytes);
    assert_eq!(
        postcard::from_bytes::<Vec<T>>(&bytes).expect("decodable"),
        values
    );
}

#[test]
fn states_are_encoded_as_their_released_strings() {
    assert_names(
        NodeRole::ALL,
        "leader, follower, candidate, learner, outside, damaged",
    );
    assert_names(MemberRole::ALL, "voter, learner, leaving");
    assert_names(
        SourceState::ALL,
        "none, connecting, streaming, stalled, failed, paused, followed by the leader",
    );
    assert_names(DiskState::ALL, "ok, nearly full, full, damaged");
    assert_names(ReplicaState::ALL, "locating, streaming, waiting");
    assert_names(OperationState::ALL, "running, done, failed");
}

#[test]
fn report_with_a_newer_role_stays_readable() {
    let report = Report::for_corrupt_node(NodeId(2), "a write failed");
    let expected = Report {
        role: NodeRole::Unknown,
        ..report.clone()
    };

    let bytes = postcard::to_stdvec(&report).expect("encodable");
    let (_role, rest) = postcard::take_from_bytes::<&str>(&bytes).expect("the first field");
    let newer = [&postcard::to_stdvec("witness").expect("encodable"), rest].concat();
    assert_eq!(postcard::from_bytes(&newer), Ok(expected.clone()));

    let mut json = serde_json::to_value(&report).expect("encodable");
    json["role"] = "witness".into();
    assert_eq!(
        serde_json::from_value::<Report>(json).expect("decodable"),
        expected
    );
}
