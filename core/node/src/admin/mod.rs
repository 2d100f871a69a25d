//! Tracks admin requests until their log entry is applied, and answers them.

mod accounts;
mod cdc;
mod commands;
mod forwarding;
mod schema_history;
mod streams;

use std::collections::BTreeMap;

use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_base::types::Tick;
use kingbus_log::state::applied::Applied;
use kingbus_log::state::catalog::Command;
use serde::Serialize;

pub(crate) use self::accounts::Accounts;
use self::forwarding::ForwardedRequests;
pub(crate) use self::forwarding::LeaderRequest;
use crate::config::{REQUEST_MS_MAX, REQUESTS_MAX};
use crate::consensus::Consensus;
use crate::io::{AdminEffect, Effect};
use crate::peers::Peers;
use crate::state::{Effects, NodeState};

/// The admin requests that have not been answered yet.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Requests {
    last: u64,
    /// The shell's token and the deadline, by request number.
    waiting: BTreeMap<u64, (u64, Tick)>,
    forwarded: ForwardedRequests,
}

impl Requests {
    /// Returns the number of pending requests that were made on this node.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Returns the number of pending requests that other nodes have forwarded.
    pub(crate) fn forwarded(&self) -> usize {
        self.forwarded.waiting()
    }

    pub(crate) fn is_waiting(&self, number: u64) -> bool {
        self.waiting.contains_key(&number)
    }

    /// Returns a new request number. It includes the random value drawn at startup, so numbers from
    /// before a restart are not reused.
    pub(crate) fn next_number(&mut self, node: &NodeState) -> u64 {
        self.last += 1;
        (u64::from(node.config.opening) << 32) | self.last
    }

    /// Registers a request, which is answered when its entry is applied or when it times out.
    pub(crate) fn register(&mut self, node: &NodeState, number: u64, token: u64) {
        let deadline = node.now.after_ms(REQUEST_MS_MAX);
        self.waiting.insert(number, (token, deadline));
    }

    /// Removes a request and returns its token, if it was made on this node and is still pending.
    fn take(&mut self, node: &NodeState, by: u64, number: u64) -> Option<u64> {
        let asked = (by == node.config.id.0).then(|| self.waiting.remove(&number));
        asked.flatten().map(|(token, _)| token)
    }
}

/// Proposes, forwards and answers admin requests.
pub(crate) struct RequestHandler<'a> {
    pub(crate) requests: &'a mut Requests,
    pub(crate) node: &'a NodeState,
    pub(crate) consensus: &'a mut Consensus,
    pub(crate) peers: &'a Peers,
    pub(crate) out: &'a mut Effects,
}

impl RequestHandler<'_> {
    /// Proposes a command for an admin request, which is answered when the command is applied.
    pub(crate) fn propose(&mut self, token: u64, number: u64, command: &Command) {
        if self.requests.waiting.len() >= REQUESTS_MAX {
            return self.refuse(
                token,
                ErrorCode::TooManyRequests,
                "too many requests are pending; try again later",
            );
        }
        if !command.fits() {
            let text = "the names, password and GTID set together are too long for a Raft entry";
            return self.refuse(token, ErrorCode::InvalidRequest, text);
        }
        if let Err(refusal) = check_version(&self.node.applied, command) {
            return self.answer(token, Some(refusal));
        }
        if self.consensus.propose_command(self.node, command) {
            self.requests.register(self.node, number, token);
        } else {
            self.refuse(
                token,
                ErrorCode::NoLeader,
                "this node has no leader; try again, or use another node",
            );
        }
    }

    pub(crate) fn complete(&mut self, by: u64, number: u64) {
        if let Some(token) = self.requests.take(self.node, by, number) {
            self.answer_done(token);
        }
    }

    pub(crate) fn answer_done(&mut self, token: u64) {
        self.answer(token, None);
    }

    pub(crate) fn refuse(&mut self, token: u64, code: ErrorCode, text: &str) {
        self.answer(token, Some(Refusal::new(code, text)));
    }

    pub(crate) fn expire(&mut self) {
        let now = self.node.now;
        let late = self
            .requests
            .waiting
            .extract_if(.., |_, (_, deadline)| *deadline < now);
        let late: Vec<u64> = late.map(|(_, (token, _))| token).collect();
        for token in late {
            self.refuse(
                token, ErrorCode::Timeout,
                "timed out waiting for a quorum. The change may still take effect; check `kingbus status`",
            );
        }
    }
}

/// Explains why the cluster version does not allow a command now.
fn check_version(applied: &Applied, command: &Command) -> Result<(), Refusal> {
    if applied.is_upgrading() {
        let text = "this node is waiting for a leader to set the cluster version; try again";
        return Err(Refusal::new(ErrorCode::NoLeader, text));
    }
    let needed = command.version();
    if needed > applied.cluster_version {
        let text = format!(
            "This needs cluster version {needed}. Upgrade all nodes, then run `kingbus upgrade finalize`."
        );
        return Err(Refusal::new(ErrorCode::UpgradeRequired, text));
    }
    Ok(())
}

/// Answers a request that was made on this node.
pub(crate) fn respond(out: &mut Effects, token: u64, refused: Option<Refusal>) {
    out.push_back(Effect::Admin(match refused {
        None => AdminEffect::Done { token },
        Some(refusal) => AdminEffect::Refused { token, refusal },
    }));
}

/// Fails a request that was made on this node.
pub(crate) fn refuse(out: &mut Effects, token: u64, code: ErrorCode, text: &str) {
    respond(out, token, Some(Refusal::new(code, text)));
}

#[cfg(test)]
mod tests {
    use kingbus_base::version::Version;

    use super::*;

    #[test]
    fn command_of_the_next_version_says_how_to_finalize() {
        let check = |cluster_version| {
            let applied = Applied {
                cluster_version,
                ..Applied::default()
            };
            check_version(&applied, &Command::SetClusterVersion(Version::LAST))
        };
        let refusal = check(Version::MINIMUM).expect_err("it is too new");
        assert_eq!(refusal.code, ErrorCode::UpgradeRequired);
        assert!(refusal.text.contains("`kingbus upgrade finalize`"));
        assert_eq!(check(Version::LAST), Ok(()));
    }
}
