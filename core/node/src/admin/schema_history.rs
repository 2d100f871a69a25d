//! Handles admin requests for the schema history.

use kingbus_log::state::catalog::Command;
use kingbus_log::state::schemas::{NewSchemas, Schemas};

use super::RequestHandler;
use crate::io::{AdminEffect, Effect};

impl RequestHandler<'_> {
    pub(crate) fn get_schemas(&mut self, token: u64) {
        let applied = &self.node.applied;
        let is_before = |entry| applied.schemas.is_some_and(|kept| kept.needs < entry);
        let mut spans = applied.schema_parts.stored.clone();
        spans.extend(applied.schemas.map(|kept| kept.span));
        let schemas = Box::new(Schemas {
            kept: applied.schemas,
            spans,
            is_lost: is_before(applied.first()),
            is_due: self.node.is_schema_history_old() && self.consensus.is_ready_leader(self.node),
            source: applied.catalog.source.clone(),
            end: (applied.scn(), applied.file_source),
        });
        self.out
            .push_back(Effect::Admin(AdminEffect::Schemas { token, schemas }));
    }

    pub(crate) fn set_schemas(&mut self, token: u64, new: Option<NewSchemas>) {
        let (by, number) = (self.node.config.id.0, self.requests.next_number(self.node));
        self.propose(token, number, &Command::Schemas { by, number, new });
    }
}
