//! Simulates the connections between nodes and the source.

use bytes::Bytes;
use kingbus_api::facts::SourceFacts;
use kingbus_base::types::Epoch;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::chunk::{Chunk, Part};
use kingbus_log::state::catalog::SourceDefinition;
use kingbus_node::io::{Input, SourceEffect, SourceInput, StoredFile};
use kingbus_source::{Failure, HistoryMismatch};

use super::misbehavior::access_denied;
use super::upstream::source_number;
use super::{Event, World};
use crate::engine::trace::Note;
use crate::models::bugs::ModelBug;
use crate::models::source::{Link, Wire};
use crate::oracles::{
    PURGED, Violation, acks_use_the_delivering_connection, check_dump_request, check_loss,
    check_missing_link, check_refusal_persists, no_silent_merge, only_the_leader_replicates,
    the_source_is_understood,
};
use crate::schedule::Misbehavior;

/// The maximum number of events per read.
const EVENTS_MAX: u64 = 24;

/// The extra latency to the source from a node that is not near it.
const FAR_US: u64 = 25_000;

impl World {
    pub(super) fn source_effect(
        &mut self,
        node: usize,
        life: u64,
        effect: SourceEffect,
    ) -> Result<(), Violation> {
        match effect {
            SourceEffect::Connect {
                epoch,
                definition,
                claim,
            } => {
                check_refusal_persists(node, self.hosts[node].refused)?;
                // No node can detect that it was paused immediately after the confirmation.
                let knew_us = self.hosts[node].confirmed_us.unwrap_or(self.now_us);
                let leads_us = knew_us.saturating_sub(self.timeline.elected_us());
                let wall = self.hosts.iter().any(|host| host.source_unreachable)
                    && !self.hosts[node].source_unreachable;
                self.probes.hit_if(wall, "led_by_who_reaches_the_source");
                // A sole voter becomes leader without sending any message.
                if !self.oracles.members.is_alone(node) {
                    let leader = self.oracles.elections.leader();
                    only_the_leader_replicates(node, leader, leads_us)?;
                }
                self.claim_source(node, epoch, source_number(&definition), claim);
                self.connect_source(node, life, epoch, &definition);
                self.bring_late_inputs(node, life);
            }
            SourceEffect::Dump {
                epoch,
                executed,
                doubtful,
                stored,
            } => self.dump_source(node, epoch, (executed, doubtful), stored)?,
            SourceEffect::Probe { epoch, definition } => {
                let us = 4 * self.source_latency_us(node);
                let source = source_number(&definition);
                let look = Event::SourceLook {
                    node,
                    life,
                    epoch,
                    source,
                };
                self.after(us, look);
            }
            // The failover simulation has the servers that these need.
            SourceEffect::Task { .. } | SourceEffect::Permit { .. } => {}
            SourceEffect::Committed { epoch, seq } => {
                let link = current(&mut self.hosts[node].link, epoch);
                acks_use_the_delivering_connection(node, epoch, link.is_some())?;
                if let Some(link) = link {
                    let before = link.committed(seq);
                    self.step_session(node, kingbus_source::Input::Committed { seq })?;
                    self.acknowledge(node, before)?;
                    self.read_soon(node);
                }
            }
            SourceEffect::Disconnect { epoch } => {
                if current(&mut self.hosts[node].link, epoch).is_some() {
                    self.hosts[node].link = None;
                    self.release_lease(node);
                    self.note(Note::Disconnect {
                        node: node as u64 + 1,
                        epoch: epoch.0,
                    });
                }
            }
        }
        Ok(())
    }

    fn connect_source(
        &mut self,
        node: usize,
        life: u64,
        epoch: Epoch,
        definition: &SourceDefinition,
    ) {
        let number = source_number(definition);
        let host = &mut self.hosts[node];
        host.link = Some(Link::new(epoch, number));
        host.reading = false;
        host.told = None;
        self.note(Note::Connect {
            node: node as u64 + 1,
            epoch: epoch.0,
        });
        let us = 4 * self.source_latency_us(node);
        self.after(us, Event::SourceLogin { node, life, epoch });
    }

