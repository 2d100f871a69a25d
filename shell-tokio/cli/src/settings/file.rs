//! Reads a settings file, fills in the secrets that it refers to, and remembers the line of each key.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, bail};
use kingbus_api::streams::parse_name;
use kingbus_base::invalid::InvalidValue;
use kingbus_base::text::printable;
use kingbus_log::state::failover_state::Server;
use kingbus_platform::config::user_input;
use kingbus_settings::{Key, Kind, Section, Type, Values};
use serde_json::Value;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

const MYSQL_PORT: u16 = 3306;

/// More mistakes than this are only counted.
const MISTAKES_SHOWN_MAX: usize = 20;

pub(super) struct SettingsFile {
    name: String,
    pub(super) streams: BTreeMap<String, BTreeMap<Section, Table>>,
}

/// One section.
#[derive(Default)]
pub(super) struct Table {
    pub(super) values: Values,
    line: usize,
    key_lines: BTreeMap<String, usize>,
    /// The secrets that an export has marked as set and that the file does not give, with their lines.
    pub(super) omitted_secrets: Vec<(usize, &'static str)>,
}

/// A line, and what is wrong with it.
pub(super) type Mistake = (usize, String);

impl SettingsFile {
    /// Reads a file, or standard input for `-`.
    pub(super) fn read(path: &Path) -> Result<SettingsFile> {
        if path == Path::new("-") {
            let mut bytes = Vec::new();
            let read = std::io::stdin().read_to_end(&mut bytes);
            let text = read.and_then(|_| user_input::text(&bytes));
            let text = text.context("standard input")?;
            return SettingsFile::parse("standard input", &text, Path::new(""));
        }
        let name = path.display().to_string();
        let text = user_input::read(path).context(name.clone())?;
        SettingsFile::parse(&name, &text, path.parent().unwrap_or(path))
    }

    fn parse(name: &str, text: &str, directory: &Path) -> Result<SettingsFile> {
        let mut reader = Reader {
            text,
            directory,
            mistakes: Vec::new(),
        };
        let file = SettingsFile {
            name: name.to_owned(),
            streams: reader.streams(),
        };
        file.refuse(reader.mistakes)?;
        if file.streams.is_empty() {
            bail!("{name} has no streams. Start with the output of `kingbus settings export`.");
        }
        Ok(file)
    }

    /// Returns the line of a key or, if the file lacks it, of its section or its stream.
    pub(super) fn line(&self, stream: &str, section: &Section, key: Option<&str>) -> usize {
        let sections = &self.streams[stream];
        let table = sections.get(section);
        let table = table.unwrap_or(&sections[&Section::of(Kind::Stream)]);
        *key.and_then(|key| table.key_lines.get(key))
            .unwrap_or(&table.line)
    }

    /// Fails if there are any mistakes.
    pub(super) fn refuse(&self, mut mistakes: Vec<Mistake>) -> Result<()> {
        if mistakes.is_empty() {
            return Ok(());
        }
        mistakes.sort();
        let mut text = "nothing was changed, because of these errors:".to_owned();
        for (line, mistake) in mistakes.iter().take(MISTAKES_SHOWN_MAX) {
            text += &format!("\n{}, line {line}: {}", self.name, printable(mistake));
        }
        if mistakes.len() > MISTAKES_SHOWN_MAX {
            text += &format!("\nand {} more", mistakes.len() - MISTAKES_SHOWN_MAX);
        }
        Err(InvalidValue::new(text).into())
    }
}

/// Returns a server's name as the nodes write it.
pub(super) fn server_name(text: &str) -> Result<String, InvalidValue> {
    let (host, port) = user_input::server(text, MYSQL_PORT)?;
    Ok(Server { host, port }.to_string())
}

/// A key with its line and its value.
type Entry<'a> = (&'a str, usize, &'a DeValue<'a>);

/// Collects all mistakes. None of them quotes a value, since that could be a secret.
struct Reader<'a> {
    text: &'a str,
    /// Relative paths start here.
    directory: &'a Path,
    mistakes: Vec<Mistake>,
}

