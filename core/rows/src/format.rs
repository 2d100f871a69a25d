//! Lists the JSON formats of a row change.

use kingbus_base::invalid::InvalidValue;

/// The output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Format {
    /// The native format.
    #[default]
    Kingbus,
    /// Debezium's envelope.
    Debezium,
    /// Maxwell's.
    Maxwell,
}

impl std::str::FromStr for Format {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Format, InvalidValue> {
        match text.trim().to_ascii_lowercase().as_str() {
            "kingbus" => Ok(Format::Kingbus),
            "debezium" => Ok(Format::Debezium),
            "maxwell" => Ok(Format::Maxwell),
            _ => Err(InvalidValue::new(format!(
                "unknown format `{text}`; expected kingbus, debezium or maxwell"
            ))),
        }
    }
}
