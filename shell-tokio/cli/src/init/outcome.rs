//! Writes the configurations produced by `kingbus init` and `kingbus convert`, and prints the next
//! steps.

use std::fmt::Write as _;
use std::io::IsTerminal as _;
use std::net::{IpAddr, UdpSocket};
use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow};
use kingbus_api::input::bare_host;
use kingbus_platform::config::Config;
use kingbus_platform::os;
use serde_json::json;

use super::cluster::{is_here, with_number};
use super::paths::{self, Owner, SERVICE_CONFIG, SERVICE_DATA};
use super::render::Answers;
use super::replica;
use crate::servers::replica_sql::Dialect;
use crate::terminal::output::done;
use crate::terminal::tty::note;
use crate::terminal::warning::Warning;

/// A new node or cluster, ready to be written.
#[derive(Debug)]
pub(crate) struct Outcome {
    /// Path of the local node's configuration.
    pub file: PathBuf,
    /// The user that will run the node.
    pub owner: Option<Owner>,
    /// The settings.
    pub answers: Answers,
    /// Whether the replication password was generated, and so must be shown.
    pub made_password: bool,
}

/// One node of the new cluster and its configuration file.
struct Node {
    id: usize,
    host: String,
    file: PathBuf,
    is_here: bool,
}

impl Outcome {
    /// Parses the configuration as `kingbus serve` will, to catch a bad answer now.
    pub(crate) fn read(&self) -> Result<Config> {
        let config = Config::parse(&self.file, &self.answers.text(1), &|_| None);
        config.map_err(|error| match error.key.as_str() {
            "" => anyhow!(error.text),
            key => anyhow!("{key}: {}", error.text),
        })
    }

    /// Writes the files. Prints the next steps to standard error and the statements for replicas to
    /// standard output.
    pub(crate) fn write(&self, dialect: Dialect) -> Result<()> {
        let config = self.read()?;
        let nodes = self.nodes();
        let reached = self.reached(&config, &nodes)?;
        self.check_new(&nodes)?;
        let text = |node: &Node| (node.file.clone(), self.answers.text(node.id));
        paths::write(
            &nodes.iter().map(text).collect::<Vec<_>>(),
            self.owner.as_ref(),
        )?;
        if let Some(owner) = &self.owner {
            for node in nodes.iter().filter(|node| node.is_here) {
                owner.make_data(&self.answers.of_node(node.id).data)?;
            }
        }
        note(&self.next(&nodes, &reached));
        let account = &self.answers.account;
        let password = match self.made_password {
            true => account.password.reveal(),
            false => replica::PLACEHOLDER,
        };
        let statements = replica::statements(dialect, &reached, &account.user, password);
        let files: Vec<_> = nodes
            .iter()
            .map(|node| node.file.display().to_string())
            .collect();
        let generated = self.made_password.then_some(password);
        done(
            &statements,
            json!({ "files": files, "user": account.user, "password": generated }),
        )
    }

    /// Lists the nodes. The first local one gets the requested file name, and the others get
    /// numbered files next to it.
    fn nodes(&self) -> Vec<Node> {
        let Some(cluster) = &self.answers.cluster else {
            return vec![Node {
                id: 1,
                host: String::new(),
                file: self.file.clone(),
                is_here: true,
            }];
        };
        let here: Vec<bool> = cluster
            .nodes
            .iter()
            .map(|(host, _)| is_here(host))
            .collect();
        let own = here.iter().position(|is_here| *is_here);
        let nodes = cluster
            .nodes
            .iter()
            .enumerate()
            .map(|(at, (host, _))| Node {
                id: at + 1,
                host: host.clone(),
                file: match own == Some(at) {
                    true => self.file.clone(),
                    false => with_number(&self.file, at + 1),
                },
                is_here: here[at],
            });
        nodes.collect()
    }

    /// Rejects existing data of another cluster, whose passwords the new secret cannot decrypt.
    fn check_new(&self, nodes: &[Node]) -> Result<()> {
        let here = nodes.iter().filter(|node| node.is_here);
        let mut directories = here.map(|node| self.answers.of_node(node.id).data);
        let used = directories.find(|data| data.join("node.toml").exists());
        match used.filter(|_| self.answers.cluster.is_some()) {
            None => Ok(()),
            Some(data) => Err(anyhow!(
                "--data {}: contains another node's data, but a new cluster needs an empty data directory",
                data.display()
            )),
        }
    }

