//! Simulates a consumer that reads row changes from one node after another and is occasionally killed.

use bytes::Bytes;
use kingbus_api::dump_errors::DumpError;
use kingbus_api::search::SearchKey;
use kingbus_api::status::Status;
use kingbus_base::types::ReplicaId;
use kingbus_binlog::gtid::GtidSet;
use kingbus_binlog::scn::Scn;
use kingbus_cdc::resume::ResumeError;
use kingbus_cdc::{Changes, StreamOptions, resume};
use kingbus_node::io::{AdminEffect, AdminInput, Effect, Input, ReplicaEffect, ReplicaInput};

use super::Registration;
use crate::engine::shell::corruption::read_slice;
use crate::engine::shell::dump_of;
use crate::engine::{Channel, Env, ProcessId, Workload};
use crate::oracles::{ConsumerProgress, Verdict, check_diverged_lookup};
use crate::rng::Rng;

pub(crate) const WORKLOAD: Registration = Registration::new(|env| {
    if env.settings.consumer > 0 {
        env.add_workload(Consumer {
            has: ConsumerProgress::default(),
            dump: ReplicaId(0),
            request: None,
            reloads: false,
            rng: Rng::new(env.seed, "consumer", 0),
        });
    }
});

/// The share of stream pieces after which the consumer is killed.
const KILLED_PPM: u64 = 30_000;
/// The share of requests whose GTID set has a gap.
const EXCLUDES_PPM: u64 = 300_000;
/// The consumer disconnects from a node that sends nothing for this long.
const TIMEOUT_US: u64 = 3_000_000;

struct Consumer {
    has: ConsumerProgress,
    /// Identifies its latest request.
    dump: ReplicaId,
    request: Option<Request>,
    /// It was refused and has to reload its tables.
    reloads: bool,
    rng: Rng,
}

struct Request {
    process: ProcessId,
    heard_us: u64,
    executed: GtidSet,
    changes: Changes,
}

impl Workload for Consumer {
    /// May connect the consumer to the node that reported this status, if it has no stream.
    fn on_status(&mut self, env: &mut Env<'_>, node: usize, status: &Status) -> Verdict {
        let is_dead = |at: &Request| !env.runs(at.process) || at.heard_us + TIMEOUT_US < env.now_us;
        if self.request.as_ref().is_some_and(is_dead) {
            self.disconnect(env);
        }

        if self.request.is_some() || !status.serving || self.rng.chance(500_000) {
            return Ok(());
        }
        if std::mem::take(&mut self.reloads) {
            self.has = ConsumerProgress::behind(status.scn);
        }
        let executed = match resume::behind(status, self.has.scn) {
            Ok(executed) => executed,
            Err(ResumeError::Purged(_)) => {
                self.has = ConsumerProgress::behind(Scn(status.first_scn.0 - 1));
                Some(status.purged.clone())
            }
            Err(ResumeError::Ahead(_) | ResumeError::Diverged(_)) => return Ok(()),
        };
        self.dump = env.dump_id::<Self>();
        let changes = Changes::new(StreamOptions {
            tolerant: true,
            ..StreamOptions::default()
        });
        self.request = Some(Request {
            process: env.process(node),
            heard_us: env.now_us,
            executed: GtidSet::new(),
            changes,
        });
        if let Some(executed) = executed {
            self.start_dump(env, executed);
            return Ok(());
        }
        let search_key = match self.has.last(&env.oracles.history) {
            Some(last) if self.rng.chance(300_000) => SearchKey::Gtid(last.recipe.gtid),
            Some(_) | None => SearchKey::Scn(self.has.scn),
        };
        let dump = self.dump;
        let find = |token| AdminInput::Find { token, search_key };
        env.request(
            node,
            env.settings.client_us_max,
            find,
            move |this: &mut Self, env, reply| this.found(env, dump, reply),
        );
        Ok(())
    }

