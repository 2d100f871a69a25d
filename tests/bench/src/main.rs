//! Benchmarks speed and memory usage on one machine with real servers.

#![allow(clippy::print_stdout, reason = "figures are printed on the terminal")]

mod application;
mod archive;
mod awake;
mod backup;
mod cdc;
mod changes;
mod commits;
mod compare;
mod compressed;
mod cpu_baseline;
mod crashes;
mod encryption;
mod failover;
mod fanout;
mod fleet_load;
mod growth;
mod ingest;
mod labels;
mod latency;
mod latency_baseline;
mod limits;
mod memory;
mod monitoring;
mod repair;
mod results;
mod row_comparison;
mod schema;
mod scrub;
mod simulator;
mod sink;
mod soak;
mod source_changes;
mod streams;
mod targets;
mod tib;

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::time::Instant;

use clap::Parser;
use kingbus_harness::backlog::Size;
use kingbus_harness::binaries;

use self::fanout::{PLAIN, TLS};
use self::results::Results;

/// Measures kingbus on this machine.
#[derive(Debug, Parser)]
struct Arguments {
    /// Uses a small backlog and one run, as a smoke test.
    #[arg(long)]
    quick: bool,
    /// Writes one line of JSON per figure.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Appends the figures to this file, as Markdown tables.
    #[arg(long, value_name = "FILE")]
    lap: Option<PathBuf>,
    /// The heading of those tables.
    #[arg(long, value_name = "TEXT", default_value = "Results")]
    title: String,
    /// Only this part: limits, small, large, fanout (or of it fanout-small, fanout-large, fanout-position,
    /// fanout-mariadb), fanout-tls (or
    /// fanout-tls-small, fanout-tls-large), compressed (or compressed-small, compressed-large), latency,
    /// turn-latency-tls, watched, commits, huge, tib, changes, archive (or archive-transfer, archive-cost,
    /// archive-restore), scrub (or scrub-writes, scrub-small, scrub-large), failover, crashes, succession,
    /// cdc (or cdc-snapshot, cdc-tables, cdc-sink, cdc-repair, cdc-undo, cdc-apply, cdc-history,
    /// cdc-schema),
    /// application (or application-local, application-distant),
    /// switchover, backup (or backup-few, backup-many), compare,
    /// growth (or growth-files, growth-tables, growth-mariadb, growth-rows),
    /// streams (or streams-many, streams-backlogs, streams-threads),
    /// simulator or hour, which runs only when it is named;
    /// with --against turn, or of it turn-latency, turn-idle, turn-drain, turn-fanout (each -small or
    /// -large), and for programs that encrypt turn-fanout-tls (also -small or -large).
    #[arg(long, value_name = "PART")]
    only: Vec<String>,
    /// How long `hour` takes; with --quick one minute.
    #[arg(long, value_name = "N")]
    minutes: Option<u64>,
    /// The number of pairs with --against, and the most for the scrub; with --quick one.
    #[arg(long, value_name = "N", default_value_t = 12)]
    rounds: usize,
    /// Compares only this figure: of readers, such as 64 or spread_16, or of latency, such as 2000 or
    /// 200_backlog.
    #[arg(long)]
    line: Option<String>,
    /// The size of backlogs; with --quick 32.
    #[arg(long, value_name = "MIB", default_value_t = 1024)]
    backlog: u64,
    /// Alternates between this binary and the one that was built. Can be repeated.
    #[arg(long, value_name = "PROGRAM")]
    against: Vec<PathBuf>,
    /// Keeps a CPU from idling, until it is killed.
    #[arg(long, hide = true)]
    stay_awake: bool,
    /// Runs one process of the minimal relay, until it is killed.
    #[arg(long, hide = true, num_args = 2.., value_name = "ARGUMENT")]
    plain: Vec<String>,
}