    fn dump_source(
        &mut self,
        node: usize,
        epoch: Epoch,
        (executed, doubtful): (GtidSet, GtidSet),
        stored: Option<StoredFile>,
    ) -> Result<(), Violation> {
        let is_busy = self.source_misbehaves(Misbehavior::RefuseDumps);
        let host = &mut self.hosts[node];
        let life = host.life;
        let Some(link) = current(&mut host.link, epoch) else {
            return Ok(());
        };
        no_silent_merge(link.number, link.facts.as_ref(), &executed, &doubtful)?;
        let (history, has_wire) = (link.history, link.wire.is_some());
        let source = self.sources.history(history);
        check_dump_request(&executed, source.purged(), &self.oracles.history)?;
        let busy = (is_busy && !has_wire).then_some("1041: Out of memory");
        let refusal = source.refuses(&executed).or(busy);
        link.refused = refusal.is_some();
        if has_wire {
            let (executed, doubtful, stored) = (executed.clone(), doubtful.clone(), stored.clone());
            self.step_session(
                node,
                kingbus_source::Input::Dump {
                    executed,
                    doubtful,
                    stored,
                },
            )?;
        }
        if let Some(error) = refusal {
            self.probes.hit("dump_refused_by_the_source");
            if has_wire {
                self.read_soon(node);
                return Ok(());
            }
            let us = self.source_latency_us(node);
            let event = Event::SourceRefuses {
                node,
                life,
                epoch,
                error,
            };
            self.after(us, event);
            return Ok(());
        }
        self.probe_switch(stored.as_ref(), history);
        let source = self.sources.history(history);
        let link = self.hosts[node].link.as_mut().expect("it was there");
        let (from, known) = link.dump(source, (executed, doubtful), stored);
        let waits = source.semi_sync.is_there();
        self.probes.hit_if(
            waits && known > source.semi_sync.acknowledged,
            "acknowledged_by_the_request",
        );
        self.note(Note::Dump {
            node: node as u64 + 1,
            epoch: epoch.0,
            from: from as u64,
        });
        self.acknowledge_soon(node, Some(known), true);
        self.read_soon(node);
        Ok(())
    }

    pub(super) fn source_latency_us(&mut self, node: usize) -> u64 {
        let longest = self.schedule.settings.client_us_max.max(20);
        let near = self.schedule.settings.near;
        let is_far = near > 0 && near != node as u64 + 1;
        self.hosts[node].rng.range(20, longest) + FAR_US * u64::from(is_far)
    }

    pub(super) fn source_login(
        &mut self,
        node: usize,
        life: u64,
        epoch: Epoch,
    ) -> Result<(), Violation> {
        let refuses = self.source_misbehaves(Misbehavior::RefuseLogins);
        let host = &mut self.hosts[node];
        let Some(link) = current(&mut host.link, epoch).filter(|link| !link.broken) else {
            return Ok(());
        };
        let history = self.sources.of_number(link.number);
        let history = history.filter(|_| !host.source_unreachable);
        let Some(history) = history.filter(|history| self.sources.history(*history).up) else {
            self.probes.hit("source_not_there");
            return self.source_failed(node, life, epoch, "connection refused".into());
        };
        if refuses {
            self.probes.hit("login_refused_by_the_source");
            return self.source_failed(node, life, epoch, access_denied());
        }
        if !self.may_dump(node) {
            return Ok(());
        }
        let host = &mut self.hosts[node];
        let link = host.link.as_mut().expect("it has logged in");
        let source = self.sources.history(history);
        let facts = match self.schedule.settings.wire {
            0 => source.facts(),
            _ => {
                let (wire, facts) = Wire::connect(epoch, source, host.rng.fork())
                    .map_err(the_source_is_understood)?;
                link.wire = Some(Box::new(wire));
                facts
            }
        };
        link.history = history;
        link.facts = Some(facts.clone());
        self.probes
            .hit_if(!facts.owned.is_empty(), "source_owns_what_waits");
        self.permit_start(&facts);
        self.record_source_facts(node, &facts);
        self.deliver_facts(node, life, SourceInput::Established { epoch, facts })
    }

