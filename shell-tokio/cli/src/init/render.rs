//! Renders the short, commented configuration that `kingbus init` and `kingbus convert` write.

use std::fmt::Write as _;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use kingbus_api::input::bare_host;
use kingbus_platform::config::ADMIN_DEFAULT;
use kingbus_platform::secret::Secret;

use super::cluster::Cluster;

/// Twice the free space at which lagging readers lose their grace, and four times that at which ingest
/// stalls.
const FREE_BYTES: &str = "4GiB";

/// The settings of a new node or cluster.
#[derive(Clone, Debug)]
pub(crate) struct Answers {
    /// The data directory.
    pub data: PathBuf,
    /// The value of `retain_bytes`. `None` means unlimited.
    pub retain_bytes: Option<String>,
    /// Address of the MySQL port.
    pub listen: String,
    /// The replication account.
    pub account: Account,
    /// Address of the admin port.
    pub admin_listen: String,
    /// The admin token, which all nodes share.
    pub admin_token: Secret,
    /// The read-only monitoring token, which all nodes share.
    pub monitor_token: Secret,
    /// The secret of a standalone node.
    pub secret: Secret,
    /// `None` if the source will be configured later.
    pub source: Option<Source>,
    /// `None` for a standalone node.
    pub cluster: Option<Cluster>,
}

/// A user name and password.
#[derive(Clone, Debug)]
pub(crate) struct Account {
    pub user: String,
    pub password: Secret,
}

/// The server to replicate from.
#[derive(Clone, Debug)]
pub(crate) struct Source {
    /// Host name or IP address.
    pub host: String,
    /// TCP port.
    pub port: u16,
    /// An account with REPLICATION SLAVE.
    pub account: Account,
    /// Optional keys of `[source]`, with their values as TOML.
    pub more: Vec<(&'static str, String)>,
}

impl Answers {
    /// Renders the configuration of node `id`, starting at 1.
    pub(crate) fn text(&self, id: usize) -> String {
        let own = self.of_node(id);
        let path = |path: &Path| quoted(&path.to_string_lossy());
        let mut out = String::from(
            "# Configuration of a kingbus node. kingbus.example.toml shows every key.\n\n# Data directory, \
             private to this node.\n",
        );
        keys(&mut out, &[("data", path(&own.data))]);
        out.push_str("\n# The oldest binlog is purged to keep this much disk space free.\n");
        keys(&mut out, &[("retain_free_bytes", quoted(FREE_BYTES))]);
        if let Some(bytes) = &own.retain_bytes {
            out.push_str("\n# Retention limit.\n");
            keys(&mut out, &[("retain_bytes", quoted(bytes))]);
        }
        out.push_str("\n# The MySQL port, for replicas.\n[replicas]\n");
        keys(&mut out, &[("listen", quoted(&own.listen))]);
        account(&mut out, &own.account);
        out.push_str("\n# The admin port. monitor_token is read-only, for Prometheus.\n[admin]\n");
        if own.admin_listen != ADMIN_DEFAULT {
            keys(&mut out, &[("listen", quoted(&own.admin_listen))]);
        }
        let tokens = [
            ("token", &own.admin_token),
            ("monitor_token", &own.monitor_token),
        ];
        keys(
            &mut out,
            &tokens.map(|(key, token)| (key, quoted(token.reveal()))),
        );
        if own.cluster.is_none() {
            out.push_str("\n# Encrypts the source's password in the data directory.\n[identity]\n");
            keys(&mut out, &[("secret", quoted(own.secret.reveal()))]);
        }
        if let Some(source) = &own.source {
            out.push_str(
                "\n# The initial source. Change it later with `kingbus source set`.\n[source]\n",
            );
            let (host, port) = (quoted(&source.host), source.port.to_string());
            keys(&mut out, &[("host", host), ("port", port)]);
            account(&mut out, &source.account);
            keys(&mut out, &source.more);
        }
        if let Some(cluster) = &own.cluster {
            out.push_str("\n# The same on all nodes, except for `id`.\n[cluster]\n");
            let secret = quoted(cluster.secret.reveal());
            keys(&mut out, &[("id", id.to_string()), ("secret", secret)]);
            // On its own machine, a host name often resolves to an address that others cannot
            // reach.
            let (host, port) = &cluster.nodes[id - 1];
            if bare_host(host).parse::<IpAddr>().is_err() {
                keys(&mut out, &[("listen", quoted(&format!("0.0.0.0:{port}")))]);
            }
            out.push_str("nodes = [\n");
            for (at, (host, port)) in cluster.nodes.iter().enumerate() {
                let address = quoted(&format!("{host}:{port}"));
                let _ = writeln!(out, "  {{ id = {}, address = {address} }},", at + 1);
            }
            out.push_str("]\n");
        }
        out
    }
}

fn account(out: &mut String, account: &Account) {
    let password = quoted(account.password.reveal());
    keys(
        out,
        &[("user", quoted(&account.user)), ("password", password)],
    );
}

fn keys(out: &mut String, keys: &[(&str, String)]) {
    for (key, value) in keys {
        let _ = writeln!(out, "{key} = {value}");
    }
}

/// Quotes `text` as a single-line TOML string. JSON strings are the same, except that TOML requires
/// U+007F to be escaped.
pub(crate) fn quoted(text: &str) -> String {
    let json = serde_json::Value::from(text).to_string();
    json.replace('\u{7f}', "\\u007f")
}

#[cfg(test)]
mod tests {
    use kingbus_platform::config::Config;
    use proptest::prelude::*;

