//! Implements `kingbus restore-point`, which prints the steps for a point-in-time recovery to just
//! before a transaction.

use clap::Args;
use kingbus_core::api::input::position::Position;

use super::find::{locate, parse_position};
use super::node_args::NodeArgs;
use super::output::say;
use super::replica_sql::DialectArgs;
use super::status::fetch_status;
use crate::http::binlogs::Place;
use crate::os::timestamp;

/// Before which transaction.
#[derive(Debug, Args)]
pub(super) struct RestoreArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// The first transaction to leave out: a GTID, an SCN, a time or FILE:OFFSET
    #[arg(value_name = "POSITION", required_unless_present = "time")]
    before: Option<String>,
    /// The same for a time
    #[arg(long, conflicts_with = "before")]
    time: Option<String>,
    #[command(flatten)]
    dialect: DialectArgs,
}

impl RestoreArgs {
    pub(super) fn run(&self) -> Result<(), String> {
        let client = self.node.client()?;
        let position = match (&self.before, &self.time) {
            (Some(before), _) => parse_position(&client, before)?,
            (None, time) => {
                let text = time.as_deref().unwrap_or_default();
                timestamp::parse(text)
                    .map(Position::Time)
                    .or_else(|error| parse_position(&client, text).or(Err(error)))?
            }
        };
        if let Position::Gtids(_) | Position::Latest = position {
            return Err(
                "give the first transaction to leave out: one GTID, an SCN, a time or FILE:OFFSET"
                    .to_owned(),
            );
        }
        let place = locate(&client, &position)?;
        if place.is_first {
            return Err(format!(
                "the store has nothing from before then: its first transaction is {}, committed {}",
                place.gtid, place.committed
            ));
        }
        let Place {
            gtid,
            file,
            position,
            committed,
            ..
        } = place;
        let dialect = self
            .dialect
            .or_source(fetch_status(&client)?.status.source.version.as_deref());
        let change = dialect.change_source(("'NODE'", 3307), "'repl'", "'PASSWORD'", &[]);
        let replica = dialect.replica();
        let column = if dialect.is_current() {
            "Replica_SQL_Running"
        } else {
            "Slave_SQL_Running"
        };
        say(&format!(
            "-- Everything before {gtid}, which was committed {committed} ({file}:{position}).\n\
             -- Restore a backup from before then, with its GTIDs. Run this on the restored server, with\n\
             -- the address of a node and the replication account:\n\
             {change}\
             START {replica} UNTIL SQL_BEFORE_GTIDS='{gtid}';\n\
             -- It is done when this shows {column}: No, without an error:\n\
             SHOW {replica} STATUS;\n\
             -- Then:\n\
             STOP {replica}; RESET {replica} ALL;\n"
        ))
    }
}