impl Reader<'_> {
    fn streams(&mut self) -> BTreeMap<String, BTreeMap<Section, Table>> {
        let mut streams = BTreeMap::new();
        let root = match DeTable::parse(self.text) {
            Ok(root) => DeValue::Table(root.into_inner()),
            Err(error) => {
                self.syntax_error(&error);
                return streams;
            }
        };
        for entry @ (key, line, _) in self.entries(("", 1, &root)) {
            if key != "streams" {
                let text = format!(
                    "unknown key `{key}`. All settings are under [streams.NAME], as `kingbus settings \
                     export` shows"
                );
                self.mistakes.push((line, text));
                continue;
            }
            for stream @ (name, line, _) in self.entries(entry) {
                match parse_name(name) {
                    Ok(name) => drop(streams.insert(name, self.stream(stream))),
                    Err(error) => self.mistakes.push((line, error.to_string())),
                }
            }
        }
        streams
    }

    fn stream(&mut self, stream @ (_, line, _): Entry<'_>) -> BTreeMap<Section, Table> {
        let mut sections = BTreeMap::new();
        let mut own = Vec::new();
        for entry @ (key, line, _) in self.entries(stream) {
            match Kind::TABLES.iter().find(|(_, name)| *name == key) {
                None => own.push(entry),
                Some((kind, _)) if kind.has_names() => self.named(*kind, entry, &mut sections),
                Some((kind, _)) => {
                    let entries = self.entries(entry);
                    sections.insert(Section::of(*kind), self.table(*kind, line, entries));
                }
            }
        }
        sections.insert(
            Section::of(Kind::Stream),
            self.table(Kind::Stream, line, own),
        );
        sections
    }

    fn named(&mut self, kind: Kind, group: Entry<'_>, sections: &mut BTreeMap<Section, Table>) {
        for entry @ (name, line, value) in self.entries(group) {
            let is_nested =
                |table: &DeTable<'_>| table.values().any(|one| one.get_ref().is_table());
            let name = match value.as_table() {
                None => Err(InvalidValue::new(format!(
                    "`{name}` belongs in a table with a name, as in [streams.default.{}.NAME]",
                    group.0
                ))),
                Some(table) if is_nested(table) => Err(InvalidValue::new(
                    "put a name with dots in quotes, as in [streams.default.servers.\"10.0.0.1:3306\"]",
                )),
                Some(_) if kind == Kind::Server => server_name(name),
                Some(_) => Ok(name.to_owned()),
            };
            match name.map(|name| Section::named(kind, name)) {
                Err(error) => self.mistakes.push((line, error.to_string())),
                Ok(section) if sections.contains_key(&section) => {
                    let line = line.max(sections[&section].line);
                    self.mistakes
                        .push((line, format!("{} is listed twice", section.name)));
                }
                Ok(section) => {
                    let entries = self.entries(entry);
                    sections.insert(section, self.table(kind, line, entries));
                }
            }
        }
    }

    fn table(&mut self, kind: Kind, line: usize, entries: Vec<Entry<'_>>) -> Table {
        let mut table = Table {
            line,
            ..Table::default()
        };
        for (name, line, value) in entries {
            match self.setting(kind, name, value) {
                Err(error) => self.mistakes.push((line, format!("{name}: {error:#}"))),
                Ok((key, _)) if table.values.contains_key(key.name) => {
                    let text = format!("{name}: {} is given more than once", key.name);
                    self.mistakes.push((line, text));
                }
                Ok((key, value)) => {
                    table.values.insert(key.name.to_owned(), value);
                    table.key_lines.insert(key.name.to_owned(), line);
                }
            }
        }
        table.omitted_secrets = self.marked_secrets(kind, line);
        table
            .omitted_secrets
            .retain(|(_, name)| !table.values.contains_key(*name));
        table
    }

    /// Finds the comments such as `# password is set` under the table header on this line.
    fn marked_secrets(&self, kind: Kind, header: usize) -> Vec<(usize, &'static str)> {
        let lines = (1..).zip(self.text.lines().map(str::trim)).skip(header);
        let lines = lines.take_while(|(_, text)| !text.starts_with('['));
        let marked = lines.filter_map(|(line, text)| {
            let name = text.strip_prefix("# ")?.strip_suffix(" is set")?;
            Some((line, kind.key(name).filter(|key| key.is_secret)?.name))
        });
        marked.collect()
    }

    fn setting(&self, kind: Kind, name: &str, value: &DeValue<'_>) -> Result<(Key, Value)> {
        if let Some(key) = kind.key(name) {
            let value = match literal(Type::List, value) {
                Ok(Value::Array(tables)) if name == "tables" => {
                    let patterns = Vec::from_iter(tables.iter().filter_map(Value::as_str));
                    patterns.join(",").into()
                }
                Ok(_) | Err(_) => literal(key.of_type, value)?,
            };
            // An empty value removes a secret, and many URLs contain none.
            if key.is_secret && name != "url" && value != "" && value != Value::Array(Vec::new()) {
                bail!("a secret does not belong in this file. Use {name}_file or {name}_env");
            }
            return Ok(match value.as_str() {
                Some(text) if name == "server" && text != "source" => {
                    (key, server_name(text)?.into())
                }
                Some(_) | None => (key, value),
            });
        }
        let referred = |suffix| {
            let key = kind.key(name.strip_suffix(suffix)?)?;
            (key.is_secret || key.of_type == Type::Pem).then_some(key)
        };
        let reference = || value.as_str().context("expected text in quotes");
        let (key, text) = if let Some(key) = referred("_file") {
            (key, self.read_file(reference()?)?)
        } else if let Some(key) = referred("_env") {
            let variable = reference()?;
            let text = std::env::var(variable).map_err(|_| anyhow!("the variable is not set"))?;
            (key, text)
        } else {
            bail!("unknown key. {}", known_keys(kind));
        };
        if text.trim().is_empty() {
            bail!("it is empty. To keep the stored value, leave this line out");
        }
        let value = match key.of_type {
            Type::List => text
                .lines()
                .filter(|line| !line.trim().is_empty())
                .collect(),
            Type::Pem => text.into(),
            Type::Text | Type::Bool | Type::Number => user_input::secret(&text).into(),
        };
        Ok((key, value))
    }

    fn read_file(&self, path: &str) -> Result<String> {
        let path: PathBuf = user_input::path(Path::new(path), std::env::var("HOME").ok())?;
        let path = self.directory.join(path);
        user_input::read(&path).with_context(|| format!("cannot read {}", path.display()))
    }

    /// Returns the keys of a table.
    fn entries<'v>(&mut self, (name, line, value): Entry<'v>) -> Vec<Entry<'v>> {
        let Some(table) = value.as_table() else {
            let text = format!("{name}: expected a table, with a header in single square brackets");
            self.mistakes.push((line, text));
            return Vec::new();
        };
        let entries = table.iter().map(|(key, value): (_, &Spanned<_>)| {
            (&**key.get_ref(), self.line_at(key.span()), value.get_ref())
        });
        entries.collect()
    }

    fn syntax_error(&mut self, error: &toml::de::Error) {
        let line = error.span().map_or(1, |span| self.line_at(span));
        let content = self.text.lines().nth(line - 1).unwrap_or_default();
        let hint = if content.contains(user_input::TYPOGRAPHIC) {
            ". The line has typographic quotes or spaces; retype them"
        } else if content.starts_with('[') && content.contains(':') && !content.contains('"') {
            ". Put HOST:PORT in quotes"
        } else {
            ""
        };
        self.mistakes
            .push((line, format!("{}{hint}", error.message())));
    }

    fn line_at(&self, span: Range<usize>) -> usize {
        let before = &self.text.as_bytes()[..span.start.min(self.text.len())];
        1 + memchr::memchr_iter(b'\n', before).count()
    }
}

