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

    /// Builds the refusal that a peer sent. A leader that runs 1.2 omits the code of these messages, and
    /// [`ErrorCode::Rejected`]. No other code may inspect the text of a refusal.
    pub fn received(code: Option<ErrorCode>, text: String) -> Refusal {
        let omitted = [
            ("too many requests", ErrorCode::TooManyRequests),
            ("promote it when it has caught up", ErrorCode::NotCaughtUp),
        ];
        let implied = omitted.iter().find(|(part, _)| text.contains(part));
        let code = code.or(implied.map(|(_, code)| *code));
        Refusal::new(code.unwrap_or(ErrorCode::Rejected), text)
    }
}
