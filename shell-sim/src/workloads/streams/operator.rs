//! Plays the operator who changes streams through random nodes and follows their alerts.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_base::types::{NodeId, StreamId};
use kingbus_host::NodeChoice;
use kingbus_log::members::configured;
use kingbus_log::state::catalog::Command;
use kingbus_log::state::streams::{Addresses, Registry, RegistryChange, Stream, StreamChange};
use kingbus_node::io::AdminInput;

use super::copies::Copies;
use super::faults::{Name, StreamFault};
use super::hosts::Hosts;
use super::{has_initial_source, simulated};
use crate::engine::trace::Note;
use crate::engine::{AppliedEntry, Env, Workload, may_lose_data, node_id, node_index, refusal};
use crate::models::operator::server;
use crate::oracles::Verdict;
use crate::oracles::streams::streams_follow_requests::{StreamRequests, check_founded};
use crate::oracles::streams::the_registry_is_true::check_applied;
use crate::rng::Rng;
use crate::schedule::{Hardware, What};

/// The interval at which the operator looks at the alerts.
const ALERTS_US: u64 = 4_000_000;

pub(super) struct StreamOperator {
    /// The registry after the latest entry that any node has applied.
    registry: Registry,
    /// Whether the log still lacks that registry, so that it rejects all changes of streams.
    is_lost: bool,
    is_recovered: bool,
    founders: BTreeMap<StreamId, Addresses>,
    requests: StreamRequests,
    rng: Rng,
}

impl Workload for StreamOperator {
    fn admits(&self, env: &Env<'_>, what: &What) -> bool {
        match *what {
            What::Hardware(Hardware::Wipe { target }) => {
                let machine = node_id(env.machine_of(env.resolve(target)));
                let survives = |(id, stream): (&StreamId, &Stream)| {
                    let mut lost = stream
                        .members()
                        .filter(|member| configured(*member) == machine);
                    let copies = simulated(env, *id).filter(|_| stream.is_in_place());
                    copies.is_some_and(|copies| {
                        lost.all(|member| {
                            may_lose_data(&copies.nodes, &copies.oracles, node_index(member))
                        })
                    })
                };
                env.settings.rejoins > 0 && self.registry.streams.iter().all(survives)
            }
            What::Members { .. } => env.other_streams().all(|stream| {
                let mut members = stream.oracles.members.last().iter();
                stream.facts.is_deleted
                    || members.all(|member| !stream.nodes[node_index(member.id)].wiped)
            }),
            // `lose-machines` recovers a cluster with streams. Only the default stream models older binaries.
            What::Recover { .. } | What::Program { .. } => false,
            _ => true,
        }
    }

    fn on_applied(&mut self, env: &mut Env<'_>, entry: &AppliedEntry<'_>) -> Verdict {
        let Some(Command::Registry { change, .. }) =
            entry.command.as_ref().filter(|_| entry.is_first)
        else {
            return Ok(());
        };
        env.probes.hit("registry_changed");
        if self.is_lost {
            self.is_lost = !matches!(**change, RegistryChange::Restore(_));
            env.probes.hit_if(!self.is_lost, "registry_restored");
            return Ok(());
        }
        self.registry.apply(change);
        self.founders.extend(
            self.registry
                .streams
                .iter()
                .map(|(id, stream)| (*id, stream.founders.clone())),
        );
        if let RegistryChange::Replace(_) = **change {
            self.requests.may_have_moved = true;
            self.is_recovered = true;
            return self.update_streams(env);
        }
        let RegistryChange::Stream(id, _, change) = &**change else {
            return Ok(());
        };
        if matches!(change, StreamChange::Recreate(_)) && self.registry.rejection.is_none() {
            env.probes.hit("stream_recreated");
            self.requests.recreated.insert(*id);
        }
        let is_progress = matches!(change, StreamChange::Progress { .. });
        if let Some(stream) = simulated(env, *id) {
            check_applied(change, &self.registry, stream)?;
            if is_progress {
                if has_initial_source(env) {
                    check_founded(stream)?;
                }
            } else if *change != StreamChange::Founded {
                env.in_stream(*id, |env| env.call(Copies::disturb));
            }
        }
        let is_placed = self
            .registry
            .streams
            .get(id)
            .is_some_and(|stream| stream.reached_version > 1);
        env.probes.hit_if(is_placed && is_progress, "stream_moved");
        env.probes
            .hit_if(*change == StreamChange::Delete, "stream_deleted");
        self.update_streams(env)
    }

