//! Implements `kingbus restore-point`, which prints a restore as SQL for an operator to run.

use anyhow::Result;
use clap::Args;
use kingbus_api::dump::user_until;
use kingbus_api::input::position::Position;
use kingbus_base::sql;
use kingbus_binlog::Flavor;
use kingbus_binlog::gtid::GtidSet;
use kingbus_platform::os::timestamp;
use kingbus_restore::{arrival_guard, guards};
use serde_json::json;

use super::target;
use crate::binlog::find::parse_position;
use crate::client::node_args::NodeArgs;
use crate::servers::replica_sql::DialectArgs;
use crate::status::fetch_status;
use crate::terminal::output::done;

#[derive(Debug, Args)]
pub(crate) struct RestorePointArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// The first transaction to leave out: a GTID, an SCN, a time or FILE:OFFSET
    #[arg(value_name = "POSITION", required_unless_present = "time")]
    before: Option<String>,
    /// Stop before the first transaction at or after this time
    #[arg(long, conflicts_with = "before")]
    time: Option<String>,
    #[command(flatten)]
    dialect: DialectArgs,
}

impl RestorePointArgs {
    pub(crate) fn run(&self) -> Result<()> {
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
        let point = target::before(&client, &position)?;
        let target = target::target(&client, &point, &GtidSet::new())?;
        let version = fetch_status(&client)?.status.source.version;
        let dialect = self.dialect.or_source(version.as_deref());
        let (what, until) = match &point.next {
            Some(next) => (
                format!(
                    "before {}, which was committed {} ({}:{})",
                    next.gtid, next.committed, next.file, next.position
                ),
                format!("SQL_BEFORE_GTIDS='{}'", next.gtid),
            ),
            None => (
                "that the source had committed by then, which is the whole binlog".to_owned(),
                format!(
                    "SQL_AFTER_GTIDS='{}'",
                    point.executed.to_string().replace('\n', "")
                ),
            ),
        };
        let ambiguity = target::ambiguity(&point).unwrap_or_default();
        let warning: String = ambiguity
            .lines()
            .map(|line| format!("-- {line}\n"))
            .collect();
        let change = |user: &str| {
            dialect.change_source(
                ("'NODE'", point.port),
                &sql::string(user),
                "'PASSWORD'",
                &[],
            )
        };
        let (replica, column) = match dialect.is_current() {
            true => ("REPLICA", "Replica_SQL_Running"),
            false => ("SLAVE", "Slave_SQL_Running"),
        };
        let replicate = match dialect.release().flavor() {
            Flavor::MySql => format!(
                "Do not restart the\n\
                 -- server before the last step: it would forget UNTIL and apply everything.\n\
                 {}START {replica} UNTIL {until};\n\
                 -- 3. Wait until this shows {column}: No, without an error.\n\
                 SHOW {replica} STATUS;",
                change(&point.user)
            ),
            Flavor::MariaDb => format!(
                "The user name sets the target.\n{}START SLAVE;\n\
                 -- 3. Wait. SHOW SLAVE STATUS in another session shows errors.\n\
                 SELECT MASTER_GTID_WAIT('{}');",
                change(&user_until(
                    &point.user,
                    point.last.as_ref().map(|last| last.scn).unwrap_or_default()
                )),
                point.executed.position()
            ),
        };
        let sql = format!(
            "-- Everything {what}.\n{warning}\
             -- Run this on a server with a backup from before then. `kingbus restore` does all of it.\n\
             -- 1. Check the server. Do not continue if a statement fails.\n{}\
             -- 2. Replicate, with the address of a node and the replication password. {replicate}\n\
             -- 4. Verify the result, and remove the channel.\n{}\
             STOP {replica}; RESET {replica} ALL;\n",
            guards(&target, dialect.release()),
            arrival_guard(&target),
        );
        done(&sql, json!(point))
    }
}
