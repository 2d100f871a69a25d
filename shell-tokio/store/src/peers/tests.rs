//! Tests the connections between nodes.

use std::sync::Arc;

use kingbus_base::types::{Index, NodeId, StreamId};
use kingbus_base::version::Version;
use kingbus_binlog::gtid::Uuid;
use kingbus_log::members::{Member, Members};
use kingbus_log::state::streams::Addresses;
use kingbus_node::envelope::Envelope;
use kingbus_node::io::{Input, PeerInput};
use kingbus_platform::secret::{Keys, Secret};
use kingbus_platform::tls::PeerCertificates;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use tokio::net::TcpListener;
use tokio::time::timeout;

use super::*;
use crate::disk::{Cache, Files, Reader};
use crate::node::inbox::{self, Inputs};

const OLD: &str = "the secret before";
const NEW: &str = "the present secret";

fn keys(secret: &str, before: Option<&str>) -> Keys {
    let before = before.map(Secret::new);
    Keys::new(&Secret::new(secret)).with_previous(before.as_ref())
}

fn with(node: u64, keys: Keys, encryption: Encryption) -> Credentials {
    Credentials {
        cluster: Uuid([5; 16]),
        node: NodeId(node),
        encryption: Arc::new(encryption),
        keys,
    }
}

fn credentials(node: u64, keys: Keys) -> Credentials {
    let encryption = Encryption::from_secret(&keys, NodeId(node));
    with(node, keys, encryption)
}

