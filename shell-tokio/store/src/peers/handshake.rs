//! Authenticates two nodes to each other: each proves that it has the cluster secret without
//! revealing it. The handshake runs over TLS.
//!
//! ```text
//! caller:   magic "KBPEER2" LF | cluster 16 bytes | from u64 | to u64 | nonce 32 bytes       72 bytes
//! answerer: the same, with from and to exchanged and a nonce of its own                      72 bytes
//! caller:   HMAC-SHA256(key, "caller"   | caller's hello | answerer's hello)                 32 bytes
//! answerer: HMAC-SHA256(key, "answerer" | caller's hello | answerer's hello)                 32 bytes
//! ```
//!
//! The answerer sends its proof only after verifying the caller's. The caller then sends frames,
//! the first of which holds its own peer address. The answerer sends nothing more, because each
//! direction has its own connection.

use std::sync::Arc;

use kingbus_base::types::NodeId;
use kingbus_binlog::gtid::Uuid;
use kingbus_platform::os;
use kingbus_platform::secret::{DerivedKeys, Keys, mac, verify_mac};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::encryption::Encryption;

const MAGIC: &[u8; 8] = b"KBPEER2\n";
const HELLO_LEN: usize = 72;
const PROOF_LEN: usize = 32;

type Hello = [u8; HELLO_LEN];

/// This node's identity and the credentials that prove it.
#[derive(Clone)]
pub struct Credentials {
    /// The cluster ID.
    pub cluster: Uuid,
    pub node: NodeId,
    /// Keys derived from the cluster secret.
    pub keys: Keys,
    /// TLS for peer connections.
    pub encryption: Arc<Encryption>,
}

/// Why a peer failed to authenticate.
#[derive(Debug)]
pub enum HandshakeError {
    /// The connection failed.
    Io(std::io::Error),
    /// The peer does not speak this protocol.
    UnknownProtocol,
    /// The peer belongs to another cluster.
    Cluster(Uuid),
    /// The peer is, or is dialing, a different node than the addresses indicate.
    Node { expected: NodeId, found: NodeId },
    /// The peer does not have the secret.
    Secret,
}

impl From<std::io::Error> for HandshakeError {
    fn from(error: std::io::Error) -> HandshakeError {
        HandshakeError::Io(error)
    }
}

impl std::fmt::Display for HandshakeError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            // A node hangs up on a caller that it rejects.
            HandshakeError::Io(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => {
                f.write_str(
                    "it closed the connection. If this persists, check that cluster.secret, cluster.nodes \
                     and identity.server_uuid match on both nodes",
                )
            }
            HandshakeError::Io(error) => error.fmt(f),
            HandshakeError::UnknownProtocol => f.write_str(
                "not a kingbus node, or an incompatible version; check cluster.nodes",
            ),
            HandshakeError::Cluster(other) => write!(
                f,
                "it belongs to cluster {other}. Check that cluster.secret and identity.server_uuid match \
                 on all nodes; by default the UUID is derived from the secret"
            ),
            HandshakeError::Node { expected, found } => write!(
                f,
                "expected node {expected}, but found node {found}. Check that cluster.nodes matches on all \
                 nodes"
            ),
            HandshakeError::Secret => f.write_str(
                "authentication failed. Check that cluster.secret and the IDs in cluster.nodes match on \
                 all nodes",
            ),
        }
    }
}

/// Authenticates to `peer` on a new connection, using `keys`.
pub(crate) async fn call<S>(
    stream: &mut S,
    own: &Credentials,
    keys: &DerivedKeys,
    peer: NodeId,
) -> Result<(), HandshakeError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let caller = hello(own, peer);
    stream.write_all(&caller).await?;
    stream.flush().await?;
    let answerer = read_hello(stream, own).await?;
    let found = sender(&answerer);
    if found != peer {
        return Err(HandshakeError::Node {
            expected: peer,
            found,
        });
    }
    let key = keys.peer();
    stream
        .write_all(&mac(key, &[b"caller", &caller, &answerer]))
        .await?;
    stream.flush().await?;
    let mut proof = [0; PROOF_LEN];
    stream.read_exact(&mut proof).await?;
    if verify_mac(key, &[b"answerer", &caller, &answerer], &proof) {
        Ok(())
    } else {
        Err(HandshakeError::Secret)
    }
}

/// Authenticates an incoming connection and returns the caller's node ID.
pub(crate) async fn answer<S>(stream: &mut S, own: &Credentials) -> Result<NodeId, HandshakeError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let caller = read_hello(stream, own).await?;
    let peer = sender(&caller);
    let answerer = hello(own, peer);
    stream.write_all(&answerer).await?;
    stream.flush().await?;
    let mut proof = [0; PROOF_LEN];
    stream.read_exact(&mut proof).await?;
    let shown =
        |keys: &&DerivedKeys| verify_mac(keys.peer(), &[b"caller", &caller, &answerer], &proof);
    let key = own
        .keys
        .each()
        .find(shown)
        .ok_or(HandshakeError::Secret)?
        .peer();
    stream
        .write_all(&mac(key, &[b"answerer", &caller, &answerer]))
        .await?;
    stream.flush().await?;
    Ok(peer)
}

