//! Finds the source's databases and tables that a candidate does not have.
//!
//! The servers are listed at different times while DDL runs. A candidate is therefore listed only once it has
//! applied what the source had at its own listing, and a name must be absent in several rounds in a row.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kingbus_base::types::Tick;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::failover_state::Server;
use serde::Serialize;

use crate::mysql::{ObjectName, Observation, Privilege, printable};
use crate::topology::Topology;

/// The pause between two rounds, and the same while a table is missing.
const INTERVAL_MS: u64 = 30_000;
const RECHECK_MS: u64 = 5_000;

/// A name is missing once it has been absent in this many rounds.
const ROUNDS: u8 = 3;

/// Maximum number of absent names that are tracked for one server.
const ABSENT_MAX: usize = 5;

/// The source's databases and tables in one round.
#[derive(Debug, Serialize)]
pub(crate) struct Listing {
    pub(crate) at: Tick,
    /// `None` if they could not be listed.
    pub(crate) names: Option<BTreeSet<ObjectName>>,
    /// Includes the transactions that created them.
    pub(crate) executed: GtidSet,
}

/// How a candidate's tables compare with the source's.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Comparison {
    /// The time of the latest listing that it was compared with.
    round: Option<Tick>,
    /// In how many rounds in a row each name was absent.
    absent: BTreeMap<ObjectName, u8>,
    /// The missing names, once a round has been conclusive.
    verdict: Option<Vec<String>>,
}

impl Comparison {
    /// Ends a round. Without both lists, the earlier result stands.
    pub(crate) fn record(&mut self, source: &Listing, seen: Option<&Observation>) {
        self.round = Some(source.at);
        let listed = seen.and_then(|seen| Some((seen, seen.objects.as_ref()?)));
        let (Some((seen, names)), Some(expected)) = (listed, &source.names) else {
            self.absent.retain(|_, rounds| *rounds == ROUNDS);
            return;
        };
        let sees_tables = seen.has(Privilege::References);
        let sees_databases = seen.has(Privilege::Event);
        let is_visible = |name: &&ObjectName| sees_tables || name.table.is_none() && sees_databases;
        let earlier = std::mem::take(&mut self.absent);
        for name in expected
            .difference(names)
            .filter(is_visible)
            .take(ABSENT_MAX)
        {
            let rounds = earlier.get(name).map_or(1, |rounds| ROUNDS.min(rounds + 1));
            self.absent.insert(name.clone(), rounds);
        }
        let confirmed = self.absent.iter().filter(|(_, rounds)| **rounds == ROUNDS);
        let missing: Vec<String> = confirmed
            .map(|(name, _)| printable(&name.to_string()))
            .collect();
        if !missing.is_empty() || self.absent.is_empty() {
            self.verdict = Some(missing);
        }
    }

    fn is_inconclusive(&self) -> bool {
        self.absent.values().any(|rounds| *rounds < ROUNDS)
    }
}

impl Topology<'_> {
    /// Returns some of the tables that a candidate is missing. An earlier leader's verdict stands until this
    /// one has its own.
    pub(crate) fn missing_tables(&self, server: &Server) -> &[String] {
        if self.view.is_source(server) {
            return &[];
        }
        let verdict = self
            .servers
            .get(server)
            .and_then(|watch| watch.tables.verdict.as_deref());
        verdict.unwrap_or_else(|| self.view.safeguards().missing_tables(server))
    }

    /// Whether the next visit lists a server's tables. A switchover at `requested_at` starts a new round.
    pub(crate) fn is_listing_due(&self, server: &Server, requested_at: Option<Tick>) -> bool {
        let Some(seen) = self.current(server) else {
            return false;
        };
        let Some(listing) = self.source_listing() else {
            return self.view.is_source(server);
        };
        if !self.view.is_source(server) {
            let is_compared = self.servers[server].tables.round == Some(listing.at);
            return !is_compared && seen.executed.contains_set(&listing.executed);
        }
        let age_ms = self.view.ms_since(listing.at);
        let is_awaited = self.others().map(|(_, watch)| &watch.tables).any(|tables| {
            let needs_recheck = !tables.absent.is_empty() && age_ms >= RECHECK_MS;
            tables.round == Some(listing.at) && (tables.is_inconclusive() || needs_recheck)
        });
        is_awaited || age_ms >= INTERVAL_MS || Some(listing.at) < requested_at
    }

    /// Whether it is still open if a candidate has the source's tables.
    pub(crate) fn is_comparing_tables(&self, server: &Server) -> bool {
        let (Some(listing), Some(watch)) = (self.source_listing(), self.servers.get(server)) else {
            return false;
        };
        watch.tables.round != Some(listing.at) || watch.tables.is_inconclusive()
    }

    pub(crate) fn source_listing(&self) -> Option<&Arc<Listing>> {
        self.source_watch()?.listing.as_ref()
    }
}
