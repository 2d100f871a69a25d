//! Queues inputs for the node.

use kingbus_node::io::{AdminInput, DiskInput, Input, PeerInput, ReplicaInput, SourceInput};
use tokio::sync::mpsc;

/// Capacity of the input queue. Senders wait when it is full.
const INPUTS_MAX: usize = 64;

/// Sends inputs to the node from everything but the disk. Sends fail once the node has stopped.
#[derive(Clone, Debug)]
pub struct Inbox(mpsc::Sender<Input>);

/// The node has stopped, and the process is about to exit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeGone;

impl Inbox {
    /// Sends an input from a peer.
    pub async fn peer(&self, input: PeerInput) -> Result<(), NodeGone> {
        self.send(Input::Peer(input)).await
    }

    /// Sends an input from the source.
    pub async fn source(&self, input: SourceInput) -> Result<(), NodeGone> {
        self.send(Input::Source(input)).await
    }

    /// Sends an input from a client.
    pub async fn replica(&self, input: ReplicaInput) -> Result<(), NodeGone> {
        self.send(Input::Replica(input)).await
    }

    /// Sends an admin request.
    pub async fn admin(&self, input: AdminInput) -> Result<(), NodeGone> {
        self.send(Input::Admin(input)).await
    }

    /// Sends an admin input unless the queue is full, for a caller that repeats it.
    pub fn offer(&self, input: AdminInput) {
        drop(self.0.try_send(Input::Admin(input)));
    }

    /// Whether the node has stopped accepting inputs.
    pub fn is_gone(&self) -> bool {
        self.0.is_closed()
    }

    async fn send(&self, input: Input) -> Result<(), NodeGone> {
        self.0.send(input).await.map_err(|_| NodeGone)
    }
}

/// The receiving end of the input queues.
pub struct Inputs {
    pub inputs: mpsc::Receiver<Input>,
    pub disk: mpsc::UnboundedReceiver<DiskInput>,
}

impl Inputs {
    /// Returns the next input that is not from the disk.
    pub async fn next(&mut self) -> Option<Input> {
        self.inputs.recv().await
    }
}

/// Creates the node's input queues: a general one and one for the disk. The disk's is unbounded,
/// because it carries only responses to the node's own requests.
pub fn queues() -> (Inbox, mpsc::UnboundedSender<DiskInput>, Inputs) {
    let (to, inputs) = mpsc::channel(INPUTS_MAX);
    let (disk_to, disk) = mpsc::unbounded_channel();
    (Inbox(to), disk_to, Inputs { inputs, disk })
}
