//! Formats a stream's settings as TOML.

use kingbus_base::invalid::InvalidValue;

use crate::State;

/// The start of an exported file, before its streams.
pub const HEADER: &str = "\
# kingbus settings, for `kingbus settings apply`.
# Secrets are not exported. Give one as KEY_file = \"PATH\" or KEY_env = \"VARIABLE\".
# One that is left out keeps its value.
";

/// Returns the tables of one stream. Equal settings give the same text, whichever server is the source.
pub fn export(stream: &str, state: &State<'_>) -> Result<String, InvalidValue> {
    let mut text = String::new();
    for (section, values) in state.sections()? {
        text += &format!("\n[{}]\n", section.path(stream));
        for key in section.kind.keys() {
            let Some(value) = values.get(key.name) else {
                continue;
            };
            if key.is_secret {
                text += &format!("# {} is set\n", key.name);
            } else {
                let value = toml::Value::try_from(value).expect("only secrets can be null");
                text += &format!("{} = {value}\n", key.name);
            }
        }
    }
    Ok(text)
}