    /// Records where a store without binlog may start on this source, given what the operator asked for.
    fn permit_start(&mut self, facts: &SourceFacts) {
        let (settings, history) = (&self.schedule.settings, &mut self.oracles.history);
        if settings.begin_now > 0 {
            if !history.can_keep_start(&facts.executed, &facts.purged) {
                history.may_begin_after(facts.executed.clone());
            }
        } else if settings.begin_after == 0 {
            history.may_begin_after(facts.purged.clone());
        }
    }

    /// Reports the source's facts on a second connection.
    pub(super) fn source_look(
        &mut self,
        node: usize,
        life: u64,
        epoch: Epoch,
        source: u64,
    ) -> Result<(), Violation> {
        let history = self.sources.of_number(source);
        let history = history.filter(|_| !self.hosts[node].source_unreachable);
        let Some(history) = history.filter(|history| self.sources.history(*history).up) else {
            return Ok(());
        };
        if self.source_misbehaves(Misbehavior::RefuseLogins) {
            return self.refuse_probe(node, life, epoch);
        }
        let facts = self.sources.history(history).facts();
        self.deliver_facts(node, life, SourceInput::Probed { epoch, facts })
    }

    /// Schedules a read from the source, unless one is pending.
    pub(super) fn read_soon(&mut self, node: usize) {
        let host = &mut self.hosts[node];
        let Some(epoch) = host.link.as_ref().map(|link| link.epoch) else {
            return;
        };
        if !std::mem::replace(&mut host.reading, true) {
            let life = host.life;
            let us = self.source_latency_us(node);
            self.after(us, Event::SourceRead { node, life, epoch });
        }
    }

    pub(super) fn source_read(
        &mut self,
        node: usize,
        life: u64,
        epoch: Epoch,
    ) -> Result<(), Violation> {
        self.maybe_garble(node);
        let host = &mut self.hosts[node];
        let reads = |link: &&mut Link| !link.broken && host.life == life;
        let Some(link) = current(&mut host.link, epoch).filter(reads) else {
            return Ok(());
        };
        host.reading = false;
        let events = host.rng.range(1, EVENTS_MAX);
        let source = self.sources.history(link.history);
        let pumped = match link.pump(source, events) {
            Ok(pumped) => pumped,
            Err(failure) => return self.stream_failed(node, failure),
        };
        let begins = link.has_dump() && !std::mem::replace(&mut link.begun, true);
        self.probes.hit_if(pumped.full, "source_not_read");
        let skipped = pumped.known_before.is_some();
        self.probes.hit_if(skipped, "acknowledged_by_passing_over");
        let inside = link.in_parts || link.inside() && host.rng.chance(100_000);
        self.acknowledge_soon(node, pumped.known_before, true);
        if pumped.more {
            self.read_soon(node);
        }
        if inside {
            self.trigger_source_cut(node);
        }
        if begins {
            // A source sends its file name immediately, whatever follows.
            let begun = SourceInput::Begun { epoch };
            self.input(node, life, Input::Source(begun))?;
        }
        self.give_chunks(node, epoch)?;
        self.drain_session(node)
    }

