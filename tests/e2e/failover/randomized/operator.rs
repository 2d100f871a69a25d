//! Waits for convergence, and does only what an alert tells an operator to do.

use std::thread::sleep;
use std::time::Duration;

use kingbus_harness::check::{follow, wait_same_executed};
use kingbus_harness::mysqld::Server;
use kingbus_harness::replica_set::{ReplicaSet, alerts_in, failover_in, is_on, is_steady};
use mysql::Row;
use serde_json::Value;

use super::habits::{Sessions, recover_xa};

/// Each look at all servers and nodes takes CPU time from them.
const POLL_PAUSE: Duration = Duration::from_millis(200);

/// Alerts about the machine, which no fault of this test causes.
const IGNORED: [&str; 1] = ["disk-nearly-full"];

/// Like [`converge_or_diverged`], but rebuilds diverged servers by hand.
pub(super) fn converge(set: &ReplicaSet, sessions: Option<&Sessions>) -> usize {
    loop {
        let at = match converge_or_diverged(set, sessions) {
            Ok(source) => return source,
            Err(at) => at,
        };
        eprintln!("  the operator rebuilds {}", set.address(at));
        rebuild(set, &set.servers[at], &set.servers[set.source_index()]);
        set.wait_status("the rebuilt server is accepted", |status| {
            (diverged(set, status) != Some(at)).then_some(())
        });
    }
}

/// Waits until there is no alert, the source is the only writable server and uses semi-sync, and both
/// other servers replicate and could take over. Returns the source, or a server that has to be rebuilt.
pub(crate) fn converge_or_diverged(
    set: &ReplicaSet,
    sessions: Option<&Sessions>,
) -> Result<usize, usize> {
    let source = set.wait_fenced("the servers converge", || {
        sleep(POLL_PAUSE);
        let status = set.status().filter(is_steady)?;
        let source = set.source_in(&status)?;
        sessions.is_none_or(Sessions::is_xa_over).then_some(())?;
        recover_xa(&set.servers[source], true);
        if let Some(at) = diverged(set, &status) {
            return Some(Err(at));
        }
        let is_ready = |at| {
            let candidate = set.candidate_in(&status, at);
            candidate.is_some_and(|one| one["ready"] == true) && replicates(&set.servers[at])
        };
        let failover = failover_in(&status);
        let has_converged = alerts_in(&status).all(|alert| IGNORED.contains(&alert.0))
            && failover["had_all"] == true
            && failover["failover_fence"] == "semi-sync"
            && (0..set.servers.len()).all(|at| at == source || is_ready(at))
            && set.writable() == [source];
        has_converged.then_some(Ok(source))
    })?;
    assert!(is_on(&set.servers[source], "rpl_semi_sync_source_enabled"));
    for server in &set.servers {
        wait_same_executed(&set.servers[source], server);
        assert!(
            !is_on(server, "offline_mode"),
            "port {} is offline",
            server.port()
        );
    }
    Ok(source)
}

/// Returns a server that an alert calls diverged, once kingbus has fenced it.
fn diverged(set: &ReplicaSet, status: &Value) -> Option<usize> {
    (0..set.servers.len()).find(|&at| {
        let (server, address) = (&set.servers[at], set.address(at));
        alerts_in(status)
            .any(|(name, text)| name == "candidate-diverged" && text.contains(&address))
            && failover_in(status)["fence"] == "read-only"
            && is_on(server, "super_read_only")
            && {
                // It stays offline until then.
                recover_xa(server, false);
                !is_on(server, "offline_mode")
            }
    })
}

fn replicates(server: &Server) -> bool {
    server.row::<Row>("SHOW REPLICA STATUS").is_some_and(|row| {
        let runs = |thread| {
            row.get::<String, _>(thread)
                .is_some_and(|state| state == "Yes")
        };
        runs("Replica_IO_Running") && runs("Replica_SQL_Running")
    })
}

/// Replaces a server's data with a dump of the source. It stays read-only for applications.
fn rebuild(set: &ReplicaSet, server: &Server, source: &Server) {
    assert!(
        !replicates(server),
        "port {} was attached with errant GTIDs",
        server.port()
    );
    let dump = set.scratch.path().join("dump.sql");
    source.back_up(&dump);
    server.run_translated(&[
        "SET PERSIST rpl_semi_sync_source_enabled = OFF",
        "SET GLOBAL super_read_only = OFF",
        "STOP REPLICA",
        "RESET REPLICA ALL",
        "RESET BINARY LOGS AND GTIDS",
    ]);
    server.run_file(&dump);
    server.run(&["SET GLOBAL super_read_only = ON"]);
    follow(server, &[set.follower().port()]);
}
