//! Finds the source's databases and tables that a candidate does not have.
//!
//! The servers are listed at different times while DDL runs. A name is therefore expected on a candidate only
//! once that has applied what the source had when the name first appeared, and it must be absent in several
//! rounds in a row. If there are too many names for one round, each takes the next [`Slice`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kingbus_base::types::Tick;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::failover_state::Server;
use kingbus_log::state::gaps::Doubt;
use kingbus_mysql::{ObjectName, Observation, Privilege, Slice, Subject, printable};
use serde::Serialize;

use crate::servers::Watch;
use crate::topology::Topology;
use crate::view::View;

/// The pause between two rounds, and the same while a table is missing or a slice is unchecked.
const INTERVAL_MS: u64 = 30_000;
const RECHECK_MS: u64 = 5_000;

/// A round waits this long for a candidate to catch up.
const CATCH_UP_MS_MAX: u64 = 5_000;

/// A name is missing once it has been absent in this many rounds.
const ROUNDS: u8 = 3;

/// Maximum number of absent names that are tracked for one server.
const ABSENT_MAX: usize = 5;

/// The source's databases and tables in one round.
#[derive(Debug, Serialize)]
pub(crate) struct Listing {
    pub(crate) at: Tick,
    pub(crate) slice: Slice,
    /// Whether the slice has too many names.
    is_cut: bool,
    /// Each name, with `executed` of the round since which it has existed. `None` if they could not be
    /// listed.
    names: Option<BTreeMap<ObjectName, Arc<GtidSet>>>,
    /// Includes the transactions that created them.
    executed: Arc<GtidSet>,
}

impl Listing {
    pub(crate) fn new(
        at: Tick,
        slice: Slice,
        is_cut: bool,
        names: Option<BTreeSet<ObjectName>>,
        executed: GtidSet,
        previous: Option<&Listing>,
    ) -> Listing {
        let executed = Arc::new(executed);
        let with_gtids = |name| {
            let earlier = previous.and_then(|listing| listing.names.as_ref()?.get(&name));
            (name, earlier.unwrap_or(&executed).clone())
        };
        Listing {
            at,
            slice,
            is_cut,
            names: names.map(|names| names.into_iter().map(with_gtids).collect()),
            executed,
        }
    }
}

/// How a candidate's tables compare with the source's.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Comparison {
    /// The time of the latest listing that it was compared with.
    round: Option<Tick>,
    /// In how many rounds in a row each name was absent.
    absent: BTreeMap<ObjectName, u8>,
    /// An absent name that the candidate's lag may explain.
    pub(crate) awaited: Option<ObjectName>,
    /// In how many slices in a row nothing was absent, and the last of them.
    complete_slices: u32,
    counted: Option<Slice>,
    /// The missing names, once a round has been conclusive.
    verdict: Option<Vec<String>>,
}

impl Comparison {
    /// Ends a round. Without both lists, the earlier result stands. The candidate had `applied` before
    /// it was listed.
    pub(crate) fn record(
        &mut self,
        source: &Listing,
        applied: &GtidSet,
        seen: Option<&Observation>,
    ) {
        let is_new_round = self.round.replace(source.at) != Some(source.at);
        self.awaited = None;
        let listed = seen.and_then(|seen| Some((seen, seen.objects.as_ref()?)));
        let (Some((seen, names)), Some(expected)) = (listed, &source.names) else {
            self.absent.retain(|_, rounds| *rounds == ROUNDS);
            return;
        };
        // A list that is cut short has all databases, unless it has no table at all.
        let is_whole = !seen.unchecked.contains_key(&Subject::Tables);
        let has_databases = is_whole || names.iter().any(|name| name.table.is_some());
        let sees_tables = is_whole && seen.has(Privilege::References);
        let sees_databases =
            has_databases && (seen.has(Privilege::Event) || seen.has(Privilege::References));
        let is_visible = |name: &ObjectName| sees_tables || name.table.is_none() && sees_databases;
        let earlier = std::mem::take(&mut self.absent);
        for (name, created_by) in expected {
            if names.contains(name) || !is_visible(name) {
                continue;
            }
            if !applied.contains_set(created_by) {
                self.awaited.get_or_insert_with(|| name.clone());
            } else if self.absent.len() < ABSENT_MAX {
                let rounds = earlier
                    .get(name)
                    .map_or(1, |rounds| rounds + u8::from(is_new_round));
                self.absent.insert(name.clone(), rounds.min(ROUNDS));
            }
        }
        let confirmed = self.absent.iter().filter(|(_, rounds)| **rounds == ROUNDS);
        let missing: Vec<String> = confirmed
            .map(|(name, _)| printable(&name.to_string()))
            .collect();
        let is_complete = self.absent.is_empty() && self.awaited.is_none();
        if !self.absent.is_empty() {
            self.complete_slices = 0;
            self.counted = None;
        } else if is_complete && !source.is_cut && self.counted != Some(source.slice) {
            self.counted = Some(source.slice);
            self.complete_slices = self.complete_slices.saturating_add(1);
        }
        if !missing.is_empty() || is_complete && self.has_all_slices(source) {
            self.verdict = Some(missing);
        }
    }

