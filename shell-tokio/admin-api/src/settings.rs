//! Defines the requests and responses of `kingbus settings`.

use kingbus_settings::{Plan, Request, Section};
use serde::{Deserialize, Serialize};

/// One stream's part of a settings file.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ExportedSettings {
    pub toml: String,
}

/// What a file says about one stream.
#[derive(Clone, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct DesiredSettings {
    /// The name of a stream that does not exist yet. The request is then sent to the default stream.
    pub new_stream: Option<String>,
    #[cfg_attr(feature = "schema", schemars(with = "serde_json::Value"))]
    pub request: Request,
}

#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SettingsDiff {
    #[cfg_attr(feature = "schema", schemars(with = "serde_json::Value"))]
    pub plan: Plan,
}

/// A request to make one section match the file.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct SectionChange {
    pub desired: DesiredSettings,
    #[cfg_attr(feature = "schema", schemars(with = "serde_json::Value"))]
    pub section: Section,
    /// Whether to run only the checks, which include logins to the servers.
    pub dry_run: bool,
    /// Whether to skip the tests of the servers.
    pub force: bool,
}

#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SectionApplied {
    pub warnings: Vec<String>,
}
