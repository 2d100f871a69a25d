//! Accepts `--flag false` wherever `--flag=false` is valid.
//!
//! clap cannot do that for a flag whose value is optional, without taking the sink's name in
//! `sink add --markers NAME` for the value.

use std::ffi::OsString;

use clap::{ArgMatches, Error};

use crate::help;

/// Parses the arguments as they are, and otherwise with each boolean joined to its flag.
pub(crate) fn parse(arguments: Vec<OsString>) -> Result<ArgMatches, Error> {
    help::command()
        .try_get_matches_from(&arguments)
        .or_else(|_| help::command().try_get_matches_from(join(arguments)))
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

#[test]
fn booleans_have_one_syntax() {
    for (line, flag, expected) in [
        ("s --markers false", "markers", false),
        ("--markers false s", "markers", false),
        ("s --markers=false", "markers", false),
        ("--markers s", "markers", true),
        ("--ddl false s", "ddl", false),
        ("s --ddl=false", "ddl", false),
        ("s --ddl", "ddl", true),
    ] {
        let line = format!("kingbus sink set {line}");
        let matches = parse(line.split(' ').map(OsString::from).collect()).expect(&line);
        let set = matches
            .subcommand_matches("sink")
            .and_then(|sink| sink.subcommand_matches("set"));
        assert_eq!(
            set.and_then(|set| set.get_one(flag)),
            Some(&expected),
            "{line}"
        );
    }
}
