//! Defines the admin API, for both the admin port and its client.

pub mod backups;
pub mod binlog;
pub mod cdc;
pub mod cluster;
pub mod endpoints;
pub mod headers;
pub mod inspection;
pub mod request;
pub mod settings;
pub mod source;
pub mod streams;

use kingbus_api::refusal::ErrorCode;
use serde::{Deserialize, Serialize};

/// Confirms a change.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(inline))]
pub struct Done {
    /// Always true.
    #[cfg_attr(feature = "schema", schemars(extend("const" = true)))]
    pub done: bool,
}

/// The body of an error response.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "Error"))]
pub struct ErrorBody {
    /// Identifies the error for programs. Codes are stable across versions.
    pub code: ErrorCode,
    /// The reason and the recommended action. The wording may change in any version.
    pub error: String,
}