fn hello(own: &Credentials, to: NodeId) -> Hello {
    let nonce: [u8; 32] = os::random();
    let mut hello = [0; HELLO_LEN];
    hello[..8].copy_from_slice(MAGIC);
    hello[8..24].copy_from_slice(&own.cluster.0);
    hello[24..32].copy_from_slice(&own.node.0.to_le_bytes());
    hello[32..40].copy_from_slice(&to.0.to_le_bytes());
    hello[40..].copy_from_slice(&nonce);
    hello
}

/// Reads the peer's hello, which must be addressed to this node in this cluster.
async fn read_hello<S>(stream: &mut S, own: &Credentials) -> Result<Hello, HandshakeError>
where
    S: AsyncRead + Unpin,
{
    let mut hello = [0; HELLO_LEN];
    stream.read_exact(&mut hello).await?;
    if &hello[..8] != MAGIC {
        return Err(HandshakeError::UnknownProtocol);
    }
    let mut cluster = [0; 16];
    cluster.copy_from_slice(&hello[8..24]);
    if cluster != own.cluster.0 {
        return Err(HandshakeError::Cluster(Uuid(cluster)));
    }
    let to = number(&hello[32..40]);
    if to != own.node {
        return Err(HandshakeError::Node {
            expected: to,
            found: own.node,
        });
    }
    Ok(hello)
}

fn sender(hello: &Hello) -> NodeId {
    number(&hello[24..32])
}

fn number(bytes: &[u8]) -> NodeId {
    let mut word = [0; 8];
    word.copy_from_slice(bytes);
    NodeId(u64::from_le_bytes(word))
}

#[cfg(test)]
mod tests {
    use kingbus_platform::secret::Secret;

    use super::*;

    fn node(id: u64, cluster: u8, secret: &str) -> Credentials {
        let keys = Keys::new(&Secret::new(secret));
        Credentials {
            cluster: Uuid([cluster; 16]),
            node: NodeId(id),
            encryption: Arc::new(Encryption::from_secret(&keys, NodeId(id))),
            keys,
        }
    }

    async fn meet(
        caller: Credentials,
        peer: u64,
        answerer: Credentials,
    ) -> (Result<(), HandshakeError>, Result<NodeId, HandshakeError>) {
        let (mut a, mut b) = tokio::io::duplex(1024);
        let calling = async move {
            let keys = caller.keys.each().next().expect("one");
            call(&mut a, &caller, keys, NodeId(peer)).await
        };
        let answering = async move { answer(&mut b, &answerer).await };
        tokio::join!(calling, answering)
    }

    #[tokio::test]
    async fn nodes_with_the_same_secret_authenticate() {
        let (called, answered) = meet(node(1, 9, "s"), 2, node(2, 9, "s")).await;
        assert!(called.is_ok());
        assert_eq!(answered.expect("believed"), NodeId(1));
    }

    #[tokio::test]
    async fn peer_without_the_secret_is_rejected() {
        let (called, answered) = meet(node(1, 9, "s"), 2, node(2, 9, "t")).await;
        assert!(called.is_err());
        assert!(matches!(answered, Err(HandshakeError::Secret)));
    }

    #[tokio::test]
    async fn other_clusters_and_nodes_are_refused() {
        let (_, answered) = meet(node(1, 8, "s"), 2, node(2, 9, "s")).await;
        assert!(matches!(answered, Err(HandshakeError::Cluster(_))));
        let (_, answered) = meet(node(1, 9, "s"), 3, node(2, 9, "s")).await;
        assert!(matches!(answered, Err(HandshakeError::Node { .. })));
    }

    #[tokio::test]
    async fn reflected_handshake_is_rejected() {
        let own = node(1, 9, "s");
        let (mut a, mut b) = tokio::io::duplex(1024);
        let mirror = async move {
            // Impersonates node 2 by reflecting the caller's own messages.
            let mut hello = [0; HELLO_LEN];
            b.read_exact(&mut hello).await.expect("a hello");
            let (from, to) = (hello[24..32].to_vec(), hello[32..40].to_vec());
            hello[24..32].copy_from_slice(&to);
            hello[32..40].copy_from_slice(&from);
            b.write_all(&hello).await.expect("sent");
            let mut proof = [0; PROOF_LEN];
            b.read_exact(&mut proof).await.expect("a proof");
            b.write_all(&proof).await.expect("sent");
        };
        let keys = own.keys.each().next().expect("one");
        let (called, ()) = tokio::join!(call(&mut a, &own, keys, NodeId(2)), mirror);
        assert!(matches!(called, Err(HandshakeError::Secret)));
    }
}
