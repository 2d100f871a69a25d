//! Gives every boolean option the form `--flag[=BOOL]`, and also accepts `--flag BOOL`.
//!
//! An option whose absence means "keep the stored value" or "true" is declared with `BooleanArg`. Any other
//! is a plain switch, and its value is handled here: clap would count `--flag=false` as present in its rules
//! for required and conflicting options.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgMatches, Error, value_parser};

use crate::help;

pub(crate) trait BooleanArg {
    /// The value needs its `=`, or the name in `sinks add --markers NAME` would be taken for it.
    fn boolean(self) -> Arg;
}

impl BooleanArg for Arg {
    fn boolean(self) -> Arg {
        self.value_name("BOOL")
            .value_parser(value_parser!(bool))
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("true")
    }
}

/// Parses the arguments as they are, and otherwise with each boolean joined to its flag.
pub fn parse(arguments: Vec<OsString>) -> Result<ArgMatches, Error> {
    parse_switches(arguments.clone()).or_else(|_| parse_switches(join(arguments)))
}

/// Replaces each `--switch=true` that clap rejects by `--switch`, and drops each `--switch=false`.
fn parse_switches(mut arguments: Vec<OsString>) -> Result<ArgMatches, Error> {
    loop {
        let error = match help::command().try_get_matches_from(&arguments) {
            Err(error) if error.kind() == ErrorKind::TooManyValues => error,
            result => return result,
        };
        let text = |kind| match error.get(kind) {
            Some(ContextValue::String(text)) => text.as_str(),
            Some(_) | None => "",
        };
        let (flag, value) = (
            text(ContextKind::InvalidArg),
            text(ContextKind::InvalidValue),
        );
        let given = format!("{flag}={value}");
        let position = arguments.iter().position(|argument| *argument == *given);
        match (position, value) {
            (Some(at), "true") => arguments[at] = flag.into(),
            // Given both ways, it is an error like any repeated option.
            (Some(at), "false") if arguments.iter().all(|other| other != flag) => {
                let opposite = format!("{flag}=true");
                if arguments.iter().any(|other| *other == *opposite) {
                    return Err(error);
                }
                arguments.remove(at);
            }
            (Some(_) | None, _) => return Err(error),
        }
    }
}

fn join(arguments: Vec<OsString>) -> Vec<OsString> {
    let mut joined = Vec::new();
    let mut arguments = arguments.into_iter().peekable();
    while let Some(mut argument) = arguments.next() {
        let is_flag = argument
            .to_str()
            .is_some_and(|text| text.starts_with("--") && !text.contains('='));
        if is_flag && let Some(value) = arguments.next_if(|next| next == "true" || next == "false")
        {
            argument.push("=");
            argument.push(value);
        }
        joined.push(argument);
    }
    joined
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the options of the innermost command.
    fn options(line: &str) -> Result<ArgMatches, Error> {
        let mut matches = parse(
            format!("kingbus {line}")
                .split(' ')
                .map(OsString::from)
                .collect(),
        )?;
        while let Some((_, inner)) = matches.remove_subcommand() {
            matches = inner;
        }
        Ok(matches)
    }

    #[test]
    fn booleans_have_one_syntax() {
        for (line, flag, expected) in [
            ("sink set s --markers false", "markers", false),
            ("sink set --markers false s", "markers", false),
            ("sink set s --markers=false", "markers", false),
            ("sink set --markers s", "markers", true),
            ("sink set --ddl false s", "ddl", false),
            ("sink set s --ddl", "ddl", true),
            ("failover set --promote false", "promote", false),
            (
                "failover enable --after 5s --promote=false",
                "promote",
                false,
            ),
            ("source set --semi-sync=false", "semi_sync", false),
            ("source set --get-public-key=false", "get_public_key", false),
            (
                "purge --before f --dry-run=true --yes=false",
                "dry_run",
                true,
            ),
            ("purge --before f --dry-run=true --yes=false", "yes", false),
            ("purge --yes true --before f", "yes", true),
            ("status --watch=false --check", "check", true),
        ] {
            let matches = options(line).expect(line);
            assert_eq!(matches.get_one(flag), Some(&expected), "{line}");
        }
    }

    #[test]
    fn unclear_boolean_is_refused() {
        for line in [
            "purge --before f --dry-run=no",
            "purge --before f --dry-run=false --dry-run",
            "purge --before f --dry-run=false --dry-run=true",
            "import --config f --archive=false",
        ] {
            assert!(options(line).is_err(), "{line}");
        }
    }
}
