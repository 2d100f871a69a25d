//! Tests a server's new connection settings before they are stored.

use axum::extract::Query;
use axum::extract::rejection::QueryRejection;
use axum::http::StatusCode;
use axum::response::Response;
use kingbus_admin_api::source::{Precheck, leaders_source};
use kingbus_api::failover::CheckCode;
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_failover::Role;
use kingbus_log::state::catalog::SourceDefinition;
use tracing::warn;

use crate::server::errors::refused;
use crate::{Port, node_refusal};

pub(crate) type PrecheckQuery = Result<Query<Precheck>, QueryRejection>;

pub(super) fn parse(query: PrecheckQuery) -> Result<Precheck, String> {
    query
        .map(|Query(precheck)| precheck)
        .map_err(|rejection| rejection.body_text())
}

impl Port {
    /// Also fails for another stream's source.
    pub(crate) async fn check_source(
        &self,
        precheck: Precheck,
        new: &SourceDefinition,
    ) -> Result<(), Response> {
        let node = self.node().await.map_err(node_refusal)?;
        node.check_source(new, None).map_err(node_refusal)?;
        // The leader's report may be older than the source, so only a known failure counts.
        let has_failed = leaders_source(&*self.status().await?).error.is_some();
        let is_working = self.catalog().await?.source.is_some() && !has_failed;
        self.precheck(precheck, new, Role::Source, is_working).await
    }

    pub(crate) async fn admit_new_source(&self, new: &SourceDefinition) -> Result<(), Response> {
        let node = self.node().await.map_err(node_refusal)?;
        let result = node.admit_new_source(new).await;
        result.map_err(|refusal| refused(StatusCode::CONFLICT, refusal))
    }

    pub(crate) async fn check_candidate(
        &self,
        precheck: Precheck,
        new: &SourceDefinition,
    ) -> Result<(), Response> {
        let is_stored = (self
            .catalog()
            .await?
            .failover_state
            .candidate(&new.server()))
        .is_some();
        let status = self.status().await?;
        let failover = leaders_source(&status).failover_state.as_ref();
        let has_failed = failover
            .iter()
            .flat_map(|failover| &failover.candidates)
            .filter(|one| (&one.host, one.port) == (&new.host, new.port))
            .flat_map(|one| &one.blockers)
            .any(|check| check.code == CheckCode::Unreachable);
        self.precheck(precheck, new, Role::Candidate, is_stored && !has_failed)
            .await
    }

    /// Fails if the server does not fit the role, or rejects settings that would replace working ones.
    async fn precheck(
        &self,
        Precheck { force, strict }: Precheck,
        new: &SourceDefinition,
        role: Role,
        replaces_working: bool,
    ) -> Result<(), Response> {
        if force || new.server().is_service() {
            return Ok(());
        }
        // A client answers a failed login test with `force`, so the objections that need no login come first.
        let catalog = self.catalog().await?;
        let is_known = catalog.safeguards.maintenance.contains(&new.server())
            || catalog
                .source
                .as_ref()
                .is_some_and(|source| source.server() == new.server());
        if is_known {
            self.admit(new, role).await?;
        }
        if strict || replaces_working {
            self.test_login(new, role, strict, replaces_working).await?;
        }
        if !is_known {
            self.admit(new, role).await?;
        }
        Ok(())
    }

    async fn admit(&self, new: &SourceDefinition, role: Role) -> Result<(), Response> {
        let node = self.node().await.map_err(node_refusal)?;
        node.admit(new, role).await.map_err(|refusal| {
            if refusal.code != ErrorCode::Rejected {
                return node_refusal(refusal);
            }
            let text = refusal.text;
            let text =
                format!("{text} To configure it anyway, use --force, or ?force=true over HTTP.");
            refused(StatusCode::CONFLICT, Refusal::rejected(text))
        })
    }

    async fn test_login(
        &self,
        new: &SourceDefinition,
        role: Role,
        strict: bool,
        replaces_working: bool,
    ) -> Result<(), Response> {
        let node = self.node().await.map_err(node_refusal)?;
        let Err(Refusal { code, text, .. }) = node.test_login(new).await else {
            return Ok(());
        };
        let text = text
            .trim_end_matches('.')
            .replace(" with `kingbus source set`", "");
        match code {
            ErrorCode::Rejected if replaces_working => {
                let text = format!(
                    "The new settings do not work, so nothing was changed: {text}. To store them anyway, \
                     use --force, or ?force=true over HTTP."
                );
                Err(refused(StatusCode::CONFLICT, Refusal::rejected(text)))
            }
            ErrorCode::Rejected | ErrorCode::Unavailable if strict => {
                // The client would skip this check too, when it stores the settings anyway.
                if code == ErrorCode::Rejected || role == Role::Source {
                    self.admit(new, role).await?;
                }
                Err(node_refusal(Refusal::unavailable(text)))
            }
            ErrorCode::Rejected | ErrorCode::Unavailable => {
                warn!("storing settings that do not work yet: {text}");
                Ok(())
            }
            _ => Err(node_refusal(Refusal::new(code, text))),
        }
    }
}
