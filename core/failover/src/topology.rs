//! Interprets the observations: how each server relates to the source and to the stored binlog.

use std::sync::Arc;

use kingbus_api::failover::Fence;
use kingbus_base::injected::{Bug, injected};
use kingbus_binlog::gtid::{Gtid, GtidSet, Uuid};
use kingbus_log::state::failover_state::Server;
use kingbus_log::state::intents::{SemiSyncSettings, Stage};
use kingbus_mysql::{CATCH_UP_CHANNEL, Channel, Observation};

use crate::integrity::Mismatch;
use crate::servers::{Servers, Watch};
use crate::view::{Replica, View};

/// The name of the channel that kingbus creates if the default channel is in use.
const CHANNEL: &str = "kingbus";

/// The node's state together with the observations.
#[derive(Clone, Copy)]
pub(crate) struct Topology<'a> {
    pub(crate) view: &'a View<'a>,
    pub(crate) servers: &'a Servers,
    pub(crate) replicas: &'a [Replica],
}

impl<'a> Topology<'a> {
    pub(crate) fn source_watch(&self) -> Option<&'a Watch> {
        self.servers.get(&self.view.source()?)
    }

    /// Returns the latest observation of the source, however old.
    pub(crate) fn source_seen(&self) -> Option<&'a Arc<Observation>> {
        self.source_watch()?.seen.as_ref()
    }

    pub(crate) fn is_source_stalled(&self) -> bool {
        self.source_watch()
            .is_some_and(|watch| watch.stalled_since().is_some())
    }

    pub(crate) fn current(&self, server: &Server) -> Option<&'a Arc<Observation>> {
        self.servers.get(server)?.current()
    }

    pub(crate) fn source_uuid(&self) -> Option<Uuid> {
        let identity = self.view.applied.catalog.identity.as_ref();
        // During a promotion, the identity can still be that of the previous source.
        let identity = identity.filter(|_| self.view.intents.promotion.is_none());
        let seen = self.source_seen().map(|seen| seen.uuid);
        seen.or(self.view.intents.source.uuid)
            .or(identity.map(|one| one.server_uuid))
    }

    pub(crate) fn source_group(&self) -> Option<&'a str> {
        match self.source_seen() {
            Some(seen) => seen.group.as_ref().map(|group| group.name.as_str()),
            None => self.view.intents.source.group.as_deref(),
        }
    }

    pub(crate) fn is_in_source_group(&self, seen: &Observation) -> bool {
        seen.group
            .as_ref()
            .is_some_and(|group| Some(group.name.as_str()) == self.source_group())
    }

    /// Returns the servers other than the source. Neither another address of the source nor an unrelated
    /// server is one of them.
    pub(crate) fn others(
        &self,
    ) -> impl DoubleEndedIterator<Item = (&'a Server, &'a Watch)> + use<'a> {
        let (source, uuid) = (self.view.source(), self.source_uuid());
        self.servers.iter().filter(move |(server, watch)| {
            let is_alias = watch
                .seen
                .as_ref()
                .is_some_and(|seen| Some(seen.uuid) == uuid);
            let is_unrelated = watch.mismatch == Some(Mismatch::Unrelated);
            Some(*server) != source.as_ref() && !server.is_service() && !is_alias && !is_unrelated
        })
    }

    /// Returns the channels that replicate from kingbus, the source or another watched server. All
    /// other channels are never touched.
    pub(crate) fn own_channels<'s>(
        &self,
        server: &Server,
        seen: &'s Observation,
    ) -> Vec<&'s Channel> {
        let remembered = self
            .servers
            .get(server)
            .and_then(|watch| watch.own_channel.as_deref());
        let is_own = |channel: &&Channel| match channel.source_uuid {
            _ if channel.name == CATCH_UP_CHANNEL => false,
            _ if self.is_from_store(channel) || self.is_direct(channel) => true,
            None if channel.name == CHANNEL || remembered == Some(&channel.name) => true,
            _ => self.servers.iter().any(|(other, watch)| {
                let uuid = watch.seen.as_ref().map(|seen| seen.uuid);
                other.host == channel.host && other.port == channel.port
                    || uuid.is_some() && uuid == channel.source_uuid
            }),
        };
        let all = || seen.channels.iter().flatten();
        let own: Vec<&Channel> = all().filter(is_own).collect();
        match own.is_empty() {
            // A channel has no UUID until it has connected, and a node can have any address.
            true => all()
                .filter(|one| one.name.is_empty() && one.source_uuid.is_none())
                .collect(),
            false => own,
        }
    }

    /// Returns the own channel to catch up with: the one that is working, if there is one.
    pub(crate) fn own_channel<'s>(
        &self,
        server: &Server,
        seen: &'s Observation,
    ) -> Option<&'s Channel> {
        let own = self.own_channels(server, seen).into_iter();
        own.max_by_key(|one| (one.is_connected, one.is_running()))
    }

    /// Returns the name for a new channel.
    pub(crate) fn new_channel(seen: &Observation) -> String {
        let has_default = seen
            .channels
            .iter()
            .flatten()
            .any(|one| one.name.is_empty());
        if has_default {
            CHANNEL.to_owned()
        } else {
            String::new()
        }
    }

    /// Whether a channel last connected to a node.
    pub(crate) fn is_from_store(&self, channel: &Channel) -> bool {
        let own = [
            self.view.store_uuid,
            Uuid::of_mariadb_server(self.view.store_server_id),
        ];
        channel.source_uuid.is_some_and(|uuid| own.contains(&uuid))
    }

    /// Whether a channel can be moved to another node with the account and the options that it has. One that
    /// was just moved has no UUID.
    pub(crate) fn is_movable(&self, channel: &Channel) -> bool {
        let is_watched = self
            .servers
            .keys()
            .any(|server| server.host == channel.host && server.port == channel.port);
        let is_from_node =
            self.is_from_store(channel) || channel.source_uuid.is_none() && !is_watched;
        is_from_node && channel.auto_position && !channel.is_denied
    }

    /// Whether a channel is pointed at this node with its own account, because `replicas.user` would fail.
    pub(crate) fn keeps_account(&self, channel: &Channel) -> bool {
        let logins = self.view.logins;
        (logins.is_private || logins.has_long_password) && self.is_movable(channel)
    }

    /// Whether a channel verifies a MySQL server, with a CA that is unlikely to have signed for the nodes.
    pub(crate) fn verifies_other_server(&self, channel: &Channel) -> bool {
        channel.ca.is_some() && channel.source_uuid.is_some() && !self.is_from_store(channel)
    }

    /// Whether a channel bypasses kingbus and replicates from the source.
    pub(crate) fn is_direct(&self, channel: &Channel) -> bool {
        channel.source_uuid.is_some() && channel.source_uuid == self.source_uuid()
    }

    /// Returns the stored GTIDs that a server has not executed.
    pub(crate) fn missing(&self, seen: &Observation) -> GtidSet {
        self.view.applied.executed.minus(&seen.executed)
    }

    /// Whether a server has everything, or replicates and had everything a moment ago.
    pub(crate) fn keeps_up(&self, server: &Server, seen: &Observation) -> bool {
        let earlier = self
            .servers
            .get(server)
            .and_then(|watch| watch.store_at_visits[0].as_ref());
        let replicates = self.is_in_source_group(seen) || self.is_replicating(server, seen);
        seen.executed.contains_set(&self.view.applied.executed)
            || replicates && earlier.is_some_and(|earlier| seen.executed.contains_set(earlier))
    }

    /// Returns what a server has executed, or has received directly from the source. A semi-sync
    /// replica acknowledges a transaction before it applies it.
    pub(crate) fn received(&self, seen: &Observation) -> GtidSet {
        let mut received = seen.executed.clone();
        for channel in seen.channels.iter().flatten() {
            if self.is_direct(channel) {
                received.union(&channel.retrieved);
            }
        }
        received
    }

    /// Returns the transactions of the source's history that a server has received and the cluster has not.
    pub(crate) fn ahead(&self, seen: &Observation) -> GtidSet {
        // A refused source reuses GTIDs, so they identify nothing.
        if self.view.is_refused {
            return GtidSet::new();
        }
        let extra = self.received(seen).minus(&self.view.applied.executed);
        let group = self.source_group().and_then(|name| name.parse().ok());
        let mut ahead = GtidSet::new();
        let origin = self.intact_origin().map(|(_, seen)| seen.uuid);
        for uuid in self.source_uuid().into_iter().chain(group).chain(origin) {
            ahead.union(&extra.of_uuid(uuid));
        }
        if let Some(source) = self.source_seen() {
            ahead.union(&extra.intersection(&source.executed));
        }
        ahead
    }

    /// Returns the replaced source while its successor has never been writable, so that its history is still
    /// the only one.
    pub(crate) fn intact_origin(&self) -> Option<(&'a Server, &'a Observation)> {
        let promotion = self.view.intents.promotion.as_ref()?;
        let latest = self.view.intents.demoted.last()?.definition.server();
        let (origin, watch) = self.others().find(|(server, _)| **server == latest)?;
        let seen = watch.current()?;
        // A server whose own promotion was cut short may have taken writes too.
        let has_written = !self
            .view
            .applied
            .executed
            .contains_set(&seen.executed.of_uuid(seen.uuid));
        let is_last_writer = promotion.origin.as_ref()? == origin || has_written;
        let is_unwritten = promotion.stage == Stage::Connecting && is_last_writer;
        (is_unwritten && seen.executed.contains_set(&self.view.applied.executed))
            .then_some((origin, seen))
    }

    /// Whether a channel replicates from a server that has, or may have, errant GTIDs.
    pub(crate) fn is_tainted(&self, seen: &Observation, channel: &Channel) -> bool {
        let is_applied = seen.executed.contains_set(&channel.retrieved);
        self.others().any(|(other, watch)| {
            let uuid = watch.seen.as_ref().map(|seen| seen.uuid);
            let is_upstream = uuid.is_some() && uuid == channel.source_uuid;
            is_upstream && (!watch.errant.is_empty() || is_applied && self.awaits_fence(other))
        })
    }

    /// Returns the GTIDs of a server that neither the stored binlog nor the source's history explains.
    pub(crate) fn errant(&self, server: &Server, seen: &Observation) -> GtidSet {
        let mut errant = seen.executed.minus(&self.view.applied.executed);
        errant.extend(
            self.overtaken(seen)
                .filter(|gtid| !self.is_before_binlog(*gtid)),
        );
        errant.subtract(&self.ahead(seen));
        match self.servers.get(server) {
            // What it has committed since its promotion is the new history.
            Some(watch) if self.was_promoted(server, seen) => {
                errant.intersection(&watch.confirmed_errant)
            }
            Some(_) | None => errant,
        }
    }

    /// Returns the GTIDs that a MariaDB server has logged, and that its position hides because it has since
    /// replicated higher sequence numbers.
    pub(crate) fn overtaken(&self, seen: &Observation) -> impl Iterator<Item = Gtid> {
        let state = seen.binlog_state.state().into_iter();
        state.filter(|gtid| !seen.executed.contains(gtid))
    }

    /// Whether a GTID of MariaDB precedes the retained binlog, so that its true server ID may be unknown.
    pub(crate) fn is_before_binlog(&self, gtid: Gtid) -> bool {
        let ends = self.view.applied.purged.domain_ends();
        let end = gtid.tsid.domain().and_then(|domain| ends.get(&domain));
        end.is_some_and(|end| gtid.gno <= end.gno)
    }

    /// Whether somebody else has made this server the successor of the source: it is writable, does
    /// not replicate, has everything, and the source has not been writable since.
    pub(crate) fn was_promoted(&self, server: &Server, seen: &Observation) -> bool {
        self.acts_as_successor(server, seen)
            && (self.is_in_source_group(seen)
                || seen.executed.contains_set(&self.view.applied.executed))
    }

    /// The same, whatever transactions it has.
    pub(crate) fn acts_as_successor(&self, server: &Server, seen: &Observation) -> bool {
        let since = self
            .servers
            .get(server)
            .and_then(|watch| watch.writable_since);
        let is_rival = self.source_watch().is_some_and(|source| {
            source.current().is_some_and(|seen| seen.is_writable()) && source.asked_at > since
        });
        let has_returned = self.view.intents.demoted(server).is_some()
            && self
                .servers
                .get(server)
                .is_some_and(|watch| watch.started_writable);
        let mismatch = self.servers.get(server).and_then(|watch| watch.mismatch);
        let is_out_of_service =
            self.view.is_in_maintenance(server) || mismatch == Some(Mismatch::Reloading);
        let has_left = seen
            .group
            .as_ref()
            .is_some_and(|group| group.is_online == Some(false));
        seen.is_writable()
            && !has_left
            && !is_out_of_service
            && (!is_rival || self.is_in_source_group(seen))
            && !self.awaits_fence(server)
            && !has_returned
            && !self
                .own_channels(server, seen)
                .iter()
                .any(|one| one.is_running())
    }

    /// Whether a former source has not been read-only since it was replaced.
    pub(crate) fn awaits_fence(&self, server: &Server) -> bool {
        self.view
            .intents
            .demoted(server)
            .is_some_and(|one| one.fence != Fence::ReadOnly)
    }

    /// Returns the semi-sync settings that this server must have as the source.
    pub(crate) fn wanted_semi_sync(&self, server: &Server) -> Option<SemiSyncSettings> {
        let uses_it = self
            .view
            .definition(server)
            .is_some_and(|one| one.semi_sync.is_on());
        self.view
            .intents
            .source
            .semi_sync
            .filter(|_| uses_it && !injected(Bug::SemiSyncNotCarriedOver))
    }
}
