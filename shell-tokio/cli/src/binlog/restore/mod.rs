//! Implements `kingbus restore`, which brings a server that holds a backup to a point in time and
//! verifies the result. `kingbus_restore` decides the steps.

mod server_args;
mod service_tables;
mod steps;
pub(crate) mod target;

use std::io::{IsTerminal, stderr};
use std::net::IpAddr;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail};
use clap::Args;
use kingbus_admin_api::binlog::{Place, RestorePoint};
use kingbus_api::completeness::Completeness;
use kingbus_api::input::position::Position;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::catalog::SourceDefinition;
use kingbus_platform::os;
use kingbus_platform::secret::{Keys, Secret};
use kingbus_restore::error::RestoreError;
use kingbus_restore::{Outcome, Progress, Restore, Server, ServiceTables, Settings};
use kingbus_sql_client::logins::Logins;
use kingbus_sql_client::{Options, SqlClient};
use serde_json::json;

use self::server_args::{ChannelArgs, ServerArgs};
pub(crate) use self::steps::RestorePointArgs;
use super::find::{parse_position, search_statements};
use crate::client::node_args::NodeArgs;
use crate::client::{Client, note};
use crate::status::fetch_status;
use crate::terminal::confirm::ConfirmArgs;
use crate::terminal::interrupt::say_on_interrupt;
use crate::terminal::output::done;
use crate::terminal::progress::show;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The interval between progress lines when they go to a file.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The number of matching statements that an error lists.
const MATCHES_SHOWN_MAX: usize = 10;

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    point: PointArgs,
    /// Number of parallel applier threads
    #[arg(long, value_name = "N", default_value_t = 16)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=1024))]
    workers: u16,
    /// Accept a server with transactions or databases that did not come from this binlog
    #[arg(long)]
    allow_local_changes: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    server: ServerArgs,
    #[command(flatten)]
    channel: ChannelArgs,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct PointArgs {
    /// Stop before this GTID, SCN, time or FILE:OFFSET
    #[arg(long, value_name = "POSITION")]
    before: Option<String>,
    /// Stop before the one statement since the backup that contains this text
    #[arg(long, value_name = "TEXT")]
    before_statement: Option<String>,
    /// Stop after this GTID or SCN, or with `latest` at the end of the stored binlog
    #[arg(long, value_name = "POSITION")]
    through: Option<String>,
}

impl RestoreArgs {
    pub(crate) fn run(&self) -> Result<()> {
        let client = self.node.client()?;
        let keys = Keys::new(&Secret::new(hex::encode(os::random::<[u8; 32]>())));
        let server = self.server.definition(&keys)?;
        // Searches and prompts can take long, so each phase has a connection of its own.
        let (executed, local) = session(&server, &keys, &client, |server, local| {
            kingbus_restore::check_channels(&server)?;
            Ok((server.observation().executed.clone(), local))
        })?;
        let point = self.point.resolve(&client, &executed)?;
        let mut target = target::target(&client, &point, &executed)?;
        let settings = Settings {
            account: self
                .channel
                .account((&self.node, client.address()), &point, local)?,
            workers: Settings::safe_workers(self.workers, &point.executed.minus(&executed)),
            allows_local_changes: self.allow_local_changes,
        };
        let has_filters = session(&server, &keys, &client, |mut server, _| {
            kingbus_restore::check(&mut server, &target, &settings).map_err(anyhow::Error::from)
        })?;
        match service_tables::search(&client, &target, &executed, has_filters) {
            Ok(found) => target.service_tables = found,
            Err(error) if has_filters => {
                return Err(error.context("Cannot check the server's replication filters"));
            }
            // Without a filter, nothing can be lost.
            Err(error) => note(&format!(
                "warning: cannot search the binlog for service tables: {error:#}"
            )),
        }
        target.service_tables.check(has_filters)?;
        let plan = plan(&server, &point, &point.executed.minus(&executed), &settings)
            + &service_tables_line(&target.service_tables)
            + "The checks have created and removed a stopped replication channel, to see the filters.\n";
        if !self.confirm.proceed("Restore?", || Ok(plan))? {
            return Ok(());
        }
        say_on_interrupt(
            "The server continues up to the target. Run this command again to verify the result, or STOP \
             REPLICA there to stop it. Its replica_parallel_* variables stay changed until it restarts.",
        );
        let began = Instant::now();
        let Outcome { applied, caveat } = session(&server, &keys, &client, |server, _| {
            let mut restore = Restore::start(server, &target, &settings)?;
            note(
                "If this command is interrupted, the server continues up to the target. Run it \
                 again to verify the result.",
            );
            follow(&mut restore).map_err(|error| match &point.last {
                Some(last) => anyhow!(
                    "{error:#}\nTo resume, restore again with --through {}.",
                    last.gtid
                ),
                None => error,
            })?;
            restore.finish().map_err(anyhow::Error::from)
        })?;
        if let Some(caveat) = caveat {
            note(caveat);
        }
        let text = format!(
            "Applied {} in {}. Verified: the server's GTIDs are exactly those of the target.",
            transactions(applied),
            clock_time(began.elapsed().as_secs())
        );
        done(
            &text,
            json!({ "applied": applied, "executed": point.executed.to_string() }),
        )
    }
}

