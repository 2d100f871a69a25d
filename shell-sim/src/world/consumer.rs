//! Simulates a consumer that reads row changes from one node after another and is occasionally
//! killed.

use bytes::Bytes;
use kingbus_api::dump_errors::DumpError;
use kingbus_api::search::{FoundTransaction, SearchKey};
use kingbus_api::status::Status;
use kingbus_base::types::ReplicaId;
use kingbus_binlog::gtid::GtidSet;
use kingbus_binlog::scn::Scn;
use kingbus_cdc::resume::{self, ResumeError};
use kingbus_cdc::{Changes, StreamOptions};
use kingbus_node::io::{AdminInput, Input, ReplicaEffect, ReplicaInput};

use super::{Event, World};
use crate::models::operator::FIND_TOKENS;
use crate::oracles::{ConsumerProgress, Violation, check_diverged_lookup};
use crate::rng::Rng;

/// The share of stream pieces after which the consumer is killed.
const KILLED_PPM: u64 = 30_000;

/// The consumer disconnects from a node that sends nothing for this long.
const TIMEOUT_US: u64 = 3_000_000;

/// The state of the simulated consumer.
pub(super) struct Consumer {
    has: ConsumerProgress,
    /// The token of its last request, used for both the search and the dump.
    asked: u64,
    request: Option<Request>,
    /// It was refused and has to reload its tables.
    reloads: bool,
    rng: Rng,
}

struct Request {
    node: usize,
    life: u64,
    heard_us: u64,
    executed: GtidSet,
    changes: Changes,
}

impl Consumer {
    pub(super) fn new(seed: u64) -> Consumer {
        Consumer {
            has: ConsumerProgress::default(),
            asked: FIND_TOKENS,
            request: None,
            reloads: false,
            rng: Rng::new(seed, "consumer", 0),
        }
    }
}

impl World {
    /// May connect the consumer to the node that reported this status, if it has no stream.
    pub(super) fn consumer_on_status(&mut self, node: usize, life: u64, status: &Status) {
        if self.schedule.settings.consumer == 0 {
            return;
        }
        let is_dead = |at: &Request| {
            !self.hosts[at.node].is(at.life) || at.heard_us + TIMEOUT_US < self.now_us
        };
        if self.consumer.request.as_ref().is_some_and(is_dead) {
            self.consumer_disconnects();
        }
        let consumer = &mut self.consumer;
        if consumer.request.is_some() || !status.serving || consumer.rng.chance(500_000) {
            return;
        }
        if std::mem::take(&mut consumer.reloads) {
            consumer.has = ConsumerProgress::behind(status.scn);
        }
        let executed = match resume::behind(status, consumer.has.scn) {
            Ok(executed) => executed,
            Err(ResumeError::Purged(_)) => {
                consumer.has = ConsumerProgress::behind(Scn(status.first_scn.0 - 1));
                Some(status.purged.clone())
            }
            Err(ResumeError::Ahead(_) | ResumeError::Diverged(_)) => return,
        };
        consumer.asked += 1;
        let changes = Changes::new(StreamOptions {
            tolerant: true,
            ..StreamOptions::default()
        });
        consumer.request = Some(Request {
            node,
            life,
            heard_us: self.now_us,
            executed: GtidSet::new(),
            changes,
        });
        if let Some(executed) = executed {
            return self.consumer_dumps(executed);
        }
        let search_key = match consumer.has.last(&self.oracles.history) {
            Some(last) if consumer.rng.chance(300_000) => SearchKey::Gtid(last.recipe.gtid),
            Some(_) | None => SearchKey::Scn(consumer.has.scn),
        };
        let token = consumer.asked;
        self.consumer_sends(Input::Admin(AdminInput::Find { token, search_key }));
    }

    /// Handles the reply to a search. `None` means that it was refused.
    pub(super) fn consumer_found(
        &mut self,
        token: u64,
        found: Option<FoundTransaction>,
    ) -> Result<(), Violation> {
        if token != self.consumer.asked {
            return Ok(());
        }
        let has = &self.consumer.has;
        if let Some(found) = &found {
            has.found(found, &self.oracles.history)?;
            check_diverged_lookup(found, &self.oracles.history)?;
        }
        match found.and_then(|found| resume::executed_through_found(has.scn, found).ok()) {
            Some(executed) => {
                self.probes.hit("consumer_resumed");
                self.consumer_dumps(executed);
            }
            None => self.consumer_disconnects(),
        }
        Ok(())
    }

