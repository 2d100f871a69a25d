//! Tests the lease on a real source whose second connection is refused or interrupted.

use kingbus_harness::kingbus::{Cluster, SERVER_UUID};
use kingbus_harness::mysqld::{REPL, Server};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait;
use mysql::prelude::Queryable;

#[test]
fn missing_lease_is_reported_and_taken_as_soon_as_possible() {
    let scratch = Scratch::new("lease");
    let (cluster, source) = (
        Cluster::start(&scratch, 1),
        Server::start(&scratch, "source", &[]),
    );
    let limit = |count: u32| {
        source.run(&[&format!(
            "ALTER USER {REPL}@'%' WITH MAX_USER_CONNECTIONS {count}"
        )])
    };
    let wait_alert = |is_raised: bool| {
        wait::until("the alert no-lease changes", || {
            let alerts = cluster.nodes[0].alerts()?;
            (alerts.iter().any(|(name, _)| name == "no-lease") == is_raised).then_some(())
        })
    };
    let holder =
        || source.row::<Option<u64>>(&format!("SELECT IS_USED_LOCK('kingbus:{SERVER_UUID}')"))?;
    limit(1);
    let mut rival = source.connect();
    rival
        .query_drop(format!("DO GET_LOCK('kingbus:{SERVER_UUID}', 0)"))
        .expect("the lease");
    cluster.follow(source.port(), "earliest");
    wait::until(
        "the failure of its own session is not taken for a free lease",
        || {
            cluster.nodes[0]
                .text("/source/error")
                .filter(|error| error.contains("holds this cluster's lease"))
        },
    );
    drop(rival);
    wait_alert(true);
    cluster.wait_executed(&source.executed());
    limit(0);
    wait_alert(false);
    let first = holder().expect("the lease is held");
    source.run(&[&format!("KILL {first}")]);
    wait::until("the lease is taken again", || {
        holder().filter(|id| *id != first)
    });
}
