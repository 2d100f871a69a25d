//! Runs the production [`Lease`] as the shell does, for the nodes and for a rival: another cluster
//! with the same server UUID, of which only the lease is simulated.

use std::collections::BTreeMap;

use kingbus_api::status::Status;
use kingbus_base::types::{Epoch, Index};
use kingbus_node::io::{Input, SourceInput};
use kingbus_source::lease::{Claim, Lease, LeaseReport, Permission, Standing, Step};

use super::{Event, World};
use crate::models::source::{Execution, Locks};
use crate::oracles::{Contest, Violation};
use crate::schedule::Misbehavior;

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
    life: u64,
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
}

impl Leases {
    /// Ends all sessions on a source.
    pub(super) fn source_stopped(&mut self, source: u64) {
        self.locks.remove(&source);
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
}

impl Holder {
    /// The replication connection's own check of the lock is not played, and is assumed to pass.
    fn may_dump(&self) -> bool {
        *self.lease.permission() != Permission::Pending
    }
}

impl World {
    /// Prepares the lease for a node's new connection.
    pub(super) fn claim_source(&mut self, node: usize, epoch: Epoch, source: u64, claim: Claim) {
        if self.schedule.settings.lease == 0 {
            return;
        }
        self.release_lease(node);
        self.leases.claim = Some(claim.clone());
        let lease = NodeLease {
            life: self.hosts[node].life,
            epoch,
            since_us: None,
            holder: Holder::new(claim, source),
        };
        self.leases.nodes.insert(node, lease);
    }

    /// Starts to ask for the lease after a login, and returns whether the connection may continue.
    pub(super) fn may_dump(&mut self, node: usize) -> bool {
        let Some(own) = self.leases.nodes.get_mut(&node) else {
            return true;
        };
        let (life, epoch, may_dump) = (own.life, own.epoch, own.holder.may_dump());
        if own.since_us.is_none() {
            own.since_us = Some(self.now_us);
            self.after(1, Event::Lease { node, life, epoch });
        }
        may_dump
    }

    /// Drops a node's lease. After a crash or behind a partition, the source keeps it until it expires.
    pub(super) fn release_lease(&mut self, node: usize) {
        let (own, host) = (self.leases.nodes.remove(&node), &self.hosts[node]);
        if let Some(own) = own.filter(|own| host.is(own.life) && !host.source_unreachable) {
            self.leases.close(&own.holder);
        }
    }

    pub(super) fn renew_lease(
        &mut self,
        node: usize,
        life: u64,
        epoch: Epoch,
    ) -> Result<(), Violation> {
        let is_current = |own: &NodeLease| (own.life, own.epoch) == (life, epoch);
        let host = &self.hosts[node];
        if !host.is(life) || !self.leases.nodes.get(&node).is_some_and(is_current) {
            return Ok(());
        }
        let again = Event::Lease { node, life, epoch };
        // The shell's timers run on the node's clock.
        if host.stopped > 0 {
            self.after(POLL_US, again);
            return Ok(());
        }
        let is_reachable = !host.source_unreachable;
        let mut own = self.leases.nodes.remove(&node).expect("it is current");
        let could_dump = own.holder.may_dump();
        let step = self.ask(&mut own.holder, is_reachable);
        let starts = !could_dump && own.holder.may_dump();
        let since_us = own.since_us.expect("it has logged in");
        self.probes.hit_if(step.is_none(), "lease_awaited");
        self.leases.nodes.insert(node, own);
        if let Some(us) = self.pause_us(node, step.as_ref()) {
            self.after(us, again);
        }
        if let Some(report) = step.and_then(|step| step.report) {
            match report {
                LeaseReport::Rival(_) => self.leases.contest.rival_reported(node, since_us)?,
                LeaseReport::Missing(_) => self.probes.hit("lease_missing"),
                LeaseReport::Held => {}
            }
            let report = SourceInput::Lease { epoch, report };
            self.input(node, life, Input::Source(report))?;
        }
        match starts && self.hosts[node].is(life) {
            true => self.source_login(node, life, epoch),
            false => Ok(()),
        }
    }

    fn pause_us(&mut self, node: usize, step: Option<&Step>) -> Option<u64> {
        match step {
            Some(step) => Some(step.pause_ms? * 1_000 + 2 * self.source_latency_us(node)),
            None => Some(POLL_US),
        }
    }

