//! Checks and executes the steps of a settings file, with the same checks as the single commands.

use axum::response::Response;
use kingbus_admin_api::cdc::NewSink;
use kingbus_admin_api::source::Precheck;
use kingbus_api::refusal::Refusal;
use kingbus_host::{NodeChoice, View};
use kingbus_log::state::catalog::{SourceDefinition, SourceUpdate};
use kingbus_log::state::cdc::{CdcChange, QueryServer, SinkChange};
use kingbus_log::state::failover_state::FailoverChange;
use kingbus_log::state::streams::{RegistryChange, Stream};
use kingbus_platform::config::new_source::describe;
use kingbus_platform::tls;
use kingbus_settings::{RegistryStep, Step};

use crate::Port;
use crate::server::errors::Failure;
use crate::v1::cdc::{query_server, sinks};
use crate::v1::cluster::users;

pub(super) struct Executor {
    /// The stream's port, or the default one for a new stream.
    pub(super) port: Port,
    pub(super) default: Port,
    pub(super) stream: String,
    /// The name of the section's sink.
    pub(super) name: String,
    pub(super) has_source: bool,
    pub(super) is_new_stream: bool,
    pub(super) force: bool,
}

impl Executor {
    /// Fails if the step would be refused, and otherwise returns any warning. What needs the stream or its
    /// source is checked once they exist.
    pub(super) async fn check(&self, step: &Step) -> Result<Option<String>, Response> {
        let port = &self.port;
        let precheck = Precheck {
            force: self.force,
            strict: !self.force,
        };
        match step {
            Step::Registry(step) => {
                let change = self.plan_registry(*step, self.default.host.lock().view());
                let change = change.map_err(Failure::from)?;
                let unused = self.default.check_address_is_unused(&change).await;
                unused.map_err(Failure::from)?;
                let host = self.default.host.lock();
                return Ok(self.quota_warning(*step, host.view()));
            }
            Step::SetSource(source) | Step::UpdateSource(source) => {
                self.check_tls(source)?;
                if !self.is_new_stream {
                    port.check_source(precheck, source).await?;
                }
                if matches!(step, Step::SetSource(_)) && !self.force {
                    port.admit_new_source(source).await?;
                }
            }
            Step::SetCandidate(candidate) => {
                self.check_tls(&candidate.definition)?;
                if self.has_source {
                    port.check_candidate(precheck, &candidate.definition)
                        .await?;
                }
            }
            Step::Account(change) => {
                users::check_not_configured(port, &change.name).map_err(Failure::from)?;
            }
            Step::SetQueryServer(Some(server)) => {
                if let QueryServer::Fixed(definition) = server {
                    self.check_tls(definition)?;
                }
                if self.has_source && !self.force {
                    return Ok(query_server::test_login(port, server).await?);
                }
            }
            Step::AddSink {
                settings, after, ..
            } => {
                sinks::define(port, &self.name, settings.clone()).await?;
                if self.has_source {
                    sinks::check_new(port, &self.name, settings, after.as_deref()).await?;
                }
            }
            Step::ChangeSink(changed) => drop(sinks::plan_change(port, &self.name, changed).await?),
            Step::SetPriority(_)
            | Step::RemoveCandidate(_)
            | Step::SetPolicy(_)
            | Step::SetRetention(_)
            | Step::SetRowIndex(_)
            | Step::SetQueryServer(None)
            | Step::RemoveSink => {}
        }
        Ok(None)
    }

    /// Returns the warnings that are known only afterwards.
    pub(super) async fn execute(&self, step: Step) -> Result<Vec<String>, Failure> {
        let node = self.port.node().await?;
        let name = self.name.clone();
        match step {
            Step::Registry(step) => {
                if self.is_new_stream {
                    self.default.reserve_archived_ids().await?;
                }
                let change = self
                    .default
                    .change_registry(|view| self.plan_registry(step, view));
                drop(change.await?);
            }
            _ if self.is_new_stream => return Err("The stream does not exist yet.".into()),
            Step::SetSource(source) => node.set_source(Some(source)).await?,
            Step::UpdateSource(source) => {
                let update = SourceUpdate {
                    definition: Some(source),
                    resealed: Vec::new(),
                };
                node.update_source(update).await?;
            }
            Step::SetCandidate(candidate) | Step::SetPriority(candidate) => {
                node.change_failover(FailoverChange::Add(Box::new(candidate)))
                    .await?;
            }
            Step::RemoveCandidate(server) => {
                node.change_failover(FailoverChange::Remove(server)).await?;
            }
            Step::SetPolicy(policy) => {
                node.change_failover(FailoverChange::Policy(policy)).await?;
                self.port.await_persisted_role().await;
            }
            Step::SetRetention(limits) => node.set_limits(limits).await?,
            Step::Account(change) => node.change_account(change).await?,
            Step::SetRowIndex(tables) => {
                node.change_cdc(CdcChange::SetIndexedTables(tables)).await?
            }
            Step::SetQueryServer(server) => {
                node.change_cdc(CdcChange::SetQueryServer(server)).await?
            }
            Step::AddSink {
                settings,
                after,
                snapshot,
            } => {
                let new = NewSink {
                    name,
                    after,
                    snapshot,
                    settings,
                };
                return Ok(sinks::create(&self.port, new).await?.warnings);
            }
            Step::ChangeSink(changed) => {
                let change = sinks::plan_change(&self.port, &name, &changed).await?;
                node.change_cdc(change).await?;
            }
            Step::RemoveSink => {
                node.change_cdc(CdcChange::Sink(name, SinkChange::Remove))
                    .await?
            }
        }
        Ok(Vec::new())
    }

    fn check_tls(&self, server: &SourceDefinition) -> Result<(), Failure> {
        Ok(tls::check_source(&server.encryption, &self.port.keys).map_err(describe)?)
    }

    fn plan_registry(&self, step: RegistryStep, view: &View) -> Result<RegistryChange, Refusal> {
        let settings = |port, quota_bytes| {
            let change = self.default.settings(Some(port), Some(quota_bytes));
            change.map_err(Refusal::rejected)
        };
        let choice = |copies| NodeChoice {
            nodes: None,
            copies,
        };
        match step {
            RegistryStep::Create {
                port,
                quota_bytes,
                copies,
            } => {
                let mut stream = Stream {
                    name: self.stream.clone(),
                    ..Stream::default()
                };
                stream.apply(&settings(port, quota_bytes)?)?;
                view.plan_create(stream, &choice(copies))
            }
            RegistryStep::Set { port, quota_bytes } => {
                view.plan_change(&self.stream, settings(port, quota_bytes)?)
            }
            RegistryStep::SetCopies(copies) => view.plan_move(&self.stream, &choice(Some(copies))),
        }
    }

    fn quota_warning(&self, step: RegistryStep, view: &View) -> Option<String> {
        let RegistryStep::Set {
            quota_bytes: quota @ 1..,
            ..
        } = step
        else {
            return None;
        };
        let is_reached = view.overview().stream(&self.stream)?.retained_bytes >= quota;
        let text = "the stream has already reached this quota, so ingest pauses and semi-sync commits on its \
                    source block";
        is_reached.then(|| text.to_owned())
    }
}
