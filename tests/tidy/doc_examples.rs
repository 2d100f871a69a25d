//! Tests the examples in the documentation: every configuration key, command and option in them
//! exists.

use std::path::Path;

use kingbus_cli::booleans;
use kingbus_harness::tree::{files, none, root};
use kingbus_platform::config::Config;
use kingbus_settings::Kind;
use toml::{Table, Value};

/// Stand-in for every secret file.
const SECRET: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml");

/// Stand-in for the monitoring token's file, which must differ from the admin token's.
const OTHER_SECRET: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/main.rs");

/// Required settings that a partial example may omit.
const BASE: &str = r#"
    data = "data"
    [replicas]
    listen = "127.0.0.1:3307"
    user = "repl"
    password = "p"
"#;

/// A code block in the documentation.
struct Block {
    place: String,
    language: String,
    lines: Vec<String>,
}

/// Returns the code blocks of all user documentation.
fn blocks() -> Vec<Block> {
    let mut blocks = Vec::new();
    let mut pages = files("docs", ".md");
    pages.retain(|(page, _)| {
        !page
            .components()
            .any(|part| part.as_os_str() == "internals")
    });
    for (page, text) in pages {
        let mut open: Option<Block> = None;
        for (number, line) in text.lines().enumerate() {
            match (line.trim_start().strip_prefix("```"), &mut open) {
                (Some(_), Some(_)) => blocks.extend(open.take()),
                (Some(language), None) => {
                    open = Some(Block {
                        place: format!("{}:{}", page.display(), number + 1),
                        language: language.to_owned(),
                        lines: Vec::new(),
                    });
                }
                (None, Some(block)) => block.lines.push(line.to_owned()),
                (None, None) => {}
            }
        }
    }
    assert!(!blocks.is_empty());
    blocks
}

/// Returns the configurations in a block: the block itself if it is TOML, otherwise its heredocs.
fn configurations(block: &Block) -> Vec<String> {
    if block.language == "toml" {
        return vec![block.lines.join("\n")];
    }
    let begun = block.lines.split(|line| line.contains(".toml <<"));
    let begun = begun.skip(1);
    let ended = begun.map(|lines| {
        let lines = lines.iter().take_while(|line| line.trim() != "END");
        lines.cloned().collect::<Vec<_>>().join("\n")
    });
    ended.collect()
}

/// Merges one table into another. A `_file` key is pointed at an existing file and replaces the
/// inline secret.
fn merge(into: &mut Table, from: Table) {
    for (key, value) in from {
        if let Value::Table(from) = value {
            let inner = into.entry(key).or_insert_with(|| Table::new().into());
            merge(inner.as_table_mut().expect("a section"), from);
        } else if let Some(secret) = key.strip_suffix("_file") {
            into.remove(secret);
            let is_monitor = secret == "monitor_token";
            into.insert(key, if is_monitor { OTHER_SECRET } else { SECRET }.into());
        } else {
            into.insert(key, value);
        }
    }
}

/// Parses a partial configuration as a node would.
fn read(part: &str) -> Result<Config, String> {
    let mut all: Table = BASE.parse().expect("TOML");
    let part: Table = part
        .parse()
        .map_err(|error: toml::de::Error| error.to_string())?;
    merge(&mut all, part);
    let env = |name: &str| (name == "KINGBUS_CLUSTER_ID").then(|| "1".to_owned());
    let read = Config::parse(Path::new("page"), &all.to_string(), &env);
    read.map_err(|error| error.to_string())
}

/// Returns the keys of a settings file that `kingbus settings apply` does not know.
fn unknown_settings(text: &str) -> Vec<&str> {
    let mut kind = Kind::Stream;
    let mut unknown = Vec::new();
    for line in text.lines() {
        if let Some(header) = line.strip_prefix("[streams.") {
            let table = header.split(['.', ']']).nth(1);
            let known = Kind::TABLES.iter().find(|(_, name)| Some(*name) == table);
            kind = known.map_or(Kind::Stream, |(kind, _)| *kind);
        } else if let Some((key, _)) = line.split_once(" = ") {
            let name = key.trim_end_matches("_file").trim_end_matches("_env");
            unknown.extend(kind.key(name).is_none().then_some(key));
        }
    }
    unknown
}

