//! Serves `kingbus settings`. [`kingbus_settings`] plans the changes here, because only a node can compare
//! a secret with the stored one.

mod steps;

use axum::Json;
use axum::extract::State;
use axum::response::Response;
use kingbus_admin_api::settings::{
    DesiredSettings, ExportedSettings, SectionApplied, SectionChange, SettingsDiff,
};
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::retention::Limits;
use kingbus_api::streams::DEFAULT;
use kingbus_base::invalid::InvalidValue;
use kingbus_base::sealed::Sealed;
use kingbus_cdc_runtime::sinks::brokers;
use kingbus_log::state::catalog::Catalog;
use kingbus_log::state::streams::Stream;
use kingbus_platform::os;
use kingbus_platform::secret::{Keys, Secret};
use kingbus_protocol::auth::crypt::SALT_LEN;
use kingbus_settings::{Registration, Request, Secrets};
use kingbus_store::node::handle::NodeHandle;
use serde_json::Value;
use tracing::info;

use self::steps::Executor;
use crate::Port;
use crate::server::errors::Failure;
use crate::server::signature::JsonBody;

pub(crate) async fn export(
    port: Port,
    State(default): State<Port>,
) -> Result<Json<ExportedSettings>, Failure> {
    let toml = Snapshot::current(&port, &default, None).await?.export()?;
    Ok(Json(ExportedSettings { toml }))
}

/// Returns a stream's part of a settings file, as far as this node has applied the log.
pub async fn export_settings(
    name: &str,
    node: &NodeHandle,
    keys: &Keys,
) -> Result<String, Refusal> {
    Snapshot::of(name, node, keys).await?.export()
}

pub(crate) async fn diff(
    port: Port,
    State(default): State<Port>,
    body: JsonBody<DesiredSettings>,
) -> Result<Json<SettingsDiff>, Failure> {
    let DesiredSettings {
        new_stream,
        request,
    } = body.parse_redacted()?;
    let snapshot = Snapshot::current(&port, &default, new_stream).await?;
    let plan = snapshot.plan(request, kingbus_settings::plan).await?;
    Ok(Json(SettingsDiff { plan }))
}

/// Plans the section again, because the source may have changed since the operator saw the diff.
pub(crate) async fn apply(
    port: Port,
    State(default): State<Port>,
    body: JsonBody<SectionChange>,
) -> Result<Json<SectionApplied>, Response> {
    let SectionChange {
        desired,
        section,
        dry_run,
        force,
    } = body.parse_redacted().map_err(Failure::from)?;
    let snapshot = Snapshot::current(&port, &default, desired.new_stream).await?;
    let executor = Executor {
        port,
        default,
        stream: snapshot.name.clone(),
        name: section.name.clone(),
        has_source: snapshot.catalog.source.is_some(),
        is_new_stream: snapshot.is_missing(),
        force,
    };
    let path = section.path(&snapshot.name);
    let steps = snapshot.plan(desired.request, move |state, request| {
        kingbus_settings::plan_section(state, request, &section)
    });
    let steps = steps.await?;
    let mut applied = SectionApplied::default();
    for step in &steps {
        applied.warnings.extend(executor.check(step).await?);
    }
    if !dry_run {
        info!("request to apply {path} of a settings file");
        for step in steps {
            applied.warnings.extend(executor.execute(step).await?);
        }
    }
    Ok(Json(applied))
}

/// A copy of what is stored for one stream.
struct Snapshot {
    name: String,
    catalog: Catalog,
    /// Its entry in the registry.
    stream: Option<Stream>,
    configured_limits: Limits,
    keys: Keys,
}

impl Snapshot {
    /// Refuses without a leader, because the settings could then be outdated.
    async fn current(
        port: &Port,
        default: &Port,
        new_stream: Option<String>,
    ) -> Result<Snapshot, Failure> {
        let node = port.node().await?;
        if node.current_status().await?.leader.is_none() {
            let text = "This node has no leader, so its settings may be outdated.";
            return Err(Refusal::new(ErrorCode::NoLeader, text).into());
        }
        let name = port.config.borrow().stream_name().to_owned();
        if name != DEFAULT {
            default.wait_for_registry().await?;
        }
        let mut snapshot = Snapshot::of(&name, &node, &port.keys).await?;
        snapshot.configured_limits = port.config.borrow().limits;
        Ok(match new_stream {
            None => snapshot,
            Some(name) => Snapshot {
                name,
                catalog: Catalog::default(),
                stream: None,
                ..snapshot
            },
        })
    }

    async fn of(name: &str, node: &NodeHandle, keys: &Keys) -> Result<Snapshot, Refusal> {
        let stream = node.registered();
        if name != DEFAULT && stream.is_none() {
            let text = "This node has no current list of streams. Use another node.";
            return Err(Refusal::unavailable(text));
        }
        Ok(Snapshot {
            name: name.to_owned(),
            catalog: node.catalog().await?,
            stream,
            configured_limits: Limits::default(),
            keys: keys.clone(),
        })
    }

    fn is_missing(&self) -> bool {
        self.name != DEFAULT && self.stream.is_none()
    }

    fn export(&self) -> Result<String, Refusal> {
        kingbus_settings::export(&self.name, &self.state()).map_err(Refusal::rejected)
    }

    /// Runs on another thread, since it hashes the password of each account.
    async fn plan<T: Send + 'static>(
        self,
        mut request: Request,
        plan: impl FnOnce(&kingbus_settings::State<'_>, &Request) -> Result<T, InvalidValue>
        + Send
        + 'static,
    ) -> Result<T, Failure> {
        normalize_brokers(&mut request);
        let planned = os::cpu_bound(move || plan(&self.state(), &request)).await;
        Ok(planned
            .ok_or_else(|| Refusal::unavailable("The request failed. See the server log."))??)
    }

    fn state(&self) -> kingbus_settings::State<'_> {
        kingbus_settings::State {
            catalog: &self.catalog,
            registration: match &self.stream {
                Some(stream) => Registration::Existing(stream),
                None if self.is_missing() => Registration::Missing,
                None => Registration::Default,
            },
            configured_limits: self.configured_limits,
            secrets: self,
        }
    }
}

impl Secrets for Snapshot {
    fn seal(&self, text: &str) -> Sealed {
        self.keys.seal(&Secret::new(text))
    }

    fn open(&self, sealed: &Sealed) -> Option<String> {
        Some(self.keys.open(sealed).ok()?.reveal().to_owned())
    }

    fn salt(&self) -> [u8; SALT_LEN] {
        os::random()
    }
}

/// Writes lists of Kafka brokers as they are stored. An invalid one is reported when its sink is checked.
fn normalize_brokers(request: &mut Request) {
    for (_, values) in &mut request.sections {
        if let Some(Value::String(text)) = values.get_mut("kafka")
            && let Ok(normalized) = brokers(text)
        {
            *text = normalized;
        }
    }
}
