//! The discrete-event simulation: an event heap, the nodes and models that exchange the events, and
//! the oracles that check them.

mod admin;
mod archive;
mod archive_readers;
mod archive_requests;
mod archiver;
mod armed_cuts;
mod consumer;
mod corruption;
mod dba;
mod dump_modes;
mod effects;
mod event;
mod event_queue;
mod faults;
mod hardware;
mod host;
mod idle;
mod late_inputs;
mod leadership_transfer;
mod lease;
mod maintenance;
mod members;
mod misbehavior;
mod operator;
mod peers;
mod proposals;
mod purge;
mod recorded;
mod recover;
mod rejoin;
mod replicas;
mod retention;
mod source_wire;
mod sources;
mod start;
mod startup_corruption;
mod timeline;
mod upgrades;
mod upstream;
mod wipe;

use kingbus_base::types::{Index, NodeId, TICK_MS};
use kingbus_node::io::{AdminInput, DiskInput, Effect, Input, PeerInput};

use self::admin::Admin;
use self::archive_requests::ArchiveState;
use self::armed_cuts::ArmedCuts;
use self::consumer::Consumer;
use self::dba::Dba;
use self::event::Event;
use self::event_queue::EventQueue;
use self::host::Host;
use self::late_inputs::LateInputs;
use self::lease::Leases;
use self::members::ReconfigurationState;
use self::misbehavior::SourceFaults;
use self::operator::OperatorState;
use self::peers::announced_commit;
use self::recorded::Recorded;
use self::timeline::Timeline;
use crate::engine::probe::Probes;
use crate::engine::trace::{Note, Trace};
use crate::models::bugs::ModelBug;
use crate::models::network::Network;
use crate::models::operator::{PendingMemberChanges, SourceSetup};
use crate::models::replica::Replica;
use crate::models::source::Sources;
use crate::oracles::{
    Oracles, PurgeRequests, QuorumAvailability, SlowCommits, Steady, Violation, memory_is_bounded,
};
use crate::rng::Rng;
use crate::schedule::{CLUSTER, Schedule, Settings};

const TICK_US: u64 = TICK_MS * 1_000;
const WATCH_US: u64 = 250_000;

/// A node's queue bounds are checked once per this many events.
const BOUNDS_STEPS: u64 = 16;

/// The complete state of a run.
pub struct World {
    schedule: Schedule,
    plant: Option<ModelBug>,
    now_us: u64,
    queue: EventQueue,
    hosts: Vec<Host>,
    network: Network,
    sources: Sources,
    source_faults: SourceFaults,
    leases: Leases,
    commits: Rng,
    replicas: Vec<Replica>,
    consumer: Consumer,
    dba: Dba,
    admin: Admin,
    archive: ArchiveState,
    purge_requests: PurgeRequests,
    late_inputs: LateInputs,
    /// Recordings of the nodes' inputs, if enabled.
    recorded: Option<Recorded>,
    source_setup: SourceSetup,
    operator: OperatorState,
    member_changes: PendingMemberChanges,
    reconfiguration: ReconfigurationState,
    cuts: ArmedCuts,
    oracles: Oracles,
    timeline: Timeline,
    calm: QuorumAvailability,
    steady: Steady,
    slow_commits: SlowCommits,
    rest: Option<idle::IdlePhase>,
    /// The number of events processed.
    pub steps: u64,
    /// The zero-based index of the node that is being stepped or polled. After a panic it
    /// identifies the node that panicked.
    pub acting: Option<usize>,
    /// The event log.
    pub trace: Trace,
    /// Hit counts of rare situations.
    pub probes: Probes,
}

/// The state of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The run continues.
    Going,
    /// The cluster has converged.
    Complete,
    /// The cluster did not converge in time after healing.
    TooLate,
}