    use super::*;

    fn answers(password: &str) -> Answers {
        let account = |user: &str| Account {
            user: user.to_owned(),
            password: Secret::new(password),
        };
        Answers {
            data: PathBuf::from("/var/lib/a \"b\" # c"),
            retain_bytes: None,
            listen: "0.0.0.0:3307".to_owned(),
            account: account("repl"),
            admin_listen: ADMIN_DEFAULT.to_owned(),
            admin_token: Secret::new("admin"),
            monitor_token: Secret::new("monitor"),
            secret: Secret::new("0123456789abcdef"),
            source: Some(Source {
                host: "[::1]".to_owned(),
                port: 3316,
                account: account("kingbus"),
                more: Vec::new(),
            }),
            cluster: None,
        }
    }

    fn read(answers: &Answers, id: usize) -> Config {
        let text = answers.text(id);
        let read = Config::parse(Path::new("kingbus.toml"), &text, &|_| None);
        read.unwrap_or_else(|error| panic!("{error} in\n{text}"))
    }

    proptest! {
        #[test]
        fn what_is_written_is_read_back(password in "\\PC+|(?s).+") {
            let written = answers(&password);
            let config = read(&written, 1);
            prop_assert_eq!(config.replicas.password.reveal(), &password);
            let source = config.source.expect("one");
            prop_assert_eq!(source.password.reveal(), &password);
            prop_assert_eq!(config.data, written.data);
            prop_assert_eq!(config.identity.secret, Some(written.secret));
        }
    }

    #[test]
    fn nodes_differ_in_their_number_alone() {
        let nodes = ["10.0.0.1", "10.0.0.2", "10.0.0.3"];
        let written = Answers {
            retain_bytes: Some("20GiB".to_owned()),
            cluster: Some(Cluster {
                nodes: nodes.map(|host| (host.to_owned(), 7307)).into(),
                secret: Secret::new("0123456789abcdef"),
            }),
            ..answers("p")
        };
        let config = read(&written, 2);
        assert_eq!(config.limits.bytes, Some(20 << 30));
        assert_eq!(config.limits.free_bytes, Some(4 << 30));
        assert_eq!(config.admin.token, Some(Secret::new("admin")));
        assert_eq!(config.admin.monitor_token, Some(Secret::new("monitor")));
        let cluster = config.cluster.expect("one");
        assert_eq!((cluster.id, cluster.listen.as_str()), (2, "10.0.0.2:7307"));
        let (one, two) = (written.text(1), written.text(2));
        let differ = one.lines().zip(two.lines()).filter(|(one, two)| one != two);
        assert_eq!(differ.count(), 1);
    }
}