    /// Handles an effect for one of the consumer's dumps.
    fn on_effect(&mut self, env: &mut Env<'_>, node: usize, effect: &Effect) -> Verdict {
        let Effect::Replica(effect) = effect else {
            return Ok(());
        };
        let request = self.request.as_ref();
        let Some(request) = request.filter(|_| dump_of(effect) == self.dump) else {
            return Ok(());
        };
        match effect.clone() {
            ReplicaEffect::Send { head, body, .. } => match read_slice(env, node, body) {
                Some(body) => self.read(env, [head, body])?,
                None => self.disconnect(env),
            },
            ReplicaEffect::Refuse {
                reason: DumpError::DataLost,
                ..
            } => self.disconnect(env),
            ReplicaEffect::Refuse { text, .. } => {
                env.oracles.refuses(node, &request.executed, &text)?;
                self.reloads = true;
                self.disconnect(env);
            }
            ReplicaEffect::Eof { .. } | ReplicaEffect::Close { .. } => self.disconnect(env),
        }
        Ok(())
    }

    /// Describes what the consumer is still missing, if anything.
    fn pending(&mut self, env: &mut Env<'_>) -> Option<String> {
        let history = &env.oracles.history;
        let has = self.has.scn.number();
        let all = history.purged().count() + history.transactions().len() as u64;
        (has < all).then(|| format!("the consumer has {has} of {all} transactions"))
    }
}

impl Consumer {
    /// Handles the reply to a search.
    fn found(&mut self, env: &mut Env<'_>, dump: ReplicaId, reply: AdminEffect) -> Verdict {
        if dump != self.dump {
            return Ok(());
        }
        let found = match reply {
            AdminEffect::Found { found, .. } => Some(*found),
            _ => None,
        };
        let has = &self.has;
        if let Some(found) = &found {
            has.found(found, &env.oracles.history)?;
            check_diverged_lookup(found, &env.oracles.history)?;
        }
        match found.and_then(|found| resume::executed_through_found(has.scn, found).ok()) {
            Some(executed) => {
                env.probes.hit("consumer_resumed");
                self.start_dump(env, executed);
            }
            None => self.disconnect(env),
        }
        Ok(())
    }

    fn start_dump(&mut self, env: &mut Env<'_>, mut executed: GtidSet) {
        let stored = env.oracles.history.transactions();
        let missing = Vec::from_iter(
            stored
                .iter()
                .map(|one| one.recipe.gtid)
                .filter(|gtid| !executed.contains(gtid)),
        );
        if !missing.is_empty()
            && !env.sources.primary().is_mariadb()
            && self.rng.chance(EXCLUDES_PPM)
        {
            executed.add(*self.has.excluded.insert(*self.rng.pick(&missing)));
        }
        if let Some(request) = &mut self.request {
            request.executed.clone_from(&executed);
        }
        let replica = self.dump;
        let request = resume::request("consumer", executed, false);
        self.send(env, Input::Replica(ReplicaInput::Dump { replica, request }));
    }

    fn read(&mut self, env: &mut Env<'_>, pieces: [Bytes; 2]) -> Verdict {
        let request = self.request.as_mut().expect("it reads");
        request.heard_us = env.now_us;
        let mut lines = decode(&mut request.changes, &[&pieces[0], &pieces[1]]);
        let dies = !env.timeline.is_healed() && self.rng.chance(KILLED_PPM);
        if dies {
            lines.truncate(self.rng.below(lines.len() as u64 + 1) as usize);
        }
        self.has.feed(&lines, &env.oracles.history)?;
        let replica = self.dump;
        let bytes = (pieces[0].len() + pieces[1].len()) as u64;
        if dies {
            self.disconnect(env)
        } else {
            self.send(
                env,
                Input::Replica(ReplicaInput::Drained { replica, bytes }),
            )
        }
        Ok(())
    }

    fn disconnect(&mut self, env: &mut Env<'_>) {
        let replica = self.dump;
        self.send(env, Input::Replica(ReplicaInput::Closed { replica }));
        self.request = None;
        self.has = ConsumerProgress::behind(self.has.scn);
    }

    fn send(&self, env: &mut Env<'_>, input: Input) {
        if let Some(request) = &self.request {
            env.input(
                request.process,
                Channel::FromReader,
                env.settings.client_us_max,
                input,
            );
        }
    }
}

/// Returns the lines of a change stream for these events, followed by a heartbeat.
pub(crate) fn decode(changes: &mut Changes, pieces: &[&[u8]]) -> Vec<u8> {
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
