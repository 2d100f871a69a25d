//! Declares the sections of a settings file and their keys.

use kingbus_api::sink_settings::{self, SETTINGS, Secrecy, Setting};
use kingbus_base::text::printable;
use serde::{Deserialize, Serialize};

/// The kinds of sections, in the order in which they are exported and applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// The keys of the stream's own table.
    Stream,
    Server,
    Failover,
    Retention,
    User,
    RowIndex,
    QueryServer,
    Sink,
}

/// A table of a stream, such as `failover` or `sinks.orders`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Section {
    pub kind: Kind,
    /// Empty unless the kind [has names](Kind::has_names).
    pub name: String,
}

#[derive(Clone, Copy, Debug)]
pub struct Key {
    pub name: &'static str,
    pub of_type: Type,
    /// A secret is never exported or shown, and is kept if a file omits it.
    pub is_secret: bool,
    pub pruning: Pruning,
}

/// What `--prune` does about a stored key that a table omits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pruning {
    Resets,
    /// The key is optional, but a reset would be unsafe or impossible.
    Keeps,
    /// The key has no default.
    Refuses,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Type {
    Bool,
    Number,
    Text,
    List,
    /// Certificates or a key.
    Pem,
}

const STREAM: &[Key] = &[
    key("listen_port", Type::Number),
    key("quota", Type::Text),
    kept("copies", Type::Number),
];
const TLS: &[Key] = &[
    key("ssl_mode", Type::Text),
    key("ssl_ca", Type::Pem),
    key("ssl_cert", Type::Pem),
    secret("ssl_key", Type::Pem),
    key("public_key", Type::Pem),
    key("get_public_key", Type::Bool),
];
const LOGIN: &[Key] = &[required("user", Type::Text), secret("password", Type::Text)];
const REPLICATION: &[Key] = &[
    key("priority", Type::Number),
    key("semi_sync", Type::Bool),
    key("compression_algorithms", Type::Text),
    key("zstd_compression_level", Type::Number),
];
const FAILOVER: &[Key] = &[
    required("after", Type::Text),
    key("promote", Type::Bool),
    key("attach_old_source", Type::Bool),
    key("allow_data_loss", Type::Bool),
];
const RETENTION: &[Key] = &[
    key("size", Type::Text),
    key("age", Type::Text),
    key("free", Type::Text),
    key("grace_size", Type::Text),
    key("grace_age", Type::Text),
];
const USER: &[Key] = &[
    secret("password", Type::Text),
    key("privileges", Type::List),
    key("require", Type::Text),
    kept("plugin", Type::Text),
];

impl Kind {
    /// The kinds that are tables within a stream, each with its key there.
    pub const TABLES: [(Kind, &str); 7] = [
        (Kind::Server, "servers"),
        (Kind::Failover, "failover"),
        (Kind::Retention, "retention"),
        (Kind::User, "users"),
        (Kind::RowIndex, "row_index"),
        (Kind::QueryServer, "query_server"),
        (Kind::Sink, "sinks"),
    ];

    /// Whether a stream can have several sections of this kind.
    pub fn has_names(self) -> bool {
        matches!(self, Kind::Server | Kind::User | Kind::Sink)
    }

    pub fn keys(self) -> Vec<Key> {
        match self {
            Kind::Stream => STREAM.to_vec(),
            Kind::Server => [LOGIN, REPLICATION, TLS].concat(),
            Kind::Failover => FAILOVER.to_vec(),
            Kind::Retention => RETENTION.to_vec(),
            Kind::User => USER.to_vec(),
            Kind::RowIndex => vec![required("tables", Type::Text)],
            Kind::QueryServer => [&[required("server", Type::Text)], LOGIN, TLS].concat(),
            Kind::Sink => {
                let start = key("start", Type::Text);
                SETTINGS.iter().map(sink_key).chain([start]).collect()
            }
        }
    }

    pub fn key(self, name: &str) -> Option<Key> {
        self.keys().into_iter().find(|key| key.name == name)
    }
}

impl Section {
    pub fn of(kind: Kind) -> Section {
        Section::named(kind, "")
    }

    pub fn named(kind: Kind, name: impl Into<String>) -> Section {
        Section {
            kind,
            name: name.into(),
        }
    }

    /// Returns the name of its table in the file, such as `streams.default.servers."db1:3306"`.
    pub fn path(&self, stream: &str) -> String {
        let mut path = format!("streams.{stream}");
        if let Some((_, table)) = Kind::TABLES.iter().find(|(kind, _)| *kind == self.kind) {
            path += &format!(".{table}");
        }
        if self.kind.has_names() {
            path += &format!(".{}", quoted(&self.name));
        }
        path
    }
}

fn quoted(name: &str) -> String {
    let is_bare = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
    if !name.is_empty() && name.chars().all(is_bare) {
        return name.to_owned();
    }
    // A TOML value could be a multi-line string, which a key must not be.
    serde_json::Value::from(&*printable(name)).to_string()
}

fn sink_key(setting: &Setting) -> Key {
    Key {
        name: setting.name,
        of_type: match setting.kind {
            sink_settings::Kind::Bool => Type::Bool,
            sink_settings::Kind::Number(_) => Type::Number,
            sink_settings::Kind::Text(_) | sink_settings::Kind::Credential(_) => Type::Text,
            sink_settings::Kind::List(_) => Type::List,
            sink_settings::Kind::Pem => Type::Pem,
        },
        is_secret: setting.secrecy == Secrecy::Secret,
        pruning: if setting.name == "kafka" {
            Pruning::Refuses
        } else {
            Pruning::Resets
        },
    }
}

const fn key(name: &'static str, of_type: Type) -> Key {
    Key {
        name,
        of_type,
        is_secret: false,
        pruning: Pruning::Resets,
    }
}

const fn kept(name: &'static str, of_type: Type) -> Key {
    Key {
        pruning: Pruning::Keeps,
        ..key(name, of_type)
    }
}

const fn required(name: &'static str, of_type: Type) -> Key {
    Key {
        pruning: Pruning::Refuses,
        ..key(name, of_type)
    }
}

const fn secret(name: &'static str, of_type: Type) -> Key {
    Key {
        is_secret: true,
        ..key(name, of_type)
    }
}
