//! Implements `kingbus changes`, a consumer of `GET /v1/changes` that prints the lines.
//!
//! It asks for server-sent events, whose IDs give the position in every format.

mod printer;

use std::fs::File;
use std::io::{self, BufWriter, ErrorKind, IsTerminal};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use clap::Args;
use kingbus_admin_api::cdc::{NewPlace, WantedChanges};
use kingbus_admin_api::endpoints;
use kingbus_admin_api::headers::START_HEADER;
use kingbus_admin_api::request::{Raw, Request};
use kingbus_api::input::duration;
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::stream_position::StreamPosition;
use kingbus_base::text::printable;
use kingbus_rows::Format;

use self::printer::Printer;
use crate::booleans::BooleanArg as _;
use crate::client::node_args::NodeArgs;
use crate::client::{Client, ClientError};
use crate::terminal::output::Incomplete;
use crate::terminal::progress;
use crate::terminal::warning::{Warning, warn};

/// How long several nodes are tried, unless `--retry` is given.
const RETRY_DEFAULT: Duration = Duration::from_secs(300);

/// The pause after all nodes have been tried.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Saving a position takes a Raft entry, so it is done at most this often.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// The options of `kingbus changes`.
#[derive(Debug, Args)]
pub(crate) struct ChangesArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Start after an SCN, SCN/LINE, GTID or GTID set, or at a time, FILE:OFFSET, earliest or latest
    /// [default: latest]
    #[arg(long, value_name = "POSITION")]
    after: Option<String>,
    /// Resume at this consumer's position, and save it as lines are written. A new consumer needs --after
    /// or --snapshot
    #[arg(long, value_name = "NAME")]
    consumer: Option<String>,
    /// Store the consumer's position [default: true, but it must be given if the output is a pipe]
    #[arg(long, boolean(), requires = "consumer")]
    save: Option<bool>,
    /// Stop after an SCN or GTID, before a time or FILE:OFFSET, or at latest [default: never]
    #[arg(long, value_name = "POSITION")]
    until: Option<String>,
    /// Tables, such as 'shop.*,!shop.log' [default: all]
    #[arg(long, value_name = "PATTERNS")]
    tables: Option<String>,
    /// Only the transactions of this connection to the source. `kingbus top` lists the IDs
    #[arg(long, value_name = "ID", conflicts_with_all = ["consumer", "snapshot"])]
    connection: Option<u32>,
    /// Add the connection's ID to each line, if the binlog has it
    #[arg(long)]
    show_connection: bool,
    /// Also print the existing rows, from the query server. With --until latest, stop after them
    #[arg(long)]
    snapshot: bool,
    /// Maximum rows per second of a snapshot [default: no limit]
    #[arg(long, value_name = "ROWS")]
    snapshot_rate: Option<u64>,
    /// Columns to leave out, such as 'shop.users.email,*.*.password'
    #[arg(long, value_name = "PATTERNS")]
    exclude_columns: Option<String>,
    /// Output format: kingbus, debezium or maxwell [default: kingbus]
    #[arg(long, value_name = "NAME")]
    format: Option<String>,
    /// Which lines to print: all or rows [default: all for the kingbus format, otherwise rows]
    #[arg(long, value_name = "WHICH")]
    lines: Option<String>,
    /// Add the primary key to the Debezium or Maxwell format
    #[arg(long)]
    keys: bool,
    /// Add the Kafka Connect schema to the Debezium format
    #[arg(long)]
    schema: bool,
    /// When to print an XA transaction: prepared or committed [default: committed with or after a
    /// snapshot, or if only rows are printed]
    #[arg(long, value_name = "WHEN")]
    xa: Option<String>,
    /// Print an `unreadable` line for a change that cannot be decoded or has no rows, instead of stopping
    #[arg(long)]
    skip_errors: bool,
    /// How long to try to reconnect [default: 5m if --admin lists several nodes, otherwise 0]
    #[arg(long, value_name = "DURATION")]
    retry: Option<String>,
}

