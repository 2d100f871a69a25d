//! Tests that error codes survive forwarding, also from a leader that runs 1.2.

use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_base::types::{NodeId, TICK_MS};
use kingbus_log::members::MemberChange;
use kingbus_node::io::{AdminEffect, AdminInput, Input, PeerInput};

use crate::support::nodes::Cluster;

/// The variant index of a forwarded request's result among the released control messages.
const FORWARD_RESULT: u8 = 6;

/// That message as released nodes decode it: variant, request number and error text.
type ReleasedResult = (u8, u64, Option<String>);

/// Has a follower forward a change. Returns the leader's encoded reply and the follower's refusal.
fn forward(change: MemberChange) -> (Vec<u8>, Refusal) {
    let mut cluster = Cluster::founded();
    let (_, follower) = cluster.roles();
    cluster.distance = 1;
    let changes = vec![change];
    let request = AdminInput::ChangeMembers { token: 2, changes };
    cluster.tell(follower, Input::Admin(request));
    cluster.wait(TICK_MS);
    let mut contexts = cluster
        .on_the_way
        .iter()
        .filter_map(|(.., input)| match input {
            Input::Peer(PeerInput::Message(envelope)) if envelope.is_control_message() => {
                Some(envelope.message.context.to_vec())
            }
            _ => None,
        });
    let reply = contexts.find(|context| context[0] == FORWARD_RESULT);
    cluster.wait(TICK_MS);
    match cluster.machines[&follower].told.last() {
        Some(AdminEffect::Refused { refusal, .. }) => (reply.expect("a reply"), refusal.clone()),
        other => panic!("{other:?}"),
    }
}

#[test]
fn code_does_not_depend_on_the_wording_and_released_nodes_still_read_the_text() {
    // The message quotes this address, so its text alone suggests a different code.
    let (id, address) = (NodeId(4), "too many requests".repeat(20));
    let (reply, refusal) = forward(MemberChange::Add { id, address });
    assert_eq!(refusal.code, ErrorCode::InvalidRequest);
    let (.., text): ReleasedResult = postcard::from_bytes(&reply).expect("decodable");
    assert_eq!(text, Some(refusal.text));
}

/// These messages are copied from 1.2. They must not follow later rewording.
#[test]
fn code_is_recovered_where_1_2_omits_it() {
    for (text, code) in [
        (
            "too many requests are pending on the leader; try again later",
            ErrorCode::TooManyRequests,
        ),
        (
            "node 4 is unreachable; start it, and promote it when it has caught up",
            ErrorCode::NotCaughtUp,
        ),
        (
            "no source is configured. Run `kingbus source set`",
            ErrorCode::Rejected,
        ),
    ] {
        assert_eq!(
            Refusal::received(None, text.to_owned()).code,
            code,
            "{text}"
        );
    }
}
