//! Decides whether replacing a source that cannot be drained could lose an acknowledged write.

use kingbus_api::failover::Fence;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::failover_state::Server;

use crate::checks::gtids;
use crate::choice::Chooser;
use crate::mysql::{Observation, REPLICA_ENABLED};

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
            if self.has_unlisted_backlog(seen) {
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

    /// Whether a server has received events from the source whose GTIDs it does not report.
    fn has_unlisted_backlog(&self, seen: &Observation) -> bool {
        let mut channels = seen.channels.iter().flatten();
        seen.is_mariadb()
            && channels.any(|channel| {
                self.topology.is_direct(channel)
                    && !channel.auto_position
                    && channel.has_unapplied_events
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
        // Even if the new source is gone, another replica can show what it would have saved.
        let mut replicas = topology.others().filter(|(server, _)| *server != origin);
        replicas.find_map(|(server, watch)| {
            let lost = self.unstored_from(origin, watch.current()?).minus(kept);
            (!lost.is_empty()).then(|| {
                format!(
                    "It is not replaced, because {server} has {}, which {to} cannot get. Bring the new \
                     source back, {OR_FORCE}",
                    gtids(&lost)
                )
            })
        })
    }

    /// Returns the transactions that a server has received directly from `origin`, and the cluster has not.
    fn unstored_from(&self, origin: &Server, seen: &Observation) -> GtidSet {
        let topology = self.topology;
        let last_seen = topology
            .servers
            .get(origin)
            .and_then(|watch| watch.seen.as_ref());
        let mut received = GtidSet::new();
        for channel in seen.channels.iter().flatten() {
            // A new leader may never have seen it.
            let is_direct = (&channel.host, channel.port) == (&origin.host, origin.port)
                || last_seen.is_some_and(|origin| channel.source_uuid == Some(origin.uuid));
            if is_direct {
                received.union(&channel.retrieved);
            }
        }
        received.minus(&topology.view.applied.executed)
    }
}
