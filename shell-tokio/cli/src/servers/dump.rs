//! Runs a dump tool through a relay, and loads a dump with the client.

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::AsRawFd as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::{Command, Stdio};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use bytes::{Bytes, BytesMut};
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::{InexactColumn, on};
use kingbus_platform::config::units;
use kingbus_protocol::packet::{Inbound, write_packet};
use kingbus_provision::dump::{
    DumpScanner, LoadSettings, Relay, Relayed, complete_position, position_statement, require_exact,
};
use kingbus_provision::{Dump, SESSION, Tools};
use kingbus_sql_client::SqlClient;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::connections::{Connection, Connections};
use super::programs::{Running, SecretFiles, command, with_options};
use crate::terminal::progress;

const COMMAND_BYTES_MAX: usize = 16 << 20;

/// The relay's own queries can read a whole table.
const SCAN_TIMEOUT: Duration = Duration::from_secs(86_400);

/// A run of the dump tool, whose session is relayed by a thread.
pub(crate) struct Dumper<'a> {
    dump: &'a Dump,
    scanner: DumpScanner,
    socket: String,
    relay: JoinHandle<Result<Relayed>>,
    _files: (SecretFiles, File),
}

/// A client that loads a dump without logging it.
pub(crate) struct Loader {
    client: Running,
    name: String,
    settings: LoadSettings,
    server: Server,
    /// It keeps its privileges when the dump replaces the accounts.
    session: Connection,
    filtered: Vec<u8>,
    _files: SecretFiles,
}

/// The tool's end of the relay.
struct ToolSocket {
    stream: tokio::net::UnixStream,
    input: BytesMut,
    inbound: Inbound,
}

impl<'a> Dumper<'a> {
    /// Also returns the tool, which the caller gives its options and runs.
    pub(crate) fn start(
        connections: &Connections,
        dump: &'a Dump,
    ) -> Result<(Dumper<'a>, Command)> {
        let directory = tempfile::tempdir().context("cannot create a temporary directory")?;
        // The path of a socket is limited to about 100 bytes.
        let opened = File::open(directory.path())?;
        opened.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700))?;
        let socket = format!(
            "/proc/{}/fd/{}/relay",
            std::process::id(),
            opened.as_raw_fd()
        );
        let listener = UnixListener::bind(&socket)?;
        let mut files = SecretFiles::default();
        let ssl = if dump.tools.release.flavor().is_mariadb() {
            "ssl=0"
        } else {
            "ssl-mode=DISABLED"
        };
        let options =
            format!("[client]\nprotocol=socket\nsocket={socket}\nuser=kingbus\npassword=\n{ssl}\n");
        let tool = with_options(&dump.tools.dump, &options, &mut files)?;
        let (settings, relayed) = (connections.settings.clone(), dump.clone());
        let relay = std::thread::spawn(move || {
            let (stream, _) = listener.accept()?;
            drop((listener, directory));
            run_relay(&Connections::new(settings)?, relayed, stream)
        });
        let dumper = Dumper {
            dump,
            scanner: DumpScanner::default(),
            socket,
            relay,
            _files: (files, opened),
        };
        Ok((dumper, tool))
    }

    /// Takes the next bytes of the tool's output.
    pub(crate) fn take(&mut self, bytes: &[u8]) {
        self.scanner.take(bytes);
    }

    /// Adds the dump's GTIDs and inexact columns to the outcome of a tool that has ended.
    pub(crate) fn finish<T>(
        mut self,
        outcome: Result<T>,
    ) -> Result<(T, GtidSet, Vec<InexactColumn>)> {
        let (scanner, earliest) = (std::mem::take(&mut self.scanner), &self.dump.earliest);
        let (outcome, relayed) = self.end(outcome)?;
        let reported = scanner.finish(relayed.gtids.as_ref())?;
        Ok((
            outcome,
            complete_position(reported, earliest)?,
            relayed.inexact,
        ))
    }

    /// If the relay has failed, the tool reports only a lost connection.
    fn end<T>(self, outcome: Result<T>) -> Result<(T, Relayed)> {
        // This ends the wait for a tool that has never connected.
        drop(UnixStream::connect(&self.socket));
        let relayed = self
            .relay
            .join()
            .map_err(|_| anyhow!("the relay has panicked"))??;
        Ok((outcome?, relayed))
    }
}

/// Returns once the tool has disconnected.
fn run_relay(connections: &Connections, dump: Dump, stream: UnixStream) -> Result<Relayed> {
    let mut server = connections.open(&dump.donor, SCAN_TIMEOUT, &[] as &[&str])?;
    let mut relay = Relay::start(&mut server, dump)?;
    stream.set_nonblocking(true)?;
    let mut tool = server.run(async |_| {
        anyhow::Ok(ToolSocket {
            stream: tokio::net::UnixStream::from_std(stream)?,
            input: BytesMut::new(),
            inbound: Inbound::new(COMMAND_BYTES_MAX),
        })
    })?;
    server.run(async |client| {
        tool.send(0, &relay.greeting()).await;
        tool.next_command(client).await?;
        tool.send(2, &Relay::LOGIN_OK).await;
        anyhow::Ok(())
    })?;
    while let Some(command) = server.run(async |client| tool.next_command(client).await)? {
        let command = relay.command(&mut server, &command)?;
        server.send(&command)?;
    }
    Ok(relay.finish())
}

impl ToolSocket {
    /// An error shows at the next read.
    async fn send(&mut self, mut seq: u8, payload: &[u8]) {
        let mut packet = Vec::new();
        write_packet(&mut packet, &mut seq, payload);
        let _ = self.stream.write_all(&packet).await;
    }