    fn has_all_slices(&self, source: &Listing) -> bool {
        source.slice.count() == 1 && !source.is_cut || self.complete_slices >= source.slice.count()
    }

    fn is_inconclusive(&self) -> bool {
        self.absent.values().any(|rounds| *rounds < ROUNDS)
    }
}

impl View<'_> {
    /// Lists the tables in which `kingbus replicas compare` has found a server to differ. For the
    /// source, that was before its promotion.
    pub(crate) fn differing_tables(&self, server: &Server) -> Option<String> {
        let tables = self.safeguards().differing_tables.get(server)?;
        let names: Vec<&str> = tables.iter().map(String::as_str).collect();
        Some(printable(&names.join(", ")))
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

    /// Describes a source that was promoted in spite of a known difference.
    pub(crate) fn inherited_difference(&self, source: &Server) -> Option<String> {
        let tables = self.view.differing_tables(source)?;
        if tables == Doubt::Purged.entry() {
            return Some(format!(
                "{source} may differ from the former source in {tables}"
            ));
        }
        Some(format!(
            "{source} was promoted although it differed from the former source in {tables}"
        ))
    }

    /// Whether the next visit lists a server's tables. A switchover at `requested_at` starts a new round.
    pub(crate) fn is_listing_due(&self, server: &Server, requested_at: Option<Tick>) -> bool {
        let Some(seen) = self.current(server) else {
            return false;
        };
        let Some(listing) = self.source_listing() else {
            return self.view.is_source(server);
        };
        let age_ms = self.view.ms_since(listing.at);
        if !self.view.is_source(server) {
            let tables = &self.servers[server].tables;
            let has_caught_up = seen.executed.contains_set(&listing.executed);
            if tables.round == Some(listing.at) {
                return has_caught_up && tables.awaited.is_some();
            }
            return has_caught_up || age_ms >= CATCH_UP_MS_MAX;
        }
        let is_awaited = self.others().map(|(_, watch)| &watch.tables).any(|tables| {
            let is_unfinished = tables.awaited.is_none() && !tables.has_all_slices(listing);
            let needs_recheck =
                (!tables.absent.is_empty() || is_unfinished) && age_ms >= RECHECK_MS;
            tables.round == Some(listing.at) && (tables.is_inconclusive() || needs_recheck)
        });
        is_awaited || age_ms >= INTERVAL_MS || Some(listing.at) < requested_at
    }

    /// Returns the names that a server lists next. A slice is repeated until its result is clear.
    pub(crate) fn next_slice(&self, server: &Server) -> Slice {
        let Some(listing) = self.source_listing() else {
            return Slice::default();
        };
        if !self.view.is_source(server) {
            return listing.slice;
        }
        if let Some(half) = listing.slice.halved().filter(|_| listing.is_cut) {
            return half;
        }
        let is_open = |(other, watch): (&Server, &Watch)| {
            self.current(other).is_some_and(|seen| {
                let is_delayed = seen.channels.iter().flatten().any(|one| one.delay_s > 0);
                watch.tables.is_inconclusive() || watch.tables.awaited.is_some() && !is_delayed
            })
        };
        if self.others().any(is_open) {
            listing.slice
        } else {
            listing.slice.next()
        }
    }

    /// Whether it is still open if a candidate has the source's tables.
    pub(crate) fn is_comparing_tables(&self, server: &Server) -> bool {
        let (Some(listing), Some(watch)) = (self.source_listing(), self.servers.get(server)) else {
            return false;
        };
        watch.tables.round != Some(listing.at)
            || watch.tables.is_inconclusive()
            || watch.tables.awaited.is_some()
    }

    pub(crate) fn source_listing(&self) -> Option<&Arc<Listing>> {
        self.source_watch()?.listing.as_ref()
    }
}
