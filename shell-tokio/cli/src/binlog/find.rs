//! Implements `kingbus find`, which locates a transaction in the binlog.

use std::collections::VecDeque;

use anyhow::{Result, bail};
use clap::Args;
use kingbus_admin_api::binlog::{Place, Wanted};
use kingbus_admin_api::endpoints;
use kingbus_api::input::position::Position;
use kingbus_archive::{Match, TextSearch};
use kingbus_binlog::gtid::Gtid;
use kingbus_binlog::scn::Scn;
use kingbus_platform::os::timestamp;
use serde::Serialize;
use serde_json::json;

use crate::client::node_args::NodeArgs;
use crate::client::remote_files::RemoteFile;
use crate::client::{Client, ClientError};
use crate::status::fetch_status;
use crate::terminal::output::{is_json, pretty, say, show};
use crate::terminal::progress::Progress;
use crate::terminal::warning::{Warning, warn};

/// Statements are truncated to this length in text output.
const STATEMENT_CHARS_MAX: usize = 200;

#[derive(Debug, Args)]
pub(crate) struct FindArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// A GTID or an SCN. A time or FILE:OFFSET finds the first transaction at or after it
    #[arg(value_name = "POSITION", required_unless_present = "text")]
    what: Option<String>,
    /// Find the newest statement that contains this text, such as 'DROP TABLE orders'
    #[arg(long, conflicts_with = "what")]
    text: Option<String>,
    /// Number of statements to find, newest first
    #[arg(
        long = "limit",
        value_name = "COUNT",
        default_value_t = 1,
        conflicts_with = "what"
    )]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=1000))]
    count: u16,
}

/// A transaction with a matching statement.
#[derive(Serialize)]
pub(crate) struct FoundStatement {
    pub(crate) gtid: Gtid,
    file: String,
    position: u64,
    committed: String,
    statement: String,
    /// The preceding transaction.
    follows: Option<Gtid>,
}

impl FindArgs {
    pub(crate) fn run(&self) -> Result<()> {
        let client = self.node.client()?;
        let Some(what) = &self.what else {
            return self.search(&client, self.text.as_deref().unwrap_or_default());
        };
        let place = locate(&client, &parse_position(&client, what)?)?;
        if is_json() {
            return say(&pretty(&json!(place)));
        }
        let Place {
            scn,
            gtid,
            file,
            position,
            bytes,
            committed,
            ..
        } = &place;
        say(&format!(
            "{gtid}\nat        {file}:{position}\nlength    {bytes} bytes\ncommitted {committed}\n\
             scn       {scn}\n"
        ))?;
        if place.is_first {
            say("No transaction just before that time is available.\n")?;
        }
        note_ambiguity(&place);
        Ok(())
    }

    fn search(&self, client: &Client, text: &str) -> Result<()> {
        let (own, count) = (RemoteFile::own(client)?, usize::from(self.count));
        let mut found = search_statements(client, &own, (text, false), count)?;
        if found.len() < count {
            let older = RemoteFile::older(client, &own)?;
            found.extend(search_statements(
                client,
                &older,
                (text, false),
                count - found.len(),
            )?);
        }
        if found.is_empty() {
            bail!(
                "No statement contains `{text}`. Row changes have their statement only with \
                 binlog_rows_query_log_events=ON; look for them with `kingbus changes`."
            );
        }
        for one in &mut found {
            one.follows = one.follows.or_else(|| Some(before(client, one.gtid)?.gtid));
        }
        show(&match is_json() {
            true => pretty(&json!(found)),
            false => found.iter().map(FoundStatement::details).collect(),
        })
    }
}

impl FoundStatement {
    /// Describes it in one line.
    pub(crate) fn summary(&self) -> String {
        format!("{}  {}  {}", self.gtid, self.committed, self.excerpt())
    }

