//! Implements `kingbus find`, which locates a transaction in the binlog.

use std::collections::VecDeque;

use clap::Args;
use kingbus_core::api::input::position::Position;
use kingbus_core::api::refusal::Refusal;
use kingbus_core::archive::{Match, TextSearch};
use kingbus_core::binlog::gtid::Gtid;
use kingbus_core::binlog::scn::Scn;
use serde_json::json;

use super::client::{Client, encoded, note};
use super::node_args::NodeArgs;
use super::output::{pretty, say};
use super::progress::Progress;
use super::remote_files::RemoteFile;
use super::status::fetch_status;
use crate::http::binlogs::Place;
use crate::os::timestamp;

/// Statements are truncated to this length in text output.
const STATEMENT_CHARS_MAX: usize = 200;

/// What is looked for.
#[derive(Debug, Args)]
pub(super) struct FindArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// As JSON
    #[arg(long)]
    json: bool,
    /// A GTID or SCN; or a time or FILE:OFFSET, for the first transaction from there on
    #[arg(value_name = "POSITION", required_unless_present = "text")]
    what: Option<String>,
    /// The newest transaction with this text in a statement, such as 'DROP TABLE orders'
    #[arg(long, conflicts_with = "what")]
    text: Option<String>,
    /// So many of those, the newest first
    #[arg(long, value_name = "N", default_value_t = 1, conflicts_with = "what")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=1000))]
    count: u16,
}

impl FindArgs {
    pub(super) fn run(&self) -> Result<(), String> {
        let Some(what) = &self.what else {
            return self.search(self.text.as_deref().unwrap_or_default());
        };
        let client = self.node.client()?;
        let place = locate(&client, &parse_position(&client, what)?)?;
        if self.json {
            return say(&pretty(&json!(place)));
        }
        let Place {
            scn,
            gtid,
            file,
            position,
            bytes,
            committed,
            is_first,
        } = place;
        let earlier = if is_first {
            "nothing that was committed earlier is in the store\n"
        } else {
            ""
        };
        say(&format!(
            "{gtid}\nat        {file}:{position}\nlength    {bytes} bytes\ncommitted {committed}\n\
             scn       {scn}\n{earlier}"
        ))
    }

    fn search(&self, text: &str) -> Result<(), String> {
        if text.trim().is_empty() {
            return Err("--text is empty".to_owned());
        }
        let (client, mut found) = (self.node.client()?, Vec::new());
        let own = RemoteFile::own(&client)?;
        self.search_in(&client, &own, text, &mut found)?;
        if found.len() < self.count.into() {
            self.search_in(
                &client,
                &RemoteFile::older(&client, &own)?,
                text,
                &mut found,
            )?;
        }
        match (found.is_empty(), self.json) {
            (true, _) => Err(format!(
                "no statement has `{text}`. Changes of rows have their statement only with \
                 binlog_rows_query_log_events=ON: look for them with `kingbus changes`"
            )),
            (false, true) => say(&pretty(&json!(found))),
            (false, false) => Ok(()),
        }
    }

    /// Searches the files, newest first, until there are enough matches.
    fn search_in(
        &self,
        client: &Client,
        files: &[RemoteFile],
        text: &str,
        found: &mut Vec<serde_json::Value>,
    ) -> Result<(), String> {
        let mut progress = Progress::new(files.iter().map(|file| file.bytes).sum(), None);
        for file in files.iter().rev() {
            let wanted = usize::from(self.count) - found.len();
            if wanted == 0 {
                break;
            } else if !file.gap.is_empty() {
                note(&format!(
                    "not searched, since the archive lacks them: {}",
                    file.gap
                ));
            }
            let (mut search, mut newest) = (TextSearch::new(text), VecDeque::new());
            file.read(client, |bytes| {
                progress.add(&file.name, bytes.len());
                search.take(bytes, |one| {
                    newest.truncate(wanted - 1);
                    newest.push_front(one);
                })
            })?;
            for Match {
                transaction,
                previous,
                statement,
            } in newest
            {
                let (gtid, position, file) = (transaction.gtid, transaction.position, &file.name);
                let committed = timestamp::text(transaction.committed_us);
                let previous = previous.or_else(|| Some(before(client, gtid)?.gtid));
                if !self.json {
                    let follows =
                        previous.map_or_else(String::new, |gtid| format!("follows   {gtid}\n"));
                    let statement = statement.replace(char::is_control, " ");
                    progress.say(&format!(
                        "{gtid}\nat        {file}:{position}\ncommitted {committed}\n\
                         statement {statement:.STATEMENT_CHARS_MAX$}\n{follows}"
                    ))?;
                }
                found.push(json!({
                    "gtid": gtid, "file": file, "position": position, "committed": committed,
                    "statement": statement, "follows": previous,
                }));
            }
        }
        Ok(())
    }
}

/// Returns the preceding transaction, if it is stored.
fn before(client: &Client, gtid: Gtid) -> Option<Place> {
    let scn = locate(client, &Position::Gtid(gtid)).ok()?.scn;
    locate(client, &Position::Scn(Scn(scn.0.checked_sub(1)?))).ok()
}

/// Parses a position on the command line.
pub(super) fn parse_position(client: &Client, text: &str) -> Result<Position, String> {
    let last_scn = || fetch_status(client).map(|node| node.status.scn);
    Position::parse_or_unix_time(text, &timestamp::clock(), last_scn)
}

/// Looks up the transaction at a position.
pub(super) fn locate(client: &Client, position: &Position) -> Result<Place, Refusal> {
    // Older nodes do not know the parameter `at`.
    let (parameter, value) = match position {
        Position::Scn(scn) => ("scn", scn.to_string()),
        Position::Gtid(gtid) => ("gtid", gtid.to_string()),
        Position::Time(us) => ("time", timestamp::text(*us)),
        Position::Earliest => ("at", "earliest".to_owned()),
        Position::Latest => ("at", "latest".to_owned()),
        Position::Gtids(gtids) => ("at", gtids.to_string()),
        Position::File { name, offset } => ("at", format!("{name}:{}", offset.unwrap_or(0))),
    };
    client.get(&format!("/v1/transaction?{parameter}={}", encoded(&value)))
}
