//! Parses the node addresses of a new cluster, and separates nodes that share a machine.

use std::net::TcpListener;
use std::path::{Path, PathBuf};

use anyhow::Result;
use kingbus_platform::config::user_input;
use kingbus_platform::secret::Secret;

use super::render::Answers;

/// Default peer port.
const PEERS_PORT: u16 = 7307;

/// The nodes of a new cluster.
#[derive(Clone, Debug)]
pub(crate) struct Cluster {
    /// Each node's peer host and port. Node IDs start at 1.
    pub nodes: Vec<(String, u16)>,
    /// The cluster secret, from which the identity shown to replicas is derived.
    pub secret: Secret,
}

/// Parses addresses separated by commas or spaces. Nodes on the same host without an explicit port
/// get distinct ports.
pub(crate) fn parse(text: &str) -> Result<Vec<(String, u16)>> {
    let mut nodes: Vec<(String, u16)> = Vec::new();
    let is_between = |c: char| c == ',' || c == ';' || c.is_whitespace();
    for text in text.split(is_between).filter(|text| !text.is_empty()) {
        let (host, port) = user_input::host(text)?;
        let same = nodes.iter().filter(|(known, _)| *known == host).count();
        let port = port.unwrap_or(PEERS_PORT + same as u16);
        nodes.push((host, port));
    }
    Ok(nodes)
}

impl Answers {
    /// Returns the settings of node `id`, starting at 1. Nodes on the same machine get distinct
    /// directories and ports.
    pub(crate) fn of_node(&self, id: usize) -> Answers {
        let mut own = self.clone();
        let nodes = self.cluster.as_ref().map_or(&[][..], |c| &c.nodes);
        let Some(((host, _), before)) = nodes.get(..id).and_then(<[_]>::split_last) else {
            return own;
        };
        let before = before.iter().filter(|(known, _)| known == host).count() as u16;
        if before > 0 {
            own.data = with_number(&self.data, id);
            own.listen = plus(&self.listen, before);
            own.admin_listen = plus(&self.admin_listen, before);
        }
        own
    }
}

/// Adds `more` to the port of an address. An invalid address is left unchanged and rejected later.
pub(super) fn plus(address: &str, more: u16) -> String {
    let parts = address.rsplit_once(':');
    let parts = parts.and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
    parts.map_or(address.to_owned(), |(host, port)| {
        format!("{host}:{}", port.saturating_add(more))
    })
}

/// Turns `a/kingbus.toml` into `a/kingbus-2.toml`.
pub(crate) fn with_number(path: &Path, id: usize) -> PathBuf {
    let stem = path.file_stem().unwrap_or_default().to_string_lossy();
    let end = path.extension().map(|end| format!(".{}", end.display()));
    path.with_file_name(format!("{stem}-{id}{}", end.unwrap_or_default()))
}

/// Whether `host` is an address of this machine.
pub(crate) fn is_here(host: &str) -> bool {
    TcpListener::bind(format!("{host}:0")).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_taken_as_people_type_them() {
        let node = |host: &str, port| (host.to_owned(), port);
        let three = [node("10.0.0.1", 7307), node("b", 7400), node("[::1]", 7307)];
        for text in ["10.0.0.1,b:7400,::1", " 10.0.0.1; b:7400  [::1]:7307,\r"] {
            assert_eq!(parse(text).unwrap(), three, "{text}");
        }
        let here = parse("localhost,localhost").expect("two");
        assert_eq!(here, [node("localhost", 7307), node("localhost", 7308)]);
        assert!(parse("a,http://b").is_err());
    }

    #[test]
    fn numbers_go_before_the_ending() {
        let file = |path: &str| with_number(Path::new(path), 2);
        assert_eq!(file("/etc/k.toml"), Path::new("/etc/k-2.toml"));
        assert_eq!(file("/var/lib/kingbus"), Path::new("/var/lib/kingbus-2"));
    }
}