    fn consumer_dumps(&mut self, executed: GtidSet) {
        if let Some(request) = &mut self.consumer.request {
            request.executed.clone_from(&executed);
        }
        let (replica, request) = (
            ReplicaId(self.consumer.asked),
            resume::request("consumer", executed, false),
        );
        self.consumer_sends(Input::Replica(ReplicaInput::Dump { replica, request }));
    }

    /// Handles an effect for one of the consumer's dumps.
    pub(super) fn for_consumer(
        &mut self,
        replica: ReplicaId,
        effect: ReplicaEffect,
    ) -> Result<(), Violation> {
        let request = self.consumer.request.as_ref();
        let Some(request) = request.filter(|_| replica.0 == self.consumer.asked) else {
            return Ok(());
        };
        let (node, life) = (request.node, request.life);
        match effect {
            ReplicaEffect::Send { head, body, .. } => match self.read_slice(node, life, body) {
                Some(body) => self.consumer_reads([head, body])?,
                None => self.consumer_disconnects(),
            },
            ReplicaEffect::Refuse {
                reason: DumpError::DataLost,
                ..
            } => self.consumer_disconnects(),
            ReplicaEffect::Refuse { text, .. } => {
                self.oracles.refuses(node, &request.executed, &text)?;
                self.consumer.reloads = true;
                self.consumer_disconnects();
            }
            ReplicaEffect::Eof { .. } | ReplicaEffect::Close { .. } => self.consumer_disconnects(),
        }
        Ok(())
    }

    fn consumer_reads(&mut self, pieces: [Bytes; 2]) -> Result<(), Violation> {
        let consumer = &mut self.consumer;
        let request = consumer.request.as_mut().expect("it reads");
        request.heard_us = self.now_us;
        let mut lines = decode(&mut request.changes, &[&pieces[0], &pieces[1]]);
        let dies = !self.timeline.is_healed() && consumer.rng.chance(KILLED_PPM);
        if dies {
            lines.truncate(consumer.rng.below(lines.len() as u64 + 1) as usize);
        }
        consumer.has.feed(&lines, &self.oracles.history)?;
        let (replica, bytes) = (
            ReplicaId(consumer.asked),
            (pieces[0].len() + pieces[1].len()) as u64,
        );
        match dies {
            true => self.consumer_disconnects(),
            false => self.consumer_sends(Input::Replica(ReplicaInput::Drained { replica, bytes })),
        }
        Ok(())
    }

    fn consumer_disconnects(&mut self) {
        let replica = ReplicaId(self.consumer.asked);
        self.consumer_sends(Input::Replica(ReplicaInput::Closed { replica }));
        self.consumer.request = None;
        self.consumer.has = ConsumerProgress::behind(self.consumer.has.scn);
    }

    fn consumer_sends(&mut self, input: Input) {
        if let Some(Request { node, life, .. }) = self.consumer.request {
            let input = Box::new(input);
            self.after(
                self.schedule.settings.client_us_max,
                Event::Input { node, life, input },
            );
        }
    }

    /// Describes what the consumer is still missing, if anything.
    pub(super) fn consumer_lag(&self) -> Option<String> {
        let history = &self.oracles.history;
        let (has, all) = (
            self.consumer.has.scn.number(),
            history.purged().count() + history.transactions().len() as u64,
        );
        let lacks = self.schedule.settings.consumer > 0 && has < all;
        lacks.then(|| format!("the consumer has {has} of {all} transactions"))
    }
}

/// Returns the lines of a change stream for these events, followed by a heartbeat.
pub(super) fn decode(changes: &mut Changes, pieces: &[&[u8]]) -> Vec<u8> {
    let mut lines = Vec::new();
    for mut events in pieces.iter().copied() {
        while !events.is_empty() || changes.has_more() {
            let mut out = Vec::new();
            events = &events[changes.take(events, &mut out).expect("it is tolerant")..];
            lines.append(&mut out);
        }
    }
    changes.put_heartbeat(&mut lines);
    lines
}
