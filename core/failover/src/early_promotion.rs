//! Recognizes a server that another tool has promoted although it was missing stored transactions. Its new
//! transactions are the application's, so it must not be treated as a replica with errant GTIDs.

use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::Observation;

use crate::checks::gtids;
use crate::topology::Topology;
use crate::view::Stream;

impl<'a> Topology<'a> {
    /// Returns the stored transactions that a server was missing when it started to take writes.
    pub(crate) fn promoted_without(&self, server: &Server) -> Option<GtidSet> {
        let recorded = self.view.safeguards().promoted_without.get(server);
        let Some(seen) = self.current(server) else {
            return recorded.cloned();
        };
        if self.view.is_source(server) || self.own_writes(seen).is_empty() {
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

    /// Describes such a server. The text follows its address.
    pub(crate) fn early_promotion(&self, server: &Server) -> Option<String> {
        let missed = self.promoted_without(server)?;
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
