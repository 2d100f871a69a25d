//! Derives an option from each of a sink's settings, and reads the files that the options name.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::LazyLock;

use anyhow::{Result, anyhow, bail};
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches, ValueHint, value_parser};
use kingbus_api::sink_settings::{Destination, Kind, SETTINGS, Setting, SinkSettings};
use serde_json::{Value, json};

use crate::booleans::BooleanArg as _;
use crate::option_files::{optional_text, secret};

static FLAGS: LazyLock<Vec<Flag>> = LazyLock::new(|| SETTINGS.iter().map(Flag::new).collect());

#[derive(Debug)]
pub(crate) struct SettingsArgs(ArgMatches);

struct Flag {
    setting: &'static Setting,
    /// Without the leading dashes.
    long: String,
}

impl SettingsArgs {
    pub(super) fn body(&self) -> Result<SinkSettings> {
        let mut all = BTreeMap::new();
        for flag in FLAGS.iter() {
            let value = flag.value(&self.0)?;
            // A number can be too large for its field.
            serde_json::from_value::<SinkSettings>(json!({ flag.setting.name: value }))
                .map_err(|error| anyhow!("--{}: {error}", flag.long))?;
            all.insert(flag.setting.name, value);
        }
        let settings: SinkSettings = serde_json::from_value(json!(all))?;
        if settings.mask_key.as_deref() == Some("") && settings.mask_columns.as_deref() != Some("")
        {
            bail!("The mask key is empty. Leave it out to have one generated.");
        }
        Ok(settings)
    }
}

/// Parses the name of an option or of its setting, and returns the latter.
pub(super) fn setting_name(text: &str) -> Result<String, &'static str> {
    let text = text.trim().trim_start_matches("--");
    let is_named = |flag: &&Flag| flag.long == text || flag.setting.name == text.replace('-', "_");
    let flag = FLAGS
        .iter()
        .find(is_named)
        .ok_or("there is no such option")?;
    Ok(flag.setting.name.to_owned())
}

