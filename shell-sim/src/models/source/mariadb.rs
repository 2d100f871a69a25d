//! Models what differs in a MariaDB source. It does not use kingbus's GTID arithmetic.
//!
//! Models and oracles keep exact sets of transactions. Nodes are told only positions and states.

use std::collections::BTreeMap;

use kingbus_api::facts::SourceFacts;
use kingbus_binlog::gtid::{Gtid, GtidSet};

use super::transactions::{Recipe, TransactionKind};
use super::{Source, Transaction};
use crate::rng::Rng;

/// How often clients write to each domain. The last one tends to appear late.
pub const DOMAIN_WEIGHTS: [u64; 3] = [20, 10, 1];

const IMPORTED_SERVER_ID: u32 = 200;

/// Returns the last GTID of each server in each domain, like `gtid_binlog_state`.
pub fn state(set: &GtidSet) -> Vec<Gtid> {
    let ends = BTreeMap::from_iter(
        set.ranges()
            .map(|(tsid, _, gno)| (tsid, Gtid { tsid, gno })),
    );
    let mut state = Vec::from_iter(ends.into_values());
    state.sort_by_key(|gtid| (gtid.tsid.domain(), gtid.gno));
    state
}

/// Returns the last GTID of each domain, like `gtid_binlog_pos`.
pub fn position(set: &GtidSet) -> GtidSet {
    set.tsids()
        .filter_map(|tsid| last_in(set, tsid.domain()?))
        .collect()
}

/// Returns the GTIDs in `set` whose sequence numbers `other` has reached in their domains.
pub fn reached_by(set: &GtidSet, other: &GtidSet) -> GtidSet {
    let mut reached = GtidSet::new();
    for (tsid, first, last) in set.ranges() {
        if let Some(end) = tsid.domain().and_then(|domain| last_in(other, domain)) {
            reached.add_range(tsid, first, last.min(end.gno));
        }
    }
    reached
}

pub fn last_in(set: &GtidSet, domain: u32) -> Option<Gtid> {
    let ranges = set
        .ranges()
        .filter(|(tsid, ..)| tsid.domain() == Some(domain));
    ranges
        .map(|(tsid, _, gno)| Gtid { tsid, gno })
        .max_by_key(|gtid| gtid.gno)
}

/// Reorders transactions as a replica does that applies domains in parallel.
pub(super) fn interleave(transactions: &mut [&Transaction], rng: &mut Rng) {
    for at in 1..transactions.len() {
        let domain = |at: usize| transactions[at].gtid().tsid.domain();
        if domain(at - 1) != domain(at) && rng.chance(500_000) {
            transactions.swap(at - 1, at);
        }
    }
}

/// Returns as much of a source's [facts](Source::facts) as a node can query.
pub fn reported(mut facts: SourceFacts) -> SourceFacts {
    if facts.server_uuid.as_mariadb().is_some() {
        facts.executed.union(&std::mem::take(&mut facts.owned));
        facts.executed = state(&facts.executed).into_iter().collect();
        facts.purged = position(&facts.purged);
    }
    facts
}

impl Source {
    pub fn is_mariadb(&self) -> bool {
        self.context.is_mariadb
    }

    /// Makes the next transaction skip sequence numbers, as `SET gtid_seq_no` does.
    pub fn skip_numbers(&mut self, count: u64) {
        self.numbers_to_skip = count;
    }

    /// Starts a domain with two transactions of different servers, as an import with `SET server_id` does.
    pub fn import_domain(&mut self, domain: u32) {
        for server_id in [IMPORTED_SERVER_ID, self.context.server_id] {
            let number = self.next_in_domain(domain).gno;
            self.append(Recipe {
                gtid: Gtid::mariadb(domain, server_id, number).expect("numbers start at 1"),
                shape: TransactionKind::Rows,
                len: 200,
                event_len: 200,
                server_id,
                life: self.context.life,
            });
        }
    }

    pub(super) fn next_in_domain(&mut self, domain: u32) -> Gtid {
        let last = last_in(&self.executed, domain).map_or(0, |last| last.gno);
        let number = last + 1 + std::mem::take(&mut self.numbers_to_skip);
        Gtid::mariadb(domain, self.context.server_id, number).expect("numbers start at 1")
    }

    pub(super) fn refuses_position(&self, executed: &GtidSet) -> Option<&'static str> {
        let unknown = position(executed).minus(&self.executed);
        let mut domains = unknown.tsids().filter_map(|tsid| tsid.domain());
        if domains.any(|domain| last_in(&self.executed, domain).is_some()) {
            return Some("1236: the requested GTID is not in the master's binlog");
        }
        if reached_by(&self.purged, executed) != self.purged {
            return Some("1236: Could not find GTID state requested by slave in any binlog files");
        }
        None
    }

    /// Applies the transactions that follow its position. A domain that has diverged gets none.
    pub(super) fn catch_up_by_position(&mut self, recipes: impl Iterator<Item = Recipe>) -> usize {
        let before = self.transactions.len();
        let mut predecessors = BTreeMap::new();
        for recipe in recipes {
            let domain = recipe.gtid.tsid.domain().expect("flavors do not mix");
            let predecessor = predecessors.insert(domain, recipe.gtid);
            if !self.executed.contains(&recipe.gtid)
                && predecessor == last_in(&self.executed, domain)
            {
                self.append(recipe);
            }
        }
        self.transactions.len() - before
    }
}
