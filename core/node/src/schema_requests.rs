//! Handles admin requests for the schema history.

use kingbus_api::refusal::ErrorCode;
use kingbus_base::version::Version;
use kingbus_log::state::catalog::Command;
use kingbus_log::state::schemas::{NewSchemas, Schemas};

use super::Node;
use super::port::{AdminEffect, Effect};

impl Node {
    pub(super) fn tell_schemas(&mut self, token: u64) {
        let applied = &self.applied;
        let is_before = |entry| applied.schemas.is_some_and(|kept| kept.needs < entry);
        let schemas = Box::new(Schemas {
            kept: applied.schemas,
            is_lost: is_before(applied.first()),
            is_due: self.is_schema_history_due(),
            source: applied.catalog.source.clone(),
        });
        self.out
            .push_back(Effect::Admin(AdminEffect::Schemas { token, schemas }));
    }

    /// Whether this node is the leader and the history predates the current binlog file.
    pub(super) fn is_schema_history_due(&self) -> bool {
        let both = self.applied.schemas.zip(self.applied.file.as_ref());
        both.is_some_and(|(kept, file)| kept.needs < file.first) && self.leads_with_all_applied()
    }

    pub(super) fn set_schemas(&mut self, token: u64, new: Option<NewSchemas>) {
        if self.applied.cluster_version < Version::SECOND {
            let text = "a node of the cluster runs an older version, which keeps no schema: upgrade it first";
            return self.refuse_request(token, ErrorCode::UpgradeRequired, text);
        }
        let (by, number) = (self.config.id.0, self.next_request());
        self.request_command(token, number, &Command::Schemas { by, number, new });
    }
}
