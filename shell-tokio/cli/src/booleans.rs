//! Gives every boolean option the form `--flag[=BOOL]`.
//!
//! An option whose absence means "keep the stored value" or "true" is declared with `BooleanArg`. Any other
//! is a plain switch, and its value is handled here: clap would count `--flag=false` as present in its rules
//! for required and conflicting options.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgMatches, CommandFactory as _, Error, value_parser};

use crate::{Cli, help};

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

/// Parses the arguments. Each `--switch=true` that clap rejects becomes `--switch`, and each
/// `--switch=false` is dropped.
pub fn parse(mut arguments: Vec<OsString>) -> Result<ArgMatches, Error> {
    if arguments
        .iter()
        .any(|word| word == "true" || word == "false")
    {
        refuse_detached_values(&arguments)?;
    }
    // Adding the help texts takes ten times as long as parsing.
    if let Ok(matches) = Cli::command().try_get_matches_from(&arguments) {
        return Ok(matches);
    }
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

/// Refuses `--flag false`, which would turn the flag on and pass `false` as a name.
fn refuse_detached_values(arguments: &[OsString]) -> Result<(), Error> {
    let mut command = &help::command();
    for pair in arguments.windows(2).skip(1) {
        let (Some(word), Some(next)) = (pair[0].to_str(), pair[1].to_str()) else {
            continue;
        };
        command = command.find_subcommand(word).unwrap_or(command);
        let is_boolean = command.get_arguments().any(|argument| {
            argument
                .get_long()
                .is_some_and(|long| word.strip_prefix("--") == Some(long))
                && (argument.is_require_equals_set() || !argument.get_action().takes_values())
        });
        if is_boolean && matches!(next, "true" | "false") {
            let text = format!("write '{word}={next}' instead of '{word} {next}'\n");
            return Err(Error::raw(ErrorKind::NoEquals, text));
        }
    }
    Ok(())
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
            ("sinks set s --markers=false", "markers", false),
            ("sinks set --markers s", "markers", true),
            ("sinks set --ddl=false s", "ddl", false),
            ("sinks set s --ddl", "ddl", true),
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

    #[test]
    fn detached_boolean_is_not_taken_for_a_name() {
        for (line, advice) in [
            ("sinks add --kafka k --ddl false", "--ddl=false"),
            ("sinks set s --markers true", "--markers=true"),
            ("streams remove --dry-run false", "--dry-run=false"),
        ] {
            let error = options(line).expect_err(line).to_string();
            assert!(error.contains(advice), "{error}");
        }
        options("find --text false").expect("a value");
    }
}