    /// Checks an error that a node detected in its source's stream.
    pub(super) fn stream_failed(&mut self, node: usize, failure: Failure) -> Result<(), Violation> {
        let link = self.hosts[node].link.as_ref().expect("it was read");
        let (source, history) = (self.sources.history(link.history), &self.oracles.history);
        match &failure.mismatch {
            Some(HistoryMismatch::Lost(_)) => {
                check_loss(source.uuid(), &self.sources, history)?;
                self.probes.hit("lost_tail_noticed_in_the_file");
            }
            // The command that skips them is checked.
            Some(HistoryMismatch::NeverSent(_)) => self.probes.hit("gtids_never_sent"),
            Some(HistoryMismatch::Unlinked(file)) => {
                check_missing_link(*file, source, history)?;
                self.probes.hit("file_without_link");
            }
            None if link.is_garbled => self.probes.hit("garbled_event_noticed"),
            Some(HistoryMismatch::LastIsGone) | None if failure.text.contains(PURGED) => {
                self.probes.hit("missing_noticed_in_the_file");
            }
            Some(HistoryMismatch::LastIsGone) | None => {
                return Err(the_source_is_understood(failure.text));
            }
        }
        self.source_failed(node, self.hosts[node].life, link.epoch, failure)
    }

    fn give_chunks(&mut self, node: usize, epoch: Epoch) -> Result<(), Violation> {
        while let Some(link) = current(&mut self.hosts[node].link, epoch) {
            let Some((seq, body)) = link.chunk() else {
                break;
            };
            if self.plant == Some(ModelBug::EarlyAcknowledgement) {
                let before = link.acknowledge(seq);
                self.acknowledge(node, before)?;
            }
            self.give_chunk(node, seq, body)?;
        }
        Ok(())
    }

    pub(super) fn give_chunk(
        &mut self,
        node: usize,
        seq: u64,
        body: Bytes,
    ) -> Result<(), Violation> {
        let link = self.hosts[node]
            .link
            .as_mut()
            .expect("it brought the chunk");
        let chunk =
            Chunk::parse(&body).map_err(|error| the_source_is_understood(error.to_string()))?;
        if let Some(wire) = &mut link.wire {
            wire.owed.proposed(seq, &chunk);
        }
        link.in_parts = matches!(chunk.part, Part::First | Part::Middle);
        self.probes
            .hit_if(chunk.end_position >> 32 > 0, "file_beyond_4_gib");
        self.oracles.history.given(&body, link.history);
        let (epoch, crc) = (link.epoch, crate::engine::trace::mark(&body));
        self.note(Note::Chunk {
            node: node as u64 + 1,
            epoch: epoch.0,
            seq,
            crc,
        });
        self.input(
            node,
            self.hosts[node].life,
            Input::Source(SourceInput::Chunk { epoch, seq, body }),
        )
    }

    pub(super) fn source_failed(
        &mut self,
        node: usize,
        life: u64,
        epoch: Epoch,
        failure: Failure,
    ) -> Result<(), Violation> {
        let host = &mut self.hosts[node];
        if !host.is(life) || current(&mut host.link, epoch).is_none() {
            return Ok(());
        }
        host.link = None;
        host.told = None;
        self.release_lease(node);
        self.note(Note::Disconnect {
            node: node as u64 + 1,
            epoch: epoch.0,
        });
        self.input(
            node,
            life,
            Input::Source(SourceInput::Failed { epoch, failure }),
        )
    }

    /// Checks and sends a node's acknowledgement of all transactions before `before`.
    pub(super) fn acknowledge(
        &mut self,
        node: usize,
        before: Option<usize>,
    ) -> Result<(), Violation> {
        if let Some((before, link)) = before.zip(self.hosts[node].link.as_ref()) {
            let acknowledged = &self.sources.history(link.history).transactions()[..before];
            self.oracles
                .source_acknowledges(&acknowledged[before.saturating_sub(1)..], false)?;
        }
        self.acknowledge_soon(node, before, false);
        Ok(())
    }

