//! Replicates from a source: [`Session`] logs in as a replica, requests the binlog and turns the
//! stream into chunks, using [`Assembler`] for the step from events to chunks.
//!
//! It takes bytes and returns bytes and chunks, without a socket or a clock. It sends the same
//! commands in the same order as a MySQL 9.7 replica, minus those without effect, after
//! [`SESSION_SETUP`]. It uses no query attributes and plain EOF packets, which every version since
//! 5.6 supports.

#![forbid(unsafe_code)]

use std::fmt;

use bytes::Bytes;
use kingbus_api::facts::SourceFacts;
use kingbus_base::types::Epoch;
use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_protocol::auth::{Password, RsaEncrypt};
use kingbus_protocol::compression::CompressionSettings;
use kingbus_protocol::encryption::{PublicKey, SslMode};
use serde::{Deserialize, Serialize};

use self::spare::{Gtids, Lockout};

mod assembler;
mod chunks;
mod client;
pub mod configured;
mod dump;
mod empty_transaction;
mod header_reader;
pub mod lease;
mod login;
mod login_backoff;
pub mod mariadb;
mod mariadb_dump;
mod previous_gtids;
mod release;
mod reply;
mod row_reader;
mod session;
pub mod settings;
mod setup;
pub mod spare;
mod stored_binlog;
mod substitutes;
pub mod trust;
mod window;

pub use assembler::{Assembler, PREFIX_BYTES, WHOLE_EVENT_BYTES_MAX};
pub use chunks::{FEW_BYTES, FEW_CHUNKS, UNCOMMITTED_BYTES_MAX};
pub use client::{Client, ClientOutput, Reply, SESSION_SETUP};
pub use empty_transaction::{Copies, EmptySearch, EmptyTransactionReader};
pub use header_reader::HeaderReader;
pub use login_backoff::LoginBackoff;
pub use previous_gtids::{History, HistoryMismatch};
pub use release::{Release, SECONDS_TIMEOUT_MS_MIN};
pub use row_reader::RowReader;
pub use session::{FIRST_EVENT_MS_MAX, GREETING_MS_MAX, Session};
pub use stored_binlog::{StoredFile, number, raised};
pub use substitutes::{SubstituteQuestion, SubstituteSearch, SubstituteStep, Substitutes};
pub use window::Window;

/// Timeout for opening a TCP connection to a server.
pub const CONNECT_TIMEOUT_MS: u64 = 5_000;

/// A replication connection is considered lost after this long without data.
pub const READ_TIMEOUT_MS: u64 = 5_000;

/// The settings of a connection to a source.
#[derive(Clone)]
pub struct Settings {
    /// Account on the source, with REPLICATION SLAVE.
    pub user: String,
    pub password: Password,
    /// Our server id; must differ from the source's and from those of its other replicas.
    pub server_id: u32,
    /// Our UUID, as `@replica_uuid`.
    pub uuid: Uuid,
    /// Host to register with, for `SHOW REPLICAS` on the source; empty for none. At most 60 bytes.
    pub report_host: String,
    /// Port to register with, for `SHOW REPLICAS` on the source; 0 for none.
    pub port: u16,
    /// Heartbeat interval of an idle source, in milliseconds.
    pub heartbeat_ms: u64,
    /// Read timeout after the greeting, in milliseconds; a multiple of `heartbeat_ms`.
    pub timeout_ms: u64,
    /// Whether to use semi-sync if the source supports it.
    pub semi_sync: bool,
    /// Whether to count the source's semi-sync replicas before becoming one.
    pub looks_for_standby: bool,
    pub compression: CompressionSettings,
    pub ssl_mode: SslMode,
    /// The key that encrypts the password on a connection without TLS.
    pub public_key: PublicKey,
    /// Encrypts the password with that key.
    pub rsa_encrypt: RsaEncrypt,
}

impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Settings")
            .field("user", &self.user)
            .field("server_id", &self.server_id)
            .finish_non_exhaustive()
    }
}

/// An input to a [`Session`].
#[derive(Clone, Debug)]
pub enum Input {
    /// Bytes of the source were appended to [`Session::buffer`].
    Received,
    /// Milliseconds since the session was created. Send it at least every few hundred milliseconds.
    Tick(u64),
    /// Request all transactions except these. Accepted once, after [`Output::Established`].
    Dump {
        /// The GTIDs not to be sent.
        executed: GtidSet,
        /// The subset that is not stored: the source has purged them, if they were ever in its
        /// binlog.
        doubtful: GtidSet,
        /// The end of the stored binlog; None if there is none yet.
        stored: Option<StoredFile>,
    },
    /// The first two events of the file that [`Session::missing_header`] names.
    Header([Vec<u8>; 2]),
    /// All chunks up to and including this one are committed.
    Committed {
        /// Sequence number of the chunk.
        seq: u64,
    },
    /// Resend the last acknowledgement, if any. This changes nothing on the source, but makes it
    /// check which other replicas acknowledge.
    Remind,
    /// Check an idle [spare](Session::spare), which answers with [`Output::Checked`].
    Check,
    /// Make an idle spare the replication connection. It sends [`Output::Established`] again.
    TakeOver { epoch: Epoch, gtids: Gtids },
    /// Close the connection cleanly without a dump.
    Quit,
    /// The connection failed or was lost, with the operating system's message.
    ConnectionLost(String),
}

