//! Lists the JSON formats of a row change.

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
    type Err = String;

    fn from_str(text: &str) -> Result<Format, String> {
        match text.trim().to_ascii_lowercase().as_str() {
            "kingbus" => Ok(Format::Kingbus),
            "debezium" => Ok(Format::Debezium),
            "maxwell" => Ok(Format::Maxwell),
            _ => Err(format!(
                "unknown format `{text}`; expected kingbus, debezium or maxwell"
            )),
        }
    }
}