fn envelope(from: u64, commit: u64) -> Envelope {
    let message = Default::default();
    Envelope {
        from: NodeId(from),
        to: NodeId(2),
        leader_commit: Index(commit),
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

/// Starts a listening node. Returns its address and its input queue.
async fn listening(own: Credentials) -> (String, Inputs) {
    let (inbox, _answers, inputs) = inbox::queues();
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let switchboard = Switchboard::new(own, Default::default(), Arc::default(), 1);
    for id in [0, 1] {
        switchboard
            .inboxes
            .lock()
            .insert(StreamId(id), inbox.clone());
    }
    tokio::spawn(listen(listener, switchboard));
    (address, inputs)
}

fn stream_peers(id: StreamId, switchboard: &Switchboard) -> StreamPeers {
    let directory = tempfile::tempdir().expect("a directory");
    let files = Arc::new(Files::open(directory.path()).expect("opened"));
    let reader = Reader::new(files, Arc::new(Cache::new(0)), inbox::queues().1);
    StreamPeers::new(id, switchboard.clone(), reader, Default::default())
}

/// Returns connections to node 2, at its configured address or else the one in the log.
fn calling(own: Credentials, in_file: Option<String>, in_log: &str) -> StreamPeers {
    let file = in_file.map(|address| (NodeId(2), address)).into_iter();
    let file = file.chain([(own.node, "127.0.0.1:1".to_owned())]);
    let switchboard = Switchboard::new(own, file.collect(), Arc::default(), 1);
    let mut peers = stream_peers(StreamId::DEFAULT, &switchboard);
    let member = Member::voter(NodeId(2), in_log.to_owned());
    peers.set_members(&Members::new(vec![member]));
    peers
}

/// How long a test waits for something that must happen.
const TIMEOUT: Duration = Duration::from_secs(120);

/// How long a test watches for something that must not happen.
const SILENCE: Duration = Duration::from_secs(2);

/// Sends from node `from` to node 2 repeatedly and returns the first input that arrives.
async fn first(peers: &mut StreamPeers, from: u64, inputs: &mut Inputs) -> Option<PeerInput> {
    first_to(2, peers, from, inputs).await
}

async fn first_to(
    to: u64,
    peers: &mut StreamPeers,
    from: u64,
    inputs: &mut Inputs,
) -> Option<PeerInput> {
    let sending = async {
        for commit in 1.. {
            peers.send(Envelope {
                to: NodeId(to),
                ..envelope(from, commit)
            });
            match timeout_20_ms(inputs).await {
                Some(Input::Peer(input)) => return Some(input),
                Some(other) => panic!("a message, not {other:?}"),
                None => {}
            }
        }
        None
    };
    timeout(TIMEOUT, sending).await.ok().flatten()
}

async fn timeout_20_ms(inputs: &mut Inputs) -> Option<Input> {
    let next = timeout(Duration::from_millis(20), inputs.next()).await;
    next.ok().flatten()
}

async fn meet(caller: Credentials, answerer: Credentials) -> Option<PeerInput> {
    let from = caller.node.0;
    let (address, mut inputs) = listening(answerer).await;
    first(&mut calling(caller, None, &address), from, &mut inputs).await
}

fn is_message(input: Option<PeerInput>) -> bool {
    matches!(input, Some(PeerInput::Message(_)))
}

#[tokio::test]
async fn message_arrives_and_unreachable_peer_is_reported() {
    let (address, mut inputs) = listening(credentials(2, keys(NEW, None))).await;
    let mut peers = calling(credentials(1, keys(NEW, None)), None, &address);
    let unreachable = peers.send(envelope(1, 1));
    assert_eq!(unreachable, Some(NodeId(2)), "not connected yet");
    assert_eq!(peers.send(envelope(1, 2)), None, "told only now and then");
    assert!(is_message(first(&mut peers, 1, &mut inputs).await));
}

/// After a recovery, a lost node must get no acknowledgement, although the default stream answers it.
#[tokio::test]
async fn stream_stops_sending_to_a_node_that_has_left_the_registry() {
    let (address, mut inputs) = listening(credentials(2, keys(NEW, None))).await;
    let mut nodes = Addresses::from([(NodeId(1), "127.0.0.1:1".to_owned()), (NodeId(2), address)]);
    let switchboard = Switchboard::new(
        credentials(1, keys(NEW, None)),
        nodes.clone(),
        Arc::default(),
        1,
    );
    let [mut default, mut named] = [0, 1].map(|id| stream_peers(StreamId(id), &switchboard));
    default.set_members(&Members::new(vec![Member::voter(NodeId(2), "")]));
    switchboard.set_registered(&nodes);
    assert!(is_message(first(&mut named, 1, &mut inputs).await));

    nodes.remove(&NodeId(2));
    switchboard.set_registered(&nodes);
    tokio::time::sleep(SILENCE / 4).await;
    assert_eq!(named.send(envelope(1, 1)), Some(NodeId(2)));
}

#[tokio::test]
async fn configured_address_overrides_the_log() {
    let (address, mut inputs) = listening(credentials(2, keys(NEW, None))).await;
    let mut peers = calling(
        credentials(1, keys(NEW, None)),
        Some(address),
        "127.0.0.1:1",
    );
    assert!(is_message(first(&mut peers, 1, &mut inputs).await));
}

#[tokio::test]
async fn rejoining_member_is_dialed_under_its_former_ids() {
    for (runs_as, member) in [(2, 1_002), (2, 2_002), (1_002, 2_002)] {
        let (address, mut inputs) = listening(credentials(runs_as, keys(NEW, None))).await;
        let mut peers = calling(credentials(1, keys(NEW, None)), None, "127.0.0.1:1");
        peers.set_members(&Members::new(vec![Member::voter(NodeId(member), address)]));
        let arrived = first_to(runs_as, &mut peers, 1, &mut inputs).await;
        assert!(is_message(arrived), "{member} as {runs_as}");
    }
}

#[tokio::test]
async fn nothing_of_a_node_with_another_secret_is_taken() {
    let heard = meet(
        credentials(1, keys(NEW, None)),
        credentials(2, keys(OLD, None)),
    );
    assert!(timeout(SILENCE, heard).await.is_err());
}

#[tokio::test]
async fn both_nodes_name_the_secret_if_it_differs() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    let stream = tokio::net::TcpStream::connect(address)
        .await
        .expect("connected");
    let (accepted, _) = listener.accept().await.expect("accepted");
    let caller = Encryption::from_secret(&keys(NEW, None), NodeId(1));
    let answerer = Encryption::from_secret(&keys(OLD, None), NodeId(2));
    let (called, answered) = tokio::join!(
        caller.call(stream, 0, NodeId(2), ""),
        answerer.answer(accepted)
    );
    for error in [called.err(), answered.err()] {
        let error = error.expect("the handshake fails");
        assert!(error.to_string().contains("cluster.secret"), "{error}");
    }
}

#[tokio::test]
async fn nodes_stay_connected_during_secret_rotation() {
    for [caller, answerer] in [
        [keys(NEW, Some(OLD)), keys(OLD, None)],
        [keys(OLD, None), keys(NEW, Some(OLD))],
        [keys(NEW, Some(OLD)), keys(NEW, Some(OLD))],
        [keys(NEW, None), keys(NEW, Some(OLD))],
        [keys(NEW, Some(OLD)), keys(NEW, None)],
    ] {
        let heard = meet(credentials(1, caller), credentials(2, answerer)).await;
        assert!(is_message(heard));
    }
}

/// Returns a TLS configuration with a certificate for `host`, signed by `authority`.
fn given(host: &str, authority: &Issuer<'_, KeyPair>, ca: &str) -> Encryption {
    let key = KeyPair::generate().expect("a key");
    let params = CertificateParams::new([host.to_owned()]).expect("a name");
    let certificate = params.signed_by(&key, authority).expect("signed");
    let given = PeerCertificates {
        ca: ca.to_owned(),
        certificate: certificate.pem(),
        key: Secret::new(key.serialize_pem()),
    };
    Encryption::from_certificates(&given, &keys(NEW, None)).expect("certificates")
}

#[tokio::test]
async fn given_certificates_say_which_node_it_is() {
    let key = KeyPair::generate().expect("a key");
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
        .distinguished_name
        .push(DnType::CommonName, "company");
    let ca = params.self_signed(&key).expect("signed").pem();
    let authority = Issuer::new(params, key);
    let node = |id, host| with(id, keys(NEW, None), given(host, &authority, &ca));
    let heard = meet(node(1, "127.0.0.1"), node(2, "127.0.0.1")).await;
    assert!(is_message(heard));
    // Node 3 also has the secret, and claims to be node 1.
    match meet(node(1, "c.example"), node(2, "127.0.0.1")).await {
        Some(PeerInput::IdentityMismatch(text)) => {
            assert!(
                text.contains("node 1") && text.contains("c.example"),
                "{text}"
            );
        }
        other => panic!("{other:?}"),
    }
    // The server's certificate must match the dialed node.
    let heard = meet(node(1, "127.0.0.1"), node(2, "c.example"));
    assert!(timeout(SILENCE, heard).await.is_err());
}

#[tokio::test]
async fn caller_without_tls_is_rejected() {
    let node = credentials(2, keys(NEW, None));
    let (address, _inputs) = listening(node).await;
    let mut stream = TcpStream::connect(address).await.expect("connected");
    let own = credentials(1, keys(NEW, None));
    let key = own.keys.each().next().expect("one");
    let called = handshake::call(&mut stream, &own, key, NodeId(2)).await;
    assert!(called.is_err());
}
