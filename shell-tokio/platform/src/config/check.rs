//! Finds the mistakes in a valid configuration that would show only later, for `kingbus check-config`.

use std::net::{SocketAddr, ToSocketAddrs};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

use super::{Config, ConfigError};

const SHELL: &str = "/bin/sh";

impl Config {
    /// Returns the listeners that share a port, and the paths that cannot work.
    pub fn mistakes(&self) -> Vec<ConfigError> {
        let hook = self.hooks.command.as_deref().and_then(missing_program);
        let found = self.shared_ports().into_iter();
        let found = found.chain(hook.map(|text| ("hooks.command", text)));
        let found = found.chain(file_in_the_way(&self.data).map(|text| ("data", text)));
        let found = found.map(|(key, text)| ConfigError {
            file: self.file.clone(),
            key: key.to_owned(),
            text,
        });
        found.collect()
    }

    fn shared_ports(&self) -> Vec<(&'static str, String)> {
        let resolve = |listen: &str| listen.to_socket_addrs().ok()?.next();
        let listeners = [
            ("replicas.listen", resolve(&self.replicas.listen)),
            ("admin.listen", Some(self.admin.listen)),
            ("admin.listen_08", self.admin.listen_08),
            (
                "cluster.listen",
                self.cluster
                    .as_ref()
                    .and_then(|cluster| resolve(&cluster.listen)),
            ),
        ];
        let listeners: Vec<_> = listeners
            .into_iter()
            .filter_map(|(key, at)| Some((key, at?)))
            .collect();
        let conflicts = listeners.iter().enumerate().filter_map(|(nth, (key, at))| {
            let (other, _) = listeners[..nth]
                .iter()
                .find(|(_, other)| overlap(*at, *other))?;
            let text = format!(
                "port {} is already used by {other}. Give each its own port",
                at.port()
            );
            Some((*key, text))
        });
        conflicts.collect()
    }
}

/// Whether two addresses cannot both be bound.
fn overlap(a: SocketAddr, b: SocketAddr) -> bool {
    // `[::]` also accepts IPv4 connections.
    let covers =
        |a: SocketAddr, b: SocketAddr| a.ip().is_unspecified() && (a.is_ipv6() || b.is_ipv4());
    a.port() == b.port() && a.port() != 0 && (a.ip() == b.ip() || covers(a, b) || covers(b, a))
}

/// Explains why `directory` is no directory and cannot be created.
fn file_in_the_way(directory: &Path) -> Option<String> {
    let existing = directory.ancestors().find(|path| path.exists())?;
    (!existing.is_dir()).then(|| {
        format!(
            "{} is not a directory. Correct the path",
            existing.display()
        )
    })
}

/// Explains why the program that starts a shell command cannot be run. The command is not executed.
fn missing_program(command: &str) -> Option<String> {
    if !Path::new(SHELL).exists() {
        return Some(format!(
            "{SHELL} does not exist on this host. Use hooks.url instead"
        ));
    }
    let program = command.split_whitespace().next()?.trim_end_matches(';');
    let is_literal = program
        .chars()
        .all(|c| c.is_alphanumeric() || "/._-+".contains(c));
    match (is_literal, program.contains('/')) {
        (true, true) if program.starts_with('/') => match std::fs::metadata(program) {
            Ok(found) if found.is_file() && found.permissions().mode() & 0o111 != 0 => None,
            Ok(_) => Some(format!(
                "{program} is not an executable file. Run chmod +x {program}"
            )),
            Err(error) => Some(format!(
                "{program} cannot be run: {error}. Correct the path"
            )),
        },
        (true, false) => {
            let mut lookup = Command::new(SHELL);
            lookup.args(["-c", "command -v -- \"$0\"", program]);
            let found = lookup.stdout(Stdio::null()).status().ok()?.success();
            (!found).then(|| format!("{program} is not on the PATH. Give its full path"))
        }
        // It depends on the node's working directory or environment.
        (true, true) | (false, _) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mistakes(listen: &str, more: &str) -> Vec<String> {
        let text = format!(
            "data = '/d'\n[replicas]\nlisten = '{listen}'\nuser = 'u'\npassword = 'p'\n{more}"
        );
        let config = Config::parse(Path::new("k.toml"), &text, &|_| None).expect("accepted");
        config
            .mistakes()
            .iter()
            .map(ConfigError::to_string)
            .collect()
    }

    #[test]
    fn listeners_need_ports_of_their_own() {
        for listen in ["0.0.0.0:9306", "127.0.0.1:9306", "[::]:9306"] {
            let [text] = &mistakes(listen, "")[..] else {
                panic!("{listen}")
            };
            assert!(
                text.contains("admin.listen: port 9306 is already used by replicas.listen"),
                "{text}"
            );
        }
        for listen in ["0.0.0.0:3307", "127.0.0.2:9306"] {
            assert_eq!(mistakes(listen, ""), [""; 0]);
        }
    }

    #[test]
    fn hook_must_be_a_program() {
        let of = |command: &str| {
            mistakes("0.0.0.0:3307", &format!("[hooks]\ncommand = '{command}'")).concat()
        };
        assert!(of("/no/such/hook --now").contains("hooks.command: /no/such/hook cannot be run"));
        assert!(of("/etc/passwd").contains("chmod +x"));
        assert!(of("no-such-hook").contains("PATH"));
        for command in [
            "/bin/sh -c true",
            "exit 0",
            "if true; then :; fi",
            "A=1 hook",
            "$HOME/hook",
        ] {
            assert_eq!(of(command), "", "{command}");
        }
    }
}
