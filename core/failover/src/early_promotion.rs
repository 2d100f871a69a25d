//! Recognizes a server that another tool has promoted although it was missing stored transactions. Its new
//! transactions are the application's, so it must not be treated as a replica with errant GTIDs.

use kingbus_api::refusal::Refusal;
use kingbus_binlog::Flavor;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::abandonment::AcceptedLoss;
use kingbus_log::state::failover_state::Server;
use kingbus_log::state::safeguards::{ComparisonResult, ROWS_OF, SafeguardChange};
use kingbus_mysql::{Channel, Observation};

use crate::checks::gtids;
use crate::reconciler::{Output, Proposal, Reconciler};
use crate::topology::Topology;
use crate::view::{Stream, View};

impl Reconciler {
    /// Asks for a comparison of a candidate that has gained the last stored GTIDs by hand, and no longer has
    /// them in its binlog. Nothing else could show whether it has their rows.
    pub(crate) fn note_hand_applied(
        &mut self,
        view: &View<'_>,
        server: &Server,
        seen: &Observation,
    ) {
        let watch = self.watch_mut(server);
        let is_same_data = |before: &&Observation| {
            before.boot == seen.boot
                && !before.executed.is_empty()
                && seen.executed.contains_set(&before.executed)
        };
        let is_stopped = view.stream == Stream::Down || view.is_source_read_only;
        let is_watched = is_stopped && !view.is_in_maintenance(server) && !seen.is_mariadb();
        let Some(before) = watch
            .seen
            .as_deref()
            .filter(is_same_data)
            .filter(|_| is_watched)
        else {
            watch.hand_applied = GtidSet::new();
            return;
        };
        let mut gained = seen
            .executed
            .minus(&before.executed)
            .intersection(&view.applied.executed);
        for channel in [before, seen]
            .into_iter()
            .flat_map(|one| one.channels.iter().flatten())
        {
            gained.subtract(&channel.retrieved);
        }
        watch
            .hand_applied
            .union(&gained.minus(&view.applied.purged));
        // Ingest recognizes the skipped ones after a promotion.
        let purged = seen.purged.minus(&seen.executed.skipped(&seen.purged));
        // The proposal is repeated until the log has it.
        (watch.hand_applied).subtract(&view.safeguards().doubted(server));
        let hidden = watch.hand_applied.intersection(&purged);
        // Without `log_replica_updates`, a replica's binlog has none of what it applies.
        if hidden.is_empty() || !seen.is_on("log_replica_updates") {
            return;
        }
        let result = ComparisonResult {
            different: [format!("{ROWS_OF}{hidden}")].into(),
            ..ComparisonResult::default()
        };
        let change = SafeguardChange::Compared(server.clone(), result);
        self.out
            .push_back(Output::Propose(Proposal::Safeguard(change)));
    }

    /// Decides whether kingbus may continue with a server, and abandon stored transactions for it.
    pub fn accept_loss(
        &self,
        view: &View<'_>,
        server: Server,
        gtids: GtidSet,
    ) -> Result<AcceptedLoss, Refusal> {
        let topology = self.topology(view);
        if let Some(text) = topology.objection_to_loss(&server, &gtids) {
            return Err(Refusal::rejected(text));
        }
        let is_unaffected = |seen: &Observation| {
            let may_bring_them = |channel: &Channel| {
                let is_from_origin = |uuid| !gtids.of_uuid(uuid).is_empty();
                channel.retrieved.intersects(&gtids)
                    || channel.source_uuid.is_some_and(is_from_origin)
            };
            !seen.executed.intersects(&gtids)
                && (seen.channels.as_ref()).is_some_and(|all| !all.iter().any(may_bring_them))
        };
        let unaffected = topology
            .others()
            .filter(|(_, watch)| watch.current().is_some_and(|seen| is_unaffected(seen)));
        Ok(AcceptedLoss {
            unaffected: unaffected.map(|(other, _)| other.clone()).collect(),
            server,
            gtids,
        })
    }
}

impl<'a> Topology<'a> {
    /// Returns the stored transactions that a server was missing when it started to take writes.
    pub(crate) fn promoted_without(&self, server: &Server) -> Option<GtidSet> {
        let recorded = self.view.safeguards().promoted_without.get(server);
        // Ingest makes the record of the source.
        let Some(seen) = self
            .current(server)
            .filter(|_| !self.view.is_source(server))
        else {
            return recorded.cloned();
        };
        if self.own_writes(seen).is_empty() {
            return None;
        }
        let missing = || {
            let is_promoted = !self.view.policy().promotes
                && seen.group.is_none()
                && seen.executed.intersects(&self.view.applied.executed)
                && self.has_outlasted_source(server)
                && self.acts_as_successor(server, seen);
            Some(self.missing(seen)).filter(|missing| is_promoted && !missing.is_empty())
        };
        recorded.cloned().or_else(missing)
    }

