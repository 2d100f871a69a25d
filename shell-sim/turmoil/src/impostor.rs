//! Simulates a peer that has the cluster secret but claims another node's identity and requests
//! votes. If nodes accepted its messages, the leader would be deposed repeatedly.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kingbus_base::types::{Index, NodeId};
use kingbus_base::version::Version;
use kingbus_log::members::{Member, Members};
use kingbus_node::envelope::Envelope;
use kingbus_platform::secret::{Keys, Secret};
use kingbus_store::disk::{Cache, Files, Reader};
use kingbus_store::peers::{Credentials, Encryption, StreamPeers, Switchboard};
use raft::eraftpb::{Message, MessageType};
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::sleep;

use super::node::{PEER_PORT, SECRET, SERVER_UUID};
use super::plan::{NODES, node_host};

/// The node ID that it claims.
const CLAIMED_ID: u64 = 1;
/// A term higher than any that a run reaches.
pub(crate) const TERM: u64 = 1_000_000;
const PAUSE: Duration = Duration::from_millis(250);

pub(crate) async fn run(directory: PathBuf) -> turmoil::Result {
    let keys = Keys::new(&Secret::new(SECRET));
    let own = Credentials {
        cluster: SERVER_UUID.parse().expect("a UUID"),
        node: NodeId(CLAIMED_ID),
        encryption: Arc::new(Encryption::from_secret(&keys, NodeId(NODES as u64 + 1))),
        keys,
    };
    let address = |node| format!("{}:{PEER_PORT}", node_host(node));
    let all = (1..=NODES).map(|node| (NodeId(node as u64), address(node)));
    let members = all.clone().map(|(id, address)| Member::voter(id, address));
    let (answers, _attempts) = unbounded_channel();
    let reader = Reader::new(
        Arc::new(Files::open(&directory)?),
        Arc::new(Cache::new(0)),
        answers,
    );
    let switchboard = Switchboard::new(own, all.collect(), Arc::default(), 1);
    let mut peers = StreamPeers::new(Default::default(), switchboard, reader, Default::default());
    peers.set_members(&Members::new(members.collect()));
    loop {
        for to in 1..=NODES as u64 {
            if to != CLAIMED_ID {
                peers.send(vote(to));
            }
        }
        sleep(PAUSE).await;
    }
}

/// Builds a vote request with a term higher than all others.
fn vote(to: u64) -> Envelope {
    let message = Message {
        msg_type: MessageType::MsgRequestVote,
        from: CLAIMED_ID,
        to,
        term: TERM,
        log_term: TERM,
        index: u64::from(u32::MAX),
        // As in a leadership transfer, so that voters do not wait for the lease to expire.
        context: b"CampaignTransfer".to_vec().into(),
        ..Message::default()
    };
    Envelope {
        from: NodeId(CLAIMED_ID),
        to: NodeId(to),
        leader_commit: Index(0),
        leader_has: Index(0),
        gone: false,
        nearly_full: false,
        disk: None,
        receiver_disk: None,
        founder: None,
        supported_version: Version::LAST,
        needs: Index(u64::MAX),
        message,
    }
}