impl Args for SettingsArgs {
    fn augment_args(command: Command) -> Command {
        command.args(FLAGS.iter().map(Flag::arg))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for SettingsArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<SettingsArgs, clap::Error> {
        Ok(SettingsArgs(matches.clone()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0.clone_from(matches);
        Ok(())
    }
}

impl Flag {
    fn new(setting: &'static Setting) -> Flag {
        let long = match (setting.name, setting.kind) {
            ("headers", _) => "header".to_owned(),
            ("producer_properties", _) => "producer-property".to_owned(),
            (name, Kind::Credential(_)) => format!("{}-file", name.replace('_', "-")),
            (name, _) => name.replace('_', "-"),
        };
        Flag { setting, long }
    }

    fn arg(&'static self) -> Arg {
        let arg = Arg::new(self.setting.name)
            .long(&*self.long)
            .help(self.help());
        let arg = match self.setting.destination {
            Destination::Any => arg,
            Destination::Kafka => arg.help_heading("Kafka"),
            Destination::Webhook => arg.help_heading("Webhook"),
        };
        match self.setting.kind {
            Kind::Bool => arg.boolean(),
            Kind::Text(name) => arg.value_name(name),
            Kind::Number(name) => arg.value_name(name).value_parser(number),
            Kind::List(name) => arg.value_name(name).action(ArgAction::Append),
            Kind::Pem => arg
                .value_name("FILE")
                .value_parser(value_parser!(OsString))
                .value_hint(ValueHint::FilePath),
            Kind::Credential(_) => arg.value_name("FILE").value_parser(value_parser!(PathBuf)),
        }
    }

    fn help(&self) -> String {
        let text = self.setting.help.trim().trim_end_matches('.');
        let (first, rest) = text.split_at(1);
        let file = format!("File with {}{rest}", first.to_lowercase());
        let help = match self.setting.kind {
            Kind::Bool | Kind::Text(_) | Kind::Number(_) => text.to_owned(),
            Kind::List(_) if self.setting.name == "headers" => {
                format!("{text}. Repeatable, or @FILE with one per line; replaces the earlier ones")
            }
            Kind::List(_) => format!("{text}. Repeatable; replaces the earlier ones"),
            Kind::Pem => file,
            Kind::Credential(owner) => {
                format!(
                    "{file}; or set {} with --{}",
                    self.variable(),
                    owner.replace('_', "-")
                )
            }
        };
        match self.setting.default {
            "" => help,
            default => format!("{help} [default: {default}]"),
        }
    }

    /// Returns null if it is not given.
    fn value(&self, matches: &ArgMatches) -> Result<Value> {
        let name = self.setting.name;
        Ok(match self.setting.kind {
            Kind::Bool => json!(matches.get_one::<bool>(name)),
            Kind::Text(_) => json!(matches.get_one::<String>(name)),
            Kind::Number(_) => json!(matches.get_one::<u64>(name)),
            Kind::List(_) => json!(
                matches
                    .get_many(name)
                    .map(|items| self.list(items))
                    .transpose()?
            ),
            Kind::Pem => json!(self.pem(matches.get_one(name))?),
            Kind::Credential(owner) => {
                json!(self.credential(matches.get_one(name), matches.get_one(owner))?)
            }
        })
    }

    /// Replaces each `@FILE` of headers by its lines. An empty list removes the setting.
    fn list<'a>(&self, given: impl Iterator<Item = &'a String>) -> Result<Vec<String>> {
        let mut items = Vec::new();
        for item in given {
            let file = item
                .strip_prefix('@')
                .filter(|_| self.setting.name == "headers");
            match optional_text(&file.map(PathBuf::from), "--header")? {
                Some(text) if text.trim().is_empty() => bail!("--header {item}: the file is empty"),
                Some(text) => items.extend(text.lines().map(str::to_owned)),
                None => items.push(item.clone()),
            }
        }
        items.retain(|item| !item.trim().is_empty());
        Ok(items)
    }

    /// Reads certificates or a key. An empty name or `/dev/null` removes them.
    fn pem(&self, file: Option<&OsString>) -> Result<Option<String>> {
        if file.is_some_and(|name| name.is_empty() || name == "/dev/null") {
            return Ok(Some(String::new()));
        }
        let option = format!("--{}", self.long);
        let text = optional_text(&file.map(PathBuf::from), &option)?;
        // It would turn off the TLS that the option implies.
        if text.as_ref().is_some_and(String::is_empty) {
            bail!("{option}: the file is empty. To remove the setting, give {option} ''.");
        }
        Ok(text)
    }

    /// Reads a user's password, or the key of a URL or of masks. An empty `owner` removes it.
    fn credential(&self, file: Option<&PathBuf>, owner: Option<&String>) -> Result<Option<String>> {
        let given = secret(file, &format!("--{}", self.long), &self.variable())?;
        if owner.is_some_and(String::is_empty) {
            return Ok(Some(String::new()));
        }
        // A variable that was exported for another sink must not apply on the side.
        let given = given.filter(|_| file.is_some() || owner.is_some());
        Ok(given.map(|secret| secret.reveal().to_owned()))
    }

    fn variable(&self) -> String {
        format!("KINGBUS_SINK_{}", self.setting.name.to_uppercase())
    }
}

/// An empty value is 0, which restores the default.
fn number(text: &str) -> Result<u64, std::num::ParseIntError> {
    if text.is_empty() { Ok(0) } else { text.parse() }
}

#[cfg(test)]
mod tests {
    use super::setting_name;

    #[test]
    fn unset_accepts_an_option_or_its_setting_with_spaces() {
        for text in ["batch-size", " --batch-size", "batch_size "] {
            assert_eq!(setting_name(text).as_deref(), Ok("batch_size"));
        }
        assert!(setting_name("batch size").is_err());
    }
}