impl World {
    /// Creates the initial state for a schedule.
    pub fn new(schedule: Schedule, plant: Option<ModelBug>, trace: Trace) -> World {
        let (seed, nodes) = (schedule.seed, schedule.numbers());
        let world = &schedule.settings;
        let sources = Sources::new(seed, world);
        let replicas =
            (1..=world.replicas).map(|n| Replica::new(seed, n, world, sources.primary()));
        let replicas: Vec<Replica> = replicas.collect();
        let oracles = Oracles::new(nodes as usize, schedule.members());
        let mut world = World {
            now_us: 0,
            queue: EventQueue::with_faults(schedule.faults.iter().map(|fault| fault.at_ms * 1_000)),
            hosts: (1..=nodes)
                .map(|number| Host {
                    is_absent: number > schedule.nodes,
                    ..Host::new(seed, number, world)
                })
                .collect(),
            network: Network::new(seed),
            commits: Rng::new(seed, "commits", 0),
            sources,
            source_faults: SourceFaults::default(),
            leases: Leases::default(),
            replicas,
            recorded: None,
            consumer: Consumer::new(seed),
            source_setup: SourceSetup::default(),
            operator: OperatorState::default(),
            member_changes: PendingMemberChanges::default(),
            reconfiguration: ReconfigurationState::default(),
            cuts: ArmedCuts::default(),
            oracles,
            timeline: Timeline::default(),
            calm: QuorumAvailability::default(),
            steady: Steady::new(world.steady > 0 && world.link_kib_s == 0),
            slow_commits: SlowCommits::new(world.steady * world.link_kib_s),
            dba: Dba::new(seed),
            admin: Admin::new(seed),
            archive: ArchiveState::new(seed),
            purge_requests: PurgeRequests::default(),
            late_inputs: LateInputs::default(),
            rest: None,
            steps: 0,
            acting: None,
            trace,
            probes: Probes::default(),
            plant,
            schedule,
        };
        world.begin();
        world
    }

    fn begin(&mut self) {
        for node in 0..self.hosts.len() {
            self.after(node as u64 * 700, Event::Start { node });
        }
        for replica in 0..self.replicas.len() {
            self.after(100_000, Event::ReplicaConnect { replica });
        }
        self.after(50_000, Event::Operator);
        self.after(WATCH_US, Event::Watch);
        self.after(300_000, Event::Commit);

        self.after(self.schedule.settings.faults_ms * 1_000, Event::Heal);
    }

    /// Schedules an event `us` microseconds from now.
    fn after(&mut self, us: u64, event: Event) {
        self.at(self.now_us + us, event);
    }

    fn at(&mut self, at_us: u64, event: Event) {
        self.queue.push(at_us, event);
    }

    fn note(&mut self, note: Note) {
        self.steady.note(self.now_us, &note);
        self.slow_commits.note(self.now_us, &note);
        self.trace.note(self.now_us, note);
    }

    /// Processes the next event.
    pub fn step(&mut self) -> Result<Progress, Violation> {
        let (at_us, event) = self.queue.pop().expect("watching never ends");
        self.now_us = at_us;
        self.steps += 1;
        let host = event.node().map(|node| &mut self.hosts[node]);
        if let Some(host) = host.filter(|host| host.paused > 0 && host.node.is_some()) {
            host.parked.push_back(event);
            return Ok(Progress::Going);
        }
        self.take(event)?;
        Ok(match self.timeline.healed_us() {
            _ if self.timeline.has_converged() => Progress::Complete,
            Some(at_us) if self.is_late(at_us) => Progress::TooLate,
            Some(_) | None => Progress::Going,
        })
    }

    /// Whether the convergence deadline has passed. With a rate limit, a backlog may take any
    /// amount of time as long as it shrinks.
    fn is_late(&self, healed_us: u64) -> bool {
        let settings = &self.schedule.settings;
        let is_over = |since_us: u64| since_us + settings.heal_ms_max * 1_000 < self.now_us;
        let is_limited = || {
            let may_have_backlog = settings.faults_ms > settings.heal_ms_max;
            may_have_backlog
                || settings.link_kib_s > 0
                || settings.learner_kib_s < Settings::default().learner_kib_s
        };
        is_over(healed_us)
            && self.rest.is_none()
            && (is_over(self.timeline.advanced_us()) || !is_limited())
    }

