//! Runs the production [`Lease`] as the shell does, for the nodes and for a rival: another cluster with
//! the same server UUID, of which only the lease is simulated.

use std::collections::BTreeMap;

use kingbus_api::status::Status;
use kingbus_base::types::{Epoch, Index};
use kingbus_node::io::{Effect, Input, SourceEffect, SourceInput};
use kingbus_source::lease::{Claim, Lease, LeaseReport, Permission, Standing, Step};

use super::connection::{Connections, source_number};
use super::ingest::source_latency_us;
use super::servers::source_misbehaves;
use super::spares::{Admission, admit_login};
use crate::engine::{Channel, Env, ProcessId, Workload};
use crate::models::source::{Execution, Locks};
use crate::oracles::{Contest, Verdict};
use crate::schedule::{Fault, Misbehavior, What};

/// How soon a statement that waits notices that its lock is free.
const POLL_US: u64 = 50_000;

/// The locks on the sources, and those who ask for them.
#[derive(Debug, Default)]
pub(super) struct Leases {
    /// The locks by source number.
    locks: BTreeMap<u64, Locks>,
    last_session: u64,
    /// The lease of each node's latest connection.
    nodes: BTreeMap<usize, NodeLease>,
    /// The latest claim of a node, which a copy of the cluster would make too.
    claim: Option<Claim>,
    rival: Option<Rival>,
    contest: Contest,
}

#[derive(Debug)]
struct NodeLease {
    process: ProcessId,
    epoch: Epoch,
    /// When the connection had logged in and began to ask.
    since_us: Option<u64>,
    holder: Holder,
}

#[derive(Debug)]
struct Rival {
    is_stray: bool,
    until_us: u64,
    holder: Holder,
}

#[derive(Debug)]
struct Holder {
    lease: Lease,
    is_established: bool,
    source: u64,
    session: Option<u64>,
    /// When the running statement was sent.
    sent_us: Option<u64>,
    /// Whether the latest statement got a reply.
    is_answered: bool,
}

impl Holder {
    fn new(claim: Claim, source: u64) -> Holder {
        Holder {
            is_established: claim.standing == Standing::Established,
            lease: Lease::new(claim),
            source,
            session: None,
            sent_us: None,
            is_answered: false,
        }
    }

    /// The replication connection's own check of the lock is not played, and is assumed to pass.
    fn may_dump(&self) -> bool {
        *self.lease.permission() != Permission::Pending
    }
}

/// Starts to ask for the lease after a login, and returns whether the connection may continue.
pub(super) fn may_dump(env: &mut Env<'_>, node: usize) -> bool {
    env.after(0, move |leases: &mut Leases, env| {
        if let Some(own) = leases
            .nodes
            .get_mut(&node)
            .filter(|own| own.since_us.is_none())
        {
            own.since_us = Some(env.now_us);
            renew_after(env, node, own.epoch, 1);
        }
        Ok(())
    });
    let own = env
        .workload::<Leases>()
        .and_then(|leases| leases.nodes.get(&node));
    own.is_none_or(|own| own.holder.may_dump())
}

pub(super) fn is_lease_free(env: &Env<'_>, source: u64) -> bool {
    let locks = env
        .workload::<Leases>()
        .and_then(|leases| leases.locks.get(&source));
    locks.is_none_or(|locks| locks.is_lease_free(env.now_us))
}

/// Ends all sessions on a source.
pub(super) fn end_sessions(env: &mut Env<'_>, source: u64) {
    env.after(0, move |leases: &mut Leases, _| {
        leases.locks.remove(&source);
        Ok(())
    });
}

fn renew_after(env: &mut Env<'_>, node: usize, epoch: Epoch, us: u64) {
    env.deliver(
        env.process(node),
        Channel::FromSource,
        us,
        move |leases: &mut Leases, env| leases.renew(env, node, epoch),
    );
}

impl Workload for Leases {
    fn strike(&mut self, env: &mut Env<'_>, fault: &Fault) -> Verdict {
        if let What::Misbehavior(Misbehavior::Rival { is_stray }) = fault.what {
            self.start_rival(env, is_stray, env.now_us + fault.for_ms * 1_000);
        }
        Ok(())
    }

