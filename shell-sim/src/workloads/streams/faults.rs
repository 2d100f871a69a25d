//! The operator's requests for streams, and the faults that strike only one stream.

use crate::schedule::{Target, syntax};

#[derive(Clone, Copy)]
pub(super) enum StreamFault {
    /// Creates a stream on `copies` consecutive nodes. With node 0, the cluster chooses them.
    Create {
        name: Name,
        copies: u64,
        first: u64,
    },
    Move {
        name: Name,
        copies: u64,
        first: u64,
    },
    Delete(Name),
    /// Sets a quota that the stream exceeds.
    Quota(Name),
    Drain(Target),
    /// All messages of the struck stream are lost.
    Partition,
    /// A machine crashes, and its directory of the struck stream is gone.
    LoseCopy(Target),
    /// A copy stops trusting its disk.
    CorruptCopy(Target),
    /// Consecutive machines are permanently lost, and the operator recovers the cluster.
    LoseMachines {
        count: u64,
        first: u64,
    },
}

/// There are few names, so that they are used again.
#[derive(Clone, Copy)]
pub(super) enum Name {
    A,
    B,
    C,
}

syntax! {
    StreamFault, "fault";
    "stream-create" [name "copies" copies "from" "node" first] => Create { name, copies, first },
    "stream-move" [name "copies" copies "from" "node" first] => Move { name, copies, first },
    "stream-delete" [name] => Delete(name),
    "stream-quota" [name] => Quota(name),
    "drain" [target] => Drain(target),
    "drop-messages" [] => Partition,
    "lose-copy" [target] => LoseCopy(target),
    "corrupt-copy" [target] => CorruptCopy(target),
    "lose-machines" [count "from" "node" first] => LoseMachines { count, first },
}

syntax! {
    Name, "stream name";
    "a" [] => A,
    "b" [] => B,
    "c" [] => C,
}
