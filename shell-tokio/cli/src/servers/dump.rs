//! Pipes a donor's dump into a server, with the programs of its flavor.

use std::fmt::Write as _;
use std::fs::{File, Permissions};
use std::io::{ErrorKind, Read, Write};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, bail, ensure};
use kingbus_api::input::bare_host;
use kingbus_binlog::Flavor;
use kingbus_log::state::failover_state::Server;
use kingbus_platform::config::units;
use kingbus_provision::{DeferredGtids, Dump, Tools};
use kingbus_source::Release;

use super::connections::Connections;
use crate::terminal::progress;

/// The last line of a dump is within this many bytes of its end.
const TAIL_BYTES: usize = 256;

/// A client that loads a dump without logging it.
pub(crate) struct Loader {
    client: Running,
    name: String,
    gtids: DeferredGtids,
    _files: SecretFiles,
}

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

/// Runs both programs without copying or changing anything.
pub(super) fn try_tools(connections: &Connections, server: &Server, dump: &Dump) -> Result<()> {
    let mut files = SecretFiles::default();
    let mut dumper = command(
        &dump.tools.dump,
        connections,
        &dump.donor,
        &dump.tools,
        &mut files,
    )?;
    let mut client = command(
        &dump.tools.client,
        connections,
        server,
        &dump.tools,
        &mut files,
    )?;
    for (command, name) in [
        (dumper.args(dump.trial_options()), &dump.tools.dump),
        (
            client.args(Dump::CLIENT_OPTIONS).arg("--execute=DO 1"),
            &dump.tools.client,
        ),
    ] {
        let status = command
            .stdout(Stdio::null())
            .status()
            .context(name.clone())?;
        ensure!(
            status.success(),
            "{name} has failed ({status}). Nothing was changed."
        );
    }
    Ok(())
}

pub(super) fn load(connections: &Connections, server: &Server, dump: &Dump) -> Result<()> {
    let mut files = SecretFiles::default();
    let mut dumper = command(
        &dump.tools.dump,
        connections,
        &dump.donor,
        &dump.tools,
        &mut files,
    )?;
    dumper.args(&dump.dump_options).stdout(Stdio::piped());
    let mut loader = Loader::start(connections, server, &dump.tools)?;
    let mut dumper = Running(dumper.spawn().context(dump.tools.dump.clone())?);
    let tail = copy(dumper.0.stdout.take().expect("it is piped"), &mut loader)?;
    let status = dumper.0.wait()?;
    ensure!(
        status.success(),
        "{} has failed ({status}). Correct that, and run this command again.",
        dump.tools.dump
    );
    let is_whole = memchr::memmem::find(&tail, Dump::LAST_LINE.as_bytes()).is_some();
    ensure!(
        is_whole,
        "The dump has ended early. Run this command again."
    );
    loader.finish(true)
}

impl Loader {
    pub(crate) fn start(
        connections: &Connections,
        server: &Server,
        tools: &Tools,
    ) -> Result<Loader> {
        let mut files = SecretFiles::default();
        let mut client = command(&tools.client, connections, server, tools, &mut files)?;
        client
            .args(Dump::CLIENT_OPTIONS)
            .stdin(Stdio::piped())
            .stdout(Stdio::null());
        Ok(Loader {
            client: Running(client.spawn().context(tools.client.clone())?),
            name: tools.client.clone(),
            gtids: DeferredGtids::default(),
            _files: files,
        })
    }

    pub(crate) fn write(&mut self, dump: &[u8]) -> Result<()> {
        let bytes = self.gtids.take(dump);
        self.send(&bytes)
    }

    /// Waits until the whole dump is loaded.
    pub(crate) fn finish(mut self, sets_gtids: bool) -> Result<()> {
        let statement = std::mem::take(&mut self.gtids).finish();
        if sets_gtids {
            self.send(&statement)?;
        }
        self.wait()
    }

    fn send(&mut self, bytes: &[u8]) -> Result<()> {
        let input = self.client.0.stdin.as_mut().expect("it is piped");
        if let Err(error) = input.write_all(bytes) {
            self.wait()?;
            return Err(error).context(self.name.clone());
        }
        Ok(())
    }

    fn wait(&mut self) -> Result<()> {
        let status = self.client.0.wait()?;
        ensure!(status.success(), "{} has failed ({status})", self.name);
        Ok(())
    }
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
    let mut command = Command::new(program);
    command
        .arg(format!("--defaults-file={}", files.add(&options)?))
        .stdin(Stdio::null());
    // The client would also take a login from `.mylogin.cnf`.
    command.env("MYSQL_TEST_LOGIN_FILE", "/dev/null/none");
    Ok(command)
}

/// Returns the end of what it has copied.
fn copy(mut from: impl Read, to: &mut Loader) -> Result<Vec<u8>> {
    let mut buffer = vec![0; 256 << 10];
    let mut tail = Vec::new();
    let mut total = 0;
    loop {
        let len = from.read(&mut buffer)?;
        if len == 0 {
            return Ok(tail);
        }
        to.write(&buffer[..len])?;
        tail.extend_from_slice(&buffer[len.saturating_sub(TAIL_BYTES)..len]);
        tail.drain(..tail.len().saturating_sub(TAIL_BYTES));
        total += len as u64;
        progress::update(&format!("{} loaded", units::bytes(total)));
    }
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