    fn on_effect(&mut self, env: &mut Env<'_>, node: usize, effect: &Effect) -> Verdict {
        match effect {
            Effect::Source(SourceEffect::Connect {
                epoch,
                definition,
                claim,
                ..
            }) => {
                self.release(env, node);
                self.claim = Some(claim.clone());
                let holder = Holder::new(claim.clone(), source_number(definition));
                self.nodes.insert(
                    node,
                    NodeLease {
                        process: env.process(node),
                        epoch: *epoch,
                        since_us: None,
                        holder,
                    },
                );
            }
            Effect::Source(SourceEffect::Disconnect { epoch }) if self.is_current(node, *epoch) => {
                self.release(env, node)
            }
            _ => {}
        }
        Ok(())
    }

    fn on_input(&mut self, env: &mut Env<'_>, node: usize, input: &Input) {
        if matches!(input, Input::Source(SourceInput::Failed { epoch, .. }) if self.is_current(node, *epoch))
        {
            self.release(env, node);
        }
    }

    /// Checks a node whose status says that it has applied the decision to stand down.
    fn on_status(&mut self, env: &mut Env<'_>, node: usize, status: &Status) -> Verdict {
        let settings = env.oracles.commands.behind(Index(status.applied));
        if !settings.has_stood_down {
            return Ok(());
        }
        env.probes.hit("stood_down_for_a_rival");
        self.contest.stood_down(node, status.serving)
    }
}

impl Leases {
    fn is_current(&self, node: usize, epoch: Epoch) -> bool {
        self.nodes.get(&node).is_some_and(|own| own.epoch == epoch)
    }

    fn close(&mut self, holder: &Holder) {
        if let Some((locks, session)) = self.locks.get_mut(&holder.source).zip(holder.session) {
            locks.close(session);
        }
    }

    fn is_held_by(&self, holder: &Holder) -> bool {
        let session = self.locks.get(&holder.source).zip(holder.session);
        session.is_some_and(|(locks, session)| locks.has_lease(session))
    }

    /// Drops a node's lease. After a crash or behind a partition, the source keeps it until it expires.
    fn release(&mut self, env: &mut Env<'_>, node: usize) {
        let own = self.nodes.remove(&node);
        if let Some(own) =
            own.filter(|own| env.runs(own.process) && !env.machine(node).source_unreachable)
        {
            self.close(&own.holder);
        }
    }

    fn renew(&mut self, env: &mut Env<'_>, node: usize, epoch: Epoch) -> Verdict {
        if !self.is_current(node, epoch) {
            return Ok(());
        }

        // The shell's timers run on the node's clock.
        if env.machine(node).stopped > 0 {
            renew_after(env, node, epoch, POLL_US);
            return Ok(());
        }
        let is_reachable = !env.machine(node).source_unreachable;
        let mut own = self.nodes.remove(&node).expect("it is current");
        let could_dump = own.holder.may_dump();
        let step = self.ask(env, &mut own.holder, is_reachable);
        let starts = !could_dump && own.holder.may_dump();
        let since_us = own.since_us.expect("it has logged in");
        env.probes.hit_if(step.is_none(), "lease_awaited");
        self.nodes.insert(node, own);
        if let Some(us) = pause_us(env, node, step.as_ref()) {
            renew_after(env, node, epoch, us);
        }
        if let Some(report) = step.and_then(|step| step.report) {
            match report {
                LeaseReport::Rival(_) => self.contest.rival_reported(node, since_us)?,
                LeaseReport::Missing(_) => env.probes.hit("lease_missing"),
                LeaseReport::Held => {}
            }
            let report = SourceInput::Lease { epoch, report };
            env.tell(node, Input::Source(report));
        }
        if starts {
            env.after(0, move |connections: &mut Connections, env| {
                connections.log_in(env, node, epoch)
            });
        }
        Ok(())
    }

