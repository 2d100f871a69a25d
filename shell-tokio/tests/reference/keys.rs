//! Generates the configuration reference. Each key's default is verified by parsing a configuration
//! with and without it.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::Path;

use kingbus_daemon::reload;
use kingbus_platform::config::Config;
use kingbus_platform::config::sections::File;
use toml::{Table, Value};

use super::schema::{Field, Type};
use super::table;

/// A configuration with all required keys and every secret.
const BASE: &str = r#"
    data = "/d"
    [replicas]
    listen = "0.0.0.0:3307"
    user = "repl"
    password = "p"
    [replicas.operator]
    user = "admin"
    password = "p"
    [admin]
    token = "t"
    [source]
    host = "db1"
    user = "repl"
    password = "p"
    [cluster]
    id = 1
    secret = "0123456789abcdef"
    previous_secret = "fedcba9876543210"
    nodes = [{ id = 1, address = "a:1" }]
    [archive]
    url = "/a"
"#;

const HEAD: &str = "\
# Configuration

`kingbus serve --config FILE` reads these keys from a TOML file, and rejects unknown keys.
[kingbus.example.toml](../../kingbus.example.toml) is a template. In paths, `~` is the home directory of the
user that runs the node.

A secret can be set inline, with the key that ends in `_file`, or in the environment variable listed as its
default. A trailing newline in a file or a variable is ignored.

A change takes effect on SIGHUP (`kill -HUP`), unless the key is marked with (restart).
Most certificates and secrets are [loaded automatically](../operations/security.md#renewed-files) when their
files change.
";

/// Renders the page.
pub(crate) fn page() -> String {
    HEAD.to_owned() + &section("", &Type::of::<File>())
}

/// Renders the table of a section's keys, followed by its subsections.
fn section(path: &str, kind: &Type) -> String {
    let (text, all) = (kind.doc(), kind.fields());
    let (sections, keys): (Vec<Field>, Vec<Field>) =
        all.into_iter().partition(|field| field.kind.is("object"));
    let rows = keys.iter().map(|key| {
        let name = format!("{path}{}", key.name);
        let mark = if is_reloadable(&name) {
            ""
        } else {
            " (restart)"
        };
        [
            format!("`{}`{mark}", key.name),
            key.kind.label().to_owned(),
            default(&name, key),
            key.meaning(),
        ]
    });
    let title = match path {
        "" => String::new(),
        path => format!("\n## `[{}]`\n", path.trim_end_matches('.')),
    };
    let head = ["key", "value", "default", "meaning"];
    let inner = sections
        .iter()
        .map(|field| section(&format!("{path}{}.", field.name), &field.kind));
    format!("{title}\n{text}\n{}", table(head, rows)) + &inner.collect::<String>()
}

/// Describes the key's default.
fn default(name: &str, key: &Field) -> String {
    let (left_out, asked) = read(&with(name, None));
    let asked_anyway = read(&with("", None)).1;
    let variables = asked.difference(&asked_anyway);
    let variables: Vec<String> = variables.map(|name| format!("`{name}`")).collect();
    let stated = key.default();
    let value = stated.as_deref().and_then(|said| {
        let value = said.strip_prefix('`')?.strip_suffix('`')?;
        (!value.contains('`')).then_some(value)
    });
    if let Some(value) = value {
        let given: Table = format!("x = {value}").parse().expect("a value of TOML");
        let given = read(&with(name, Some(&given["x"]))).0;
        assert_eq!(given, left_out, "{name}: the default is not {value}");
    }
    let needed = left_out.is_err().then(|| "**required**".to_owned());
    let parts = needed.into_iter().chain(variables);
    let parts = parts.chain(stated);
    parts.collect::<Vec<_>>().join(", or ")
}

/// Returns the base configuration with a key replaced or removed.
fn with(name: &str, value: Option<&Value>) -> Table {
    let mut all: Table = BASE.parse().expect("TOML");
    let (path, key) = name.rsplit_once('.').unwrap_or(("", name));
    let mut section = &mut all;
    for part in path.split('.').filter(|part| !part.is_empty()) {
        let inner = section.entry(part).or_insert_with(|| Table::new().into());
        section = inner.as_table_mut().expect("a section");
    }
    section.remove(key);
    if let Some(value) = value {
        section.insert(key.to_owned(), value.clone());
    }
    all
}

/// Parses a configuration and returns the environment variables that it looked up.
fn read(all: &Table) -> (Result<Config, String>, BTreeSet<String>) {
    let asked = RefCell::new(BTreeSet::new());
    let variable = |name: &str| {
        asked.borrow_mut().insert(name.to_owned());
        None
    };
    let read = Config::parse(Path::new("k.toml"), &all.to_string(), &variable);
    (read.map_err(|error| error.to_string()), asked.into_inner())
}

fn is_reloadable(name: &str) -> bool {
    let section = name.split('.').next().unwrap_or_default();
    let is = |fixed: &str| fixed == name || fixed == format!("[{section}]");
    name.starts_with("cluster.ssl_")
        || name == "cluster.compression"
        || !reload::RESTART_REQUIRED.iter().any(|(fixed, _)| is(fixed))
}