    fn before_poll(&mut self, env: &mut Env<'_>) -> Verdict {
        self.requests.may_have_moved |= !self.registry.drained.is_empty()
            || env.stream.is_changing_members
            || env.nodes.values().any(|member| member.wiped);
        if !env.now_us.is_multiple_of(ALERTS_US) {
            return Ok(());
        }
        let mut rebuilds = false;
        self.plan(env, |env, view| {
            view.alerts()
                .into_iter()
                .find_map(|(stream, alert)| match &*alert.name {
                    "over-quota" => view.plan_change(stream?, quota(None)).ok(),
                    "disk-damaged" if !env.timeline.is_healed() => view
                        .plan_rebuild(stream?, NodeId(alert.node?))
                        .inspect(|_| rebuilds = true)
                        .ok(),
                    _ => None,
                })
        });
        env.probes.hit_if(rebuilds, "copy_rebuilt_after_an_alert");
        // The copies of a removed node are replaced only on nodes that are not drained.
        self.plan(env, |_, view| {
            let members = BTreeSet::from_iter(view.members().keys().copied().map(configured));
            let registry = view.registry();
            let is_stranded = |stream: &Stream| !stream.nodes().is_subset(&members);
            let drained = registry.drained.first()?;
            view.plan_drain(*drained, false)
                .ok()
                .filter(|_| registry.streams.values().any(is_stranded))
        });
        if self.is_recovered {
            self.plan(env, |_, view| delete_unstarted(view));
        }
        // Only an operator reduces the number of copies, even if a removal has left too few nodes.
        self.plan(env, |_, view| {
            let nodes = view.members().len();
            let stream = view
                .registry()
                .streams
                .values()
                .find(|stream| stream.nodes().len() > nodes)?;
            view.plan_move(
                &stream.name,
                &NodeChoice {
                    nodes: None,
                    copies: None,
                },
            )
            .ok()
        });
        Ok(())
    }

    fn pending(&mut self, env: &mut Env<'_>) -> Option<String> {
        let hosts = env.workload::<Hosts>()?;
        let is_stale = |machine: &usize| {
            hosts
                .view(*machine)
                .is_none_or(|view| view.registry().streams != self.registry.streams)
        };
        if let Some(machine) = (0..env.machines.len())
            .filter(|machine| env.takes_part(env.node_on(*machine)))
            .find(is_stale)
        {
            return Some(format!("host {} has an old registry", machine + 1));
        }
        let cluster = BTreeSet::from_iter(
            env.oracles
                .members
                .last()
                .iter()
                .map(|member| configured(member.id)),
        );
        self.requests.pending(
            &self.registry,
            &Vec::from_iter(env.other_streams()),
            &cluster,
        )
    }
}

impl StreamOperator {
    pub(super) fn new(seed: u64, registry: Registry) -> StreamOperator {
        let founders = registry
            .streams
            .iter()
            .map(|(id, stream)| (*id, stream.founders.clone()));
        StreamOperator {
            founders: founders.collect(),
            is_lost: !registry.streams.is_empty(),
            registry,
            is_recovered: false,
            requests: StreamRequests::default(),
            rng: Rng::new(seed, "stream operator", 0),
        }
    }

    /// Returns the initial members of a stream, even if it has been deleted.
    pub(super) fn founders(&self, id: StreamId) -> &Addresses {
        &self.founders[&id]
    }

    pub(super) fn has_founded_all(&self) -> bool {
        self.registry
            .streams
            .values()
            .all(|stream| stream.is_founded)
    }