impl ChangesArgs {
    pub(crate) fn run(&self) -> Result<()> {
        let nodes = self.node.clients()?;
        let retry = match &self.retry {
            Some(text) => Duration::from_millis(duration::parse_ms(text).context("--retry")?),
            None if nodes.len() > 1 => RETRY_DEFAULT,
            None => Duration::ZERO,
        };
        let stdout = io::stdout().as_fd().try_clone_to_owned();
        let stdout = File::from(stdout.context("cannot open standard output")?);
        let kind = stdout.metadata()?.file_type();
        if self.consumer.is_some() && self.save.is_none() && (kind.is_fifo() || kind.is_socket()) {
            bail!(
                "A pipe cannot confirm what its reader has processed, so a saved position would skip the \
                 rest if that program fails. Use --save=false, and have the program store its position with \
                 `kingbus consumers set`. To accept that loss, use --save=true."
            );
        }
        let mut consumer = Consumer {
            args: self,
            printer: Printer::new(BufWriter::with_capacity(64 << 10, &stdout)),
            stdout: &stdout,
            saved: None,
            shown: None,
        };
        match consumer.run(&nodes, retry) {
            Ok(()) if consumer.printer.has_omissions() && !self.skip_errors => bail!(Incomplete(
                "Rows were changed without row events, so a copy needs those tables again. The \
                 warnings name the transactions. To accept that, add --skip-errors."
                    .to_owned()
            )),
            Ok(()) => Ok(()),
            // The reader has had enough.
            Err(Failure::Output(error)) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
            Err(failure @ Failure::Output(_)) => Err(failure.into()),
            Err(Failure::Node(refusal)) => match (refusal.code, &self.consumer) {
                (ErrorCode::Purged, Some(name)) => bail!(
                    "{refusal}. Empty your copy, run `kingbus consumers remove {name}`, and start again with \
                     --snapshot"
                ),
                _ => bail!(refusal),
            },
        }
    }

    fn request(&self, after: Option<&str>, consumer: Option<&str>) -> Request<Raw> {
        let format = self.format.as_deref();
        let is_foreign = format.is_some_and(|name| name.parse() != Ok(Format::Kingbus));
        let lines = self.lines.as_deref().or(is_foreign.then_some("rows"));
        endpoints::CHANGES.query(&WantedChanges {
            after: after.map(str::to_owned),
            consumer: consumer.map(str::to_owned),
            until: self.until.clone(),
            tables: self.tables.clone(),
            exclude_columns: self.exclude_columns.clone(),
            errors: self.skip_errors.then(|| "skip".to_owned()),
            format: self.format.clone(),
            lines: lines.map(str::to_owned),
            keys: self.keys,
            schema: self.schema,
            xa: self.xa.clone(),
            snapshot: self.snapshot,
            snapshot_rate: self.snapshot_rate,
            connection: self.connection,
            show_connection: self.show_connection,
        })
    }
}

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("{0}")]
    Node(Refusal),
    #[error("cannot write to standard output")]
    Output(#[from] io::Error),
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Failure {
        Failure::Node(refusal)
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Failure {
        Failure::Node(Refusal::new(error.code(), error.to_string()))
    }
}

struct Consumer<'a> {
    args: &'a ChangesArgs,
    printer: Printer<BufWriter<&'a File>>,
    stdout: &'a File,
    /// The last saved position, and when it was saved.
    saved: Option<(StreamPosition, Instant)>,
    /// The snapshot's progress on the terminal.
    shown: Option<String>,
}

