//! Generates the command reference from the clap definitions.

use std::collections::BTreeMap;

use clap::{Arg, Command};
use kingbus_cli::help;

use super::table;

const HEAD: &str = "\
# Commands

`kingbus --help` lists the commands, and `kingbus COMMAND --help` shows a command's options and examples. A
noun without a verb, such as `kingbus members`, means `list` or `show`. `KINGBUS_LOG` sets the log level of
`kingbus serve`: `error`, `warn`, `info` (the default) or `debug`.
";

const RULES: &str = "
## Conventions

| kind | form |
|---|---|
| switch | `--flag` or `--flag=true` turns it on, and `--flag=false` turns it off |
| range | from `--since` (included) or `--after` (excluded) to `--until` |
| collection | a plural with `list`, `add` and `remove`, such as `kingbus sinks remove NAME` |
| single setting | a singular with `show`, `set` and `unset`, such as `kingbus retention unset` |

[Positions](values.md#positions) can be GTIDs, SCNs or times.

## JSON output

Every command takes `--json`, and then prints one JSON document to standard output. A command that changes
something prints an object with a `message` and, where it has any, its results. `changes`, `events --follow`
and `status --watch` print one document per line, and `serve` logs as JSON.

Progress and errors go to standard error as text. A command that fails before it has printed its document
prints one with the `error` and its [`code`](api.md#errors) instead, except for `changes` and `serve`.

## Several nodes

`--admin kb1,kb2,kb3` uses the first of these nodes that responds and has a leader. The node is chosen
before anything is changed. `members rejoin` and `members ok-to-stop` are about one node, and take only one
address.

A command that is refused because the cluster has no leader waits up to 10 s for an election, and then tries
again. A command that times out is not repeated, at that node or at another, because it may still take
effect. That happens to one that is sent in the moment between a leader's failure and the start of the
election.
";

const TO_OVERVIEW: &str = "
See [commands.md](commands.md) for `--json`, the connection options and the exit codes.
";

const COLUMNS: [&str; 3] = ["option", "default", "meaning"];

const REQUIRED: &str = "**required**";

/// More options that one other command describes are not listed one by one.
const LISTED_MAX: usize = 30;

/// A command that has only the connection options.
const CONNECTS_ONLY: &str = "health";

/// Each page's name and title, and its groups in `kingbus --help`.
const TOPICS: [(&str, &str, &[&str]); 5] = [
    (
        "commands-node",
        "Setup and monitoring commands",
        &["Setup", "Monitoring"],
    ),
    (
        "commands-source",
        "Source and failover commands",
        &["Source and failover"],
    ),
    ("commands-cluster", "Cluster commands", &["Cluster"]),
    (
        "commands-binlog",
        "Binlog and undo commands",
        &["Binlog", "Undo and history"],
    ),
    ("commands-cdc", "CDC commands", &["Change data capture"]),
];

/// Returns the overview page and the named topic pages.
pub(crate) fn pages() -> (String, Vec<(&'static str, String)>) {
    let mut all = help::command();
    all.build();
    let connects = all.find_subcommand(CONNECTS_ONLY).expect("it exists");
    let shared: Vec<&Arg> = arguments(connects).collect();
    // clap treats arguments with the same name as equal.
    let is_shared = |argument: &&Arg| {
        let mut same = shared.iter().filter(|known| *known == argument);
        same.any(|known| known.get_help() == argument.get_help())
    };
    let (mut pages, mut topics, mut offline) = (Vec::new(), Vec::new(), Vec::new());
    let mut described = Described::default();
    for (name, title, groups) in TOPICS {
        let groups = help::GROUPS
            .iter()
            .filter(|(group, _)| groups.contains(group));
        let names = groups.flat_map(|(_, names)| names.split(' '));
        let commands: Vec<&Command> = names.filter_map(|name| all.find_subcommand(name)).collect();
        let mut page = format!("# {title}\n{TO_OVERVIEW}");
        for (path, command) in commands
            .iter()
            .flat_map(|command| leaves("kingbus", command))
        {
            let about = command.get_long_about().or(command.get_about());
            let about = about
                .unwrap_or_else(|| panic!("`{path}` needs a doc comment"))
                .to_string();
            page += &format!(
                "\n## `{path}`\n\n{}.\n",
                about.trim_end_matches('.').replace("\n\n", ". ")
            );
            let examples = Vec::from_iter(help::examples(&path));
            assert!(
                !examples.is_empty(),
                "`{path}` needs a line in examples.txt"
            );
            if examples != [&*path] {
                page += &format!("\n```\n{}\n```\n", examples.join("\n"));
            }
            let connects = arguments(command).any(|argument| argument.get_long() == Some("admin"));
            let own = arguments(command).filter(|argument| !(connects && is_shared(argument)));
            let link = format!("{name}.md#{}", path.replace(' ', "-"));
            page += &described.options(own, &link);
            if !connects {
                offline.push(format!("`{}`", path.trim_start_matches("kingbus ")));
            }
        }
        pages.push((name, page));
        let names: Vec<_> = commands
            .iter()
            .map(|command| format!("`{}`", command.get_name()))
            .collect();
        topics.push([format!("[{title}]({name}.md)"), names.join(", ")]);
    }
    let overview = format!(
        "{HEAD}{}{RULES}\n## Connection options\n\nAll commands connect to a running node and take these \
         options, except {}:\n{}",
        table(["page", "commands"], topics),
        offline.join(", "),
        table(COLUMNS, shared.iter().map(|argument| row(argument)))
    );
    (overview, pages)
}

/// The rows of options, each with the address of the first command that has it.
#[derive(Default)]
struct Described(BTreeMap<[String; 3], String>);

impl Described {
    /// Describes a command's new options, and refers to other commands for the rest.
    fn options<'a>(&mut self, arguments: impl Iterator<Item = &'a Arg>, link: &str) -> String {
        let mut rows = Vec::new();
        let mut shared = Vec::new();
        for argument in arguments {
            let first = self
                .0
                .entry(row(argument))
                .or_insert_with(|| link.to_owned());
            match argument.get_long() {
                Some(long) if first != link && !argument.is_required_set() => {
                    shared.push((first.clone(), long));
                }
                Some(_) | None => rows.push(row(argument)),
            }
        }
        let mut text = if rows.is_empty() {
            String::new()
        } else if rows.iter().all(|[_, default, _]| default == REQUIRED) {
            let items = rows
                .iter()
                .map(|[name, _, help]| format!("\n{name}: {help}.\n"));
            items.collect()
        } else if rows.iter().all(|[_, default, _]| default.is_empty()) {
            let rows = rows.into_iter().map(|[name, _, help]| [name, help]);
            table(["option", "meaning"], rows)
        } else {
            table(COLUMNS, rows)
        };
        if !shared.is_empty() {
            text += &format!("\nShared options: {}.\n", self.references(shared));
        }
        text
    }

    /// Links each option to its description. If a command describes many of them, names the others instead.
    fn references(&self, mut shared: Vec<(String, &str)>) -> String {
        let mut items = Vec::new();
        let (middle, _) = shared[shared.len() / 2].clone();
        let longs = shared.iter().filter(|(link, _)| *link == middle);
        let longs = Vec::from_iter(longs.map(|(_, long)| format!("`--{long}`")));
        if longs.len() > LISTED_MAX {
            let described = self.0.iter().filter(|(_, link)| **link == middle);
            let names = described.filter_map(|([name, ..], _)| {
                let long = name.strip_prefix("`--")?.split([' ', '[', '`']).next()?;
                Some(format!("`--{long}`"))
            });
            let others = Vec::from_iter(names.filter(|name| !longs.contains(name)));
            let (_, command) = middle.split_once("#kingbus-").expect("an anchor");
            let command = command.replace('-', " ");
            let others = others.join(", ");
            items.push(format!(
                "the table of [`{command}`]({middle}) without {others}"
            ));
            shared.retain(|(link, _)| *link != middle);
        }
        let links = shared
            .iter()
            .map(|(link, long)| format!("[`--{long}`]({link})"));
        Vec::from_iter(links.chain(items)).join(", ")
    }
}

/// Returns a command's documented subcommands, or else the command itself, with their full names.
fn leaves<'a>(parent: &str, command: &'a Command) -> Vec<(String, &'a Command)> {
    let path = format!("{parent} {}", command.get_name());
    if !command.has_subcommands() {
        return vec![(path, command)];
    }
    let shown = command.get_subcommands();
    let shown = shown.filter(|inner| !inner.is_hide_set() && inner.get_name() != "help");
    shown.flat_map(|inner| leaves(&path, inner)).collect()
}

fn arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    let all = command.get_arguments();
    all.filter(|argument| !["help", "version", "json"].contains(&argument.get_id().as_str()))
}

fn row(argument: &Arg) -> [String; 3] {
    let name = argument.to_string();
    let help = argument.get_help().map(ToString::to_string);
    let help = help.unwrap_or_else(|| panic!("{name} needs a doc comment"));
    let values = argument.get_default_values().iter();
    let values = values.map(|value| format!("`{}`", value.to_string_lossy()));
    let variable = argument.get_env();
    let variable = variable.map(|name| format!("`{}`", name.to_string_lossy()));
    let needed = argument.is_required_set().then(|| REQUIRED.to_owned());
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
