//! Adds what clap cannot derive to the command line: command groups, examples and completions.

use std::fmt::Write as _;

use clap::{Command, CommandFactory as _};
use clap_complete::Shell;

use super::Cli;

/// The headings of `kingbus --help`, each with its commands.
pub const GROUPS: [(&str, &str); 7] = [
    (
        "Setup",
        "init convert check-config serve settings completions",
    ),
    ("Monitoring", "status health doctor events replicas"),
    (
        "Source and failover",
        "source candidates failover switchover",
    ),
    ("Cluster", "streams members leader users upgrade recover"),
    (
        "Binlog",
        "binlogs find dump backups restore restore-point purge retention archive import verify",
    ),
    (
        "Change data capture",
        "changes consumers schema query-server sinks",
    ),
    ("Undo and history", "top history undo row-index"),
];

/// The examples of `kingbus --help`.
const FIRST_STEPS: &str = "\
kingbus init --source db1 --source-user repl
kingbus serve --config kingbus.toml
kingbus status
kingbus status --admin kb2.example.com --token-file admin.token";

/// Each command's help shows the lines that start with its name.
const EXAMPLES: &str = include_str!("examples.txt");

/// Returns the command line as users see it.
pub fn command() -> Command {
    let command = Cli::command().mut_subcommands(|inner| with_examples("kingbus", inner));
    let heading = *command.get_styles().get_header();
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (title, names) in GROUPS {
        let _ = writeln!(template, "\n{heading}{title}:{heading:#}");
        for inner in names
            .split(' ')
            .filter_map(|name| command.find_subcommand(name))
        {
            let (name, about) = (
                inner.get_name(),
                inner.get_about().cloned().unwrap_or_default(),
            );
            let _ = writeln!(template, "  {name:<14} {about}");
        }
    }
    let _ = write!(
        template,
        "\n{heading}Options:{heading:#}\n{{options}}{{after-help}}"
    );
    let more = "Run `kingbus COMMAND --help` for a command's options and examples.";
    let footer = format!(
        "{}\n\n{more}",
        examples_section(&command, FIRST_STEPS.lines())
    );
    command.help_template(template).after_help(footer)
}

/// Returns the examples of a command, such as `kingbus members add`, and of its subcommands.
pub fn examples(path: &str) -> impl Iterator<Item = &'static str> {
    let is_of_command = move |line: &&str| {
        let rest = line.strip_prefix(path);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
    };
    EXAMPLES.lines().filter(is_of_command)
}

fn with_examples(parent: &str, command: Command) -> Command {
    let path = format!("{parent} {}", command.get_name());
    let command = command.mut_subcommands(|inner| with_examples(&path, inner));
    if examples(&path).next().is_none() {
        return command;
    }
    let section = examples_section(&command, examples(&path));
    command.after_help(section)
}

fn examples_section<'a>(command: &Command, lines: impl Iterator<Item = &'a str>) -> String {
    let heading = command.get_styles().get_header();
    lines.fold(format!("{heading}Examples:{heading:#}"), |text, line| {
        text + "\n  " + line
    })
}

/// Returns the completion script for a shell.
pub fn completions(shell: Shell) -> String {
    let all = Cli::command();
    // clap would also complete the hidden commands.
    let visible = all.get_subcommands().filter(|inner| !inner.is_hide_set());
    let mut command = Command::new("kingbus")
        .version(env!("CARGO_PKG_VERSION"))
        .args(all.get_arguments().cloned())
        .subcommands(visible.cloned())
        .disable_help_subcommand(true);
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, "kingbus", &mut script);
    String::from_utf8_lossy(&script).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Splits a shell line into words, up to a redirection.
    fn words(line: &str) -> Vec<String> {
        let mut is_quoted = false;
        let words = line.split(|c| {
            is_quoted ^= c == '\'';
            c == ' ' && !is_quoted
        });
        words
            .take_while(|word| *word != ">")
            .map(|word| word.replace('\'', ""))
            .collect()
    }

    fn assert_accepted(line: &str) {
        if let Err(error) = command().try_get_matches_from(words(line)) {
            panic!("{line}\n{error}");
        }
    }

    #[test]
    fn help_lists_every_command() {
        command().debug_assert();
        let help = command().render_help().to_string();
        for inner in command().get_subcommands() {
            let is_listed = help.contains(&format!("\n  {:<14} ", inner.get_name()));
            assert_eq!(
                is_listed,
                !inner.is_hide_set(),
                "{}: see GROUPS",
                inner.get_name()
            );
        }
    }

    #[test]
    fn examples_are_accepted_also_with_json() {
        for line in EXAMPLES.lines().chain(FIRST_STEPS.lines()) {
            assert_accepted(line);
            assert_accepted(&format!("{line} --json"));
        }
        let error = command()
            .try_get_matches_from(words("kingbus members add --help"))
            .expect_err("help");
        let help = error.to_string();
        assert!(
            help.contains("kingbus members add 4") && !help.contains("members remove"),
            "{help}"
        );
    }

    #[test]
    fn documented_spellings_of_the_last_release_are_accepted() {
        include_str!("released.txt")
            .lines()
            .for_each(assert_accepted);
    }

    #[test]
    fn completions_offer_only_the_documented_commands() {
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
            let script = completions(shell);
            assert!(
                script.contains("set-password") && script.contains("force-new-cluster"),
                "{shell}"
            );
            assert!(!script.contains("man-pages"), "{shell}");
        }
    }
}