    fn take(&mut self, event: Event) -> Result<(), Violation> {
        match event {
            Event::Tick { node, life } => self.tick(node, life),
            Event::Frame {
                from,
                to,
                frame,
                connection,
                copy,
            } => self.frame(from, to, frame, connection, copy),
            Event::Unreachable { node, life, peer } => {
                let peer = NodeId(peer as u64 + 1);
                self.input(node, life, Input::Peer(PeerInput::Unreachable(peer)))
            }
            Event::Synced { node, life } => self.synced(node, life),
            Event::Answer {
                node,
                life,
                question,
            } => self.answer(node, life, question),
            Event::BodyUnreadable {
                node,
                life,
                span,
                text,
            } => self.body_unreadable(node, life, span, text),
            Event::Done { node, life, done } => self.job_done(node, life, *done),
            Event::Restart { node, life } => self.restart(node, life),
            Event::Crash { node, life, fault } => self.crash_planned(node, life, fault),
            Event::Start { node } => self.start(node),
            Event::SourceLogin { node, life, epoch } => self.source_login(node, life, epoch),
            Event::SourceLook {
                node,
                life,
                epoch,
                source,
            } => self.source_look(node, life, epoch, source),
            Event::SourceRead { node, life, epoch } => self.source_read(node, life, epoch),
            Event::SourceAck {
                over: Some(link), ..
            } if self.is_broken(link) => {
                self.probes.hit("acknowledgement_never_arrived");
                Ok(())
            }
            Event::SourceAck {
                history,
                before,
                by_itself,
                ..
            } => self.source_acknowledged(history, before, by_itself),
            Event::SourceRefuses {
                node,
                life,
                epoch,
                error,
            } => self.source_failed(node, life, epoch, error.into()),
            Event::SourceLost { node, life, epoch } => {
                self.source_failed(node, life, epoch, "the connection is lost".into())
            }
            Event::Archiver { node, life, task } => self.archiver_step(node, life, task),
            Event::Commit => self.commit(),
            Event::Input { node, life, input } => self.input(node, life, *input),
            Event::Late { node, life, input } => self.late(node, life, &input),
            Event::SourceUp => self.source_up(),
            Event::Lease { node, life, epoch } => self.renew_lease(node, life, epoch),
            Event::Rival => self.rival_asks(),
            Event::ReplicaConnect { replica } => self.replica_connect(replica),
            Event::ReplicaDump { replica, conn } => self.replica_dump(replica, conn),
            Event::ReplicaBytes {
                replica,
                conn,
                bytes,
            } => self.replica_bytes(replica, conn, bytes),
            Event::ReplicaEnd { replica, conn, why } => self.replica_end(replica, conn, why),
            Event::Drained {
                node,
                life,
                id,
                bytes,
            } => self.drained(node, life, id, bytes),
            Event::ReplicaGone { node, life, id } => self.replica_gone(node, life, id),
            Event::Operator => self.operate(),
            Event::MemberChangeAttempt => self.try_member_change(),
            Event::Watch => self.watch(),
            Event::Fault(number) => self.fault(number),
            Event::FaultOver { fault, node, peer } => self.fault_over(fault, node, peer),
            Event::Heal => self.heal(),
        }
    }

    fn tick(&mut self, node: usize, life: u64) -> Result<(), Violation> {
        let host = &self.hosts[node];
        if host.is(life) {
            let stopped = host.stopped > 0;
            self.after(host.tick_us, Event::Tick { node, life });
            if stopped {
                return Ok(());
            }
        }
        self.tick_and_check_health(node, life)?;
        self.report_links(node, life)
    }

