//! Finds and starts the client programs of a server's flavor.

use std::fmt::Write as _;
use std::fs::{File, Permissions};
use std::io::{ErrorKind, Write};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, bail};
use kingbus_api::input::bare_host;
use kingbus_binlog::Flavor;
use kingbus_log::state::failover_state::Server;
use kingbus_provision::Tools;
use kingbus_source::Release;

use super::connections::Connections;

/// Ends a program that is left behind by an error.
pub(crate) struct Running(pub(crate) Child);

/// Files without a name, so that only this user can open them, and none outlives this process.
#[derive(Default)]
pub(crate) struct SecretFiles(Vec<File>);

impl SecretFiles {
    /// Returns the path under which a child reads the text.
    fn add(&mut self, text: &str) -> Result<String> {
        let mut file = tempfile::tempfile().context("cannot create a temporary file")?;
        file.set_permissions(Permissions::from_mode(0o600))?;
        file.write_all(text.as_bytes())?;
        let path = format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd());
        self.0.push(file);
        Ok(path)
    }
}

pub(crate) fn find_tools(flavor: Flavor) -> Result<Tools> {
    let [dump, client] = match flavor {
        Flavor::MySql => ["mysqldump", "mysql"],
        Flavor::MariaDb => ["mariadb-dump", "mariadb"],
    };
    version(client)?;
    Ok(Tools {
        dump: dump.to_owned(),
        client: client.to_owned(),
        release: release_of(dump, flavor)?,
    })
}

/// Returns the release of a program on the `PATH`.
pub(crate) fn release_of(program: &str, flavor: Flavor) -> Result<Release> {
    let text = version(program)?;
    let release = release_in(&text).filter(|release| release.flavor() == flavor);
    release.with_context(|| {
        format!(
            "The {program} on the PATH is not {flavor}'s: {}",
            text.trim()
        )
    })
}

fn version(program: &str) -> Result<String> {
    match Command::new(program)
        .args(["--no-defaults", "--version"])
        .output()
    {
        Ok(output) => {
            Ok(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
        }
        Err(error) if error.kind() == ErrorKind::NotFound => {
            bail!("This needs {program} on the PATH. Install its package for the server's version.")
        }
        Err(error) => Err(error).context(program.to_owned()),
    }
}

/// The tool's own version, which some print first, has only two parts.
fn release_in(text: &str) -> Option<Release> {
    let is_release = |word: &&str| {
        word.starts_with(|c: char| c.is_ascii_digit()) && word.matches('.').count() >= 2
    };
    text.split_whitespace().find(is_release).map(Release::of)
}

/// Returns a client program that logs in to a server.
pub(crate) fn command(
    program: &str,
    connections: &Connections,
    server: &Server,
    tools: &Tools,
    files: &mut SecretFiles,
) -> Result<Command> {
    let options = option_file(connections, server, tools.release, files)?;
    with_options(program, &options, files)
}

/// Returns a client program that reads no other options than these.
pub(super) fn with_options(
    program: &str,
    options: &str,
    files: &mut SecretFiles,
) -> Result<Command> {
    let mut command = Command::new(program);
    command
        .arg(format!("--defaults-file={}", files.add(options)?))
        .stdin(Stdio::null());
    // The client would also take a login from `.mylogin.cnf`.
    command.env("MYSQL_TEST_LOGIN_FILE", "/dev/null/none");
    Ok(command)
}

/// Returns the connection options, which must not show in the process list.
fn option_file(
    connections: &Connections,
    server: &Server,
    release: Release,
    files: &mut SecretFiles,
) -> Result<String> {
    let settings = &connections.settings;
    let login = connections.login();
    let mut out = String::from("[client]\nprotocol=tcp\n");
    let mut option = |name: &str, value: &str| {
        let _ = writeln!(out, "{name}={}", quoted(value));
    };
    option("host", bare_host(&server.host));
    option("port", &server.port.to_string());
    option("user", &login.user);
    option("password", &login.password);
    for (name, pem) in [
        ("ssl-ca", &settings.ssl_ca),
        ("ssl-cert", &settings.ssl_cert),
        ("ssl-key", &settings.ssl_key),
    ] {
        if let Some(pem) = pem {
            option(name, &files.add(pem)?);
        }
    }
    let mode = connections.definition(server)?.encryption.mode.to_string();
    if release.flavor().is_mariadb() {
        option("ssl", if mode == "disabled" { "0" } else { "1" });
        option(
            "ssl-verify-server-cert",
            if mode.starts_with("verify") { "1" } else { "0" },
        );
    } else {
        option("ssl-mode", &mode);
        option(
            "loose-get-server-public-key",
            if settings.get_public_key == Some(true) {
                "1"
            } else {
                "0"
            },
        );
    }
    Ok(out)
}

fn quoted(value: &str) -> String {
    let escaped = value.replace('\\', "\\\\").replace('"', "\\\"");
    format!("\"{}\"", escaped.replace('\n', "\\n").replace('\r', "\\r"))
}

impl Drop for Running {
    fn drop(&mut self) {
        // It has usually ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn release_is_found_in_each_version_line() {
    for (text, release) in [
        (
            "mysqldump  Ver 10.13 Distrib 5.7.20, for Linux (x86_64)",
            [5, 7, 20],
        ),
        (
            "/opt/1.2.3/mysqldump  Ver 8.4.2 for Linux on x86_64 (Source distribution)",
            [8, 4, 2],
        ),
        (
            "mariadb-dump  Ver 10.19 Distrib 10.11.6-MariaDB, for debian-linux-gnu",
            [10, 11, 6],
        ),
        (
            "mariadb-dump from 11.8.3-MariaDB, client 10.19 for debian-linux-gnu",
            [11, 8, 3],
        ),
    ] {
        assert_eq!(release_in(text), Some(Release(release)), "{text}");
    }
}