    /// Schedules an acknowledgement of all transactions before `before`. `by_itself` means that the
    /// source infers it from skipping transactions in the dump request.
    pub(super) fn acknowledge_soon(&mut self, node: usize, before: Option<usize>, by_itself: bool) {
        if let Some((before, link)) = before.zip(self.hosts[node].link.as_ref()) {
            let (history, over) = (link.history, link.wire.as_ref().map(|_| (node, link.epoch)));
            let us = self.source_latency_us(node);
            let event = Event::SourceAck {
                history,
                before,
                by_itself,
                over,
            };
            self.after(us, event);
        }
    }

    /// Whether this source connection of a node is closed or broken.
    pub(super) fn is_broken(&self, (node, epoch): (usize, Epoch)) -> bool {
        self.hosts[node]
            .link
            .as_ref()
            .is_none_or(|link| link.broken || link.epoch != epoch)
    }

    pub(super) fn commit(&mut self) -> Result<(), Violation> {
        let mean = self.schedule.settings.commit_us;
        let pause = self.commits.range(mean / 10, 2 * mean);
        if !self.timeline.is_healed() {
            self.after(pause, Event::Commit);
            let now_us = self.now_us;
            let source = self.sources.primary_mut();
            let up = source.up;
            if up && source.gives_up_waiting(now_us) {
                self.probes.hit("semi_sync_given_up");
                (0..self.hosts.len()).for_each(|node| self.read_soon(node));
            }
            if self.sources.primary().may_commit() {
                self.commit_now(None);
            } else {
                self.probes.hit_if(up, "clients_wait");
            }
        }
        Ok(())
    }

    pub(super) fn commit_now(&mut self, len: Option<usize>) {
        let source = self.sources.primary_mut();
        let ordinal = source.commit(&self.schedule.settings, len);
        let len = source.transactions()[ordinal].bytes.len() as u64;
        let gnos = source
            .transactions()
            .last_chunk()
            .map(|[a, b]| (a.gtid(), b.gtid()));
        let is_late = gnos.is_some_and(|(a, b)| a.tsid == b.tsid && b.gno < a.gno);
        self.probes.hit_if(is_late, "gtid_committed_late");
        self.note(Note::Committed {
            transaction: ordinal as u64,
            len,
        });
        (0..self.hosts.len()).for_each(|node| self.read_soon(node));
    }

    pub(super) fn source_down(&mut self) {
        let source = self.sources.primary_mut();
        source.up = false;
        let number = source.number;
        self.leases.source_stopped(number);
        self.note(Note::Source { up: false });
        for node in 0..self.hosts.len() {
            let link = self.hosts[node].link.as_ref();
            if link.is_some_and(|link| link.number == number) {
                self.break_link(node);
            }
        }
    }

    /// Breaks a node's source connection. The node notices shortly afterwards or through its
    /// timeout.
    pub(super) fn break_link(&mut self, node: usize) {
        let us = self.source_latency_us(node);
        let host = &mut self.hosts[node];
        let life = host.life;
        if let Some(link) = &mut host.link {
            link.broken = true;
            let owed = link.owes();
            self.probes
                .hit_if(owed, "acknowledgement_lost_with_the_connection");
            let is_cut = link
                .wire
                .as_ref()
                .is_some_and(|wire| wire.has_bytes_in_flight());
            self.probes.hit_if(is_cut, "bytes_of_the_source_lost");
            let epoch = link.epoch;
            if link.wire.is_none() || !link.begun || host.rng.chance(700_000) {
                self.after(us, Event::SourceLost { node, life, epoch });
            }
        }
    }

    pub(super) fn source_up(&mut self) -> Result<(), Violation> {
        if !self.sources.primary().up {
            self.sources.primary_mut().restart();
            self.note(Note::Source { up: true });
        }
        Ok(())
    }
}

/// Returns the connection if it has this epoch.
fn current(link: &mut Option<Link>, epoch: Epoch) -> Option<&mut Link> {
    link.as_mut().filter(|link| link.epoch == epoch)
}
