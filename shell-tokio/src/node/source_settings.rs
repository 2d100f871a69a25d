//! Changes the source's settings on behalf of HTTP, SQL and the configuration file.

use kingbus_core::api::refusal::{ErrorCode, Refusal};
use kingbus_core::log::state::catalog::{Catalog, SourceDefinition, SourceUpdate};
use tracing::warn;

use super::handle::NodeHandle;
use crate::config::new_source::NewSource;
use crate::secret::Keys;

/// A validated change that has not been stored yet.
pub struct SourceChange {
    pub definition: SourceDefinition,
    /// Whether the request named the server, which also ends a pause, a refusal and an operation.
    names_server: bool,
    /// The new password for the other servers that had the same account.
    update: SourceUpdate,
}

impl SourceChange {
    /// Applies the named settings to those of the current source. The error is a message for the user.
    pub fn new(new: NewSource, catalog: &Catalog, keys: &Keys) -> Result<SourceChange, String> {
        let names_server = new.host.is_some() || new.port.is_some();
        let definition = new.apply(catalog.source.as_ref(), keys)?;
        let account = |one: &SourceDefinition| (one.user.clone(), keys.open(&one.password).ok());
        // Accounts are replicated, so a new password is also the candidates'.
        let before = catalog.source.as_ref().filter(|before| {
            (before.server(), &before.user) == (definition.server(), &definition.user)
                && account(before) != account(&definition)
        });
        let sharing = catalog
            .definitions()
            .skip(1)
            .filter(|one| before.is_some_and(|before| account(one) == account(before)));
        let resealed = sharing.map(|one| (one.password.clone(), definition.password.clone()));
        let update = SourceUpdate {
            definition: Some(definition.clone()).filter(|_| !names_server),
            resealed: resealed.collect(),
        };
        Ok(SourceChange {
            definition,
            names_server,
            update,
        })
    }

    pub async fn store(self, node: &NodeHandle) -> Result<(), Refusal> {
        if self.names_server {
            node.set_source(Some(self.definition.clone())).await?;
        }
        if self.update == SourceUpdate::default() {
            return Ok(());
        }
        let has_candidates = !self.update.resealed.is_empty();
        match node.update_source(self.update).await {
            Err(refusal) if refusal.code == ErrorCode::UpgradeRequired => {
                if has_candidates {
                    warn!(
                        "the candidates keep the old password: change it with `kingbus candidates add`"
                    );
                }
                match self.names_server {
                    true => Ok(()),
                    false => node.set_source(Some(self.definition)).await,
                }
            }
            result => result,
        }
    }
}

#[cfg(test)]
mod tests {
    use kingbus_core::log::state::failover_state::Candidate;
    use serde_json::{Value, json};

    use super::*;
    use crate::secret::Secret;

    #[test]
    fn new_password_also_goes_to_the_candidates_with_that_account() {
        let keys = Keys::new(&Secret::new("0123456789abcdef"));
        let new = |body: Value| serde_json::from_value::<NewSource>(body).expect("accepted");
        let server = |host: &str, user: &str, password: &str| {
            let body = json!({"host": host, "user": user, "password": password});
            new(body).apply(None, &keys).expect("valid")
        };
        let mut catalog = Catalog {
            source: Some(server("db1", "repl", "old")),
            ..Catalog::default()
        };
        let candidates = [
            ("db2", "repl", "old"),
            ("db3", "repl", "own"),
            ("db4", "other", "old"),
        ];
        catalog
            .failover_state
            .candidates
            .extend(candidates.map(|(host, user, password)| Candidate {
                definition: server(host, user, password),
                priority: 1,
                named_by: None,
            }));
        let change = |body| SourceChange::new(new(body), &catalog, &keys).expect("valid");
        let rotated = change(json!({"password": "new"}));
        let shared = catalog.failover_state.candidates[0]
            .definition
            .password
            .clone();
        assert_eq!(
            rotated.update.resealed,
            [(shared, rotated.definition.password.clone())]
        );
        assert!(!rotated.names_server);
        for body in [
            json!({"host": "db9", "password": "new"}),
            json!({"semi_sync": false}),
        ] {
            assert_eq!(change(body).update.resealed, []);
        }
    }
}