    /// Returns the address at which replicas reach each node.
    fn reached(&self, config: &Config, nodes: &[Node]) -> Result<Vec<(String, u16)>> {
        let each = nodes.iter().map(|node| {
            let listen = self.answers.of_node(node.id).listen;
            let (host, port) = listen.rsplit_once(':').expect("it was read");
            let port = port.parse().expect("it was read");
            let ip = bare_host(host).parse::<IpAddr>();
            let is_any = ip.is_ok_and(|ip| ip.is_unspecified());
            match (is_any, node.host.as_str()) {
                (false, "") => Ok((host.to_owned(), port)),
                (false, _) if nodes.iter().all(|other| other.host == node.host) => {
                    Ok((host.to_owned(), port))
                }
                (false, _) => Err(anyhow!(
                    "--listen {listen} is specific to one host, but the nodes run on several. Use \
                     0.0.0.0:{port}"
                )),
                (true, "") => Ok((own_address(config), port)),
                (true, host) => Ok((host.to_owned(), port)),
            }
        });
        each.collect()
    }

    fn next(&self, nodes: &[Node], reached: &[(String, u16)]) -> String {
        let mut out = String::from("\n");
        for Node { id, file, .. } in nodes {
            let _ = match self.answers.cluster {
                None => writeln!(out, "Wrote {}", file.display()),
                Some(_) => writeln!(out, "Wrote {}: node {id}", file.display()),
            };
        }
        if nodes.len().is_multiple_of(2) {
            let warning = Warning::Advice(format!(
                "{} nodes tolerate no more failures than {}. Use an odd number.",
                nodes.len(),
                nodes.len() - 1
            ));
            let _ = writeln!(out, "\n{warning}");
        }
        let others: Vec<&Node> = nodes.iter().filter(|node| !node.is_here).collect();
        if !others.is_empty() {
            out += "\nCopy the other files to their hosts:\n\n";
            for node in others {
                let copy = copy_command(self.owner.as_ref(), &node.host, &node.file, &self.file);
                let _ = writeln!(out, "  {copy}");
            }
        }
        out += match nodes {
            [_] => "\nStart the node:\n\n",
            _ => "\nStart each node:\n\n",
        };
        let mut files: Vec<&Path> = vec![&self.file];
        files.extend(nodes.iter().filter(|n| n.is_here).map(|n| n.file.as_path()));
        files.dedup();
        for file in files {
            let _ = match self.owner.is_some() && file == Path::new(SERVICE_CONFIG) {
                true => writeln!(out, "  systemctl enable --now kingbus"),
                false => writeln!(out, "  kingbus serve --config {}", file.display()),
            };
        }
        if self.owner.is_some() && !self.answers.data.starts_with(SERVICE_DATA) {
            let _ = writeln!(
                out,
                "\nThe packaged service can write only under {SERVICE_DATA}. To allow another directory, \
                 run `systemctl edit kingbus` and add:\n\n  [Service]\n  ReadWritePaths={}",
                self.answers.data.display()
            );
        }
        out += "\nThen move each replica with `kingbus replicas attach HOST:PORT`. A new server needs a copy \
                of the data, which `kingbus replicas rebuild HOST:PORT` makes.\n";
        out += if std::io::stdout().is_terminal() {
            "\nTo attach a replica by hand, run this there"
        } else {
            "\nTo attach a replica by hand, run the statements that were written to standard output"
        };
        if !self.made_password {
            let user = &self.answers.account.user;
            let _ = write!(
                out,
                ", using the password of '{user}' instead of {}",
                replica::PLACEHOLDER
            );
        }
        let is_local = |(host, _): &(String, u16)| host.starts_with("127.");
        if reached.iter().any(is_local) && !self.answers.listen.starts_with("127.") {
            out += " (on other hosts, use this host's address)";
        }
        out + ":\n\n"
    }
}

/// Returns a shell command that installs a file on its machine, readable only by the right user.
pub(super) fn copy_command(owner: Option<&Owner>, host: &str, from: &Path, to: &Path) -> String {
    let (login, mode) = match owner {
        Some(owner) => ("root@", format!("640 -g {}", owner.name)),
        None => ("", "600".to_owned()),
    };
    let host = bare_host(host);
    let (from, to) = (from.display(), to.display());
    format!("ssh {login}{host} 'install -D -m {mode} /dev/stdin {to}' < {from} && rm {from}")
}

/// Returns the local address that replicas can most likely reach: the one on the route to the
/// source.
fn own_address(config: &Config) -> String {
    // Connecting a UDP socket sends nothing.
    let on_the_way = |any| {
        let source = config.source.as_ref()?;
        let socket = UdpSocket::bind((any, 0)).ok()?;
        let address = format!("{}:{}", source.host, source.port);
        socket.connect(address).ok()?;
        Some(socket.local_addr().ok()?.ip().to_string())
    };
    let found = on_the_way("0.0.0.0").or_else(|| on_the_way("::"));
    found.unwrap_or_else(os::hostname)
}