    /// Tells the engine what the registry says of each stream.
    pub(super) fn update_streams(&mut self, env: &mut Env<'_>) -> Verdict {
        for id in Vec::from_iter(env.other_streams().map(|stream| stream.facts.id)) {
            let is_in_place = self.registry.streams.get(&id).map(Stream::is_in_place);
            env.in_stream(id, move |env| {
                env.stream.is_deleted = is_in_place.is_none();
                env.stream.is_changing_members = is_in_place != Some(true);
                Ok(())
            });
        }
        Ok(())
    }

    pub(super) fn change(&mut self, env: &mut Env<'_>, change: StreamFault) {
        let count = env.machines.len() as u64;
        let on = |copies: u64, first: u64| {
            let ring = (1..=count)
                .cycle()
                .skip((first.saturating_sub(1) % count) as usize);
            let nodes = Vec::from_iter(ring.take(copies.min(count) as usize).map(NodeId));
            NodeChoice {
                copies: (first == 0).then_some(nodes.len()),
                nodes: (first > 0).then_some(nodes),
            }
        };
        self.plan(env, |env, view| match change {
            StreamFault::Create {
                name,
                copies,
                first,
            } => view
                .plan_create(new_stream(env, name), &on(copies, first))
                .ok(),
            StreamFault::Move {
                name,
                copies,
                first,
            } => view.plan_move(&name.to_string(), &on(copies, first)).ok(),
            StreamFault::Delete(name) => view
                .plan_change(&name.to_string(), StreamChange::Delete)
                .ok(),
            StreamFault::Quota(name) => view.plan_change(&name.to_string(), quota(Some(1))).ok(),
            StreamFault::Drain(target) => view.plan_drain(node_id(env.resolve(target)), true).ok(),
            StreamFault::Partition
            | StreamFault::LoseCopy(_)
            | StreamFault::CorruptCopy(_)
            | StreamFault::LoseMachines { .. } => None,
        });
    }

    /// Plans a change on a random node's view, and requests it there.
    fn plan(
        &mut self,
        env: &mut Env<'_>,
        plan: impl FnOnce(&Env<'_>, &kingbus_host::View) -> Option<RegistryChange>,
    ) {
        let machine = self.rng.below(env.machines.len() as u64) as usize;
        let view = env
            .workload::<Hosts>()
            .filter(|hosts| !self.is_lost || hosts.has_registry(machine))
            .and_then(|hosts| hosts.view(machine));
        let Some(change) = view.and_then(|view| plan(env, view)) else {
            return;
        };
        let number = self.requests.sent(change.clone());
        let request = |token| AdminInput::ChangeRegistry {
            token,
            change: Box::new(change),
        };
        env.request(
            env.node_on(machine),
            0,
            request,
            move |this: &mut Self, env, reply| {
                let done = refusal(&reply).is_none();
                env.note(Note::Operator {
                    node: node_id(machine).0,
                    done,
                });
                this.requests.answered(number, done);
                Ok(())
            },
        );
    }
}

pub(super) fn new_stream(env: &Env<'_>, name: Name) -> Stream {
    let mut source = Box::new(server("1".to_owned(), env.settings));
    // Two streams must not have the same source.
    source.port += 1 + name as u16;
    Stream {
        name: name.to_string(),
        source: has_initial_source(env).then_some(source),
        ..Stream::default()
    }
}

/// Deletes a stream that had not started yet when most of its nodes were lost, as the manual says.
fn delete_unstarted(view: &kingbus_host::View) -> Option<RegistryChange> {
    let members = BTreeSet::from_iter(view.members().keys().copied().map(configured));
    let stream = view.registry().streams.values().find(|stream| {
        stream.is_new() && 2 * (&stream.nodes() & &members).len() <= stream.nodes().len()
    })?;
    view.plan_change(&stream.name, StreamChange::Delete).ok()
}

fn quota(bytes: Option<u64>) -> StreamChange {
    StreamChange::Set {
        port: None,
        quota_bytes: Some(bytes),
    }
}
