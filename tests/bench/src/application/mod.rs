//! Measures what an acknowledged commit costs the application. kingbus, MySQL replicas and the
//! minimal relay take turns as the semi-sync replica of one source under sysbench.

mod setup;
mod sysbench;

use std::iter;
use std::time::Duration;

use kingbus_harness::mysqld::{SEMI_SYNC, Server};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::{binaries, group, wait};

use self::setup::{Network, Setup};
use super::results::Results;
use super::{Arguments, compare};

const THREADS: [u32; 3] = [1, 16, 128];
const RUN_SECONDS: u32 = 4;

/// MySQL's defaults, which the harness otherwise relaxes.
const DURABLE: [&str; 3] = [
    "--sync-binlog=1",
    "--innodb-flush-log-at-trx-commit=1",
    "--innodb-buffer-pool-size=128M",
];

/// Measures all setups over loopback.
pub(crate) fn local(arguments: &Arguments, figures: &mut Results) {
    take_turns(arguments, figures, "local", Duration::ZERO);
}

/// Measures them with a round trip of 1 ms between all servers.
pub(crate) fn distant(arguments: &Arguments, figures: &mut Results) {
    take_turns(arguments, figures, "distant", Duration::from_micros(500));
}

fn take_turns(arguments: &Arguments, figures: &mut Results, network: &str, delay: Duration) {
    println!("sysbench oltp_write_only, {network}");
    let scratch = Scratch::new("application");
    let source = Server::start(&scratch, "source", &[&DURABLE[..], &[SEMI_SYNC]].concat());
    source.cache_password();
    sysbench::prepare(&source);
    // The first seconds after loading the tables are slower.
    sysbench::run(&source, 16, RUN_SECONDS);
    let is_comparison = !arguments.against.is_empty();
    let mut setups = setups(arguments);
    let rounds = if is_comparison {
        arguments.rounds()
    } else {
        arguments.runs()
    };
    for _ in 0..rounds {
        for setup in &setups {
            let prefix = match setup {
                Setup::Nodes(binary) if is_comparison => compare::label(binary),
                _ => String::new(),
            };
            let name = format!("{prefix}sysbench_{network}_{}", setup.name());
            let scratch = Scratch::new("acknowledger");
            let mut links = Network::new(delay);
            let mut running = setup.start(&scratch, &source, &mut links);
            require_acknowledgements(&source, setup.acknowledgements());
            measure(arguments, figures, &name, &source, || running.cpu());
            assert_eq!(semi_sync_status(&source, "no_tx"), 0, "{name}");
            drop(running);
            disconnect_replicas(&source);
        }
        // A member listens on the address that it advertises, so no proxy can delay its links.
        if !is_comparison && delay.is_zero() {
            measure_group(arguments, figures);
        }
        setups.reverse();
    }
}

fn setups(arguments: &Arguments) -> Vec<Setup> {
    let binaries = iter::once(binaries::kingbus()).chain(arguments.against.iter().cloned());
    let mut setups = vec![Setup::Replica];
    setups.extend(binaries.map(Setup::Nodes));
    if arguments.against.is_empty() {
        setups.extend([
            Setup::NodesWithoutSourceTls,
            Setup::Relay,
            Setup::Alone,
            Setup::DurableReplicas,
        ]);
    }
    setups
}

fn measure_group(arguments: &Arguments, figures: &mut Results) {
    let scratch = Scratch::new("group");
    let members =
        group::start(|name, flags| Server::start(&scratch, name, &[flags, &DURABLE].concat()));
    let (primary, secondaries) = members.split_first().expect("three members");
    sysbench::prepare(primary);
    measure(arguments, figures, "sysbench_local_group", primary, || {
        // One run's backlog must not slow down the next.
        wait::until("the secondaries have applied everything", || {
            let executed = primary.executed();
            let mut sets = secondaries.iter().map(Server::executed);
            sets.all(|set| set == executed).then_some(())
        });
        secondaries.iter().map(|one| one.process().cpu()).sum()
    });
}

/// `cpu` returns the CPU time that the servers other than the source have used so far.
fn measure(
    arguments: &Arguments,
    figures: &mut Results,
    name: &str,
    source: &Server,
    mut cpu: impl FnMut() -> Duration,
) {
    let seconds = if arguments.quick { 1 } else { RUN_SECONDS };
    for threads in THREADS {
        let before = cpu();
        let report = sysbench::run(source, threads, seconds);
        let cpu_us = (cpu() - before).as_micros() as f64 / report.commits;
        let rate = report.commits / report.seconds;
        figures.add(&format!("{name}_{threads}_tps"), "commits/s", rate);
        figures.add(&format!("{name}_{threads}_p99_ms"), "ms", report.p99_ms);
        figures.add(&format!("{name}_{threads}_commit_cpu_us"), "µs", cpu_us);
    }
}

fn require_acknowledgements(source: &Server, count: u64) {
    wait::until("the semi-sync replicas have connected", || {
        (semi_sync_status(source, "clients") == count).then_some(())
    });
    if count > 0 {
        source.run(&[&format!(
            "SET GLOBAL rpl_semi_sync_source_wait_for_replica_count = {count}"
        )]);
        source.semi_sync_on();
    }
}

/// Also starts a new binlog file, so that the next replica's dump need not skip through this one.
fn disconnect_replicas(source: &Server) {
    source.run(&["SET GLOBAL rpl_semi_sync_source_enabled = OFF"]);
    wait::until("the dumps have ended", || {
        // A dump notices a closed connection only when it sends.
        source.run(&["FLUSH BINARY LOGS"]);
        (semi_sync_status(source, "clients") == 0).then_some(())
    });
}

fn semi_sync_status(source: &Server, name: &str) -> u64 {
    let query = format!("SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_source_{name}'");
    let (_, value): (String, u64) = source.row(&query).expect("the plugin is loaded");
    value
}
