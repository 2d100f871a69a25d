//! Gets the leader into a source that admits no new connection.
//!
//! While no leader acknowledges, waiting commits can fill `max_connections`, or hold a lock that every
//! login needs. They then wait for kingbus, and kingbus for them.
//!
//! ```text
//! the login is refused or hangs ── a spare answers a check ── the dump starts on that spare
//!                               └─ another voter's spare does ── leadership moves there
//! ```
//!
//! A new login always comes first, because only that follows an address that has moved. A spare is used
//! only once it has answered, so none is wasted on a source that is frozen or cut off.

use kingbus_api::facts::SourceFacts;
use kingbus_base::types::{NodeId, Tick};
use kingbus_binlog::Flavor;
use kingbus_source::Failure;
use kingbus_source::spare::{Gtids, Lockout};
use serde::Serialize;

use super::{Ingest, IngestHandler, State};
use crate::io::{SpareId, SpareReport, Takeover};
use crate::peers::control_message::ControlMessage;
use crate::state::NodeState;

/// The spares are looked after at this interval.
const SPARE_TICKS: u64 = 10;

/// An attempt that takes this long is presumed to hang.
const ATTEMPT_MS_MAX: u64 = 1_000;

/// The leader tries its own spares for this long before it turns to another voter's.
const OWN_SPARES_MS: u64 = 3_000;

/// An older health report does not show that the leader is streaming.
const REPORT_AGE_MS_MAX: u64 = 2_000;

/// The leader's attempts to connect to the source.
#[derive(Debug, Default, Serialize)]
pub(super) struct Attempts {
    /// When the latest one started.
    started_at: Tick,
    /// The spare that it uses.
    takeover: Option<Takeover>,
    /// Whether it was given up because the spare could not read the source's GTIDs.
    is_query_hung: bool,
    /// Whether the last one that failed was turned away, other than for its account or settings.
    was_turned_away: bool,
    /// The reason, if the source showed one.
    lockout: Option<Lockout>,
}

impl Attempts {
    pub(super) fn failed(&mut self, failure: &Failure) {
        self.was_turned_away = failure.lockout.is_some() || !failure.answered;
        self.lockout = failure.lockout;
    }

    pub(super) fn forget_failures(&mut self) {
        self.is_query_hung = false;
        self.was_turned_away = false;
        self.lockout = None;
    }

    /// Whether the connection started without knowing what the source has executed.
    pub(super) fn has_old_gtids(&self) -> bool {
        self.takeover
            .is_some_and(|takeover| takeover.gtids == Gtids::AtLogin)
    }

    /// Says what keeps the leader out, and how to let it in.
    pub(super) fn lockout_text(&self, flavor: Flavor) -> Option<&'static str> {
        Some(match self.lockout? {
            Lockout::TooManyConnections => {
                "it has reached max_connections, so kingbus cannot log in to acknowledge them. Log in \
                 as an administrator, for whom one connection is reserved, and run `SET GLOBAL \
                 max_connections = @@max_connections + 500`"
            }
            Lockout::LoginHangs if flavor.is_mariadb() => {
                "logins hang there, so kingbus cannot acknowledge them. If it uses a thread pool, the \
                 waiting commits occupy it: run `kingbus source set --port` with its extra_port. \
                 Otherwise the server is hung"
            }
            Lockout::LoginHangs => {
                "logins hang there, so kingbus cannot acknowledge them. The server is hung, or a GRANT \
                 or another account statement is itself waiting. If no other account can log in either, \
                 kill the server with SIGKILL and start it again. A clean shutdown would acknowledge the \
                 waiting commits"
            }
        })
    }
}

impl Ingest {
    /// Describes a lasting lack of spare connections to a source whose commits wait.
    pub(crate) fn missing_spares(&self, node: &NodeState) -> Option<String> {
        let error = self.spares.lasting_error(node.now)?;
        let source = node.applied.catalog.source.as_ref()?.server();
        let id = node.config.id;
        (self.watch.is_enabled == Some(true))
            .then(|| format!("Node {id} has no spare connection to the source {source}: {error}"))
    }

    /// Whether the last login got no answer, and the source showed no sign of a lockout.
    pub(crate) fn is_source_unreachable(&self) -> bool {
        self.attempts.was_turned_away && self.attempts.lockout.is_none()
    }

    fn is_locked_out(&self, node: &NodeState) -> bool {
        match self.state {
            State::Waiting(_) => self.attempts.was_turned_away,
            State::Connecting => node.ms_since(self.attempts.started_at) >= ATTEMPT_MS_MAX,
            State::None
            | State::Refused
            | State::Confirming(_)
            | State::Confirmed(_)
            | State::AwaitingApply(_)
            | State::UpdatingCatalog { .. }
            | State::Streaming(_) => false,
        }
    }
}

