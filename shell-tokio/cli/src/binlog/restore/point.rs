//! Resolves the options that say where a restore stops.

use anyhow::{Result, anyhow, bail};
use clap::Args;
use kingbus_admin_api::binlog::RestorePoint;
use kingbus_api::completeness::Completeness;
use kingbus_api::input::position::Position;
use kingbus_binlog::gtid::GtidSet;

use super::target;
use crate::binlog::find::{parse_position, search_statements};
use crate::client::{Client, note};
use crate::status::fetch_status;
use crate::terminal::warning::{Warning, warn};

/// The number of matching statements that an error lists.
const MATCHES_SHOWN_MAX: usize = 10;

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct PointArgs {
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

impl PointArgs {
    pub(crate) fn latest() -> PointArgs {
        PointArgs {
            before: None,
            before_statement: None,
            through: Some("latest".to_owned()),
        }
    }

    /// Returns the point. A statement is looked for after each of the backups' GTIDs, which are newest first.
    pub(crate) fn resolve(&self, client: &Client, backups: &[&GtidSet]) -> Result<RestorePoint> {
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
                    && let Completeness::Unknown(reason) = Completeness::of(&node.status, Some(0))
                {
                    warn(Warning::Advice(format!(
                        "the source may have committed more: {reason}"
                    )));
                }
                target::through(client, &position)?
            }
            (_, _, text) => {
                let position =
                    only_statement(client, text.as_deref().unwrap_or_default(), backups)?;
                target::before(client, &position)?
            }
        };
        if let Some(ambiguity) = target::ambiguity(&point) {
            bail!(ambiguity);
        }
        Ok(point)
    }
}

/// Finds the one transaction with this text after the newest backup that has any after it.
fn only_statement(client: &Client, text: &str, backups: &[&GtidSet]) -> Result<Position> {
    let mut searched: Option<&GtidSet> = None;
    for executed in backups {
        let mut files = target::files_after(client, executed)?;
        files.retain(|file| searched.is_none_or(|newer| newer.intersects(&file.gtids)));
        let mut found = search_statements(client, &files, (text, true), MATCHES_SHOWN_MAX)?;
        found.retain(|one| !executed.contains(&one.gtid));
        match found.as_slice() {
            [] => searched = Some(executed),
            [only] => {
                note(&format!("Found {}", only.summary()));
                return Ok(Position::Gtid(only.gtid));
            }
            all => bail!(all.iter().fold(
                format!("Several statements contain `{text}`. Choose one, and give its GTID to --before:"),
                |text, one| format!("{text}\n  {}", one.summary()),
            )),
        }
    }
    Err(anyhow!(
        "No statement since the backup contains `{text}`. Look for it with `kingbus find --text`, and check \
         that the backup is older than it. --host is the server to restore into, never the source."
    ))
}