    /// Passes on the server's response meanwhile. Returns `None` once the tool has quit or died.
    async fn next_command(&mut self, server: &mut SqlClient) -> Result<Option<Bytes>> {
        const COM_QUIT: &[u8] = &[1];
        loop {
            if let Some(payload) = self.inbound.feed(&mut self.input) {
                return Ok(Some(payload?.bytes).filter(|bytes| bytes != COM_QUIT));
            }
            let is_connected = tokio::select! {
                read = self.stream.read_buf(&mut self.input) => read.is_ok_and(|len| len > 0),
                received = server.receive() => {
                    received?;
                    let written = self.stream.write_all(&server.input).await;
                    server.input.clear();
                    written.is_ok()
                }
            };
            if !is_connected {
                return Ok(None);
            }
        }
    }
}

/// Runs both programs without copying or changing anything.
pub(super) fn try_tools(connections: &Connections, server: &Server, dump: &Dump) -> Result<()> {
    let run = |command: &mut Command, name: &String| {
        let status = command
            .stdout(Stdio::null())
            .status()
            .context(name.clone())?;
        ensure!(
            status.success(),
            "{name} has failed ({status}). Nothing was changed."
        );
        Ok(())
    };
    let (dumper, mut tool) = Dumper::start(connections, dump)?;
    dumper.end(run(tool.args(dump.trial_options()), &dump.tools.dump))?;
    let (tools, mut files) = (&dump.tools, SecretFiles::default());
    let mut client = command(&tools.client, connections, server, tools, &mut files)?;
    run(
        client
            .args(LoadSettings::CLIENT_OPTIONS)
            .arg("--execute=DO 1"),
        &tools.client,
    )
}

/// Pipes a donor's dump into a server.
pub(super) fn load(connections: &Connections, server: &Server, dump: &Dump) -> Result<()> {
    let mut loader = Loader::start(connections, server, &dump.tools, false)?;
    let (mut dumper, mut tool) = Dumper::start(connections, dump)?;
    tool.args(&dump.options).stdout(Stdio::piped());
    let copied = copy(tool, &dump.tools.dump, |bytes| {
        dumper.take(bytes);
        loader.write(bytes)
    });
    let ((), gtids, inexact) = dumper
        .finish(copied)
        .map_err(|error| anyhow!("{error:#}\nCorrect that, and run this command again."))?;
    require_exact(&inexact, server)?;
    loader.finish(Some(&position_statement(dump.tools.release, &gtids)))
}

fn copy(mut tool: Command, name: &str, mut each: impl FnMut(&[u8]) -> Result<()>) -> Result<()> {
    let mut tool = Running(tool.spawn().context(name.to_owned())?);
    let mut output = tool.0.stdout.take().expect("it is piped");
    let mut buffer = vec![0; 256 << 10];
    let mut total = 0;
    while let len @ 1.. = output.read(&mut buffer)? {
        each(&buffer[..len])?;
        total += len as u64;
        progress::update(&format!("{} loaded", units::bytes(total)));
    }
    let status = tool.0.wait()?;
    ensure!(status.success(), "{name} has failed ({status}).");
    Ok(())
}

impl Loader {
    /// With `keeps_account`, this account keeps its password and its privileges.
    pub(crate) fn start(
        connections: &Connections,
        server: &Server,
        tools: &Tools,
        keeps_account: bool,
    ) -> Result<Loader> {
        let mut files = SecretFiles::default();
        let mut client = command(&tools.client, connections, server, tools, &mut files)?;
        client
            .args(LoadSettings::CLIENT_OPTIONS)
            .stdin(Stdio::piped())
            .stdout(Stdio::null());
        let mut session = connections.open(server, Duration::from_secs(600), &[SESSION])?;
        let mut settings = LoadSettings::apply(&mut on(&mut session, server), keeps_account)?;
        Ok(Loader {
            client: Running(client.spawn().context(tools.client.clone())?),
            name: tools.client.clone(),
            filtered: std::mem::take(&mut settings.prologue).into_bytes(),
            settings,
            server: server.clone(),
            session,
            _files: files,
        })
    }

    pub(crate) fn write(&mut self, dump: &[u8]) -> Result<()> {
        self.settings.filter.take(dump, &mut self.filtered);
        self.send()
    }

    /// Waits until the whole dump is loaded, and a last statement is executed.
    pub(crate) fn finish(mut self, last: Option<&str>) -> Result<()> {
        self.settings.filter.finish(&mut self.filtered);
        if let Some(statement) = last {
            writeln!(self.filtered, "{statement};")?;
        }
        self.send()?;
        self.wait()?;
        Ok(self
            .settings
            .reset(&mut on(&mut self.session, &self.server))?)
    }

    fn send(&mut self) -> Result<()> {
        let input = self.client.0.stdin.as_mut().expect("it is piped");
        if let Err(error) = input.write_all(&self.filtered) {
            self.wait()?;
            return Err(error).context(self.name.clone());
        }
        self.filtered.clear();
        Ok(())
    }

    fn wait(&mut self) -> Result<()> {
        let status = self.client.0.wait()?;
        ensure!(status.success(), "{} has failed ({status})", self.name);
        Ok(())
    }
}

impl Drop for Loader {
    fn drop(&mut self) {
        // Only a load that has failed has anything left, and its own error is the one to report.
        let _ = self
            .settings
            .reset(&mut on(&mut self.session, &self.server));
    }
}