/// The benchmark parts, in execution order.
const PARTS: [&str; 58] = [
    "limits",
    "small",
    "large",
    "fanout-small",
    "fanout-large",
    "fanout-position",
    "fanout-mariadb",
    "fanout-tls-small",
    "fanout-tls-large",
    "compressed-small",
    "compressed-large",
    "latency",
    "turn-latency-tls",
    "watched",
    "commits",
    "application-local",
    "application-distant",
    "huge",
    "tib",
    "changes",
    "cdc-snapshot",
    "cdc-tables",
    "cdc-sink",
    "cdc-repair",
    "cdc-undo",
    "cdc-apply",
    "cdc-history",
    "cdc-schema",
    "archive-transfer",
    "archive-cost",
    "archive-restore",
    "backup-few",
    "backup-many",
    "growth-files",
    "growth-tables",
    "growth-mariadb",
    "growth-rows",
    "scrub-writes",
    "scrub-small",
    "scrub-large",
    "failover",
    "crashes",
    "succession",
    "switchover",
    "compare",
    "streams-many",
    "streams-backlogs",
    "streams-threads",
    "simulator",
    "hour",
    "turn-latency",
    "turn-idle",
    "turn-drain-small",
    "turn-drain-large",
    "turn-fanout-small",
    "turn-fanout-large",
    "turn-fanout-tls-small",
    "turn-fanout-tls-large",
];

/// Whether a value of `--only` selects this part. TLS parts must be selected explicitly, because
/// some of the binaries being compared do not support TLS.
fn names(only: &str, part: &str) -> bool {
    let rest = part.strip_prefix(only);
    let named = rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('-'));
    named && only.contains("tls") == part.contains("tls")
}

/// Whether this part compares binaries.
fn compares(part: &str) -> bool {
    part.starts_with("turn-") && part != "turn-latency-tls"
}

impl Arguments {
    fn wants(&self, part: &str) -> bool {
        if self.only.is_empty() {
            return match self.against.is_empty() {
                true => part != "hour" && !compares(part),
                false => names("turn", part),
            };
        }
        self.only.iter().any(|only| names(only, part))
    }

    /// Returns an error message if the arguments are invalid.
    fn wrong(&self) -> Option<String> {
        let known = |only: &String| PARTS.iter().any(|part| names(only, part));
        if let Some(wrong) = self.only.iter().find(|only| !known(only)) {
            return Some(format!(
                "there is no part {wrong}; there are: {}",
                PARTS.join(", ")
            ));
        }
        let turn = PARTS.iter().any(|part| compares(part) && self.wants(part));
        let alone = turn && self.against.is_empty();
        alone.then(|| "turn needs another program: --against PROGRAM".to_owned())
    }

    fn runs(&self) -> usize {
        if self.quick { 1 } else { 3 }
    }

    fn rounds(&self) -> usize {
        if self.quick { 1 } else { self.rounds }
    }

    fn minutes(&self) -> u64 {
        self.minutes.unwrap_or(if self.quick { 1 } else { 60 })
    }

    fn backlog_bytes(&self) -> u64 {
        (if self.quick { 32 } else { self.backlog }) << 20
    }
}

fn main() {
    let arguments = Arguments::parse();
    kingbus_harness::mysqld::REDO_LOG_MIB.store(512, std::sync::atomic::Ordering::Relaxed);
    kingbus_harness::wait::TIMEOUT_S.store(600, std::sync::atomic::Ordering::Relaxed);
    if arguments.stay_awake {
        awake::stay_awake();
    }
    if !arguments.plain.is_empty() {
        return latency_baseline::place(&arguments.plain);
    }
    if let Some(wrong) = arguments.wrong() {
        eprintln!("{wrong}");
        std::process::exit(2);
    }
    let (mut figures, mut failed) = (Results::default(), Vec::new());
    for part in PARTS.into_iter().filter(|part| arguments.wants(part)) {
        let started = Instant::now();
        // One failed part must not cost the results of the others.
        if catch_unwind(AssertUnwindSafe(|| run(part, &arguments, &mut figures))).is_err() {
            failed.push(part);
        }
        println!("{part} took {} s", started.elapsed().as_secs());
        if let Some(file) = &arguments.json {
            fs::write(file, figures.json()).unwrap_or_else(|e| panic!("{}: {e}", file.display()));
        }
    }
    if let Some(line) = arguments
        .line
        .as_ref()
        .filter(|line| !figures.has(&format!("_{line}_m")))
    {
        eprintln!("--line: these parts have no line {line}");
        std::process::exit(2);
    }
    figures.print();
    for other in &arguments.against {
        figures.print_pairs(
            &compare::label(&binaries::kingbus()),
            &compare::label(other),
        );
    }
    if let Some(file) = &arguments.lap {
        let mut chapters = OpenOptions::new();
        let opened = chapters.append(true).create(true).open(file);
        let written =
            opened.and_then(|mut f| f.write_all(figures.lap(&arguments.title).as_bytes()));
        written.unwrap_or_else(|e| panic!("{}: {e}", file.display()));
    }
    if !failed.is_empty() {
        eprintln!("these parts failed: {}", failed.join(", "));
        std::process::exit(1);
    }
}