impl PointArgs {
    /// Returns the point for a server that has `executed`.
    fn resolve(&self, client: &Client, executed: &GtidSet) -> Result<RestorePoint> {
        let node = fetch_status(client)?;
        if node.status.executed.is_empty() {
            if node.overview.is_some() {
                bail!("the stream 'default' has no binlog. Choose another one with --stream");
            }
            bail!(
                "this node has no binlog. To restore from an archive, stop the node and run \
                        `kingbus import --archive` first"
            );
        }
        let point = match (&self.before, &self.through, &self.before_statement) {
            (Some(text), _, _) => target::before(client, &parse_position(client, text)?)?,
            (_, Some(text), _) => {
                let position = parse_position(client, text)?;
                if position == Position::Latest
                    && let Completeness::Unknown(reason) =
                        Completeness::of(&fetch_status(client)?.status, Some(0))
                {
                    note(&format!(
                        "warning: the source may have committed more: {reason}"
                    ));
                }
                target::through(client, &position)?
            }
            (_, _, text) => {
                let position =
                    only_statement(client, text.as_deref().unwrap_or_default(), executed)?;
                target::before(client, &position)?
            }
        };
        if let Some(ambiguity) = target::ambiguity(&point) {
            bail!(ambiguity);
        }
        Ok(point)
    }
}

/// Finds the one transaction with this text that a server has not applied.
fn only_statement(client: &Client, text: &str, executed: &GtidSet) -> Result<Position> {
    let files = target::files_after(client, executed)?;
    let mut found = search_statements(client, &files, (text, true), MATCHES_SHOWN_MAX)?;
    found.retain(|one| !executed.contains(&one.gtid));
    match found.as_slice() {
        [only] => {
            note(&format!("Found {}", only.summary()));
            Ok(Position::Gtid(only.gtid))
        }
        [] => Err(anyhow!(
            "No statement since the backup contains `{text}`. Look for it with `kingbus find --text`, \
             and check that this server holds an older backup and is not the source."
        )),
        all => bail!(all.iter().fold(
            format!(
                "Several statements contain `{text}`. Choose one, and give its GTID to --before:"
            ),
            |text, one| format!("{text}\n  {}", one.summary()),
        )),
    }
}

/// Connects to the server and runs `work`, which also gets this machine's address.
fn session<T>(
    server: &SourceDefinition,
    keys: &Keys,
    node: &Client,
    work: impl FnOnce(Server<'_>, IpAddr) -> Result<T>,
) -> Result<T> {
    let stored = fetch_status(node)?.status.executed;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime = runtime.context("Cannot start the runtime")?;
    let mut client = runtime.block_on(SqlClient::connect(
        server,
        keys,
        &Logins::default(),
        Options::default(),
    ))?;
    let local = client.local;
    let mut connection = |statement: &str| {
        runtime
            .block_on(client.query(statement))
            .map_err(|error| RestoreError::Connection(error.into()))
    };
    let result = Server::inspect(&mut connection, &stored)
        .map_err(anyhow::Error::from)
        .and_then(|server| work(server, local));
    runtime.block_on(client.close());
    result
}

fn plan(
    server: &SourceDefinition,
    point: &RestorePoint,
    needed: &GtidSet,
    settings: &Settings,
) -> String {
    let line = |label: &str, place: &Option<Place>| match place {
        Some(place) => format!("{label}{}, committed {}\n", place.gtid, place.committed),
        None => String::new(),
    };
    format!(
        "Server:          {}:{}\n\
         To apply:        {} from {}:{}, with {} workers\n{}{}",
        server.host,
        server.port,
        transactions(needed.count()),
        settings.account.host,
        settings.account.port,
        settings.workers,
        line("Stop after:      ", &point.last),
        line("Stop before:     ", &point.next),
    )
}

fn service_tables_line(tables: &ServiceTables) -> String {
    match tables.mixed {
        Some(gtid) => format!(
            "Service tables:  must exist on the server, because a statement in {gtid} may also write user \
             data\n"
        ),
        None if tables.patterns.is_empty() => String::new(),
        None => format!(
            "Service tables:  skipping {}\n",
            tables.ignored().join(", ")
        ),
    }
}

/// Shows the progress until the server has reached the target.
fn follow(restore: &mut Restore<'_>) -> Result<()> {
    let (began, mut logged) = (Instant::now(), Instant::now());
    loop {
        let polled = restore.poll(began.elapsed().as_millis() as u64);
        let Ok(Some(Progress {
            applied,
            total,
            left_s,
        })) = polled
        else {
            show("");
            return polled.map(drop).map_err(anyhow::Error::from);
        };
        let percent = u128::from(applied) * 100 / u128::from(total);
        let left = left_s.map(|seconds| format!(", about {} left", clock_time(seconds)));
        let line = format!(
            "{applied} of {total} transactions ({percent} %){}",
            left.unwrap_or_default()
        );
        if stderr().is_terminal() {
            show(&line);
        } else if logged.elapsed() >= LOG_INTERVAL {
            logged = Instant::now();
            note(&line);
        }
        sleep(POLL_INTERVAL);
    }
}

/// Formats a duration as `H:MM:SS`.
fn clock_time(seconds: u64) -> String {
    format!(
        "{}:{:02}:{:02}",
        seconds / 3_600,
        seconds / 60 % 60,
        seconds % 60
    )
}

fn transactions(count: u64) -> String {
    format!("{count} transaction{}", if count == 1 { "" } else { "s" })
}
