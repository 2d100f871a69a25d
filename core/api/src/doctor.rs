//! Defines the results of checking a cluster against the production checklist.

use serde::{Deserialize, Serialize};

use crate::string_enum::string_enum;

string_enum! {
    /// The outcome of a check.
    Verdict {
        /// Nothing needs to change.
        Ok = "ok",
        /// Not recommended for production, but it may be intended.
        Warning = "warning",
        /// Data or availability is at risk.
        Failed = "failed",
        /// The check could not be run.
        Skipped = "skipped",
    }
}

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Diagnosis {
    /// What was checked: `cluster`, `node ID`, `source HOST:PORT`, `failover` or `candidate HOST:PORT`.
    pub subject: String,
    /// Identifies the check. Names are stable across versions; texts are not.
    pub check: String,
    /// `ok`, `warning`, `failed` or `skipped`.
    pub verdict: Verdict,
    /// What was found.
    pub text: String,
    /// What to change, unless `text` says so.
    pub fix: Option<String>,
}
