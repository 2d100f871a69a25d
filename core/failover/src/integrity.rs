//! Decides whether a server belongs to this stream and has all of its data.
//!
//! An address can lead to any server, and a dump sets `gtid_purged` before it loads a row, so neither proves
//! anything. Commands, the plan and the writer check all ask [`Topology::mismatch`], which objects only on
//! evidence.

use kingbus_binlog::gtid::Gtid;
use kingbus_log::state::failover_state::Server;
use kingbus_log::state::safeguards::Quarantine;
use kingbus_mysql::{Observation, Unobserved};
use serde::Serialize;

use crate::checks::can_refetch_own;
use crate::servers::Watch;
use crate::topology::Topology;
use crate::view::Stream;

/// Why a server does not have this stream's data, whatever its address and its GTID set suggest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) enum Mismatch {
    /// It has the source's address, but is another server and does not have the source's data.
    Replaced,
    /// It has transactions, and none of them is this stream's; or it is the primary of another replica set.
    Unrelated,
    /// It was emptied or its GTIDs were reset, and it has not replicated since.
    Reloading,
    /// It has the source's GTIDs, but not all of its tables.
    MissingTables,
}

/// What the logins to a server show. An empty volume usually has no account for kingbus, so its GTIDs cannot
/// be read. But a changed password does not coincide with an outage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) enum Account {
    #[default]
    Unknown,
    Accepted,
    AcceptedUntilOutage,
    /// The server has returned, and rejects it.
    Lost,
}

impl Account {
    pub(crate) fn after(self, visit: &Result<Observation, Unobserved>) -> Account {
        let Err(failure) = visit else {
            return Account::Accepted;
        };
        match self {
            Account::Accepted if failure.may_lack_account => Account::Unknown,
            Account::Accepted if !failure.answered => Account::AcceptedUntilOutage,
            Account::AcceptedUntilOutage if failure.may_lack_account => Account::Lost,
            unchanged => unchanged,
        }
    }
}

