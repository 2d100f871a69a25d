//! Proposes changes to the registry of streams, and reports their outcome.

use kingbus_api::refusal::Refusal;
use kingbus_log::state::catalog::Command;
use kingbus_log::state::streams::RegistryChange;

use super::RequestHandler;
use crate::io::{Effect, Event};

impl RequestHandler<'_> {
    pub(crate) fn change_registry(&mut self, token: u64, change: Box<RegistryChange>) {
        let (by, number) = (self.node.config.id.0, self.requests.next_number(self.node));
        self.propose(token, number, &Command::Registry { by, number, change });
    }

    pub(crate) fn registry_changed(&mut self, by: u64, number: u64) {
        self.out.push_back(Effect::Event(Event::StreamsChanged));
        if let Some(token) = self.requests.take(self.node, by, number) {
            self.answer(
                token,
                self.node
                    .applied
                    .catalog
                    .registry
                    .rejection
                    .map(Refusal::from),
            );
        }
    }
}
