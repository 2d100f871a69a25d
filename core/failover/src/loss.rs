//! Decides whether replacing a source that cannot be drained could lose an acknowledged write.

use kingbus_api::failover::{Check, CheckCode, Fence};
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::{Channel, Observation, REPLICA_ENABLED};

use crate::checks::gtids;
use crate::choice::{Chooser, Problem};
use crate::readiness;

const OR_FORCE: &str = "or accept the loss with `kingbus switchover --force`.";

impl Chooser<'_> {
    /// Whether the source can acknowledge a write without kingbus.
    pub(crate) fn may_acknowledge(&self) -> bool {
        match self
            .topology
            .source_watch()
            .and_then(|watch| watch.current())
        {
            // It was emptied, and has committed nothing since.
            Some(seen) if seen.executed.is_empty() => false,
            Some(seen) => seen.is_writable() && seen.semi_sync_gap_now(0).is_some(),
            None => !self.topology.view.intents.source.waits_forever,
        }
    }

    /// Whether kingbus may not promote `to` on its own, because nothing stops the source's commits. If
    /// somebody else has promoted it, waiting would save nothing.
    pub(crate) fn lacks_fence_for(&self, to: &Server) -> bool {
        let topology = self.topology;
        let was_promoted = topology
            .current(to)
            .is_some_and(|seen| topology.was_promoted(to, seen));
        readiness::fence(topology).0 == Fence::None
            && !topology.view.policy().allows_data_loss
            && !was_promoted
    }

    /// Names what an operator risks by replacing a source without a fence while it is unreachable.
    pub(crate) fn possible_loss(&self) -> Option<Check> {
        matches!(self.problem(), Some((Problem::Unreachable, _))).then(|| Check {
            code: CheckCode::DataLoss,
            text: "The source is unreachable and has no fence. A switchover loses any writes that only \
                   it has."
                .to_owned(),
            forceable: true,
        })
    }

    /// Explains why replacing an unreachable or stalled source by `to` could lose transactions.
    pub(crate) fn obstacle_to_failover(&self, to: &Server) -> Option<String> {
        let topology = self.topology;
        let target = topology.servers.get(to)?.seen.as_ref()?;
        // A group does not elect a member that is missing a committed transaction.
        if topology.is_in_source_group(target) {
            return None;
        }
        let is_stalled = topology.is_source_stalled();
        if is_stalled && !topology.view.intents.source.waits_forever && !topology.view.hooks.fences
        {
            let text = "The source cannot write its binlog, and has no fence for the commits that are \
                        waiting. Free up its disk, or stop it with SIGKILL so that it can be \
                        replaced.";
            return Some(text.to_owned());
        }
        let connected = topology.others().find(|(_, watch)| {
            let mut channels = watch
                .current()
                .into_iter()
                .flat_map(|seen| seen.channels.iter().flatten());
            channels.any(|one| one.is_connected && topology.is_direct(one))
        });
        if let Some((witness, _)) = connected.filter(|_| !is_stalled) {
            return Some(format!(
                "{witness} is still connected to the source, which may be alive."
            ));
        }
        if let Some(loss) = self.known_loss(to, target) {
            return Some(loss);
        }
        (!self.liveness.is_current()).then(|| {
            format!(
                "kingbus was lagging or disconnected when the source was last seen, so transactions after {} \
                 may exist only there. Bring the source back, {OR_FORCE}",
                gtids(&topology.view.applied.executed)
            )
        })
    }

    /// Describes transactions that the source may have acknowledged, and that `to` would not get.
    pub(crate) fn known_loss(&self, to: &Server, target: &Observation) -> Option<String> {
        let topology = self.topology;
        let is_fenced = topology.view.intents.source.waits_forever;
        let kept = topology.received(target);
        for (server, watch) in topology.others() {
            // A semi-sync replica may have connected after the fence was last checked.
            let Some(seen) = watch
                .seen
                .as_ref()
                .filter(|seen| !is_fenced || seen.is_on(REPLICA_ENABLED))
            else {
                continue;
            };
            let lost = topology.ahead(seen).minus(&kept);
            if !lost.is_empty() {
                return Some(format!(
                    "{server} has {} from the source, which {to} cannot get. Keep its data and its relay \
                     log. Fix what keeps it from being promoted, {OR_FORCE}",
                    gtids(&lost)
                ));
            }
            if has_unlisted_backlog(seen, |channel| topology.is_direct(channel)) {
                return Some(format!(
                    "{server} replicates from the source by position, and has not applied all of its relay \
                     log. Let it finish, {OR_FORCE}"
                ));
            }
        }
        let source = topology.source_watch()?.seen.as_ref()?;
        let lost = topology.ahead(source).minus(&kept);
        // Otherwise its executed set includes the commits that are still waiting.
        let lists_only_acknowledged = !source.is_mariadb()
            && source
                .semi_sync()
                .is_some_and(|settings| !settings.after_commit);
        ((!is_fenced || lists_only_acknowledged) && !lost.is_empty()).then(|| {
            format!(
                "The source committed {}, which {to} cannot get. Bring the source back, {OR_FORCE}",
                gtids(&lost)
            )
        })
    }

    /// Explains what would be lost if a new source whose promotion has failed were replaced by `to`. It
    /// may have been chosen because only it had the last transactions of `origin`.
    pub(crate) fn obstacle_to_fall_back(
        &self,
        origin: &Server,
        to: &Server,
        is_forced: bool,
    ) -> Option<String> {
        let topology = self.topology;
        if topology.view.intents.demoted(origin)?.fence == Fence::SemiSync {
            return None;
        }
        let kept = &topology.current(to)?.executed;
        if let Some(source) = topology.source_watch()?.current() {
            let lost = topology.ahead(source).minus(kept);
            if !lost.is_empty() {
                return Some(format!(
                    "It is not replaced, because it has {}, which {to} cannot get. To accept that loss, \
                     run `kingbus switchover`.",
                    gtids(&lost)
                ));
            }
        }
        if is_forced {
            return None;
        }
        // The last observations count, because the new source is usually gone by now.
        let mut replicas = topology
            .servers
            .iter()
            .filter(|(server, _)| *server != origin);
        replicas.find_map(|(server, watch)| {
            let seen = watch.seen.as_ref()?;
            let lost = self.unstored_from(origin, seen).minus(kept);
            if !lost.is_empty() {
                return Some(format!(
                    "It is not replaced, because {server} has {}, which {to} cannot get. Bring the new \
                     source back, {OR_FORCE}",
                    gtids(&lost)
                ));
            }
            let has_backlog = has_unlisted_backlog(seen, |channel| self.is_from(origin, channel));
            (has_backlog && to != origin).then(|| {
                format!(
                    "It is not replaced, because {server} replicates from {origin} by position, and has not \
                     applied all of its relay log. Let it finish, {OR_FORCE}"
                )
            })
        })
    }

    /// Returns the transactions of `origin` that a server has received or executed, and the cluster has not.
    fn unstored_from(&self, origin: &Server, seen: &Observation) -> GtidSet {
        let mut received = GtidSet::new();
        let channels = seen.channels.iter().flatten();
        for channel in channels.filter(|channel| self.is_from(origin, channel)) {
            received.union(&channel.retrieved);
            // A restart can reset the relay log, and with it the retrieved set.
            if let Some(uuid) = channel.source_uuid {
                received.union(&seen.executed.of_uuid(uuid));
            }
        }
        if let Some(origin) = self.last_seen(origin) {
            received.union(&seen.executed.of_uuid(origin.uuid));
            received.union(&seen.executed.intersection(&origin.executed));
        }
        received.minus(&self.topology.view.applied.executed)
    }

    /// Whether a channel replicates directly from `origin`.
    pub(crate) fn is_from(&self, origin: &Server, channel: &Channel) -> bool {
        (&channel.host, channel.port) == (&origin.host, origin.port)
            || self
                .last_seen(origin)
                .is_some_and(|origin| channel.source_uuid == Some(origin.uuid))
    }

    /// A new leader may never have seen the server.
    fn last_seen(&self, server: &Server) -> Option<&Observation> {
        self.topology.servers.get(server)?.seen.as_deref()
    }
}

/// Whether a server has received events on a direct channel whose GTIDs it does not report.
fn has_unlisted_backlog(seen: &Observation, is_direct: impl Fn(&Channel) -> bool) -> bool {
    let mut channels = seen.channels.iter().flatten();
    seen.is_mariadb()
        && channels.any(|channel| {
            is_direct(channel) && !channel.auto_position && channel.has_unapplied_events
        })
}
