//! Parses the `[log]` section, which takes effect before the rest of the configuration is read.

use std::path::Path;

use serde::Deserialize;

use super::sections::LogSection;
use super::user_input;

const LEVELS: [&str; 5] = ["error", "warn", "info", "debug", "trace"];

/// Settings of the server log, which goes to standard error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Log {
    /// `error`, `warn`, `info`, `debug` or `trace`.
    pub level: String,
    /// Whether to log as JSON.
    pub json: bool,
}

impl Default for Log {
    fn default() -> Log {
        Log {
            level: "info".to_owned(),
            json: false,
        }
    }
}

impl Log {
    /// Reads the log settings from a configuration file, ignoring errors elsewhere in it.
    pub fn of(file: &Path) -> Log {
        let text = user_input::read(file).unwrap_or_default();
        of(&text)
    }
}

/// Parses the log settings, falling back to the defaults if they are invalid.
fn of(text: &str) -> Log {
    #[derive(Deserialize)]
    struct Part {
        #[serde(default)]
        log: LogSection,
    }
    let part = toml::from_str::<Part>(text).ok();
    let said = part.and_then(|part| read(part.log).ok());
    said.unwrap_or_default()
}

/// Validates the section. The error holds the key and the problem.
pub(super) fn read(section: LogSection) -> Result<Log, (&'static str, String)> {
    let level = section.level.map(|level| level.to_lowercase());
    let level = level.unwrap_or_else(|| Log::default().level);
    if !LEVELS.contains(&level.as_str()) {
        let text = format!(
            "unknown level `{level}`; expected one of {}",
            LEVELS.join(", ")
        );
        return Err(("log.level", text));
    }
    let json = match section.format.as_deref() {
        None | Some("text") => false,
        Some("json") => true,
        Some(other) => {
            return Err((
                "log.format",
                format!("unknown format `{other}`; expected text or json"),
            ));
        }
    };
    Ok(Log { level, json })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_in_other_sections_are_ignored() {
        let log = of("data = 7\n[log]\nformat = \"json\"\nlevel = \"WARN\"");
        assert_eq!((log.json, log.level.as_str()), (true, "warn"));
        for wrong in ["[log]\nlevel = \"loud\"", "[log]\nformat = 7", "["] {
            assert_eq!(of(wrong), Log::default(), "{wrong}");
        }
    }
}
