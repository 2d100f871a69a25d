//! Tests that error codes survive forwarding, also to and from releases that predate them.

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
fn refusal_whose_text_implies_its_code_travels_as_the_released_bytes() {
    let (id, address) = (NodeId(1), "n4".to_owned());
    let (reply, refusal) = forward(MemberChange::Add { id, address });
    assert_eq!(refusal.code, ErrorCode::Rejected);
    let released: ReleasedResult = postcard::from_bytes(&reply).expect("decodable");
    assert_eq!(postcard::to_stdvec(&released), Ok(reply));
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

/// These messages are copied from released binaries. They must not follow later rewording.
#[test]
fn code_is_recovered_from_released_messages() {
    let released: [(ErrorCode, &[&str]); 14] = [
        (
            ErrorCode::Unavailable,
            &["the index failed (I/O error) and is being made anew; segments left: 3"],
        ),
        (
            ErrorCode::NotLeader,
            &[
                "node 2 leads; ask it",
                "this node does not lead any more; ask the leader",
            ],
        ),
        (
            ErrorCode::NoLeader,
            &[
                "no leader is ready now; try again",
                "no leader is known to this node; try again, or ask another node",
                "the leadership is being handed over; try again",
            ],
        ),
        (
            ErrorCode::TooManyRequests,
            &[
                "too many requests are waiting; try again later",
                "the leader has too many requests; try again later",
            ],
        ),
        (
            ErrorCode::Timeout,
            &[
                "a majority did not confirm it in time; it may still take effect: look at the members",
                "no other voter took the lead in time; look at the status of the others",
            ],
        ),
        (
            ErrorCode::InProgress,
            &[
                "another change of the members is running; try again when it has ended",
                "another purge is under way; try again",
                "this node is handing over already",
                "the source is being made writable again; try again",
                "the store is going over to db2:3306 just now",
            ],
        ),
        (
            ErrorCode::UpgradeRequired,
            &[
                "not all members run a program that promotes a learner by itself: add the node as a \
             learner and promote it, or upgrade all nodes first",
            ],
        ),
        (ErrorCode::AlreadyVoter, &["node 4 is a voter already"]),
        (
            ErrorCode::NotCaughtUp,
            &[
                "node 4 was not heard of yet, or is only beginning; promote it when it has caught up",
                "node 4 is not heard of any more; start it, and promote it when it has caught up",
                "node 4 is checking what it was given; promote it when it has caught up",
            ],
        ),
        (
            ErrorCode::WouldLoseQuorum,
            &[
                "this would leave no majority of voters that answer: node 3 is not heard of. Start it, \
             or remove it first",
            ],
        ),
        (
            ErrorCode::InvalidRequest,
            &[
                "no change is named",
                "node 4 is named twice; name it once",
                "0 is no number of a node; nodes are numbered from 1",
                "address `` cannot be: it must be the new node's alone, and 1 to 255 bytes long",
                "too long for an entry of the log: names, password and GTID set together",
            ],
        ),
        (
            ErrorCode::NotFound,
            &[
                "node 9 is no member; look at the list of members",
                "db2:3306 is no candidate: kingbus source candidates lists them",
                "the store has no binlog file binlog.000042",
            ],
        ),
        (
            ErrorCode::PurgeBlocked,
            &[
                "a node or a replica still needs what is before binlog.000042, or a consumer or the \
             archive does: see the status of the nodes; wait for it, or stop it",
            ],
        ),
        (
            ErrorCode::NotReceived,
            &["nothing that was committed then or later is in the store"],
        ),
    ];
    let code_of = |text: &str| Refusal::received(None, text.to_owned()).code;
    for (code, texts) in released {
        for text in texts {
            assert_eq!(code_of(text), code, "{text}");
        }
    }
    assert_eq!(code_of("node 4 is a learner already"), ErrorCode::Rejected);
}
