//! Runs HAProxy with the configuration that users get.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use mysql::Conn;
use mysql::prelude::Queryable;
use rustix::process::Signal;

use super::{ReplicaSet, connect_as_app};
use crate::kingbus::Node;
use crate::mysqld::Server;
use crate::process::Process;
use crate::scratch::Scratch;
use crate::{ports, wait};

const CONFIGURATION: &str = include_str!("../../../../deploy/haproxy/haproxy.cfg");

/// A running HAProxy.
#[derive(Debug)]
pub struct HaProxy {
    port: u16,
    reader_port: u16,
    file: PathBuf,
    process: Process,
}

impl HaProxy {
    /// Starts it with nothing but the addresses changed. Surplus servers and nodes get unused ports.
    pub fn start(set: &ReplicaSet) -> HaProxy {
        let haproxy = HaProxy::start_with(set, CONFIGURATION.to_owned());
        haproxy.connect_to(&set.servers[set.source_index()]);
        haproxy
    }

    /// Starts it for a named stream, with the paths that the manual gives.
    pub fn start_for_stream(set: &ReplicaSet, stream: &str) -> HaProxy {
        let prefixed = |text: String, check: &str| {
            text.replace(
                &format!("uri /{check}"),
                &format!("uri /v1/streams/{stream}/{check}"),
            )
        };
        HaProxy::start_with(
            set,
            ["writer", "reader"]
                .into_iter()
                .fold(CONFIGURATION.to_owned(), prefixed),
        )
    }

    fn start_with(set: &ReplicaSet, mut text: String) -> HaProxy {
        let [port, reader_port, check_port] = [(); 3].map(|()| ports::free());
        let mut replace = |from: &str, to: String| {
            assert!(text.contains(from), "haproxy.cfg does not contain {from}");
            text = text.replace(from, &to);
        };
        replace("127.0.0.1:9305", format!("127.0.0.1:{check_port}"));
        replace("port 9305", format!("port {check_port}"));
        replace("0.0.0.0:3306", format!("127.0.0.1:{port}"));
        replace("0.0.0.0:3308", format!("127.0.0.1:{reader_port}"));
        for at in 0..3 {
            let server = if at < set.servers.len() {
                set.port(at)
            } else {
                ports::free()
            };
            let node = set
                .cluster
                .nodes
                .get(at)
                .map_or_else(ports::free, |node| node.admin());
            replace(
                &format!("10.0.1.{}:3306", at + 1),
                format!("127.0.0.1:{server}"),
            );
            replace(
                &format!("10.0.0.{}:9306", at + 1),
                format!("127.0.0.1:{node}"),
            );
        }
        HaProxy {
            reader_port,
            ..HaProxy::run(&set.scratch, port, &text)
        }
    }

    /// Starts it between replicas and three nodes, with the configuration from the manual.
    pub fn start_for_replicas(scratch: &Scratch, nodes: &[Node]) -> HaProxy {
        let (port, mut blocks) = (
            ports::free(),
            include_str!("../../../../docs/guides/replicas.md").split("```"),
        );
        let text = blocks
            .find(|block| block.starts_with("\nlisten kingbus"))
            .expect("an example");
        let mut text = text.replace("bind :3307", &format!("bind 127.0.0.1:{port}"));
        for node in nodes {
            text = text.replace(
                &format!("10.0.0.{}:3307", node.id),
                &format!("127.0.0.1:{} port {}", node.port(), node.admin()),
            );
        }
        HaProxy::run(scratch, port, &text)
    }

    fn run(scratch: &Scratch, port: u16, text: &str) -> HaProxy {
        let mut addresses = text
            .lines()
            .filter(|line| line.trim().starts_with("server "));
        assert!(addresses.all(|line| line.contains(" 127.0.0.1:")), "{text}");
        let directory = scratch.directory("haproxy");
        let file = directory.join("haproxy.cfg");
        fs::write(&file, text).expect("a configuration file");
        crate::tools::require("haproxy");
        let mut command = Command::new(crate::binaries::system("haproxy"));
        // Under systemd it has a master process too, which passes on the sockets at a reload.
        command.args(["-W", "-db", "-f"]).arg(&file);
        let process = Process::start("haproxy", command, &directory.join("log"));
        HaProxy {
            port,
            reader_port: port,
            file,
            process,
        }
    }

    /// Changes its configuration, and waits until the former worker has ended.
    pub fn reload(&self, edit: impl FnOnce(&str) -> String) {
        let text = fs::read_to_string(&self.file).expect("a configuration file");
        fs::write(&self.file, edit(&text)).expect("a configuration file");
        self.process.signal(Signal::USR2);
        wait::until("the former worker ends", || {
            let log = fs::read_to_string(self.file.with_file_name("log")).ok()?;
            log.contains("Former worker").then_some(())
        });
    }

    /// Returns the port for clients.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Waits until a new connection reaches this server, and returns it.
    pub fn connect_to(&self, server: &Server) -> Conn {
        connect(self.port, server)
    }

    /// Waits until a new connection for reads reaches this server.
    pub fn read_from(&self, server: &Server) {
        connect(self.reader_port, server);
    }
}

fn connect(port: u16, server: &Server) -> Conn {
    wait::until("HAProxy forwards to the server", || {
        let mut conn = connect_as_app(port).ok()?;
        let reached: u16 = conn.query_first("SELECT @@GLOBAL.port").ok()??;
        (reached == server.port()).then_some(conn)
    })
}
