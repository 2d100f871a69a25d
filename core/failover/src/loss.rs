//! Decides whether replacing a source that cannot be drained could lose an acknowledged write.

use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::failover_state::Server;

use crate::checks::gtids;
use crate::choice::Chooser;

impl Chooser<'_> {
    /// Whether the source can acknowledge a write without kingbus.
    pub(crate) fn may_acknowledge(&self) -> bool {
        match self
            .topology
            .source_watch()
            .and_then(|watch| watch.current())
        {
            Some(seen) => seen.is_writable() && seen.semi_sync_gap_now(0).is_some(),
            None => !self.topology.view.intents.source.waits_forever,
        }
    }

    /// Explains why replacing an unreachable source by `to` could lose transactions.
    pub(crate) fn obstacle_to_failover(&self, to: &Server) -> Option<String> {
        let topology = self.topology;
        let target = topology.servers.get(to)?.seen.as_ref()?;
        // A group does not elect a member that is missing a committed transaction.
        if topology.is_in_source_group(target) {
            return None;
        }
        let connected = topology.others().find(|(_, watch)| {
            let mut channels = watch
                .current()
                .into_iter()
                .flat_map(|seen| seen.channels.iter().flatten());
            channels.any(|one| one.is_connected && topology.is_direct(one))
        });
        if let Some((witness, _)) = connected {
            return Some(format!(
                "{witness} is still connected to the source, which may be alive."
            ));
        }
        let remedy = "Bring the source back, or accept the loss with `kingbus switchover --force`.";
        let known = self.known_loss(&target.executed);
        if !known.is_empty() {
            return Some(format!(
                "The source committed {}, which {to} cannot get. {remedy}",
                gtids(&known)
            ));
        }
        (!self.liveness.is_current()).then(|| {
            format!(
                "kingbus was lagging or disconnected when the source was last seen, so transactions after {} \
                 may exist only there. {remedy}",
                gtids(&topology.view.applied.executed)
            )
        })
    }

    /// Returns the transactions that the source may have acknowledged, and that are neither stored nor
    /// in `target`.
    fn known_loss(&self, target: &GtidSet) -> GtidSet {
        let mut all = GtidSet::new();
        if !self.topology.view.intents.source.waits_forever {
            let seen = self
                .topology
                .servers
                .values()
                .filter_map(|watch| watch.seen.as_ref());
            seen.for_each(|seen| all.union(&self.topology.ahead(seen)));
        }
        all.minus(target)
    }
}