fn literal(of_type: Type, value: &DeValue<'_>) -> Result<Value> {
    Ok(match of_type {
        Type::Bool => value
            .as_bool()
            .context("expected true or false, without quotes")?
            .into(),
        Type::Number => {
            let number = value.as_integer();
            let number = number.and_then(|one| u64::from_str_radix(one.as_str(), one.radix()).ok());
            number
                .context("expected a whole number, without quotes")?
                .into()
        }
        Type::Text | Type::Pem => value.as_str().context("expected text in quotes")?.into(),
        Type::List => {
            let items = value.as_array().and_then(|items| {
                let texts = items.iter().map(|item| item.get_ref().as_str());
                texts.collect::<Option<Value>>()
            });
            items.context("expected a list of texts, such as [\"a\", \"b\"]")?
        }
    })
}

fn known_keys(kind: Kind) -> String {
    let keys = kind.keys().into_iter().map(|key| match key.is_secret {
        true => format!("{0}_file, {0}_env", key.name),
        false => key.name.to_owned(),
    });
    let tables = Kind::TABLES.iter().filter(|_| kind == Kind::Stream);
    let all = Vec::from_iter(keys.chain(tables.map(|(_, name)| (*name).to_owned())));
    format!("Expected one of {}", all.join(", "))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn parse(text: &str) -> Result<SettingsFile> {
        let directory = tempfile::tempdir()?;
        std::fs::write(directory.path().join("password"), "\u{feff}hunter2\r\n")?;
        std::fs::write(directory.path().join("headers"), "A: 1\r\n\r\nB: 2\n")?;
        std::fs::write(directory.path().join("empty"), "\n")?;
        SettingsFile::parse("f", text, directory.path())
    }

    #[test]
    fn references_are_read_and_servers_get_their_port() {
        let file = parse(
            "[streams.a.servers.db1]\npassword_file = 'password'\npriority = 1_000\n\
             [streams.a.sinks.s]\nheaders_file = 'headers'\n",
        );
        let file = file.expect("valid");
        let server = Section::named(Kind::Server, "db1:3306");
        let values = |section| json!(file.streams["a"][section].values);
        assert_eq!(
            values(&server),
            json!({ "password": "hunter2", "priority": 1000 })
        );
        let sink = Section::named(Kind::Sink, "s");
        assert_eq!(values(&sink), json!({ "headers": ["A: 1", "B: 2"] }));
        assert_eq!(file.line("a", &server, Some("password")), 2);
        assert_eq!(file.line("a", &sink, Some("start")), 4);
    }

    #[test]
    fn secret_that_is_only_marked_as_set_is_noted() {
        let file = parse(
            "[streams.a.sinks.s]\n# url is set\nurl = 'http://a'\n# headers is set\n\
             [streams.a.sinks.t]\n# secret is set\n",
        );
        let sink = &file.expect("valid").streams["a"][&Section::named(Kind::Sink, "s")];
        assert_eq!(sink.omitted_secrets, [(4, "headers")]);
    }

    #[test]
    fn tables_can_be_a_list() {
        let file = parse("[streams.a.row_index]\ntables = ['shop.*', '!shop.log']").expect("valid");
        let index = &file.streams["a"][&Section::of(Kind::RowIndex)];
        assert_eq!(index.values["tables"], "shop.*,!shop.log");
    }

    #[test]
    fn mistakes_are_reported_by_line_without_their_values() {
        let user = "[streams.a.users.u]\n";
        for (text, expected) in [
            ("data = 'hunter2'", "line 1: unknown key `data`"),
            (
                "[streams.Shop]",
                "line 1: 'Shop' is not a valid stream name",
            ),
            (
                "[streams.a]\n[streams.a.sink.s]",
                "line 2: sink: unknown key",
            ),
            ("[[streams.a.sinks]]", "line 1: sinks: expected a table"),
            ("[streams.a.servers.db1:3306]", "Put HOST:PORT in quotes"),
            ("[streams.a.servers.10.0.0.1]", "a name with dots in quotes"),
            (
                "[streams.a.servers.a]\n[streams.a.servers.'a:3306']",
                "line 2: a:3306 is listed twice",
            ),
            (
                "[streams.a.failover]\n\npromote = 'yes'",
                "line 3: promote: expected true or false",
            ),
            (
                &format!("{user}password = 'hunter2'"),
                "line 2: password: a secret does not belong",
            ),
            (&format!("{user}password = hunter2"), "line 2: "),
            (
                &format!("{user}password_env = 'hunter2'"),
                "line 2: password_env: the variable is not set",
            ),
            (
                &format!("{user}password_file = 'empty'"),
                "line 2: password_file: it is empty",
            ),
            (
                &format!("{user}password_file = 'password'\npassword = ''"),
                "more than once",
            ),
            (
                &format!("{user}plugin_file = 'password'"),
                "line 2: plugin_file: unknown key",
            ),
            ("# nothing", "has no streams"),
        ] {
            let error = parse(text).err().expect(text).to_string();
            assert!(
                error.contains(expected) && !error.contains("hunter2"),
                "{text}: {error}"
            );
        }
    }
}
