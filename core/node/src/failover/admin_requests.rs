//! Handles admin requests for a switchover and for changes to the failover candidates.

use kingbus_api::refusal::ErrorCode;
use kingbus_binlog::gtid::GtidSet;
use kingbus_failover::Request;
use kingbus_log::state::catalog::Command;
use kingbus_log::state::failover_state::{CANDIDATES_MAX, FailoverChange, Server};
use kingbus_log::state::safeguards::{
    ComparedServer, ComparisonResult, DIFFERING_TABLES_MAX, SafeguardChange,
};
use kingbus_mysql::printable;

use super::{FailoverHandler, view};

impl FailoverHandler<'_> {
    /// Passes a request to the reconciler, if this node leads.
    pub(crate) fn request(&mut self, token: u64, request: Request) {
        if let Some(reason) = self.node.applied.catalog.stood_down {
            // Configuring another source is a way out of that state.
            if matches!(request, Request::Admit(..)) {
                return self.request_handler().answer(token, None);
            }
            let text = format!("This cluster has stood down: {reason}.");
            return self
                .request_handler()
                .refuse(token, ErrorCode::Rejected, &text);
        }
        if !self.leads() {
            let refusal = self.consensus.not_leader_error(self.node);
            return self.request_handler().answer(token, Some(refusal));
        }
        self.step(|reconciler, view| reconciler.request(view, token, request));
    }

    /// Starts or ends the maintenance of a candidate or a former source.
    pub(crate) fn set_maintenance(&mut self, token: u64, server: Server, is_on: bool) {
        let catalog = &self.node.applied.catalog;
        if is_on
            && catalog
                .source
                .as_ref()
                .is_some_and(|source| source.server() == server)
        {
            let text = format!("{server} is the source. Run `kingbus switchover` first.");
            return self
                .request_handler()
                .refuse(token, ErrorCode::Rejected, &text);
        }
        let change = SafeguardChange::Maintenance(server.clone(), is_on);
        self.change_candidate(token, &server, change);
    }

    /// Records the result of comparing a server with the source.
    pub(crate) fn record_comparison(
        &mut self,
        token: u64,
        server: Server,
        seen: Option<ComparedServer>,
        mut result: ComparisonResult,
    ) {
        // The entry needs only the names that can change the record.
        let safeguards = &self.node.applied.catalog.safeguards;
        let recorded = &safeguards.differing_tables;
        result
            .equal
            .retain(|name| recorded.values().any(|tables| tables.contains(name)));
        let different = result.different.iter().take(DIFFERING_TABLES_MAX + 1);
        result.different = different.map(|name| printable(name)).collect();
        match seen.filter(|_| self.node.applied.stores_any_comparison()) {
            Some(seen) => {
                self.propose_change(token, SafeguardChange::ComparedAny(server, seen, result))
            }
            None => {
                let change = SafeguardChange::Compared(server.clone(), result);
                self.change_candidate(token, &server, change);
            }
        }
    }

    /// Abandons transactions, and configures the server that was promoted without them. Ingest refuses it
    /// until it has empty ones in their place.
    pub(crate) fn accept_loss(&mut self, token: u64, server: Server, gtids: GtidSet) {
        if !self.leads() {
            let refusal = self.consensus.not_leader_error(self.node);
            return self.request_handler().answer(token, Some(refusal));
        }
        let view = view(self.node, self.ingest);
        let loss = match self.failover.reconciler.accept_loss(&view, server, gtids) {
            Ok(loss) => Box::new(loss),
            Err(refusal) => return self.request_handler().answer(token, Some(refusal)),
        };
        let mut known = self.node.applied.catalog.definitions();
        let definition = known.find(|one| one.server() == loss.server).cloned();
        let command = Command::Safeguard {
            by: 0,
            number: 0,
            change: SafeguardChange::Abandon(loss),
        };
        if !command.fits() || !self.consensus.propose_command(self.node, &command) {
            let text = "The leader could not store the request. Try again.";
            return self
                .request_handler()
                .refuse(token, ErrorCode::Unavailable, text);
        }
        self.request_handler().set_source(token, definition);
    }

    fn change_candidate(&mut self, token: u64, server: &Server, change: SafeguardChange) {
        let catalog = &self.node.applied.catalog;
        if server.is_service() || !catalog.definitions().any(|known| known.server() == *server) {
            let text =
                format!("{server} is not a candidate server. `kingbus candidates` lists them.");
            return self
                .request_handler()
                .refuse(token, ErrorCode::NotFound, &text);
        }
        self.propose_change(token, change);
    }

    fn propose_change(&mut self, token: u64, change: SafeguardChange) {
        let number = self.requests.next_number(self.node);
        let command = Command::Safeguard {
            by: self.node.config.id.0,
            number,
            change,
        };
        self.request_handler().propose(token, number, &command);
    }

    /// Handles a request to change the failover candidates or policy.
    pub(crate) fn change_failover(&mut self, token: u64, change: FailoverChange) {
        let failover_state = &self.node.applied.catalog.failover_state;
        let refused = match &change {
            FailoverChange::Add(one) => {
                let is_new = failover_state.candidate(&one.definition.server()).is_none();
                let is_full = failover_state.candidates.len() >= CANDIDATES_MAX;
                let text = format!("There can be at most {CANDIDATES_MAX} candidates.");
                (is_new && is_full).then_some((ErrorCode::Rejected, text))
            }
            FailoverChange::Remove(server) => match failover_state.candidate(server) {
                None if failover_state.intents.demoted(server).is_some() => None,
                None => Some((ErrorCode::NotFound, format!("{server} is not a candidate."))),
                Some(one) => one.named_by.as_ref().map(|service| {
                    let text = format!(
                        "{server} comes from the SRV records of {service}. Delete its record, or remove \
                         {service}"
                    );
                    (ErrorCode::Rejected, text)
                }),
            },
            FailoverChange::UpdatePolicy(update) => {
                let error = failover_state.policy.updated(*update).err();
                error.map(|error| (ErrorCode::Rejected, error.to_string()))
            }
            FailoverChange::Policy(_)
            | FailoverChange::Switch(_)
            | FailoverChange::Resolved(..) => None,
        };
        if let Some((code, text)) = refused {
            return self.request_handler().refuse(token, code, &text);
        }
        let (by, number) = (self.node.config.id.0, self.requests.next_number(self.node));
        let command = Command::ChangeFailover { by, number, change };
        self.request_handler().propose(token, number, &command);
    }
}
