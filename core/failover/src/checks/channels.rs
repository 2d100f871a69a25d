//! Checks that a candidate's channels deliver every transaction, and that it can catch up.

use kingbus_api::failover::CheckCode;
use kingbus_base::injected::{Bug, injected};
use kingbus_mysql::{Channel, Observation};

use super::Checker;
use crate::topology::Topology;

impl Checker<'_> {
    pub(super) fn channels(&mut self) {
        let (seen, checks) = (self.seen, &mut self.checks);
        let own = self.topology.own_channels(self.server, seen);
        for channel in seen
            .channels
            .iter()
            .flatten()
            .filter(|one| !own.contains(one))
        {
            let (name, host, port) = (&channel.name, &channel.host, channel.port);
            let text =
                format!("Channel {name:?} replicates from {host}:{port}, and will not be changed.");
            checks.warn(CheckCode::OtherChannel, text);
        }
        for channel in &own {
            if !channel.filters.is_empty() && !injected(Bug::FilterIgnored) {
                let text = format!(
                    "Has a replication filter, so it may be missing data: {}.",
                    channel.filters
                );
                checks.block(CheckCode::Filter, text);
            }
            if channel.delay_s > 0 {
                let (_, source) = seen.release().change_source();
                let text = format!(
                    "Is a delayed replica ({source}_DELAY = {}).",
                    channel.delay_s
                );
                checks.block(CheckCode::Delayed, text);
            }
            if let Some(error) = channel.applier_error.as_ref().filter(|_| !channel.applier) {
                checks.block(
                    CheckCode::ApplierError,
                    format!("Its applier has stopped with {error}"),
                );
            }
            if let Some(error) = channel
                .receiver_error
                .as_ref()
                .filter(|_| !channel.is_connected)
            {
                checks.warn(
                    CheckCode::ReceiverError,
                    format!("Its receiver fails with {error}"),
                );
            }
        }
        let is_reported = |one: &Channel| one.receiver && one.receiver_error.is_some();
        let replicates = own
            .iter()
            .any(|one| one.applier && (one.is_connected || is_reported(one)));
        if !replicates && seen.channels.is_some() && !self.topology.was_promoted(self.server, seen)
        {
            let text = "Is not replicating, so it has to catch up before a promotion.";
            checks.warn(CheckCode::NotReplicating, text.to_owned());
        }
    }

    /// Checks that kingbus can point the candidate at a node. That blocks it only once it is missing
    /// transactions that its own channel cannot deliver.
    pub(super) fn catch_up(&mut self) {
        let (topology, seen) = (self.topology, self.seen);
        let channel = topology.own_channel(self.server, seen);
        let Some(obstacle) = obstacle_to_connect(topology, seen, channel) else {
            return;
        };
        let text = format!("Cannot be connected to kingbus to catch up: {obstacle}");
        let is_source_down = topology.source_watch().is_some_and(|one| one.is_silent());
        let missing = topology.missing(seen);
        let is_stuck = channel.map_or(!missing.is_empty(), |channel| {
            is_source_down
                && topology.is_direct(channel)
                && !channel.retrieved.contains_set(&missing)
        });
        match is_stuck {
            true => self.checks.block(CheckCode::CatchUp, text),
            false => self.checks.warn(CheckCode::CatchUp, text),
        }
    }
}

/// Explains why a server cannot replicate from this node, through `channel` or else a new one.
pub(crate) fn obstacle_to_connect(
    topology: Topology<'_>,
    seen: &Observation,
    channel: Option<&Channel>,
) -> Option<&'static str> {
    let view = topology.view;
    if channel.is_some_and(|channel| topology.keeps_account(channel)) {
        None
    } else if channel.is_some_and(|channel| topology.verifies_other_server(channel)) {
        Some(
            "its channel verifies another server's certificate, and kingbus does not turn that off. Run \
             `kingbus replicas attach` with --replication-ca.",
        )
    } else if view.logins.is_private {
        Some(
            "replicas.all_streams is false, so replicas.user cannot log in to this stream. Make the server \
             a replica of kingbus with one of the stream's accounts.",
        )
    } else if view.logins.has_long_password {
        Some(
            "replicas.password is longer than the 32 bytes that MySQL accepts. Shorten it on every node.",
        )
    } else if view.logins.requires_certificate && !channel.is_some_and(|one| one.has_certificate) {
        Some(
            "the nodes require a client certificate. Give it a channel from kingbus with SOURCE_SSL_CERT.",
        )
    } else if view.logins.requires_tls && !seen.dialect().has_modern_tls {
        Some("the nodes require TLS 1.2 or later, which is not in its tls_version.")
    } else if !seen.allows_channels()
        && channel.is_none()
        && !Topology::new_channel(seen).is_empty()
    {
        Some(
            "its default channel is in use, and FILE repositories allow no other. Set \
             master_info_repository and relay_log_info_repository to TABLE.",
        )
    } else {
        None
    }
}