    fn synced(&mut self, node: usize, life: u64) -> Result<(), Violation> {
        let host = &mut self.hosts[node];
        if !host.is(life) || host.disk.stuck > 0 {
            return Ok(());
        }
        let Some(seq) = host.disk.end_sync() else {
            return Ok(());
        };
        let struck = host.disk.segments.struck.take();
        self.probes.hit_if(struck == Some(false), "write_lost");
        self.probes
            .hit_if(struck == Some(true), "write_misdirected");
        let host = &mut self.hosts[node];
        if !host.disk.lies {
            self.oracles.logs.synced(node, seq);
        }
        self.note(Note::Synced {
            node: node as u64 + 1,
            seq,
        });
        self.input(node, life, Input::Disk(DiskInput::Written { seq }))?;
        self.begin_sync(node);
        Ok(())
    }

    fn begin_sync(&mut self, node: usize) {
        let host = &mut self.hosts[node];
        let life = host.life;
        if let Some(us) = host.disk.begin_sync(&self.schedule.settings) {
            host.syncing_us = self.now_us;
            self.after(us, Event::Synced { node, life });
        }
    }

    /// Feeds an input to a node and executes the resulting effects.
    fn input(&mut self, node: usize, life: u64, input: Input) -> Result<(), Violation> {
        if !self.hosts[node].is(life) {
            return Ok(());
        }
        self.oracles.members.step(node);
        self.observe(node, &input);
        let ticks = matches!(input, Input::Tick);
        let running = self.hosts[node].node.as_mut().expect("it runs");
        let (told, before) = (announced_commit(&input), running.commit());
        self.acting = Some(node);
        running.step(input);
        self.acting = None;
        let commit = running.commit();
        let found = told.is_some_and(|told| before.max(told) < commit);
        self.probes.hit_if(found, "follower_found_a_commit");
        self.oracles.knows_committed(node, commit);
        if self.steps.is_multiple_of(BOUNDS_STEPS) {
            memory_is_bounded(node, &running.bounds())?;
        }
        self.drain(node, life)?;
        self.hosts[node].confirmed_us.take_if(|_| ticks);
        Ok(())
    }

    /// Records what the oracles need to know about an input.
    fn observe(&mut self, node: usize, input: &Input) {
        if let Some(recorded) = &mut self.recorded {
            recorded.input(node, input);
        }
        let host = &mut self.hosts[node];
        match input {
            Input::Tick => {
                host.process.ticks += 1;
                if let Some((_, ticks)) = &mut host.maintenance.heartbeat {
                    *ticks += 1;
                }
                host.paced.tick(self.schedule.settings.learner_kib_s << 10);
            }
            Input::Peer(_) if peers::confirms_leadership(input) => {
                host.confirmed_us.get_or_insert(self.now_us);
            }
            Input::Disk(DiskInput::Full(is)) => host.process.is_full = *is,
            Input::Source(input) => self.keep_for_later(node, input),
            Input::Admin(AdminInput::Archive { error }) => {
                host.process.is_unarchived = error.is_some();
            }
            Input::Admin(AdminInput::ArchiveVerified { .. }) => {
                host.process.archiver.verified_at = Index(self.oracles.state.next(node).0 - 1);
            }
            Input::Admin(request) => {
                let applied = Index(self.oracles.state.next(node).0 - 1);
                host.process
                    .requests
                    .asked(request, host.process.ticks, applied);
                self.purge_requests.asked(request);
            }
            _ => {}
        }
    }

    fn drain(&mut self, node: usize, life: u64) -> Result<(), Violation> {
        while self.hosts[node].is(life) {
            self.acting = Some(node);
            let next = self.hosts[node].node.as_mut().and_then(|node| node.poll());
            self.acting = None;
            let Some(effect) = next else {
                self.record_state(node);
                break;
            };
            if let Some(recorded) = &mut self.recorded {
                recorded.effect(node, &effect);
            }
            // An event changes nothing outside the process, so it is not a distinct crash point.
            if let Some((left, fault)) = &mut self.hosts[node].effects_left
                && !matches!(effect, Effect::Event(_))
            {
                if *left == 0 {
                    let fault = *fault;
                    self.probes.hit("crash_between_effects");
                    return self.crash_planned(node, life, fault);
                }
                *left -= 1;
            }
            self.effect(node, life, effect)?;
        }
        Ok(())
    }
}
