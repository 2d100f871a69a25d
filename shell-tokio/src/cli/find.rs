//! Implements `kingbus find`, which locates a transaction in the binlog.

use std::collections::VecDeque;

use clap::Args;
use kingbus_core::archive::{Match, TextSearch};
use serde_json::json;

use super::client::{Client, encoded, note};
use super::node_args::NodeArgs;
use super::output::{pretty, say};
use super::progress::Progress;
use super::remote_files::RemoteFile;
use crate::http::binlogs::Place;
use crate::os::timestamp;

/// The length of a UUID. Timestamps are shorter.
const GTID_CHARS_MIN: usize = 36;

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
    /// A GTID, scn:NUMBER, or a time such as 2026-12-22T10:00:00Z: then the first transaction from there on
    #[arg(value_name = "GTID|scn:NUMBER|TIME", required_unless_present = "text")]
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
        let place: Place = self.node.client()?.get(&place_path(what)?)?;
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
                let previous = previous.or_else(|| Some(before(client, &gtid.to_string())?.gtid));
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
fn before(client: &Client, gtid: &str) -> Option<Place> {
    let find = |what: &str| client.get::<Place>(&place_path(what).ok()?).ok();
    find(&format!("scn:{}", find(gtid)?.scn.0.checked_sub(1)?))
}

/// Builds the request path that looks up a transaction by GTID, `scn:NUMBER` or time.
pub(super) fn place_path(what: &str) -> Result<String, String> {
    let what = what.trim();
    let is_gtid = what.contains(':') && what.len() > GTID_CHARS_MIN;
    let (field, wanted) = match what.strip_prefix("scn:") {
        Some(scn) => ("scn", scn.trim().to_owned()),
        None if is_gtid => ("gtid", what.to_owned()),
        None => ("time", timestamp::text(timestamp::parse(what)?)),
    };
    Ok(format!("/v1/transaction?{field}={}", encoded(&wanted)))
}