impl Topology<'_> {
    pub(crate) fn mismatch(&self, server: &Server, seen: &Observation) -> Option<Mismatch> {
        let is_source = self.view.is_source(server);
        if is_source && self.has_replaced_source(server, seen) {
            Some(Mismatch::Replaced)
        } else if self.is_unrelated(server, seen) {
            Some(Mismatch::Unrelated)
        } else if is_source {
            None
        } else if self.is_foreign_primary(server, seen) {
            Some(Mismatch::Unrelated)
        } else if self.quarantine(server, seen) == Some(Quarantine::Reset) {
            Some(Mismatch::Reloading)
        } else {
            (!self.missing_tables(server).is_empty()).then_some(Mismatch::MissingTables)
        }
    }

    /// Whether kingbus may change anything on a server.
    pub(crate) fn may_change(&self, server: &Server) -> bool {
        if self.view.is_in_maintenance(server) || self.view.safeguards().is_source_unconfirmed {
            return false;
        }
        match self.servers.get(server).and_then(|watch| watch.mismatch) {
            Some(Mismatch::Replaced | Mismatch::Unrelated) => false,
            // A fence would abort the load. A former source still gets its first, because it has clients.
            Some(Mismatch::Reloading) => self.awaits_fence(server) || self.has_ended_load(server),
            Some(Mismatch::MissingTables) | None => true,
        }
    }

    /// Whether its operator has started replication again, which may still fail.
    fn has_ended_load(&self, server: &Server) -> bool {
        self.current(server)
            .and_then(|seen| self.own_channel(server, seen))
            .is_some_and(|channel| channel.applier)
    }

    pub(crate) fn is_source_replaced(&self) -> bool {
        self.source_watch()
            .is_some_and(|watch| watch.mismatch == Some(Mismatch::Replaced))
    }

    /// Whether the source may have been emptied, which only a login can tell. It may also be intact and
    /// have clients, so this withdraws the writer, but starts no failover.
    pub(crate) fn has_lost_account(&self, server: &Server) -> bool {
        let is_new = self
            .servers
            .get(server)
            .is_some_and(|watch| watch.account == Account::Lost);
        self.view.is_source(server)
            && self.view.stream == Stream::Down
            && !self.view.safeguards().was_reset(server)
            && (is_new || self.view.safeguards().has_lost_account(server))
    }

    fn has_replaced_source(&self, server: &Server, seen: &Observation) -> bool {
        let view = self.view;
        if view
            .intents
            .source
            .uuid
            .is_none_or(|uuid| uuid == seen.uuid)
        {
            return false;
        }
        // Once ingest has validated a server, the store can be ahead of any observation of it.
        let identity = view.applied.catalog.identity.as_ref();
        let is_validated = identity.is_some_and(|identity| identity.server_uuid == seen.uuid);
        view.safeguards().was_reset(server) || !is_validated && !self.missing(seen).is_empty()
    }

    fn is_unrelated(&self, server: &Server, seen: &Observation) -> bool {
        let stored = &self.view.applied.executed;
        if stored.is_empty() || seen.executed.is_empty() || stored.intersects(&seen.executed) {
            return false;
        }
        // A source that was replaced before it delivered anything shares nothing with the store either.
        let may_be_first_source = self.view.intents.demoted(server).is_some()
            && self
                .source_uuid()
                .is_none_or(|uuid| stored.of_uuid(uuid) == *stored);
        !may_be_first_source && !self.is_attached(seen)
    }

    /// Recognizes the primaries that their GTIDs alone do not give away: one that logs none, and a shard that
    /// was split from the same backup. The latter looks like a candidate that somebody has detached and
    /// written to, so it counts only if it has never been seen to belong here.
    fn is_foreign_primary(&self, server: &Server, seen: &Observation) -> bool {
        let view = self.view;
        if !seen.is_writable() || view.intents.demoted(server).is_some() || self.is_attached(seen) {
            return false;
        }
        let logs_gtids = seen.is_on("log_bin") && (seen.is_mariadb() || seen.is_on("gtid_mode"));
        if !logs_gtids && seen.executed.is_empty() {
            return true;
        }
        let is_new = view.definition(server).is_none() || view.safeguards().is_new(server);
        let is_standalone = seen.group.is_none()
            && seen.channels.is_some()
            && self.own_channel(server, seen).is_none();
        is_new && is_standalone && self.has_own_history(seen)
    }

    fn has_own_history(&self, seen: &Observation) -> bool {
        let was_source = !self.view.applied.executed.of_uuid(seen.uuid).is_empty();
        !was_source
            && Some(seen.uuid) != self.source_uuid()
            && !seen.executed.of_uuid(seen.uuid).is_empty()
            && !self.missing(seen).is_empty()
    }

    fn is_attached(&self, seen: &Observation) -> bool {
        let mut channels = seen.channels.iter().flatten();
        channels.any(|channel| self.is_from_store(channel) || self.is_direct(channel))
    }

    /// Returns what the next leader must know about a server, which it could not tell from an observation.
    pub(crate) fn quarantine(&self, server: &Server, seen: &Observation) -> Option<Quarantine> {
        if self.view.is_source(server) || self.is_in_source_group(seen) {
            return None;
        }
        let watch = self.servers.get(server)?;
        let recorded = self.view.safeguards().quarantined.get(server).copied();
        let was_reset = match recorded {
            Some(Quarantine::Reset) => true,
            Some(Quarantine::Diverged(gtid)) => !seen.has_gtid(gtid) && !may_have_truncated(seen),
            Some(Quarantine::AccountLost | Quarantine::New) | None => false,
        };
        if (was_reset || watch.was_reset) && !self.is_replicating(server, seen) {
            return Some(Quarantine::Reset);
        }
        if recorded == Some(Quarantine::New)
            && self.has_own_history(seen)
            && !self.is_attached(seen)
        {
            return recorded;
        }
        let (tsid, _, gno) = watch.errant.ranges().last()?;
        match recorded {
            Some(Quarantine::Diverged(gtid)) if seen.has_gtid(gtid) => recorded,
            Some(_) | None => Some(Quarantine::Diverged(Gtid { tsid, gno })),
        }
    }

    /// Whether a candidate was emptied, or had its GTIDs reset, since the previous observation.
    pub(crate) fn shows_reset(
        &self,
        server: &Server,
        before: Option<&Observation>,
        seen: &Observation,
    ) -> bool {
        let channel = self.own_channel(server, seen);
        if seen.group.is_some() || channel.is_some_and(|channel| channel.applier) {
            return false;
        }
        // A MariaDB that was emptied as the source keeps its identity, and shows no change after that.
        if seen.executed.is_empty() && !self.view.applied.executed.of_uuid(seen.uuid).is_empty() {
            return true;
        }
        let Some(before) = before else {
            // The binlog of an idle former source expires too, but its fence stays.
            let is_former = self.view.intents.demoted(server).is_some()
                && (seen.is_fenced() || self.awaits_fence(server));
            let has_no_channel = seen.channels.is_some() && channel.is_none();
            return has_only_unlogged_gtids(seen) && has_no_channel && !is_former;
        };
        if before.uuid != seen.uuid {
            return true;
        }
        // A crash can lose the latest transactions, but not all of them.
        let may_have_crashed = before.boot != seen.boot && !seen.executed.is_empty();
        if has_lost_gtids(before, seen) && !may_have_crashed {
            return true;
        }
        // Purging the whole binlog looks similar, but changes nothing else.
        let has_gained = !before.executed.contains_set(&seen.executed);
        let has_lost_channel = channel.is_none() && self.own_channel(server, before).is_some();
        let may_be_loading = !has_only_unlogged_gtids(before)
            && (has_lost_channel || !seen.is_on("super_read_only"));
        has_only_unlogged_gtids(seen) && (has_gained || may_be_loading)
    }

    /// Whether a former source can have errant GTIDs other than the commits that semi-sync has held back.
    pub(crate) fn is_released(&self, server: &Server, watch: &Watch) -> bool {
        watch.current().is_some_and(|seen| {
            let can_acknowledge =
                seen.is_writable() && !seen.blocks_without_replica() && !seen.is_on("offline_mode");
            let is_back = self.is_replicating(server, seen) && watch.errant.is_empty();
            can_acknowledge || is_back
        })
    }

    pub(crate) fn is_replicating(&self, server: &Server, seen: &Observation) -> bool {
        self.own_channel(server, seen)
            .is_some_and(|channel| channel.is_connected && channel.applier)
    }

    /// Whether a server gets its transactions from kingbus, so that it has none to give.
    pub(crate) fn is_own_replica(&self, seen: &Observation) -> bool {
        match &seen.channels {
            Some(channels) => channels
                .iter()
                .any(|channel| channel.receiver && self.is_from_store(channel)),
            None => self.replicas.iter().any(|replica| {
                Some(replica.server_id) == seen.server_id()
                    && replica.uuid.is_none_or(|uuid| uuid == seen.uuid)
            }),
        }
    }
}

/// Whether a server has GTIDs but no transaction in its binlog, as after `SET GLOBAL gtid_purged`.
fn has_only_unlogged_gtids(seen: &Observation) -> bool {
    let is_binlog_empty = if seen.is_mariadb() {
        seen.binlog_state.is_empty()
    } else {
        seen.purged.contains_set(&seen.executed)
    };
    is_binlog_empty
        && !seen.executed.is_empty()
        && seen.is_on("log_bin")
        && seen.is_on("log_replica_updates")
}

fn has_lost_gtids(before: &Observation, seen: &Observation) -> bool {
    if seen.is_mariadb() {
        return before
            .binlog_state
            .state()
            .into_iter()
            .any(|gtid| !seen.has_gtid(gtid));
    }
    !seen.executed.contains_set(&before.executed)
}

/// MariaDB's crash recovery can roll back the commits that waited for semi-sync, together with their GTIDs.
fn may_have_truncated(seen: &Observation) -> bool {
    can_refetch_own(seen) && !seen.binlog_state.is_empty()
}
