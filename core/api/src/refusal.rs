//! Defines the error of an admin request: a stable code for programs and a message for people.

use std::fmt;

use serde::Serialize;

use crate::string_enum::string_enum;

string_enum! {
    /// Identifies why a request failed. Codes are stable across versions; messages are not.
    ErrorCode {
        /// The request is malformed or has an invalid value.
        InvalidRequest = "invalid_request",
        /// The token is missing or wrong.
        Unauthorized = "unauthorized",
        /// The token or the origin of the request does not permit it.
        Forbidden = "forbidden",
        /// The port accepts only encrypted connections.
        TlsRequired = "tls_required",
        /// The route or the named object does not exist.
        NotFound = "not_found",
        /// This version does not support the request.
        NotImplemented = "not_implemented",
        /// The node, its index or the archive cannot serve the request now.
        Unavailable = "unavailable",
        /// Too many requests of this kind are pending.
        TooManyRequests = "too_many_requests",
        /// Only the leader can execute the request, and this node is not the leader.
        NotLeader = "not_leader",
        /// No leader is ready to accept the request.
        NoLeader = "no_leader",
        /// The request was not confirmed in time. It may still take effect.
        Timeout = "timeout",
        /// Another change of the same kind is in progress.
        InProgress = "in_progress",
        /// The request needs a newer cluster version.
        UpgradeRequired = "upgrade_required",
        /// The node to promote is already a voter.
        AlreadyVoter = "already_voter",
        /// The node to promote has not caught up or has not verified its data yet.
        NotCaughtUp = "not_caught_up",
        /// Too few voters are reachable to form a quorum after the membership change.
        WouldLoseQuorum = "would_lose_quorum",
        /// A node, a replica, a consumer or the archive still needs the binlog to be purged.
        PurgeBlocked = "purge_blocked",
        /// The transaction has been purged or was never stored.
        Purged = "purged",
        /// The node has not received the transaction, or any transaction since that time.
        NotReceived = "not_received",
        /// The position belongs to a different history than this cluster's.
        Diverged = "diverged",
        /// The stream is not running on this node. The message names the nodes that have it.
        WrongNode = "wrong_node",
        /// The current state does not allow the request, for a reason that has no code of its own.
        Rejected = "rejected",
    }
}

/// The error of an admin request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, thiserror::Error)]
#[error("{text}")]
pub struct Refusal {
    /// What callers act on.
    pub code: ErrorCode,
    /// The reason and the recommended action. The wording may change in any version.
    pub text: String,
}

impl Refusal {
    pub fn new(code: ErrorCode, text: impl fmt::Display) -> Refusal {
        let text = text.to_string();
        Refusal { code, text }
    }

    /// Shorthand for [`ErrorCode::Unavailable`].
    pub fn unavailable(text: impl fmt::Display) -> Refusal {
        Refusal::new(ErrorCode::Unavailable, text)
    }

    /// Shorthand for [`ErrorCode::Rejected`].
    pub fn rejected(text: impl fmt::Display) -> Refusal {
        Refusal::new(ErrorCode::Rejected, text)
    }

    /// Builds the refusal that a peer sent. Releases that predate error codes send only the text.
    pub fn received(code: Option<ErrorCode>, text: String) -> Refusal {
        Refusal::new(code.unwrap_or_else(|| released_code(&text)), text)
    }
}

/// Fragments of the messages of releases that predate error codes; the first match wins. They cover
/// the requests that are forwarded to the leader and the errors that the CLI acts on.
///
/// This table is a frozen wire format: it must not follow changes to the current messages.
const RELEASED_MESSAGES: &[(&str, ErrorCode)] = &[
    ("the index failed (", ErrorCode::Unavailable),
    (" leads; ask it", ErrorCode::NotLeader),
    ("this node does not lead any more", ErrorCode::NotLeader),
    ("no leader is ready now", ErrorCode::NoLeader),
    ("no leader is known to this node", ErrorCode::NoLeader),
    ("the leadership is being handed over", ErrorCode::NoLeader),
    ("too many requests", ErrorCode::TooManyRequests),
    ("a majority did not confirm it in time", ErrorCode::Timeout),
    ("no other voter took the lead in time", ErrorCode::Timeout),
    (
        "another change of the members is running",
        ErrorCode::InProgress,
    ),
    ("another purge is under way", ErrorCode::InProgress),
    ("this node is handing over already", ErrorCode::InProgress),
    (
        "the source is being made writable again",
        ErrorCode::InProgress,
    ),
    ("the store is going over to ", ErrorCode::InProgress),
    (
        "not all members run a program that promotes",
        ErrorCode::UpgradeRequired,
    ),
    (" is a voter already", ErrorCode::AlreadyVoter),
    ("promote it when it has caught up", ErrorCode::NotCaughtUp),
    (
        "this would leave no majority of voters",
        ErrorCode::WouldLoseQuorum,
    ),
    ("no change is named", ErrorCode::InvalidRequest),
    (" is named twice; name it once", ErrorCode::InvalidRequest),
    ("0 is no number of a node", ErrorCode::InvalidRequest),
    ("it must be the new node's alone", ErrorCode::InvalidRequest),
    (
        "too long for an entry of the log",
        ErrorCode::InvalidRequest,
    ),
    (" is no member; look at the list", ErrorCode::NotFound),
    (
        " is no candidate: kingbus source candidates",
        ErrorCode::NotFound,
    ),
    ("the store has no binlog file ", ErrorCode::NotFound),
    (
        "a node or a replica still needs what is before",
        ErrorCode::PurgeBlocked,
    ),
    (
        "nothing that was committed then or later",
        ErrorCode::NotReceived,
    ),
];

/// Recovers the code of a message that arrived without one. No other code may inspect the text of a
/// refusal.
pub fn released_code(text: &str) -> ErrorCode {
    let mut known = RELEASED_MESSAGES.iter();
    let found = known.find(|(fragment, _)| text.contains(fragment));
    found.map_or(ErrorCode::Rejected, |(_, code)| *code)
}