    /// Sends or continues a holder's statement. Returns `None` while it waits for a lock.
    fn ask(&mut self, holder: &mut Holder, is_reachable: bool) -> Option<Step> {
        let history = self.sources.of_number(holder.source);
        let is_up = is_reachable && history.is_some_and(|at| self.sources.history(at).up);
        let may_log_in = !self.source_misbehaves(Misbehavior::RefuseLogins);
        let locks = self.leases.locks.entry(holder.source).or_default();
        if is_up && may_log_in && holder.session.is_none() {
            self.leases.last_session += 1;
            locks.open(self.leases.last_session, self.now_us);
            holder.session = Some(self.leases.last_session);
        }
        let sent_us = *holder.sent_us.get_or_insert(self.now_us);
        let execution = match holder.session.filter(|_| is_up) {
            Some(id) => locks.execute(id, &holder.lease.statement(), sent_us, self.now_us),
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
    pub(super) fn start_rival(&mut self, is_stray: bool, until_us: u64) {
        let (None, Some(claim)) = (&self.leases.rival, self.leases.claim.clone()) else {
            return;
        };
        let claim = Claim {
            standing: match is_stray {
                true => Standing::Stray,
                false => Standing::Established,
            },
            succeeds_holder: false,
            ..claim
        };
        let holder = Holder::new(claim, self.sources.primary().number);
        self.leases.rival = Some(Rival {
            is_stray,
            until_us,
            holder,
        });
        self.after(1, Event::Rival);
    }

    pub(super) fn rival_asks(&mut self) -> Result<(), Violation> {
        let mut rival = self.leases.rival.take().expect("it scheduled the event");
        let could_dump = rival.holder.may_dump();
        // A cluster asks for the lease only after a login.
        let source = self.sources.primary();
        let is_left = rival.holder.source != source.number || !source.up;
        let is_refused = !could_dump && self.source_misbehaves(Misbehavior::RefuseLogins);
        if is_left || is_refused || self.now_us >= rival.until_us || self.timeline.is_healed() {
            self.leases.close(&rival.holder);
            return self.leases.contest.both_replicate(self.now_us, None);
        }
        let step = self.ask(&mut rival.holder, true);
        let report = step.as_ref().and_then(|step| step.report.as_ref());
        if let Some(LeaseReport::Rival(_)) = report {
            self.probes.hit("rival_stood_down");
            self.leases.close(&rival.holder);
            return self.leases.contest.both_replicate(self.now_us, None);
        }
        let mut claims = self.leases.nodes.values();
        let must_yield = rival.is_stray && claims.all(|own| own.holder.is_established);
        if self.leases.is_held_by(&rival.holder) && !must_yield {
            self.leases.contest.rival_holds(self.now_us);
        }
        let dumps = rival.holder.may_dump();
        let beside = self.replicating_beside(&rival.holder).filter(|_| dumps);
        self.leases.contest.both_replicate(self.now_us, beside)?;
        if dumps && !could_dump {
            self.probes.hit("rival_took_the_source");
        }
        if let Some(us) = self.pause_us(0, step.as_ref()) {
            self.leases.rival = Some(rival);
            self.after(us, Event::Rival);
        }
        Ok(())
    }

    /// Returns the connection that replicates from the rival's source, unless the lease is out of
    /// either's reach.
    fn replicating_beside(&self, rival: &Holder) -> Option<(usize, u64)> {
        let mut all = self.leases.nodes.iter();
        let (node, own) = all.find(|(node, own)| {
            let (host, holder) = (&self.hosts[**node], &own.holder);
            host.is(own.life)
                && host.paused + host.stopped == 0
                && holder.source == rival.source
                && holder.may_dump()
                && holder.is_answered
                && rival.is_answered
        })?;
        Some((*node, own.epoch.0))
    }

    /// Checks a node whose status says that it has applied the decision to stand down.
    pub(super) fn check_stand_down(
        &mut self,
        node: usize,
        status: &Status,
    ) -> Result<(), Violation> {
        let settings = self.oracles.commands.behind(Index(status.applied));
        if !settings.has_stood_down {
            return Ok(());
        }
        self.probes.hit("stood_down_for_a_rival");
        self.leases.contest.stood_down(node, status.serving)
    }
}
