//! Validates the admin requests that change the source, the retention limits or the consumers, and
//! proposes their commands.

use kingbus_api::refusal::ErrorCode;
use kingbus_api::retention::Limits;
use kingbus_log::state::catalog::{Command, SourceDefinition, SourceUpdate};
use kingbus_log::state::cdc::Rejection;
use kingbus_log::state::consumers::ConsumerChange;
use kingbus_log::state::failover_state::Server;
use kingbus_log::state::safeguards::SafeguardChange;
use kingbus_log::state::verification::CaKey;

use super::RequestHandler;

impl RequestHandler<'_> {
    pub(crate) fn set_source(&mut self, token: u64, definition: Option<SourceDefinition>) {
        let (by, number) = (self.node.config.id.0, self.requests.next_number(self.node));
        let command = Command::SetSource {
            by,
            number,
            definition,
        };
        self.propose(token, number, &command);
    }

    pub(crate) fn update_source(&mut self, token: u64, update: Box<SourceUpdate>) {
        let (by, number) = (self.node.config.id.0, self.requests.next_number(self.node));
        self.propose(token, number, &Command::UpdateSource { by, number, update });
    }

    /// Answers the request for an update that has just been applied.
    pub(crate) fn source_updated(&mut self, by: u64, number: u64, update: &SourceUpdate) {
        if self.node.applied.catalog.accepts(update) {
            return self.complete(by, number);
        }
        if let Some(token) = self.requests.take(self.node, by, number) {
            let text = "Another server has become the source, so nothing was changed. Try again.";
            self.refuse(token, ErrorCode::Rejected, text);
        }
    }

    /// Answers a request to start a maintenance. An entry before its own may have promoted the server.
    pub(crate) fn maintenance_started(&mut self, by: u64, number: u64, server: &Server) {
        let safeguards = &self.node.applied.catalog.safeguards;
        if safeguards.maintenance.contains(server) {
            return self.complete(by, number);
        }
        if let Some(token) = self.requests.take(self.node, by, number) {
            let text = format!(
                "{server} is not in maintenance, because it has just become the source or has been \
                 removed. See `kingbus candidates`."
            );
            self.refuse(token, ErrorCode::Rejected, &text);
        }
    }

    /// Before the upgrade is finalized, only the shell has the keys.
    pub(crate) fn accept_ca(&mut self, token: u64, server: Server, key: CaKey) {
        if !self.node.applied.catalog.login_servers().contains(&server) {
            let text = format!("{server} is not the source, a candidate or the query server.");
            return self.refuse(token, ErrorCode::NotFound, &text);
        }
        if !self.node.applied.stores_cas() {
            return self.answer(token, None);
        }
        let (by, number) = (self.node.config.id.0, self.requests.next_number(self.node));
        let change = SafeguardChange::AcceptCa(server, key);
        self.propose(token, number, &Command::Safeguard { by, number, change });
    }

    /// If a proposal is dropped, the next report has the same key.
    pub(crate) fn record_cas(&mut self, keys: Vec<(Server, CaKey)>) {
        if !self.node.applied.stores_cas() || !self.consensus.is_ready_leader(self.node) {
            return;
        }
        for (server, key) in keys {
            let command = Command::Safeguard {
                by: 0,
                number: 0,
                change: SafeguardChange::RecordCa(server, key),
            };
            self.consensus.propose_command(self.node, &command);
        }
    }

    pub(crate) fn set_following(&mut self, token: u64, follow: bool) {
        if self.node.applied.catalog.source.is_none() {
            let text = "no source is configured. Run `kingbus source set`";
            return self.refuse(token, ErrorCode::Rejected, text);
        }
        let intents = &self.node.applied.catalog.failover_state.intents;
        if !follow && (intents.operation.is_some() || intents.blocks_writes()) {
            let text =
                "A failover or switchover is in progress. Pause replication when it has ended.";
            return self.refuse(token, ErrorCode::InProgress, text);
        }
        let (by, number) = (self.node.config.id.0, self.requests.next_number(self.node));
        self.propose(token, number, &Command::Follow { by, number, follow });
    }

    pub(crate) fn set_limits(&mut self, token: u64, limits: Option<Limits>) {
        let (by, number) = (self.node.config.id.0, self.requests.next_number(self.node));
        let command = Command::SetRetention { by, number, limits };
        self.propose(token, number, &command);
    }

    pub(crate) fn change_consumer(&mut self, token: u64, change: ConsumerChange) {
        if self
            .node
            .applied
            .catalog
            .cdc
            .sinks
            .contains_key(change.name())
        {
            return self.answer(token, Some(super::cdc::refusal(Rejection::OwnedBySink)));
        }
        let consumers = &self.node.applied.catalog.consumers;
        let (code, text) = match &change {
            ConsumerChange::Is(one) if !consumers.has_capacity_for(&one.name) => (
                ErrorCode::Rejected,
                "the limit of 256 consumers is reached. Remove unused ones with `kingbus consumers remove`",
            ),
            ConsumerChange::Remove(name) if consumers.get(name).is_none() => (
                ErrorCode::NotFound,
                "no such consumer; see `kingbus consumers`",
            ),
            ConsumerChange::Is(_) | ConsumerChange::Remove(_) => {
                let (by, number) = (self.node.config.id.0, self.requests.next_number(self.node));
                let command = Command::Consume { by, number, change };
                return self.propose(token, number, &command);
            }
        };
        self.refuse(token, code, text);
    }
}