/// Returns the words of the `kingbus ...` command in a shell line, if there is one.
fn command(line: &str) -> Option<Vec<String>> {
    let is_end =
        |word: &&str| !word.starts_with(['#', '>', '<', '|', '&']) && !word.starts_with("2>");
    let mut is_quoted = false;
    let words = line.split(|c: char| {
        is_quoted ^= c == '\'';
        c.is_whitespace() && !is_quoted
    });
    let words: Vec<&str> = words
        .filter(|word| !word.is_empty())
        .take_while(is_end)
        .collect();
    let is_command = |at: usize| {
        let before = &words[..at];
        words[at] == "kingbus"
            && (before.iter().all(|word| word.contains('='))
                || matches!(before, [.., "--" | "sudo"] | [.., "exec", _]))
    };
    let at = (0..words.len()).find(|at| is_command(*at))?;
    // `HOST`, `ID` and similar words are placeholders.
    let is_placeholder = |word: &str| {
        word.starts_with(|c: char| c.is_ascii_uppercase())
            && !word.contains(|c: char| c.is_ascii_lowercase())
    };
    let word = |word: &&str| match word.trim_matches(['\'', '"']) {
        word if is_placeholder(word) => "1".to_owned(),
        word => word.to_owned(),
    };
    Some(words[at..].iter().map(word).collect())
}

#[test]
fn configurations_on_pages_are_read() {
    let mut wrong = Vec::new();
    let mut count = 0;
    for block in blocks() {
        for text in configurations(&block) {
            count += 1;
            if text.starts_with("[streams.") {
                let unknown = unknown_settings(&text).into_iter();
                wrong.extend(unknown.map(|key| format!("{}: {key}", block.place)));
            } else if let Err(error) = read(&text) {
                wrong.push(format!("{}: {error}", block.place));
            }
        }
    }
    assert!(count > 3, "only {count} were found");
    for (file, text) in files("deploy", ".toml") {
        if let Err(error) = read(&text) {
            wrong.push(format!("{}: {error}", file.display()));
        }
    }
    none("configurations that no node reads", wrong);
}

#[test]
fn reference_has_every_key_of_a_settings_file() {
    let page = std::fs::read_to_string(root().join("docs/reference/settings.md")).expect("text");
    // The keys of a sink are in the generated command reference.
    let kinds = Kind::TABLES.map(|(kind, _)| kind).into_iter();
    let kinds = kinds
        .filter(|kind| *kind != Kind::Sink)
        .chain([Kind::Stream]);
    let keys = kinds
        .flat_map(Kind::keys)
        .map(|key| format!("`{}`", key.name));
    none(
        "undocumented keys",
        keys.filter(|key| !page.contains(key)).collect(),
    );
}

#[test]
fn images_and_the_chart_have_this_version() {
    let is_old = |line: &&str| {
        let names = line.contains("image: kingbus:")
            || line.contains("newTag:")
            || line.starts_with("version:")
            || line.starts_with("appVersion:");
        names && !line.ends_with(env!("CARGO_PKG_VERSION"))
    };
    for (file, text) in files("deploy", ".yaml") {
        let old = text.lines().filter(is_old).map(str::to_owned).collect();
        none(&file.display().to_string(), old);
    }
}

#[test]
fn commands_on_pages_are_understood() {
    let mut wrong = Vec::new();
    let mut count = 0;
    for block in blocks() {
        for line in block.lines.join("\n").replace("\\\n", " ").lines() {
            let Some(words) = command(line) else { continue };
            count += 1;
            if let Err(error) = booleans::parse(words.into_iter().map(Into::into).collect()) {
                wrong.push(format!("{}: {line}\n{error}", block.place));
            }
        }
    }
    assert!(count > 10, "only {count} were found");
    none("commands that kingbus does not understand", wrong);
}

#[test]
fn commands_and_keys_are_found() {
    let words = |line| command(line).map(|words| words.join(" "));
    let found = words("A=... kingbus source set --host NEW --user 'u' # why");
    assert_eq!(
        found.as_deref(),
        Some("kingbus source set --host 1 --user u")
    );
    assert_eq!(
        words("kubectl exec kingbus-1 -- kingbus status").as_deref(),
        Some("kingbus status")
    );
    assert_eq!(words("systemctl restart kingbus"), None);
    assert!(read("[replicas]\npasswort = 1").is_err_and(|error| error.contains("passwort")));
    assert!(read("[replicas]\npassword_file = \"/none\"").is_ok());
}

#[test]
fn metrics_of_alerts_and_dashboards_are_there() {
    let made = std::fs::read_to_string(root().join("docs/reference/metrics.md"));
    let made = made.expect("text");
    let mut missing = Vec::new();
    for (path, text) in ["yml", "json"]
        .map(|ending| files("deploy", ending))
        .concat()
    {
        for rest in text.split("kingbus_").skip(1) {
            let is_end = |c: char| !c.is_ascii_lowercase() && c != '_';
            let name = rest.split(is_end).next().unwrap_or_default();
            let name = name.trim_end_matches("_bucket");
            if !made.contains(&format!("| `kingbus_{name}` |")) {
                missing.push(format!("{}: kingbus_{name}", path.display()));
            }
        }
    }
    none("metrics that no node has", missing);
}
