//! Decides when the query server has caught up with the binlog that the cluster has served.

use kingbus_base::injected::{Bug, injected};
use kingbus_binlog::Flavor;
use kingbus_binlog::gtid::GtidSet;

/// How long a statement waits. It is below the 30 s after which many drivers give up without a reason.
pub const CATCH_UP_MS_MAX: u64 = 25_000;
const POLL_MS_MAX: u64 = 100;

/// A binlog file's number and an offset.
type Offset = (u64, u64);

/// How far the query server is, as a client's own session sees it.
#[derive(Clone, Debug, Default)]
pub struct ServerProgress {
    /// Whether the session's isolation level keeps one snapshot for a transaction.
    pub is_repeatable: bool,
    /// `gtid_executed`, or MariaDB's `gtid_binlog_state`.
    pub gtids: GtidSet,
    /// MariaDB's `gtid_slave_pos`.
    pub replicated: Option<GtidSet>,
    /// The end of MariaDB's binlog. Its state includes commits that still wait for semi-sync.
    pub logged: Option<Offset>,
    /// How much of that binlog is visible to queries.
    pub visible: Option<Offset>,
}

impl ServerProgress {
    /// Returns the statements that read it, to be sent together. They must work whatever the client has
    /// set, and leave its transaction alone.
    pub fn queries(version: &str, in_explicit_snapshot: bool) -> Vec<String> {
        let is_old = ["5.", "10.", "11.0."]
            .iter()
            .any(|old| version.starts_with(old));
        let isolation = if is_old { "tx" } else { "transaction" };
        let select = |names: &[&str]| {
            let columns = names
                .iter()
                .map(|name| format!(", CAST(@@GLOBAL.{name} AS BINARY)"));
            let columns: String = columns.collect();
            format!("SELECT CAST(@@{isolation}_isolation AS BINARY){columns} LIMIT 1")
        };
        if Flavor::of(version) == Flavor::MySql {
            return vec![select(&["gtid_executed"])];
        }
        let mut queries = vec![select(&["gtid_binlog_state", "gtid_slave_pos"])];
        // Inside such a snapshot, this status would never advance.
        if !in_explicit_snapshot {
            let visible = "SET STATEMENT sql_select_limit = 2, sql_big_selects = 1 \
                FOR SHOW STATUS LIKE 'binlog_snapshot_%'";
            queries.extend(["SHOW MASTER STATUS", visible].map(str::to_owned));
        }
        queries
    }

    /// Parses the values of each query's rows. Returns `None` if they are malformed.
    pub fn parse(results: &[Vec<String>]) -> Option<ServerProgress> {
        let value = |query: usize, column: usize| results.get(query)?.get(column);
        let offset = |query, file, position| {
            let (_, number) = value(query, file)?.rsplit_once('.')?;
            Some((number.parse().ok()?, value(query, position)?.parse().ok()?))
        };
        Some(ServerProgress {
            is_repeatable: !value(0, 0)?.starts_with("READ"),
            gtids: value(0, 1)?.parse().ok()?,
            replicated: value(0, 2).map(|text| text.parse()).transpose().ok()?,
            logged: offset(1, 0, 1),
            visible: offset(2, 1, 3),
        })
    }

    fn missing(&self, served: &GtidSet) -> GtidSet {
        match &self.replicated {
            Some(replicated) => served.minus(&served.executed_by_replica(&self.gtids, replicated)),
            None => served.minus(&self.gtids),
        }
    }
}

/// One statement's wait.
#[derive(Debug)]
pub struct CatchUp {
    served: GtidSet,
    /// Where the server's binlog ended when it first had those transactions.
    logged: Option<Offset>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum CatchUpStep {
    Done,
    /// Read the progress again after this many milliseconds.
    Poll(u64),
    /// The statement fails. The text follows the server's name.
    TimedOut(String),
}

impl CatchUp {
    /// `served` must include what any node had served when the statement arrived.
    pub fn new(served: GtidSet) -> CatchUp {
        CatchUp {
            served,
            logged: None,
        }
    }

    pub fn step(&mut self, progress: &ServerProgress, waited_ms: u64) -> CatchUpStep {
        let missing = progress.missing(&self.served);
        if missing.is_empty() {
            self.logged = self.logged.or(progress.logged);
            if self.logged <= progress.visible {
                return CatchUpStep::Done;
            }
        }
        if waited_ms < CATCH_UP_MS_MAX {
            return CatchUpStep::Poll((waited_ms / 4).clamp(1, POLL_MS_MAX));
        }
        if injected(Bug::LaggingServerAnswers) {
            return CatchUpStep::Done;
        }
        let cause = if missing.is_empty() {
            "Its commits are waiting for a semi-sync acknowledgement".to_owned()
        } else {
            format!("It is missing {:.120}", missing.to_string())
        };
        CatchUpStep::TimedOut(format!(
            "still lags behind the binlog after {} s, so its answer would be stale. {cause}. Check its \
             replication and any locks that block it, or choose another server with \
             `kingbus query-server set`.",
            CATCH_UP_MS_MAX / 1_000
        ))
    }
}

#[test]
fn mariadb_commit_counts_once_it_is_visible() {
    let progress = |state, logged, visible| {
        let results = [
            vec!["REPEATABLE-READ", state, ""],
            vec!["b.000002", logged],
            vec!["file", "b.000002", "position", visible],
        ];
        let results = results.map(|values| values.into_iter().map(str::to_owned).collect());
        ServerProgress::parse(&results).unwrap()
    };
    let mut wait = CatchUp::new("0-1-1..5".parse().unwrap());
    let mut is_done = |progress| wait.step(&progress, 0) == CatchUpStep::Done;
    assert!(!is_done(progress("0-1-4", "400", "400")));
    assert!(!is_done(progress("0-1-5", "500", "400")));
    assert!(is_done(progress("0-1-6", "600", "500")));
}
