//! Creates one stream and its copies, injects its own faults, and checks that the other streams' faults
//! do not reach it.

use kingbus_base::types::StreamId;
use kingbus_log::members::{Member, Members};
use kingbus_log::state::streams::Addresses;
use kingbus_node::io::{AdminInput, DiskInput, Effect, Event, Input};

use super::faults::StreamFault;
use super::hosts::Hosts;
use super::operator::StreamOperator;
use super::recovery::lose_machines;
use crate::engine::shell::clock::catch_up;
use crate::engine::shell::process;
use crate::engine::{Env, SimulatedNode, SimulatedStream, Workload, may_lose_data};
use crate::oracles::Verdict;
use crate::oracles::streams::streams_are_isolated::Isolation;
use crate::schedule::{Fault, Settings, What};

pub(super) struct Copies {
    /// `None` once the stream has a fault or a change of its own.
    isolation: Option<Isolation>,
}

pub(super) fn create_stream(env: &mut Env<'_>, id: StreamId, founders: &Addresses) {
    let settings = Settings {
        begin_after: 0,
        begin_now: 0,
        near: 0,
        rejoins: 0,
        steady: 0,
        stops_nodes: 0,
        ..env.schedule.settings.clone()
    };
    let stream = SimulatedStream::new(id, env.seed ^ id.0 << 48, settings, voters(founders));
    env.new_streams.push(stream);
    env.in_stream(id, |env| {
        crate::workloads::start_all(env);
        Ok(())
    });
    env.in_stream(StreamId::DEFAULT, |env| {
        env.call(StreamOperator::update_streams)
    });
}

pub(super) fn open_copy(env: &mut Env<'_>, node: usize, founders: &Addresses) -> Verdict {
    if env.nodes[node].life == 0 {
        env.nodes[node] = SimulatedNode::new(env.seed, node);
    }
    let member = &mut env.nodes[node];
    member.is_absent = false;
    member.founders = voters(founders);
    member.disk.healed = env.timeline.is_healed();
    env.probes.hit("copy_opened");
    process::start(env, node)
}

fn voters(addresses: &Addresses) -> Members {
    Members::new(
        addresses
            .iter()
            .map(|(id, address)| Member::voter(*id, address.clone()))
            .collect(),
    )
}

impl Copies {
    pub(super) fn new(env: &Env<'_>) -> Copies {
        let usual = Settings::default();
        let timing = |settings: &Settings| {
            [
                settings.delay_us_min,
                settings.delay_us_max,
                settings.sync_us_max,
                settings.read_us_max,
                settings.loss_ppm,
                settings.slow_ppm,
                settings.tail_ppm,
                settings.link_kib_s,
                settings.stale_us_max,
                settings.admin,
            ]
        };
        let is_checked = env.stream.id != StreamId::DEFAULT
            && env.servers.hosts.is_empty()
            && timing(env.settings) == timing(&usual);
        Copies {
            isolation: is_checked.then(|| Isolation::new(env.now_us)),
        }
    }

    pub(super) fn disturb(&mut self, _: &mut Env<'_>) -> Verdict {
        self.isolation = None;
        Ok(())
    }
}

impl Workload for Copies {
    fn admits(&self, env: &Env<'_>, what: &What) -> bool {
        let Some(StreamFault::LoseCopy(target) | StreamFault::CorruptCopy(target)) =
            what.downcast()
        else {
            return true;
        };
        let node = env.resolve(target);
        let is_node_leaving = env.other_streams().any(|other| {
            other.facts.id == StreamId::DEFAULT
                && (other.facts.is_changing_members
                    || other.oracles.members.last().iter().count() < env.machines.len())
        });
        let is_settled =
            !is_node_leaving && env.oracles.members.have_begun() && !env.stream.is_changing_members;
        env.stream.id != StreamId::DEFAULT
            && is_settled
            && env.is_awake(node)
            && may_lose_data(env.nodes, env.oracles, node)
    }

    fn strike(&mut self, env: &mut Env<'_>, fault: &Fault) -> Verdict {
        self.isolation = None;
        match fault.what.downcast() {
            Some(StreamFault::Partition) => {
                env.stream.partitions += 1;
                env.when_over(fault, |_: &mut Self, env| {
                    env.stream.partitions -= 1;
                    Ok(())
                });
            }
            Some(StreamFault::LoseCopy(target)) => {
                let node = env.resolve(target);
                let fault = fault.clone();
                env.probes.hit("copy_lost");
                env.defer(move |env| {
                    process::crash(env, node, &fault)?;
                    process::erase(env, node)
                });
            }
            Some(StreamFault::CorruptCopy(target)) => {
                let node = env.resolve(target);
                env.probes.hit("copy_corrupted");
                env.defer(move |env| {
                    catch_up(env, env.process(node))?;
                    env.nodes[node].corrupt = env.nodes[node].is_running();
                    Ok(())
                });
                env.tell(
                    node,
                    Input::Disk(DiskInput::Corrupt {
                        text: "injected".to_owned(),
                    }),
                );
            }
            Some(StreamFault::LoseMachines { count, first }) => env
                .in_stream(StreamId::DEFAULT, move |env| {
                    lose_machines(env, count, first)
                }),
            Some(change) => env.in_stream(StreamId::DEFAULT, move |env| {
                env.call(|operator: &mut StreamOperator, env| {
                    operator.change(env, change);
                    Ok(())
                })
            }),
            None => {}
        }
        Ok(())
    }

    fn on_stop(&mut self, _: &mut Env<'_>, _: usize) {
        self.isolation = None;
    }

    fn on_input(&mut self, _: &mut Env<'_>, _: usize, input: &Input) {
        if let (Some(isolation), Input::Admin(AdminInput::OfferLeadership(to))) =
            (&mut self.isolation, input)
        {
            isolation.offered(*to);
        }
    }

    fn on_effect(&mut self, env: &mut Env<'_>, node: usize, effect: &Effect) -> Verdict {
        if let Effect::Members(_) | Effect::Event(Event::RoleChanged { .. }) = effect {
            let machine = env.machine_of(node);
            env.in_stream(StreamId::DEFAULT, move |env| {
                env.call(|hosts: &mut Hosts, _| {
                    hosts.wake(machine);
                    Ok(())
                })
            });
        }
        Ok(())
    }

    fn after_poll(&mut self, env: &mut Env<'_>) -> Verdict {
        let Some(isolation) = self
            .isolation
            .as_mut()
            .filter(|_| !env.timeline.has_shared_fault)
        else {
            return Ok(());
        };
        env.probes
            .hit_if(env.has_active_faults(), "healthy_stream_checked");
        isolation.check(
            env.now_us,
            env.oracles.elections.last(),
            env.sources.primary(),
        )
    }
}