    fn details(&self) -> String {
        let FoundStatement {
            gtid,
            file,
            position,
            committed,
            ..
        } = self;
        let follows = self.follows.map(|gtid| format!("follows   {gtid}\n"));
        format!(
            "{gtid}\nat        {file}:{position}\ncommitted {committed}\nstatement {}\n{}\n",
            self.excerpt(),
            follows.unwrap_or_default()
        )
    }

    fn excerpt(&self) -> String {
        format!(
            "{:.STATEMENT_CHARS_MAX$}",
            self.statement.replace(char::is_control, " ")
        )
    }
}

/// Returns the newest `count` transactions in the files that have this text in a statement, newest first.
pub(crate) fn search_statements(
    client: &Client,
    files: &[RemoteFile],
    (text, is_whole_words): (&str, bool),
    count: usize,
) -> Result<Vec<FoundStatement>> {
    // The binlog has statements without the delimiter that a pasted one ends with.
    let text = text.trim().trim_end_matches([';', ' ']);
    if text.is_empty() {
        bail!("The text to search for is empty.");
    }
    let mut progress = Progress::new(files.iter().map(|file| file.bytes).sum(), None);
    let mut found = Vec::new();
    for file in files.iter().rev() {
        let wanted = count - found.len();
        if wanted == 0 {
            break;
        } else if !file.gap.is_empty() {
            warn(Warning::Incomplete(format!(
                "not searched, because the archive is missing them: {}",
                file.gap
            )));
        }
        let (mut search, mut newest) = (
            TextSearch::new(text).whole_words(is_whole_words),
            VecDeque::new(),
        );
        file.read(client, |bytes| {
            progress.add(&file.name, bytes.len());
            search
                .take(bytes, |one| {
                    newest.truncate(wanted - 1);
                    newest.push_front(one);
                })
                .map_err(anyhow::Error::from)
        })?;
        found.extend(newest.into_iter().map(|one: Match| FoundStatement {
            gtid: one.transaction.gtid,
            file: file.name.clone(),
            position: one.transaction.position,
            committed: timestamp::text(one.transaction.committed_us),
            statement: one.statement,
            follows: one.previous,
        }));
    }
    Ok(found)
}

/// Warns if a transaction was found by a time that does not divide the binlog cleanly.
pub(crate) fn note_ambiguity(place: &Place) {
    if let Some(last) = place.last_earlier {
        warn(Warning::Advice(format!(
            "the time is ambiguous, because commit times are out of order. {} is the first \
             transaction from then on, but earlier times follow it up to {last}.",
            place.gtid
        )));
    }
}

/// Returns the preceding transaction, if it is stored.
fn before(client: &Client, gtid: Gtid) -> Option<Place> {
    let scn = locate(client, &Position::Gtid(gtid)).ok()?.scn;
    locate(client, &Position::Scn(Scn(scn.0.checked_sub(1)?))).ok()
}

/// Parses a position on the command line.
pub(crate) fn parse_position(client: &Client, text: &str) -> Result<Position> {
    let last_scn = || fetch_status(client).map(|node| node.status.scn);
    Position::parse_or_unix_time(text, &timestamp::clock(), last_scn)
}

/// Looks up the transaction at a position.
pub(crate) fn locate(client: &Client, position: &Position) -> Result<Place, ClientError> {
    let wanted = Wanted {
        at: Some(position_text(position)),
        ..Wanted::default()
    };
    client.get(&endpoints::TRANSACTION.query(&wanted))
}

/// Writes a position for a request.
pub(crate) fn position_text(position: &Position) -> String {
    match position {
        Position::Scn(scn) => format!("scn:{scn}"),
        Position::Gtid(gtid) if gtid.tsid.domain().is_some() => format!("gtid:{gtid}"),
        Position::Gtid(gtid) => gtid.to_string(),
        Position::Time(us) => timestamp::text(*us),
        Position::Earliest => "earliest".to_owned(),
        Position::Latest => "latest".to_owned(),
        Position::Gtids(gtids) => gtids.to_string(),
        Position::File { name, offset } => format!("{name}:{}", offset.unwrap_or(0)),
    }
}
