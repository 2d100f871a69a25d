//! Plays the shell's part for each machine's [`Host`]: keeps its directories, and executes its actions.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_base::types::{NodeId, StreamId};
use kingbus_host::recovery::{Outcome, RecoveryPlan};
use kingbus_host::{Action, CopyId, CopyState, Host, Observation, ROUND_MS, Report, Saved};
use kingbus_log::members::configured;
use kingbus_node::io::{AdminEffect, AdminInput, DiskInput, Effect, Event, Input};

use super::copies::{create_stream, open_copy};
use super::operator::StreamOperator;
use super::recovery::recover_copy;
use super::{BUSY_MS_MAX, OPEN_FAULT_PPM, ZONES, simulated};
use crate::engine::shell::process;
use crate::engine::trace::Note;
use crate::engine::{Channel, Env, Workload, node_id, node_index};
use crate::models::network::Delivery;
use crate::oracles::Verdict;
use crate::oracles::streams::copies_are_kept::Directories;
use crate::oracles::streams::the_registry_is_true::{check_action, check_file};
use crate::rng::Rng;
use crate::schedule::{Fault, Hardware, What};

pub(super) struct Hosts {
    /// By machine.
    processes: BTreeMap<usize, HostProcess>,
    registry_files: BTreeMap<usize, Vec<u8>>,
    names: BTreeMap<StreamId, String>,
    directories: Directories,
    rng: Rng,
}

struct HostProcess {
    host: Host,
    reports: BTreeMap<NodeId, Report>,
    busy: BTreeSet<CopyId>,
    /// The copies that cannot be opened until the faults end.
    failed: BTreeSet<CopyId>,
    /// When the next round is due, by the process's clock.
    due_ms: u64,
    is_saving: bool,
}

impl Workload for Hosts {
    /// A wipe takes the registry file and all copies with it.
    fn strike(&mut self, env: &mut Env<'_>, fault: &Fault) -> Verdict {
        let What::Hardware(Hardware::Wipe { target }) = fault.what else {
            return Ok(());
        };
        let machine = env.machine_of(env.resolve(target));
        self.registry_files.remove(&machine);
        for copy in self.copies(env, machine).into_keys() {
            env.in_stream(copy.stream, move |env| {
                process::erase(env, node_index(copy.member))
            });
        }
        Ok(())
    }

    fn on_start(&mut self, env: &mut Env<'_>, node: usize) -> Verdict {
        let machine = env.machine_of(node);
        let host = Host::new(node_id(node), self.saved(machine));
        self.processes.insert(
            machine,
            HostProcess {
                host,
                reports: BTreeMap::new(),
                busy: BTreeSet::new(),
                failed: BTreeSet::new(),
                due_ms: 0,
                is_saving: false,
            },
        );
        poll_after(env, node, 1);
        Ok(())
    }

    fn on_stop(&mut self, env: &mut Env<'_>, node: usize) {
        self.processes.remove(&env.machine_of(node));
    }

    fn on_effect(&mut self, env: &mut Env<'_>, node: usize, effect: &Effect) -> Verdict {
        if let Effect::Event(Event::StreamsChanged) = effect {
            self.wake(env.machine_of(node));
        }
        Ok(())
    }
}

impl Hosts {
    pub(super) fn new(env: &Env<'_>, saved: Option<&Saved>) -> Hosts {
        let files = (0..env.machines.len()).filter_map(|machine| Some((machine, saved?.encode())));
        Hosts {
            processes: BTreeMap::new(),
            registry_files: files.collect(),
            names: BTreeMap::new(),
            directories: Directories::default(),
            rng: Rng::new(env.seed, "hosts", 0),
        }
    }

    /// Reads a machine's registry file.
    pub(super) fn saved(&self, machine: usize) -> Saved {
        let bytes = self.registry_files.get(&machine);
        bytes
            .and_then(|bytes| Saved::decode(bytes))
            .unwrap_or_default()
    }

    pub(super) fn name(&self, id: StreamId) -> String {
        self.names[&id].clone()
    }

    pub(super) fn expect_recovery(&mut self, plan: &RecoveryPlan) {
        for stream in &plan.streams {
            if let Outcome::Recover(member) = stream.outcome {
                self.directories.chosen.insert((stream.id, member));
            }
        }
    }

    pub(super) fn view(&self, machine: usize) -> Option<&kingbus_host::View> {
        Some(self.processes.get(&machine)?.host.view())
    }

    /// Whether a machine has seen that the default stream has a registry. Its admin port waits for that.
    pub(super) fn has_registry(&self, machine: usize) -> bool {
        self.processes.get(&machine).is_some_and(|process| {
            let members = Vec::from_iter(process.host.view().members().keys().copied());
            process.host.has_registry(0, &members)
        })
    }

    /// Makes a machine's next round due.
    pub(super) fn wake(&mut self, machine: usize) {
        if let Some(process) = self.processes.get_mut(&machine) {
            process.due_ms = 0;
        }
    }