/// An action for the shell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Send these bytes to the source.
    Send(Bytes),
    /// Start TLS before anything else is sent or read.
    Encrypt,
    /// Logged in and waiting for [`Input::Dump`].
    Established(SourceFacts),
    /// The source has answered [`Input::Check`].
    Checked { is_lease_free: bool },
    /// A chunk to be stored.
    Chunk {
        /// Its sequence number, consecutive from 0.
        seq: u64,
        /// See [`kingbus_log::chunk`].
        body: Bytes,
    },
    /// The source has found the start position and started sending.
    Begun,
    /// The source started or stopped waiting for acknowledgements, as of the last transaction.
    Waits(bool),
    /// Close the connection. This is the last output.
    Failed(Failure),
}

/// Why a connection to a source ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{text}")]
pub struct Failure {
    /// The message for the status: what failed, where, and the remedy.
    pub text: String,
    /// What was discovered about the source's history, if that is the cause.
    pub mismatch: Option<HistoryMismatch>,
    /// When to retry.
    pub retry: Retry,
    /// Whether the server sent anything on this connection, which proves that it is alive.
    pub answered: bool,
    /// Set if waiting commits may be the cause.
    pub lockout: Option<Lockout>,
    /// The misconfiguration of the source that caused it, if known. The node never uses this,
    /// so recordings omit it.
    #[serde(skip)]
    pub cause: Option<Misconfiguration>,
}

/// A problem that the source's administrator has to fix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Misconfiguration {
    /// The user or the password was rejected, which a server may count against the account.
    AccessDenied,
    /// That has happened before, so the server was not contacted. It may have died since.
    LoginPaused,
    /// The login was refused for another reason. The account may not exist.
    LoginRefused,
    /// The account may not register as a replica.
    RegistrationRefused {
        /// The account that the source matched, such as `'kb'@'10.%'`, if its error names one.
        account: Option<String>,
    },
    /// `gtid_mode` is not `ON`.
    GtidsOff {
        /// The source's release, which decides how it is enabled.
        release: Release,
    },
    /// Binary logging is disabled.
    BinlogOff,
    /// The password was withheld, because the server's certificate cannot be verified.
    NoCa,
    /// The password was withheld, because the server does not have the recorded CA.
    OtherCa,
}

/// When to retry a source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Retry {
    /// Soon: the source may be back at any time.
    #[default]
    Soon,
    /// With backoff: the source rejects the account, and may count failures and delay its
    /// responses.
    Seldom,
    /// After minutes: each attempt disconnects another replica from the source.
    Late,
}

impl Failure {
    /// Whether this only repeats an earlier rejection.
    pub fn is_login_paused(&self) -> bool {
        self.cause == Some(Misconfiguration::LoginPaused)
    }

    /// Whether another server has answered, which is no sign of life of the configured one.
    pub fn is_from_other_server(&self) -> bool {
        self.cause == Some(Misconfiguration::OtherCa)
    }

    /// Whether a server without the account would answer like this. A locked account, an expired password
    /// and a blocked host show that the server knows kingbus.
    pub fn may_lack_account(&self) -> bool {
        let is_host_or_plugin =
            self.cause == Some(Misconfiguration::LoginRefused) && self.retry == Retry::Soon;
        is_host_or_plugin
            || self.is_login_paused()
            || self.cause == Some(Misconfiguration::AccessDenied)
    }

    /// Records the misconfiguration that caused this failure.
    fn caused_by(self, cause: Misconfiguration) -> Failure {
        let cause = Some(cause);
        Failure { cause, ..self }
    }

    /// Prefixes the message with the source's address.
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
            mismatch: None,
            retry: Retry::Soon,
            answered: false,
            lockout: None,
            cause: None,
        }
    }
}

impl From<&str> for Failure {
    fn from(text: &str) -> Failure {
        text.to_owned().into()
    }
}

/// Formats the error and remedies for a source that has lost its own transactions.
pub fn lost_text(lost: &GtidSet) -> String {
    let what = match lost.is_empty() {
        true => String::new(),
        false => format!(": {lost}"),
    };
    format!(
        "the source is missing transactions that kingbus has stored{what}. It lost them in a crash, a \
         restore or a reset, and will reuse these GTIDs. Replication stays stopped until you run `kingbus \
         source set` with a replica that has all of them. Reuse this server only after it has recovered \
         exactly these transactions"
    )
}

/// Formats the error and remedies for a source that purged transactions before they were
/// replicated.
pub fn purged_text(missing: &GtidSet) -> String {
    format!(
        "the source has purged transactions that kingbus needs: {missing}. Use a source that has them, or \
         start over with an empty cluster. To skip them, run `kingbus source set --after` with these \
         GTIDs; replicas that need them then get error 1236"
    )
}
