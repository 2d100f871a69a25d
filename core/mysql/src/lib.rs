//! Builds the SQL that observes and changes a MySQL server, and parses the replies. The shell only
//! carries statements and results.
//!
//! A node visits a server in a [`Conversation`], which never blocks. A command uses a [`Session`].

#![forbid(unsafe_code)]

mod action;
mod conversation;
mod events;
mod generated;
mod gtid_wait;
mod inexact;
mod objects;
mod observation;
mod password_expiry;
mod privileges;
mod questions;
mod rows;
mod session;
mod shared_settings;

pub use action::{Action, Dialect, StoreAccount, Threads};
pub use conversation::{Change, ChangeError, Conversation, Next, Unobserved, Visit, VisitResult};
pub use events::{EVENTS_MAX, Event, EventStatus, Events};
pub use generated::LOAD_SETTINGS;
pub use gtid_wait::GtidWait;
pub use inexact::{InexactColumn, Inexactness, has_empty_member};
pub use objects::Slice;
pub use observation::{
    CATCH_UP_CHANNEL, ENABLED, REPLICA_ENABLED, TIMEOUT, WAIT_NO_REPLICA, WAIT_POINT,
};
pub use observation::{
    Channel, ClientSession, FOREVER_MS, Group, Lock, Login, ObjectName, Observation, OpenWrites,
    Subject,
};
pub use privileges::Privilege;
pub use questions::SESSIONS_MAX;
pub use questions::{Details, FIXED_CLOCK_S, Question, QuestionError, RDS_RETENTION};
pub use session::{Io, Reader, Session, SessionError, is_user_database, on, require};
pub use shared_settings::DifferentSetting;

/// `ER_LOCK_WAIT_TIMEOUT`.
pub const LOCK_WAIT_TIMEOUT: u16 = 1205;

/// Maximum length of text from a server in a message.
const TEXT_CHARS_MAX: usize = 300;

/// Makes text from a server fit for a log line or an alert: one line of bounded length.
pub fn printable(text: &str) -> String {
    let chars = text.chars().take(TEXT_CHARS_MAX);
    let mut line: String = chars
        .map(|c| if c.is_control() { ' ' } else { c })
        .collect();
    if text.chars().nth(TEXT_CHARS_MAX).is_some() {
        line.push_str(" ...");
    }
    line
}

/// Returns a statement up to its first string literal, which may be a password or a user's data.
pub fn without_literals(statement: &str) -> String {
    match statement.split_once(['\'', '"']) {
        Some((head, _)) => printable(head) + "...",
        None => printable(statement),
    }
}
