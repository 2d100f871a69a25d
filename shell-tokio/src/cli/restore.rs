//! Implements `kingbus restore-point`, which prints the steps for a point-in-time recovery to just
//! before a transaction.

use clap::Args;

use super::find::place_path;
use super::node_args::NodeArgs;
use super::output::say;
use crate::http::binlogs::Place;

/// Before which transaction.
#[derive(Debug, Args)]
pub(super) struct RestoreArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// The first transaction that is not to come back: a GTID, scn:NUMBER, or a time such as
    /// 2026-12-22T10:00:00Z
    #[arg(value_name = "GTID|scn:NUMBER|TIME", required_unless_present = "time")]
    before: Option<String>,
    /// The same for a time
    #[arg(long, conflicts_with = "before")]
    time: Option<String>,
}

impl RestoreArgs {
    pub(super) fn run(&self) -> Result<(), String> {
        let before = self
            .before
            .as_deref()
            .or(self.time.as_deref())
            .unwrap_or_default();
        let place: Place = self.node.client()?.get(&place_path(before)?)?;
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
        say(&format!(
            "-- Everything before {gtid}, which was committed {committed} ({file}:{position}).\n\
             -- Restore a backup from before then, with its GTIDs. Run this on the restored server, with\n\
             -- the address of a node and the account of replicas:\n\
             CHANGE REPLICATION SOURCE TO SOURCE_HOST='NODE', SOURCE_PORT=3307, SOURCE_USER='repl',\n  \
             SOURCE_PASSWORD='PASSWORD', SOURCE_AUTO_POSITION=1, SOURCE_SSL=1;\n\
             START REPLICA UNTIL SQL_BEFORE_GTIDS='{gtid}';\n\
             -- It is there when this says that Replica_SQL_Running is No, without an error:\n\
             SHOW REPLICA STATUS;\n\
             -- Then:\n\
             STOP REPLICA; RESET REPLICA ALL;\n"
        ))
    }
}
