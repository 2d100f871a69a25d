//! Adds what clap cannot derive to the command line: command groups, examples and completions.

use std::fmt::Write as _;

use clap::{ArgGroup, Command, CommandFactory as _, Id};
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
const EXAMPLES: &str = "\
kingbus init
kingbus init --source db1 --source-user repl --nodes kb1,kb2,kb3
kingbus convert old.yaml --source db1 --source-user repl
kingbus check-config /etc/kingbus/kingbus.toml
kingbus serve --config kingbus.toml
kingbus settings export > settings.toml
kingbus settings apply settings.toml --dry-run
kingbus settings apply settings.toml --prune --yes
kingbus completions bash > /etc/bash_completion.d/kingbus
kingbus status --watch
kingbus status --check --admin kb2.example.com --token-file admin.token
kingbus health
kingbus doctor
kingbus doctor --all-streams
kingbus events --since '1 hour ago'
kingbus events --kind operator,failover --follow
kingbus replicas
kingbus replicas forget 102
kingbus source
kingbus source test --host db1 --user repl --password-file repl.password
kingbus source set --host db1 --user repl --password-file repl.password
kingbus source set --ssl-mode verify_ca --ssl-ca ca.pem
kingbus source pause
kingbus candidates
kingbus candidates add db2:3306 --priority 10
kingbus candidates remove db2:3306
kingbus failover
kingbus failover enable --after 5s --promote
kingbus failover disable
kingbus switchover db2:3306 --dry-run
kingbus switchover db2:3306 --attach-old-source
kingbus members
kingbus members add 4 10.0.0.4:7307 --voter
kingbus members replace 3 4 10.0.0.4:7307
kingbus members remove 3 --dry-run
kingbus members drain 3
kingbus members ok-to-stop --wait 10min
kingbus streams
kingbus streams add shard7 --host db7 --user repl --password-file repl.password
kingbus streams move shard7 --nodes 2,4,5
kingbus streams remove shard7 --dry-run
kingbus leader
kingbus leader transfer 2
kingbus users
kingbus users add debezium --privileges replicate,monitor
kingbus users set-password debezium --keep-old
kingbus upgrade check /etc/kingbus/kingbus.toml
kingbus recover --config kingbus.toml
kingbus recover --config kingbus.toml --force-new-cluster
kingbus binlogs
kingbus find '10 minutes ago'
kingbus find --text 'DROP TABLE orders'
kingbus dump --output-dir binlogs --since '2 hours ago'
kingbus backups
kingbus backups create --host db2 --user backup --password-file backup.password
kingbus backups fetch backup-20270102-030000-1a2b --output backup.sql
kingbus backups remove backup-20270102-030000-1a2b
kingbus backups drill --host db9 --password-file root.password
kingbus restore --host db9 --before-statement 'DROP TABLE orders'
kingbus restore --host db9 --from-backup --before scn:77 --export-tables shop.orders --output orders.sql
kingbus restore --host db9 --before '2026-12-22 10:00 +02:00' --dry-run
kingbus restore-point 3e11fa47-71ca-11e1-9e33-c80aa9429562:23
kingbus purge --before binlog.000042
kingbus purge --before '7 days ago' --dry-run
kingbus retention
kingbus retention set --age 7d --size 500GB
kingbus archive
kingbus archive get binlog.000042 --output-dir binlogs
kingbus archive settings --as-of '1 day ago'
kingbus archive verify --url s3://my-bucket/shop
kingbus import --config kingbus.toml /var/lib/mysql/binlog.0*
kingbus verify --rate 200MB
kingbus changes --tables 'shop.*' --after '10 minutes ago'
kingbus changes --consumer cache --tables 'shop.*' --snapshot --format debezium
kingbus consumers
kingbus consumers set cache latest
kingbus consumers snapshot cache --tables shop.orders --from 1000 --to 1999
kingbus schema snapshot
kingbus query-server set --host db2 --user reader --password-file reader.password
kingbus sinks add orders --kafka kafka1:9092 --tables 'shop.*' --snapshot --create-topics
kingbus sinks add search --url https://search.example.com/changes --tables shop.products
kingbus sinks set orders --dead-letter-topic orders.rejected
kingbus top --since '10 minutes ago'
kingbus history shop.orders 7 --as-of '1 hour ago'
kingbus undo 3e11fa47-71ca-11e1-9e33-c80aa9429562:23
kingbus undo --since '5 minutes ago' --tables shop.orders --apply --host db1 --user dba
kingbus row-index set 'shop.*'";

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
    let prefix = format!("{path} ");
    EXAMPLES
        .lines()
        .filter(move |line| format!("{line} ").starts_with(&prefix))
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
    let mut script = Vec::new();
    let mut command = Cli::command();
    command.build();
    let version = env!("CARGO_PKG_VERSION");
    let mut visible = without_hidden(&command, Command::new("kingbus").version(version));
    clap_complete::generate(shell, &mut visible, "kingbus", &mut script);
    String::from_utf8_lossy(&script).into_owned()
}

/// Copies the visible arguments and subcommands of `from`. clap would also complete the hidden ones.
fn without_hidden(from: &Command, to: Command) -> Command {
    let (hidden, arguments): (Vec<_>, Vec<_>) = from
        .get_arguments()
        .partition(|argument| argument.is_hide_set());
    let groups = from.get_groups().map(|group| {
        let is_visible = |id: &&Id| arguments.iter().any(|argument| argument.get_id() == *id);
        ArgGroup::new(group.get_id().clone())
            .multiple(group.clone().is_multiple())
            .args(group.get_args().filter(is_visible).cloned())
    });
    // A visible argument may refer to a hidden one, whose name must therefore still exist.
    let placeholders = hidden
        .iter()
        .map(|argument| ArgGroup::new(argument.get_id().clone()));
    let inner = from
        .get_subcommands()
        .filter(|inner| !inner.is_hide_set() && inner.get_name() != "help");
    let inner = inner.map(|inner| {
        let name: &'static str = inner.get_name().to_owned().leak();
        without_hidden(
            inner,
            Command::new(name).about(inner.get_about().cloned().unwrap_or_default()),
        )
    });
    to.disable_help_flag(true)
        .disable_version_flag(true)
        .disable_help_subcommand(true)
        .args(arguments.iter().copied().cloned())
        .groups(groups.chain(placeholders))
        .subcommands(inner)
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
    fn every_released_spelling_is_accepted() {
        include_str!("released.txt")
            .lines()
            .for_each(assert_accepted);
    }

    #[test]
    fn completions_offer_only_the_documented_spellings() {
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
            let script = completions(shell);
            assert!(
                script.contains("set-password") && script.contains("force-new-cluster"),
                "{shell}"
            );
            assert!(!script.contains("hand-over"), "{shell}");
        }
    }
}