    fn process(&mut self, env: &Env<'_>, node: usize) -> &mut HostProcess {
        self.processes
            .get_mut(&env.machine_of(node))
            .expect("it runs")
    }

    fn poll(&mut self, env: &mut Env<'_>, node: usize) -> Verdict {
        poll_after(env, node, ROUND_MS * 100);
        let process = self.process(env, node);
        if process.is_saving || env.clock_ms(node) < process.due_ms {
            return Ok(());
        }
        let status = env.nodes[node]
            .core
            .as_mut()
            .expect("it runs")
            .copy_status();
        if !process.host.is_outdated(&status) {
            return self.round(env, node);
        }
        process.is_saving = true;
        let request = |token| AdminInput::Catalog { token };
        env.query(node, 0, request, move |this: &mut Self, env, reply| {
            let AdminEffect::Catalog { catalog, .. } = reply else {
                unreachable!("{reply:?} is no catalog")
            };
            this.save(
                env,
                node,
                Saved {
                    registry: catalog.registry,
                    members: status.members,
                },
            )
        });
        Ok(())
    }

    fn save(&mut self, env: &mut Env<'_>, node: usize, offered: Saved) -> Verdict {
        let saved = self.process(env, node).host.offer(offered);
        if let Some(saved) = &saved {
            self.registry_files
                .insert(env.machine_of(node), saved.encode());
            check_file(saved, &self.saved(env.machine_of(node)))?;
            env.probes.hit("registry_saved");
        }
        env.deliver(
            env.process(node),
            Channel::Sync,
            env.settings.sync_us_max,
            move |this: &mut Self, env| {
                let process = this.process(env, node);
                process.is_saving = false;
                if let Some(saved) = saved {
                    process.host.adopt(saved);
                }
                this.round(env, node)
            },
        );
        Ok(())
    }

    fn round(&mut self, env: &mut Env<'_>, node: usize) -> Verdict {
        let now = Observation {
            now_ms: env.clock_ms(node),
            default: env.nodes[node].core.as_ref().map(|core| core.copy_status()),
            copies: self.copies(env, env.machine_of(node)),
            zone: env
                .machine_of(node)
                .checked_rem(ZONES.get(env.settings) as usize)
                .map(|zone| zone.to_string()),
            segment_bytes_max: env.settings.segment_bytes >> self.rng.below(2),
            ..Observation::default()
        };
        let process = self.process(env, node);
        process.due_ms = now.now_ms + ROUND_MS;
        let members = Vec::from_iter(
            process
                .host
                .view()
                .members()
                .keys()
                .map(|id| node_index(configured(*id))),
        );
        let outsiders = (0..env.machines.len()).filter(|machine| !members.contains(machine));
        env.machines[env.machine_of(node)].outsiders = outsiders.collect();
        let actions = process
            .host
            .round(&now, std::mem::take(&mut process.reports));
        let registry = process.host.view().registry();
        for action in &actions {
            check_action(action, registry, |id| simulated(env, id))?;
        }
        // Each action is an event, so that the process can crash between any two.
        for (mut us, action) in (1..).zip(actions) {
            let mut channel = Channel::Local;
            if let Action::Open(copy, _)
            | Action::Close(copy)
            | Action::Delete(copy)
            | Action::Recover(copy, _) = &action
            {
                self.directories
                    .check(&action, &now.copies, simulated(env, copy.stream))?;
                env.probes
                    .hit_if(matches!(action, Action::Delete(_)), "copy_deletion_begun");
                self.process(env, node).busy.insert(copy.clone());
                let busy_ms = if env.timeline.is_healed() {
                    BUSY_MS_MAX.default
                } else {
                    BUSY_MS_MAX.get(env.settings)
                };
                us += (busy_ms * 1_000) >> self.rng.below(12);
                channel = Channel::Read;
            }
            env.deliver(
                env.process(node),
                channel,
                us,
                move |this: &mut Self, env| {
                    this.execute(env, node, action);
                    Ok(())
                },
            );
        }
        Ok(())
    }

    /// Returns the directories on a machine.
    fn copies(&self, env: &Env<'_>, machine: usize) -> BTreeMap<CopyId, CopyState> {
        let mut copies = BTreeMap::new();
        for stream in env.other_streams() {
            for (node, member) in stream
                .nodes
                .iter()
                .filter(|(node, member)| env.machine_of(*node) == machine && !member.is_absent)
            {
                let state = match &member.core {
                    Some(core) => CopyState::Running(Box::new(core.copy_status())),

                    None => CopyState::Closed,
                };
                copies.insert(
                    CopyId {
                        stream: stream.facts.id,
                        member: node_id(node),
                        name: self.names[&stream.facts.id].clone(),
                    },
                    state,
                );
            }
        }
        if let Some(process) = self.processes.get(&machine) {
            for (copy, state) in &mut copies {
                if process.failed.contains(copy) {
                    *state = CopyState::Failed("injected".to_owned());
                }
            }
            copies.extend(
                process
                    .busy
                    .iter()
                    .map(|copy| (copy.clone(), CopyState::Busy)),
            );
        }
        copies
    }

