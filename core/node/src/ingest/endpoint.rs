//! Decides when to reconnect because the source's address leads to another server.
//!
//! Each probe is a new connection, so it reaches the new writer while the dump is still on the old
//! one. A load balancer looks the same at first: with least connections, every probe reaches another
//! server than the dump. So the node reconnects once for a writer that is new to it, and after that
//! only if the dump does not deliver that writer's transactions.

use kingbus_api::facts::SourceFacts;
use kingbus_base::types::Tick;
use kingbus_binlog::gtid::{GtidSet, Uuid};
use serde::Serialize;

use crate::config::PROBE_INTERVAL_MS;

/// How long the probes must agree: two in a row, whose latencies may differ.
const AGREEMENT_MS: u64 = PROBE_INTERVAL_MS / 2;

/// That time doubles with each reconnection, up to about five minutes.
const DOUBLINGS_MAX: u32 = 7;

/// After this many consecutive probes of the dump's server, the address has only that one.
const STABLE_PROBES: u32 = 60;

const SERVERS_MAX: usize = 32;

/// What the probes have found at the source's address.
#[derive(Debug, Default, Serialize)]
pub(super) struct Endpoint {
    /// The servers that may share the address.
    known: Vec<Uuid>,
    other: Option<OtherWriter>,
    reconnections: u32,
    own_probes: u32,
}

/// The writable server that the latest probes have reached instead of the dump's.
#[derive(Debug, Serialize)]
struct OtherWriter {
    uuid: Uuid,
    since: Tick,
    /// Its transactions that the cluster was missing then.
    missing: GtidSet,
}

/// The state of the dump when a probe is answered.
pub(super) struct Dump<'a> {
    pub(super) server: Uuid,
    pub(super) executed: &'a GtidSet,
    /// Whether it is starting, or has delivered something that is not in `executed` yet.
    pub(super) is_busy: bool,
}

impl Endpoint {
    pub(super) fn disconnected(&mut self) {
        self.other = None;
    }

    /// Records the result of a probe. Returns whether to reconnect.
    pub(super) fn probed(&mut self, facts: &SourceFacts, dump: &Dump<'_>, now: Tick) -> bool {
        if facts.server_uuid == dump.server {
            self.reached_own_server();
            return false;
        }
        self.own_probes = 0;
        let earlier = self.other.take();
        if facts.read_only {
            return false;
        }
        if let Some(other) = earlier.filter(|other| other.uuid == facts.server_uuid) {
            if now < other.since.after_ms(AGREEMENT_MS << self.reconnections) {
                self.other = Some(other);
                return false;
            }
            let is_stalled = !dump.is_busy
                && !other.missing.is_empty()
                && !dump.executed.intersects(&other.missing);
            let is_new = !self.known.contains(&other.uuid) && self.known.len() < SERVERS_MAX;
            // Only the old server can send a backlog from before the new one's binlog.
            if is_stalled || is_new && dump.executed.contains_set(&facts.purged) {
                self.remember(other.uuid);
                self.remember(dump.server);
                self.reconnections = DOUBLINGS_MAX.min(self.reconnections + 1);
                return true;
            }
        }
        let mut missing = facts.executed.clone();
        missing.union(&facts.owned);
        missing.subtract(dump.executed);
        self.other = Some(OtherWriter {
            uuid: facts.server_uuid,
            since: now,
            missing,
        });
        false
    }

    fn reached_own_server(&mut self) {
        if let Some(other) = self.other.take() {
            self.remember(other.uuid);
        }
        self.own_probes += 1;
        if self.own_probes >= STABLE_PROBES {
            *self = Endpoint::default();
        }
    }

    fn remember(&mut self, server: Uuid) {
        if !self.known.contains(&server) && self.known.len() < SERVERS_MAX {
            self.known.push(server);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn through(last: u64) -> GtidSet {
        format!("{}:1-{last}", Uuid([9; 16])).parse().unwrap()
    }

    fn writer(server: u8, last: u64) -> SourceFacts {
        SourceFacts {
            server_uuid: Uuid([server; 16]),
            executed: through(last),
            ..SourceFacts::default()
        }
    }

    /// Returns the probes after which the node reconnects. `probe` gets the probe's number and the
    /// dump's server, and returns the result and the cluster's last transaction.
    fn reconnections(probe: impl Fn(u64, u8) -> (SourceFacts, u64)) -> Vec<u64> {
        let mut endpoint = Endpoint::default();
        let mut server = Uuid([0; 16]);
        let mut all = Vec::new();
        for number in 1..=200 {
            let (facts, last) = probe(number, server.0[0]);
            let dump = Dump {
                server,
                executed: &through(last),
                is_busy: false,
            };
            if endpoint.probed(&facts, &dump, Tick(0).after_ms(number * PROBE_INTERVAL_MS)) {
                server = facts.server_uuid;
                all.push(number);
            }
        }
        all
    }

    #[test]
    fn moved_endpoint_is_followed_there_and_back() {
        assert_eq!(
            reconnections(|n, _| (writer((n < 100).into(), 1), 1)),
            [2, 101]
        );
        assert_eq!(
            reconnections(|n, _| (writer((n < 9).into(), n), 1)),
            [2, 10]
        );
    }

    #[test]
    fn load_balancer_causes_at_most_one_reconnection_for_each_writer() {
        assert!(reconnections(|n, _| (writer(n as u8 % 3, n + 1), n)).is_empty());
        assert_eq!(reconnections(|n, own| (writer(1 - own, n + 1), n)), [2]);
        let replica = SourceFacts {
            read_only: true,
            ..writer(1, 9)
        };
        assert!(reconnections(|_, _| (replica.clone(), 1)).is_empty());
    }

    #[test]
    fn reconnections_that_do_not_help_back_off() {
        assert_eq!(
            reconnections(|_, own| (writer(1 - own, 2), 1)),
            [2, 4, 7, 12, 21, 38, 71, 136]
        );
    }

    #[test]
    fn backlog_that_the_new_writer_has_purged_is_read_first() {
        let new = SourceFacts {
            purged: through(20),
            ..writer(1, 900)
        };
        assert_eq!(reconnections(|n, _| (new.clone(), n)), [20]);
    }
}
