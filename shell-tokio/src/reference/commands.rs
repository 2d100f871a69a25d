//! Generates the command reference from the clap definitions.

use clap::{Arg, Command, CommandFactory};

use super::table;
use crate::cli::Cli;

const HEAD: &str = "\
# Commands

`kingbus --help`, and `--help` after each command, say the same. `KINGBUS_LOG` in the environment chooses what
`kingbus serve` logs: `error`, `warn`, `info` (the default) or `debug`.
";

const TO_OVERVIEW: &str = "
[commands.md](commands.md) has the options that say which node is asked, and the exit codes.
";

/// A command whose only options are those that select the node.
const ASKS_ONLY: &str = "hand-over";

/// Each page's name, title and top-level commands.
const TOPICS: [(&str, &str, &str); 4] = [
    (
        "commands-node",
        "Commands for a node",
        "init convert serve check-config status health",
    ),
    (
        "commands-cluster",
        "Commands for the cluster",
        "hand-over members recover upgrade user",
    ),
    (
        "commands-source",
        "Commands for the source",
        "source schema",
    ),
    (
        "commands-binlog",
        "Commands for binlog",
        "purge retention binlogs replicas find changes consumers restore-point archive dump import verify",
    ),
];

/// Returns the overview page and the named topic pages.
pub fn pages() -> (String, Vec<(&'static str, String)>) {
    let mut all = Cli::command();
    all.build();
    let asks = all.find_subcommand(ASKS_ONLY).expect("it is there");
    let of_nodes: Vec<&Arg> = arguments(asks).collect();
    // clap treats arguments with the same name as equal.
    let is_of_nodes = |argument: &&Arg| {
        let mut same = of_nodes.iter().filter(|known| *known == argument);
        same.any(|known| known.get_help() == argument.get_help())
    };
    let head = ["option", "default", "meaning"];
    let mut pages = TOPICS.map(|(name, title, _)| (name, format!("# {title}\n{TO_OVERVIEW}")));
    let mut others = Vec::new();
    for (path, command) in leaves("kingbus", &all) {
        let about = command.get_about();
        let about = about.unwrap_or_else(|| panic!("`{path}` has no text: write one above it"));
        let word = path.split(' ').nth(1).expect("it follows `kingbus`");
        let topic = TOPICS
            .iter()
            .position(|(.., words)| words.split(' ').any(|one| one == word));
        let (_, page) =
            &mut pages[topic.unwrap_or_else(|| panic!("`{path}` is in none of TOPICS"))];
        *page += &format!("\n## `{path}`\n\n{about}.\n");
        let own = arguments(command).filter(|argument| !is_of_nodes(argument));
        let rows: Vec<[String; 3]> = own.map(row).collect();
        if !rows.is_empty() {
            *page += &table(head, rows);
        }
        if !arguments(command).any(|argument| is_of_nodes(&argument)) {
            others.push(format!("`{path}`"));
        }
    }
    let rows = table(head, of_nodes.iter().map(|argument| row(argument)));
    let others = others.join(", ");
    let topics = TOPICS.map(|(name, title, words)| {
        [
            format!("[{title}]({name}.md)"),
            format!("`{}`", words.replace(' ', "`, `")),
        ]
    });
    let topics = table(["page", "commands"], topics);
    let overview = format!(
        "{HEAD}{topics}\n## Which node is asked\n\n\
         All commands ask a running node, and have these options, except {others}:\n{rows}"
    );
    (overview, pages.into())
}

/// Returns the commands that can be run, with their full names.
fn leaves<'a>(path: &str, command: &'a Command) -> Vec<(String, &'a Command)> {
    let shown = command.get_subcommands();
    let shown = shown.filter(|inner| !inner.is_hide_set() && inner.get_name() != "help");
    let inner = shown.flat_map(|inner| leaves(&format!("{path} {}", inner.get_name()), inner));
    let own = (!command.is_subcommand_required_set()).then(|| (path.to_owned(), command));
    own.into_iter().chain(inner).collect()
}

fn arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    let all = command.get_arguments();
    all.filter(|argument| {
        !argument.is_hide_set() && !["help", "version"].contains(&argument.get_id().as_str())
    })
}

fn row(argument: &Arg) -> [String; 3] {
    let name = argument.to_string();
    let help = argument.get_help().map(ToString::to_string);
    let help = help.unwrap_or_else(|| panic!("{name} has no text: write one above it"));
    let values = argument.get_default_values().iter();
    let values = values.map(|value| format!("`{}`", value.to_string_lossy()));
    let variable = argument.get_env();
    let variable = variable.map(|name| format!("`{}`", name.to_string_lossy()));
    let needed = argument.is_required_set().then(|| "**needed**".to_owned());
    let (help, said) = match help.split_once(" [default: ") {
        Some((help, said)) => (help.to_owned(), Some(said.trim_end_matches(']').to_owned())),
        None => (help, None),
    };
    let takes_value = argument.get_action().takes_values();
    let default = needed.into_iter().chain(variable).chain(said);
    let default = default.chain(values.filter(|_| takes_value));
    [
        format!("`{name}`"),
        default.collect::<Vec<_>>().join(", or "),
        help,
    ]
}