fn run(part: &str, arguments: &Arguments, figures: &mut Results) {
    match part {
        "limits" => limits::limits(arguments, figures),
        "small" => ingest::drains(arguments, figures, Size::Small),
        "large" => ingest::drains(arguments, figures, Size::Large),
        "fanout-small" => fanout::fanout(arguments, figures, Size::Small),
        "fanout-large" => fanout::fanout(arguments, figures, Size::Large),
        "fanout-mariadb" => fanout::mariadb(arguments, figures),
        "fanout-position" => fanout::by_position(arguments, figures),
        "fanout-tls-small" => fanout::encrypted(arguments, figures, Size::Small),
        "fanout-tls-large" => fanout::encrypted(arguments, figures, Size::Large),
        "compressed-small" => compressed::compressed(arguments, figures, Size::Small),
        "compressed-large" => compressed::compressed(arguments, figures, Size::Large),
        "latency" => latency::latency(arguments, figures),
        "turn-latency-tls" => encryption::encryption(arguments, figures),
        "watched" => monitoring::watched(arguments, figures),
        "commits" => commits::commits(arguments, figures),
        "application-local" => application::local(arguments, figures),
        "application-distant" => application::distant(arguments, figures),
        "huge" => memory::memory(arguments, figures),
        "tib" => tib::tib(arguments, figures),
        "changes" => changes::changes(arguments, figures),
        "cdc-snapshot" => cdc::snapshot(arguments, figures),
        "cdc-tables" => cdc::small_tables(figures),
        "cdc-sink" => sink::run(arguments, figures),
        "cdc-repair" => repair::run(arguments, figures),
        "cdc-undo" => cdc::undo(arguments, figures),
        "cdc-apply" => cdc::apply(arguments, figures),
        "cdc-schema" => schema::read(arguments, figures),
        "cdc-history" => cdc::history(arguments, figures),
        "archive-transfer" => archive::transfer(arguments, figures),
        "archive-cost" => archive::cost(arguments, figures),
        "archive-restore" => archive::restore(arguments, figures),
        "backup-few" => backup::run(arguments, "few", figures),
        "backup-many" => backup::run(arguments, "many", figures),
        "growth-files" => growth::files::run(arguments, figures),
        "growth-tables" => growth::tables::tenants(arguments, figures),
        "growth-mariadb" => growth::tables::mariadb_tenants(arguments, figures),
        "growth-rows" => growth::tables::rows(arguments, figures),
        "scrub-writes" => scrub::writes(arguments, figures),
        "scrub-small" => scrub::reads(arguments, figures, Size::Small),
        "scrub-large" => scrub::reads(arguments, figures, Size::Large),
        "failover" => failover::failover(arguments, figures),
        "crashes" => crashes::run(arguments, figures),
        "succession" => source_changes::failover(arguments, figures),
        "switchover" => source_changes::switchover(arguments, figures),
        "compare" => row_comparison::run(arguments, figures),
        "streams-many" => streams::many(arguments, figures),
        "streams-backlogs" => streams::backlogs(arguments, figures),
        "streams-threads" => streams::threads(arguments, figures),
        "simulator" => simulator::simulator(arguments, figures),
        "hour" => soak::hour(arguments, figures),
        "turn-latency" => compare::latencies(arguments, figures),
        "turn-idle" => streams::idle(arguments, figures),
        "turn-drain-small" => compare::drains(arguments, figures, Size::Small),
        "turn-drain-large" => compare::drains(arguments, figures, Size::Large),
        "turn-fanout-small" => compare::fanouts(arguments, figures, Size::Small, PLAIN),
        "turn-fanout-large" => compare::fanouts(arguments, figures, Size::Large, PLAIN),
        "turn-fanout-tls-small" => compare::fanouts(arguments, figures, Size::Small, TLS),
        "turn-fanout-tls-large" => compare::fanouts(arguments, figures, Size::Large, TLS),
        other => unreachable!("{other} is not among the parts"),
    }
}