impl Consumer<'_> {
    /// Reads from one node after the other, until the stream ends or none has worked for `retry`.
    fn run(&mut self, nodes: &[Client], retry: Duration) -> Result<(), Failure> {
        let (mut failing_since, mut failures) = (Instant::now(), 0);
        for node in nodes.iter().cycle() {
            let events = self.printer.events();
            let refusal = match self.read(node) {
                Err(Failure::Node(refusal)) => refusal,
                other => return other,
            };
            if self.printer.events() > events {
                (failing_since, failures) = (Instant::now(), 0);
            }
            failures += 1;
            if !is_transient(refusal.code)
                || failures >= nodes.len() && failing_since.elapsed() >= retry
            {
                self.printer.print_error()?;
                // The stream's error matters more than a failure to save.
                let _ = self.save(node);
                return Err(refusal.into());
            }
            if failures <= nodes.len() {
                warn(Warning::Advice(format!(
                    "{}. Reconnecting",
                    refusal.text.trim_end_matches('.')
                )));
            }
            if failures % nodes.len() == 0 {
                std::thread::sleep(RETRY_PAUSE);
            }
        }
        Ok(())
    }

    fn read(&mut self, node: &Client) -> Result<(), Failure> {
        let (resumed, args) = (self.printer.resume(), self.args);
        let (after, consumer) = (
            resumed.as_deref().or(args.after.as_deref()),
            args.consumer.as_deref(),
        );
        // The header replaces the stored position, but not the consumer's snapshot requests.
        let of_consumer = |last_id| node.events(&args.request(None, consumer), last_id);
        let mut response = match consumer {
            None => node.events(&args.request(after, None), None)?,
            Some(name) if resumed.is_some() || after.is_some() && is_new(node, name)? => {
                of_consumer(after)?
            }
            Some(_) => of_consumer(None)?,
        };
        if let Some(start) = response.headers().get(START_HEADER) {
            self.printer.started_after(start.as_bytes());
        }
        loop {
            if self
                .saved
                .as_ref()
                .is_none_or(|(_, at)| at.elapsed() >= SAVE_INTERVAL)
            {
                self.save(node)?;
            }
            match node.next_events(&mut response)? {
                Some(bytes) => {
                    self.printer.take(&bytes)?;
                    self.show_progress();
                }
                None if self.args.until.is_some() => return self.save(node),
                None => {
                    return Err(Refusal::unavailable(format!(
                        "{} ended the stream",
                        node.address()
                    ))
                    .into());
                }
            }
        }
    }

    fn show_progress(&mut self) {
        let progress = self
            .printer
            .position()
            .and_then(|position| position.progress);
        let text = progress.map(|one| {
            format!(
                "Snapshot {}{}",
                printable(&one.to_string()),
                if one.jobs.is_empty() { "\n" } else { "" }
            )
        });
        if text != self.shown && !self.stdout.is_terminal() {
            progress::show(text.as_deref().unwrap_or_default());
        }
        self.shown = text;
    }

    /// Stores the position of what has been written.
    fn save(&mut self, node: &Client) -> Result<(), Failure> {
        let saves = self.args.save.unwrap_or(true);
        let name = self.args.consumer.as_ref().filter(|_| saves);
        let (Some(name), Some(position)) = (name, self.printer.position()) else {
            return Ok(());
        };
        if self
            .saved
            .as_ref()
            .is_some_and(|(saved, _)| *saved == position)
        {
            return Ok(());
        }
        if self.stdout.metadata()?.is_file() {
            self.stdout.sync_data()?;
        }
        let body = match position.progress {
            Some(_) => NewPlace {
                scn: None,
                position: Some(position.to_string()),
            },
            None => NewPlace {
                scn: Some(position.scn.0),
                position: None,
            },
        };
        let saved = node.call(&endpoints::SET_CONSUMER.of(name).body(&body));
        saved.map_err(|error| {
            Refusal::new(
                error.code(),
                format!("cannot save the position of consumer {name}: {error}"),
            )
        })?;
        self.saved = Some((position, Instant::now()));
        Ok(())
    }
}

/// Whether a consumer has no position yet. A reader's token cannot list consumers, so this asks for an empty
/// stream.
fn is_new(node: &Client, consumer: &str) -> Result<bool, ClientError> {
    let request = endpoints::CHANGES.query(&WantedChanges {
        consumer: Some(consumer.to_owned()),
        until: Some("0".to_owned()),
        ..WantedChanges::default()
    });
    match node.events(&request, None) {
        Err(error) if error.code() == ErrorCode::NotFound => Ok(true),
        opened => opened.map(|_| false),
    }
}

/// Whether another node, or the same one later, may succeed.
fn is_transient(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::Unavailable
            | ErrorCode::TooManyRequests
            | ErrorCode::NotReceived
            | ErrorCode::NotLeader
            | ErrorCode::WrongNode
            | ErrorCode::NoLeader
            | ErrorCode::Timeout
    )
}
