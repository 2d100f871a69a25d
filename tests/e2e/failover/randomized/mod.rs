//! Plays rounds of random faults against three semi-sync servers and three nodes, while clients write
//! through HAProxy and directly to each server. Each round also draws settings, XA clients, backups and
//! idle root sessions.
//!
//! `FAILOVER_ROUNDS` sets the number of rounds. `FAILOVER_SEED` chooses the faults, but cannot repeat
//! their timing.

pub(crate) mod faults;
pub(crate) mod habits;
pub(crate) mod operator;

use std::time::{Duration, Instant};

use kingbus_harness::check::{assert_same_data, wait_same_executed};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;
use kingbus_harness::replica_set::{Clients, HaProxy, Layout, ReplicaSet, Workload};
use mysql::prelude::Queryable;
use rand::SeedableRng;
use rand::rngs::StdRng;

use self::faults::Round;
use self::habits::Habits;
use super::setting;

/// MySQL 5.7 cannot persist semi-sync, so it can acknowledge writes on its own after a restart.
const VERSIONS: Versions = Versions::all(Version::V8_0).source_min(Version::V8_0);

#[test]
fn no_fault_loses_a_commit_or_allows_two_writers() {
    let (rounds, seed) = (setting("FAILOVER_ROUNDS", 3), setting("FAILOVER_SEED", 4));
    let layout = Layout {
        nodes: 3,
        servers: 3,
        versions: VERSIONS,
        proxied: true,
        ..Layout::PAIR
    };
    let mut set = ReplicaSet::start("randomized", layout);
    set.succeeds(&[
        "failover",
        "enable",
        "--after",
        "1s",
        "--promote",
        "--attach-old-source",
    ]);
    let haproxy = HaProxy::start(&set);
    let direct = set.servers.iter().map(|server| server.port());
    let ports: Vec<u16> = direct.chain([haproxy.port(); 2]).collect();
    let clients = Clients::start(&ports, Workload::Inserts, Duration::from_millis(60));
    let mut random = StdRng::seed_from_u64(seed);
    let mut source = operator::converge(&set, None);
    for number in 1..=rounds {
        let (round, started) = (Round::choose(&mut random), Instant::now());
        eprintln!(
            "seed {seed}, round {number}, source {}: {round:?}",
            set.address(source)
        );
        let habits = Habits::choose(&mut random);
        eprintln!("  {habits:?}");
        let mut sessions = habits.begin(&set, source, number);
        round.play(&mut set, source);
        habits.end(&set, &mut sessions);
        source = operator::converge(&set, Some(&sessions));
        let server = &set.servers[source];
        sessions.assert_stored(server);
        haproxy
            .connect_to(server)
            .query_drop(super::INSERT)
            .expect("a commit through HAProxy");
        clients.wait_commits(server, 5);
        let history = clients.history().clone();
        history.assert_one_writer();
        history.assert_stored(server);
        let (took, commits) = (started.elapsed(), clients.commits());
        eprintln!(
            "  converged on {} after {took:.1?}; {commits} commits so far",
            set.address(source)
        );
    }
    let (history, source) = (clients.stop(), &set.servers[source]);
    history.assert_one_writer();
    history.assert_stored(source);
    for server in &set.servers {
        wait_same_executed(source, server);
        assert_same_data(source, server);
    }
}
