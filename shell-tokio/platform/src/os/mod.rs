//! Abstracts the operating system: sockets, files, threads, wall-clock time and randomness.
//!
//! With the `simulated` feature these are models: the network and files of a turmoil host, tasks
//! instead of threads, and seeded random bytes. The rest of the shell therefore runs unchanged in a
//! simulation, and the same seed gives the same run. The index is the exception: it uses real
//! files, but what is read from them depends only on the node.

pub mod http_error;
pub mod listen;
pub mod open_files;
pub mod srv;
pub mod timestamp;

#[cfg(not(feature = "simulated"))]
mod real;
mod shards;
#[cfg(feature = "simulated")]
mod simulated;
#[cfg(feature = "simulated")]
mod simulated_file;

use tokio::sync::oneshot;

#[cfg(not(feature = "simulated"))]
pub use self::real::*;
pub use self::shards::Shards;
#[cfg(feature = "simulated")]
pub use self::simulated::*;

/// Whether this build has the models. The `kingbus` binary refuses to compile with them.
pub const IS_SIMULATED: bool = cfg!(feature = "simulated");

/// A handle to a thread started by [`spawn`], or to a task of an [`Executor`].
#[derive(Debug)]
pub struct Thread(oneshot::Receiver<()>);

impl Thread {
    /// Waits for the thread to end. A panic has already been reported.
    pub async fn ended(self) {
        let _ = self.0.await;
    }
}

/// Allocates a read buffer. It is not zero-filled, because jemalloc zeroes a large buffer by
/// returning its pages to the kernel, and the read would then fault on each page.
pub fn read_buffer(len: usize) -> Vec<u8> {
    vec![0xff; len]
}
