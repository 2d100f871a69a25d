//! Connects a stream's Raft node to its disk, to the other nodes and to the rest of the process.

pub mod disk;
pub mod node;
pub mod peers;
