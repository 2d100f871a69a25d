//! Derives the properties of a source that affect how its binlog is interpreted.

use kingbus_api::facts::{NATIVE_FOREIGN_KEYS, SourceVariables};

/// How a source treats table names and foreign keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SourceTraits {
    /// Whether `lower_case_table_names` is not 0. `None` if no source has reported it.
    pub folds_case: Option<bool>,
    /// Whether the binlog has the rows that a foreign key cascade changes.
    pub logs_cascades: bool,
}

impl SourceTraits {
    /// Reads the traits from the source's stored variables.
    pub fn of(variables: &SourceVariables) -> SourceTraits {
        let value = |name| variables.get(name).map(String::as_str);
        SourceTraits {
            folds_case: value("lower_case_table_names").map(|value| value != "0"),
            logs_cascades: value(NATIVE_FOREIGN_KEYS) == Some("OFF"),
        }
    }
}