    /// Sends or continues a holder's statement. Returns `None` while it waits for a lock.
    fn ask(&mut self, env: &mut Env<'_>, holder: &mut Holder, is_reachable: bool) -> Option<Step> {
        let history = env.sources.of_number(holder.source);
        let is_up = is_reachable && history.is_some_and(|at| env.sources.history(at).up);
        let may_log_in =
            history.is_some_and(|at| matches!(admit_login(env, at), Admission::Admitted));
        let locks = self.locks.entry(holder.source).or_default();
        if is_up && may_log_in && holder.session.is_none() {
            self.last_session += 1;
            locks.open(self.last_session, env.now_us);
            holder.session = Some(self.last_session);
        }
        let sent_us = *holder.sent_us.get_or_insert(env.now_us);
        let execution = match holder.session.filter(|_| is_up) {
            Some(id) => locks.execute(id, &holder.lease.statement(), sent_us, env.now_us),
            None => Execution::Closed,
        };
        holder.is_answered = execution != Execution::Closed;
        let step = match execution {
            Execution::Waiting => return None,
            Execution::Replied(reply) => holder.lease.receive(&reply),
            Execution::Closed => {
                holder.session = None;
                holder.lease.session_failed("the connection is lost")
            }
        };
        holder.sent_us = None;
        Some(step)
    }

    /// Starts a rival, unless there is one.
    fn start_rival(&mut self, env: &mut Env<'_>, is_stray: bool, until_us: u64) {
        let (None, Some(claim)) = (&self.rival, self.claim.clone()) else {
            return;
        };
        let claim = Claim {
            standing: if is_stray {
                Standing::Stray
            } else {
                Standing::Established
            },
            succeeds_holder: false,
            ..claim
        };
        let holder = Holder::new(claim, env.sources.primary().number);
        self.rival = Some(Rival {
            is_stray,
            until_us,
            holder,
        });
        env.after(1, Leases::rival_asks);
    }

    fn rival_asks(&mut self, env: &mut Env<'_>) -> Verdict {
        let mut rival = self.rival.take().expect("it scheduled the event");
        let could_dump = rival.holder.may_dump();
        // A cluster asks for the lease only after a login.
        let source = env.sources.primary();
        let is_left = rival.holder.source != source.number || !source.up;
        let is_refused = !could_dump && source_misbehaves(env, Misbehavior::RefuseLogins);
        if is_left || is_refused || env.now_us >= rival.until_us || env.timeline.is_healed() {
            self.close(&rival.holder);
            return self.contest.both_replicate(env.now_us, None);
        }
        let step = self.ask(env, &mut rival.holder, true);
        let report = step.as_ref().and_then(|step| step.report.as_ref());
        if let Some(LeaseReport::Rival(_)) = report {
            env.probes.hit("rival_stood_down");
            self.close(&rival.holder);
            return self.contest.both_replicate(env.now_us, None);
        }
        let mut claims = self.nodes.values();
        let must_yield = rival.is_stray && claims.all(|own| own.holder.is_established);
        if self.is_held_by(&rival.holder) && !must_yield {
            self.contest.rival_holds(env.now_us);
        }
        let dumps = rival.holder.may_dump();
        let beside = self
            .replicating_beside(env, &rival.holder)
            .filter(|_| dumps);
        self.contest.both_replicate(env.now_us, beside)?;
        if dumps && !could_dump {
            env.probes.hit("rival_took_the_source");
        }
        if let Some(us) = pause_us(env, 0, step.as_ref()) {
            self.rival = Some(rival);
            env.after(us, Leases::rival_asks);
        }
        Ok(())
    }

    /// Returns the connection that replicates from the rival's source, unless the lease is out of
    /// either's reach.
    fn replicating_beside(&self, env: &Env<'_>, rival: &Holder) -> Option<(usize, u64)> {
        let mut all = self.nodes.iter();
        let (node, own) = all.find(|(node, own)| {
            let holder = &own.holder;
            env.runs(own.process)
                && env.machine(**node).is_prompt()
                && holder.source == rival.source
                && holder.may_dump()
                && holder.is_answered
                && rival.is_answered
        })?;
        Some((*node, own.epoch.0))
    }
}

fn pause_us(env: &mut Env<'_>, node: usize, step: Option<&Step>) -> Option<u64> {
    match step {
        Some(step) => Some(step.pause_ms? * 1_000 + 2 * source_latency_us(env, node)),
        None => Some(POLL_US),
    }
}
