//! Checks the summary of an operation (docs/internals/failover.md) against what has happened: its outcome,
//! its loss and its choice. An operator has only the text, so this reads the text too.

use kingbus_binlog::gtid::{Gtid, GtidSet};

use super::{Facts, PerServer};
use crate::engine::Env;
use crate::models::fleet::ServerId;
use crate::oracles::Verdict;

const ORACLE: &str = "summaries_are_true";

#[derive(Default)]
pub(crate) struct Summaries {
    /// The writes that each server has acknowledged since it last became the primary.
    acknowledged: PerServer<GtidSet>,
    /// Whether the operator has named each server in a switchover.
    pub was_named: PerServer<bool>,
}

impl Summaries {
    pub(crate) fn acknowledged(&mut self, server: ServerId, gtid: Gtid) {
        self.acknowledged[server.0].add(gtid);
    }

    pub(crate) fn promoted(&mut self, server: ServerId) {
        self.acknowledged[server.0] = GtidSet::new();
    }

    pub(crate) fn check(&self, env: &Env<'_>, facts: &Facts, text: &str) -> Verdict {
        let after = |label| text.split_once(label).expect("a summary has it").1;
        let from = ServerId::at(after(" from "));
        let to = ServerId::at(after(" to "));
        let source = facts.source;
        if after(") ").starts_with("was abandoned") {
            require!(from == source, "{source} has taken over: {text}");
            return Ok(());
        }
        require!(to == source, "the source is {source}: {text}");
        let target = &env.servers[to].mysql;
        if after("Data loss: ").starts_with("none") {
            let lost = self.acknowledged[from.0].minus(target.logged());
            require!(lost.is_empty(), "{lost} is lost: {text}");
        }
        let choice = after("Choice: ");
        let is_true = match choice {
            "the only candidate." => env.servers.hosts.len() == 2,
            "named by the operator." => self.was_named[to.0],
            _ => !choice.starts_with("db") || ServerId::at(choice) == to,
        };
        require!(is_true, "{to} was chosen otherwise: {text}");
        Ok(())
    }
}