    fn fails_to_open(&mut self, env: &Env<'_>, node: usize, copy: &CopyId) -> bool {
        let ppm = OPEN_FAULT_PPM.get(env.settings);
        let breaks = ppm > 0
            && self.copies(env, env.machine_of(node)).contains_key(copy)
            && self.rng.chance(ppm);
        let failed = &mut self.process(env, node).failed;
        if env.timeline.is_healed() {
            failed.remove(copy);
        } else if breaks {
            failed.insert(copy.clone());
        }
        failed.contains(copy)
    }

    fn execute(&mut self, env: &mut Env<'_>, node: usize, action: Action) {
        let machine = env.machine_of(node);
        if !matches!(action, Action::Share(..) | Action::Report(_)) {
            env.note(Note::Text(format!("host {}: {action:?}", machine + 1)));
        }
        if let Action::Open(copy, _)
        | Action::Close(copy)
        | Action::Delete(copy)
        | Action::Recover(copy, _) = &action
        {
            self.process(env, node).busy.remove(copy);
            self.wake(machine);
        }
        match action {
            Action::Open(copy, _) if self.fails_to_open(env, node, &copy) => {}
            Action::Open(copy, founders) => {
                if self.names.insert(copy.stream, copy.name).is_none() {
                    let operator = env.workload::<StreamOperator>().expect("it is enabled");
                    let founders = operator.founders(copy.stream).clone();
                    create_stream(env, copy.stream, &founders);
                }
                env.in_stream(copy.stream, move |env| {
                    open_copy(env, node_index(copy.member), &founders)
                });
            }
            Action::Close(copy) => {
                env.probes.hit("copy_closed");
                env.in_stream(copy.stream, move |env| {
                    process::close(env, node_index(copy.member))
                });
            }
            Action::Delete(copy) => {
                env.probes.hit("copy_deleted");
                env.in_stream(copy.stream, move |env| {
                    process::erase(env, node_index(copy.member))
                });
            }
            Action::Recover(copy, stream) => {
                self.directories.chosen.remove(&(copy.stream, copy.member));
                env.in_stream(copy.stream, move |env| {
                    recover_copy(env, node_index(copy.member), &stream)
                });
            }
            Action::Change(change) => {
                env.probes.hit("registry_change_proposed");
                let request = |token| AdminInput::ChangeRegistry { token, change };
                env.request(node, 0, request, |_: &mut Self, _, _| Ok(()));
            }
            Action::Place(id, placement, source) => {
                env.probes.hit("placement_passed");
                tell_copy(
                    env,
                    id,
                    machine,
                    Input::Admin(AdminInput::Place(placement, source)),
                );
            }
            Action::AdoptVersion(id, version) => {
                let input = Input::Admin(AdminInput::AdoptVersion(version));
                tell_copy(env, id, machine, input);
            }
            Action::OfferLeadership(id, to) => {
                env.probes.hit("leadership_offered");
                tell_copy(
                    env,
                    id,
                    machine,
                    Input::Admin(AdminInput::OfferLeadership(to)),
                );
            }
            Action::Share(StreamId::DEFAULT, _) => {}
            Action::Share(id, share) => tell_copy(
                env,
                id,
                machine,
                Input::Disk(DiskInput::SegmentBytes(share.segment_bytes)),
            ),
            Action::Report(report) => broadcast(env, machine, &report.encode()),
        }
    }
}

fn poll_after(env: &mut Env<'_>, node: usize, us: u64) {
    env.deliver(
        env.process(node),
        Channel::Local,
        us,
        move |hosts: &mut Hosts, env| hosts.poll(env, node),
    );
}

fn tell_copy(env: &mut Env<'_>, stream: StreamId, machine: usize, input: Input) {
    env.in_stream(stream, move |env| {
        env.input(
            env.process(env.node_on(machine)),
            Channel::Request,
            0,
            input,
        );
        Ok(())
    });
}

fn broadcast(env: &mut Env<'_>, from: usize, report: &[u8]) {
    for to in (0..env.machines.len()).filter(|to| *to != from) {
        if env.machines[from].outsiders.contains(&to) {
            continue;
        }
        let Delivery::Arrives(at_us, ..) =
            env.network
                .send_control(env.now_us, (from, to), 0, env.settings)
        else {
            continue;
        };
        let report = Report::decode(report).expect("it is whole");
        let node = env.node_on(to);
        env.deliver(
            env.process(node),
            Channel::Report,
            at_us - env.now_us,
            move |hosts: &mut Hosts, env| {
                hosts
                    .process(env, node)
                    .reports
                    .insert(node_id(from), report);
                Ok(())
            },
        );
    }
}