    /// Returns such a server. Its rows are not those of the stored binlog, so no other can replace it.
    pub(crate) fn promoted_early(&self) -> Option<&'a Server> {
        let mut servers = self.servers.keys();
        servers.find(|server| self.promoted_without(server).is_some())
    }

    /// Describes such a server. The text follows its address.
    pub(crate) fn early_promotion(&self, server: &Server) -> Option<String> {
        let missed = self.promoted_without(server)?;
        if self.view.is_source(server) && missed.flavor() == Some(Flavor::MariaDb) {
            return Some(format!(
                "was promoted with a gtid_slave_pos that covers {}, which its binlog does not have. If \
                 that changed none of your tables, confirm it with `kingbus source set --host {server} \
                 --force`. Otherwise, add a new stream for that server.",
                gtids(&missed)
            ));
        }
        if self.view.is_source(server) {
            return Some(format!(
                "was promoted with an empty transaction or an entry in gtid_purged in place of {}, and \
                 perhaps of earlier ones. If `kingbus source accept-loss {server} --dry-run` shows none of \
                 your tables, confirm that with `kingbus source set --host {server} --force`. They cannot be \
                 abandoned afterwards.",
                gtids(&missed)
            ));
        }
        let mut text = format!(
            "was promoted without {}, which kingbus has stored, and has taken writes since.",
            gtids(&missed)
        );
        if (self.current(server)).is_some_and(|seen| seen.executed.contains_set(&missed)) {
            text +=
                " It has those GTIDs now, but kingbus cannot tell them from empty transactions.";
        }
        Some(text)
    }

    /// Returns such a server, if it has written all of these transactions.
    pub(crate) fn early_writer_of(&self, gtids: &GtidSet) -> Option<&'a Server> {
        self.others().find_map(|(server, watch)| {
            let is_writer = gtids.of_uuid(watch.seen.as_ref()?.uuid) == *gtids;
            (is_writer && self.promoted_without(server).is_some()).then_some(server)
        })
    }

    /// Describes a server that has applied abandoned transactions. The text follows its address.
    pub(crate) fn abandoned_rows(&self, seen: &Observation) -> Option<String> {
        let abandoned = self.view.applied.abandoned().gtids;
        let applied = seen.executed.applied_of(&abandoned);
        (!applied.is_empty()).then(|| {
            format!(
                "has applied the abandoned transactions {}. Run `kingbus replicas rebuild`.",
                gtids(&applied)
            )
        })
    }

    fn objection_to_loss(&self, server: &Server, lost: &GtidSet) -> Option<String> {
        let view = self.view;
        let is_followed = view.is_source(server) && self.promoted_without(server).is_some();
        let text = if view.definition(server).is_none() || server.is_service() {
            format!("{server} is not a candidate. Run `kingbus candidates add` first.")
        } else if lost.flavor() != Some(Flavor::MySql) || !view.applied.executed.contains_set(lost)
        {
            "Only stored transactions of MySQL can be abandoned.".to_owned()
        } else if view.stream != Stream::Down && !view.is_source_read_only && !is_followed {
            "kingbus replicates from a writable source. Stop that one, or make it read-only."
                .to_owned()
        } else if view.is_changing_source() || view.is_refused {
            "The source is being replaced, or has lost its own transactions. See `kingbus status`."
                .to_owned()
        } else if view.is_in_maintenance(server)
            || view.differing_tables(server).is_some() && !is_followed
        {
            format!("{server} is in maintenance, or its rows may differ. See `kingbus candidates`.")
        } else {
            return None;
        };
        Some(text)
    }

    /// Whether a server has committed something since the source was last known to take writes.
    fn has_outlasted_source(&self, server: &Server) -> bool {
        let Some((watch, source)) = self.servers.get(server).zip(self.source_watch()) else {
            return false;
        };
        let is_gone = source.is_silent() && self.view.stream == Stream::Down
            || source.current().is_some_and(|seen| !seen.is_writable());
        is_gone && watch.progressed_at >= source.writable_until
    }

    fn own_writes(&self, seen: &Observation) -> GtidSet {
        let mut own = seen.executed.of_uuid(seen.uuid);
        own.extend(
            self.overtaken(seen)
                .filter(|gtid| gtid.tsid.uuid == seen.uuid),
        );
        own.minus(&self.view.applied.executed)
    }
}