impl IngestHandler<'_> {
    pub(crate) fn maintain_spares(&mut self) {
        let now = self.node.now;
        if !now.0.is_multiple_of(SPARE_TICKS) {
            return;
        }
        self.update_spare_target();
        if !matches!(
            self.ingest.state,
            State::Confirming(_) | State::Confirmed(_)
        ) {
            self.ingest.spares.cancel_reservation(now);
        }
        if self.is_leader_acknowledging() {
            self.ingest.spares.replenish(now, self.out);
        } else {
            self.ingest.spares.forget_failures();
        }
        self.ingest.spares.keep_alive(now, self.out);
        self.check_spares_if_locked_out();
    }

    pub(super) fn check_spares_if_locked_out(&mut self) {
        if self.ingest.is_locked_out(self.node) {
            self.ingest.spares.check(0, self.node.now, self.out);
        }
    }

    pub(super) fn spare_reported(&mut self, id: SpareId, report: &SpareReport) {
        self.update_spare_target();
        if !self.ingest.spares.contains(id) {
            return;
        }
        self.ingest
            .spares
            .record(id, report, self.node.now, self.out);
        let &SpareReport::Checked { is_lease_free } = report else {
            return;
        };
        if self.ingest.is_locked_out(self.node) {
            self.ingest.answered_at = Some(self.node.now);
            if is_lease_free || self.claim().succeeds_holder {
                self.switch_to_spare(id);
            }
        } else if is_lease_free {
            self.offer_spare();
        }
    }

    /// Handles a voter's report that one of its spares could start a dump.
    pub(crate) fn voter_offered_spare(&mut self, voter: NodeId) {
        if !self.ingest.is_locked_out(self.node) {
            return;
        }
        self.voter_heard_source();
        let since = self.ingest.unreachable_since;
        if since.is_some_and(|since| self.node.ms_since(since) >= OWN_SPARES_MS)
            && self.node.members().is_voter(voter)
            && !self.consensus.is_transferring()
        {
            self.consensus.transfer_leader(voter);
        }
    }

    /// Records the start of a connection attempt, and returns the spare that it uses.
    pub(super) fn start_attempt(&mut self) -> Option<Takeover> {
        self.update_spare_target();
        let attempts = &mut self.ingest.attempts;
        let gtids = if attempts.is_query_hung {
            Gtids::AtLogin
        } else {
            Gtids::Current
        };
        let spare = self.ingest.spares.take_reserved();
        attempts.started_at = self.node.now;
        attempts.takeover = spare.map(|spare| Takeover { spare, gtids });
        attempts.takeover
    }

    /// Replaces what a spare read at its login, which may be months ago, with what the cluster knows.
    /// The first probe corrects that.
    pub(super) fn update_facts_of_spare(&self, facts: &mut SourceFacts) {
        if self.ingest.attempts.takeover.is_none() {
            return;
        }
        let applied = &self.node.applied;
        if let Some(identity) = &applied.catalog.identity {
            facts.variables = identity.variables.clone();
        }
        facts.read_only = false;
        facts.semi_sync_enabled = self.ingest.watch.is_enabled.or(facts.semi_sync_enabled);
        if self.ingest.attempts.has_old_gtids() {
            // MySQL itself refuses the dump if it is missing any of these.
            facts
                .executed
                .union(&applied.executed.of_uuid(facts.server_uuid));
        }
    }

    fn switch_to_spare(&mut self, id: SpareId) {
        let applied = &self.node.applied;
        let is_query_hung = matches!(self.ingest.state, State::Connecting)
            && self.ingest.attempts.takeover.is_some();
        let needs_gtids = applied.catalog.flavor().is_mariadb() || applied.file.is_none();
        if is_query_hung && needs_gtids {
            return;
        }
        self.ingest.attempts.is_query_hung = is_query_hung;
        self.ingest.spares.reserve(id);
        self.disconnect(State::None);
    }

    /// Tells a leader that has just failed to connect that this node could.
    fn offer_spare(&mut self) {
        if let Some(leader) = self.ingest.reachability.leader_in_need(self.node) {
            let message = ControlMessage::HasSpare;
            self.peers
                .send_control(self.node, self.consensus, self.out, &message, [leader]);
        }
    }

    fn update_spare_target(&mut self) {
        let catalog = &self.node.applied.catalog;
        let may_replicate = self.node.members().is_voter(self.node.config.id)
            && self.node.disk.corrupt.is_none()
            && catalog.stood_down.is_none()
            && catalog.refusal.is_none();
        let source = catalog
            .source
            .as_ref()
            .filter(|source| source.semi_sync.is_on() && may_replicate);
        let server = catalog
            .identity
            .as_ref()
            .map(|identity| identity.server_uuid);
        self.ingest.spares.set_target(source.zip(server), self.out);
    }

    /// Whether the leader is connected as a semi-sync replica. An operator can then enable semi-sync at
    /// any moment.
    fn is_leader_acknowledging(&self) -> bool {
        if self.consensus.is_leader() {
            return self.ingest.semi_sync_since().is_some();
        }
        self.health.reported_source().is_some_and(|(at, source)| {
            source.semi_sync && self.node.ms_since(at) <= REPORT_AGE_MS_MAX
        })
    }
}
