//! The connection to a source: [`Session`] logs in as a replica, asks for the binlog and turns the
//! stream into chunks; [`Assembler`] is the part of it from events to chunks.
//!
//! Bytes in, bytes and chunks out; no socket and no clock. What is said and in which order is what
//! a replica of MySQL 9.7 says, leaving out what has no effect, without query attributes and with
//! plain EOF packets, which every version since 5.6 understands.

#![forbid(unsafe_code)]

use std::fmt;

use bytes::Bytes;
use kingbus_api::facts::SourceFacts;
use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_protocol::auth::Password;
use kingbus_protocol::compression::Wanted;
use kingbus_protocol::encryption::{PublicKey, SslMode};
use serde::{Deserialize, Serialize};

mod assembler;
mod chunks;
mod dump;
mod history;
mod login;
mod release;
mod reply;
mod session;
mod setup;
mod stored;

pub use assembler::{Assembler, PREFIX_BYTES, WHOLE_EVENT_BYTES_MAX};
pub use chunks::{FEW_BYTES, FEW_CHUNKS, UNCOMMITTED_BYTES_MAX};
pub use history::{Finding, History};
pub use session::Session;
pub use stored::{StoredFile, number, raised};

/// What a connection is made with.
#[derive(Clone)]
pub struct Settings {
    /// Account on the source, with REPLICATION SLAVE.
    pub user: String,
    /// Its password.
    pub password: Password,
    /// Our server id; must differ from the source's and from those of its other replicas.
    pub server_id: u32,
    /// Our UUID, as `@replica_uuid`.
    pub uuid: Uuid,
    /// Port to register with, for `SHOW REPLICAS` on the source; 0 for none.
    pub port: u16,
    /// Pause after which an idle source is to send a heartbeat, in milliseconds.
    pub heartbeat_ms: u64,
    /// Silence of the source after which the connection counts as lost, in milliseconds, once it has
    /// greeted; a multiple of `heartbeat_ms`.
    pub timeout_ms: u64,
    /// Whether to be a semi-synchronous replica, where the source has it.
    pub semi_sync: bool,
    /// What the connection is to be compressed by.
    pub compression: Wanted,
    /// Whether it is to be encrypted.
    pub ssl_mode: SslMode,
    /// What encrypts the password where the connection is not encrypted.
    pub public_key: PublicKey,
    /// Random bytes for this connection only, for the encryption of the password.
    pub random: [u8; 32],
}

impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Settings")
            .field("user", &self.user)
            .field("server_id", &self.server_id)
            .finish_non_exhaustive()
    }
}

/// What happened.
#[derive(Clone, Debug)]
pub enum Input {
    /// Bytes of the source were appended to [`Session::buffer`].
    Received,
    /// Milliseconds since the session was made. To be said at least every few hundred.
    Tick(u64),
    /// Ask for all transactions but these. Taken once, after [`Output::Established`].
    Dump {
        /// The GTIDs not to be sent.
        executed: GtidSet,
        /// Those of them that the store lacks: the source has purged them, if they ever were in its binlog.
        doubtful: GtidSet,
        /// Where the store's binlog ends; None when it has none yet.
        stored: Option<StoredFile>,
    },
    /// All chunks up to and with this one are committed.
    Committed {
        /// Number of the chunk.
        seq: u64,
    },
    /// Send the last acknowledgement once more, if there was one. It changes nothing at the source, but has
    /// it look who else acknowledges.
    Remind,
    /// No dump is wanted: end the connection in good order.
    Quit,
    /// No dump is wanted: carry out these statements, one after the other. Taken after
    /// [`Output::Established`], and answered by [`Output::Ran`].
    Run(Vec<String>),
    /// The connection could not be made, or is lost; the operating system's words.
    ConnectionLost(String),
}

/// What is to be done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Send these bytes to the source.
    Send(Bytes),
    /// Encrypt the connection before anything else is sent or read.
    Encrypt,
    /// Logged in; waits for [`Input::Dump`].
    Established(SourceFacts),
    /// A statement of [`Input::Run`] was answered with these; NULL is an empty text.
    Rows(Vec<Vec<String>>),
    /// All statements of [`Input::Run`] are carried out.
    Ran,
    /// A chunk to be stored.
    Chunk {
        /// Its number, from 0, without gap.
        seq: u64,
        /// It; see [`kingbus_log::chunk`].
        body: Bytes,
    },
    /// The source has found its place and begins to send.
    Begun,
    /// Whether the source waits for an acknowledgement has changed, with the last transaction.
    Waits(bool),
    /// The end: close the connection. Nothing comes after it.
    Failed(Failure),
}

/// Why a connection to a source ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// What, where and what to do about it, for the status.
    pub text: String,
    /// What was found out about the source's history, where that is the reason.
    pub finding: Option<Finding>,
    /// When another try makes sense.
    pub retry: Retry,
}

/// When a source is worth another try.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Retry {
    /// Soon: it may be back at any time.
    #[default]
    Soon,
    /// Less and less often: it refuses the account, and may count that and answer later each time.
    Seldom,
    /// After minutes: each try throws another replica off the source.
    Late,
}

impl Failure {
    /// The same, with where the source is.
    pub fn at(self, address: &str) -> Failure {
        Failure {
            text: format!("{address}: {}", self.text),
            ..self
        }
    }
}

impl From<String> for Failure {
    fn from(text: String) -> Failure {
        Failure {
            text,
            finding: None,
            retry: Retry::Soon,
        }
    }
}

impl From<&str> for Failure {
    fn from(text: &str) -> Failure {
        text.to_owned().into()
    }
}

/// What a source has done that lacks transactions of its own, and the ways out.
pub fn lost_text(lost: &GtidSet) -> String {
    let what = match lost.is_empty() {
        true => String::new(),
        false => format!(": {lost}"),
    };
    format!(
        "the source lacks transactions that the store has{what}. They are its own: it lost the end of its \
         binlog in a crash, was restored from a copy, or was reset, and gives their numbers to others. It is \
         not followed before an operator names a source: take a replica that has all of them. Name this one \
         again only when it has got the very same transactions back"
    )
}

/// What a source lacks that deleted files before the store had read them, and the ways out.
pub fn purged_text(missing: &GtidSet) -> String {
    format!(
        "the source purged transactions that the store needs: {missing}. Take a source that has them, or \
         begin a new store. To go on without them, name this one again and have it start after these GTIDs: \
         replicas that lack them get error 1236"
    )
}
