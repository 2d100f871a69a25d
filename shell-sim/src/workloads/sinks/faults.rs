//! Defines and generates the faults of a sink's destination and query server.

use kingbus_sink::{Batch, Failure, LEASE_MS, Outcome};

use super::{ADVICE_PPM, CHANGES_PPM, COMPARES, IRREGULAR_PPM, SINK, TIMEOUT_MS, WATCHES};
use crate::models::query_server::QueryServer;
use crate::rng::Rng;
use crate::schedule::generate::profiles::leader_change;
use crate::schedule::{Fault, Hardware, Schedule, Target, What, syntax};

const SCHEDULES_PPM: u64 = 150_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SinkFault {
    /// The destination needs this many milliseconds for each record.
    Slow(u64),
    /// It fails one record of each batch, and applies the others.
    Refuses,
    /// It applies batches, but its replies are lost.
    LosesReplies,
    /// It rejects the rows with this key.
    Rejects(u64),
    /// Kafka aborts each transaction before it commits.
    TransactionTimeout,
    /// Kafka loses this many of the latest batches.
    LosesTail(u64),
    QueryLag(u64),
    QueryDown,
    QueryDenied,
}

syntax! {
    SinkFault, "fault";
    "destination-slow" [ms] => Slow(ms),
    "destination-refuses" [] => Refuses,
    "destination-loses-replies" [] => LosesReplies,
    "destination-rejects" [key] => Rejects(key),
    "kafka-transactions-time-out" [] => TransactionTimeout,
    "kafka-loses-tail" [batches] => LosesTail(batches),
    "query-server-lag" [ms] => QueryLag(ms),
    "query-server-down" [] => QueryDown,
    "query-server-denies" [] => QueryDenied,
}

/// The faults that are active.
#[derive(Default)]
pub(super) struct Outages(Vec<SinkFault>);

impl Outages {
    pub(super) fn begin(&mut self, fault: SinkFault) {
        self.0.push(fault);
    }

    pub(super) fn end(&mut self, fault: SinkFault) {
        self.0.retain(|active| *active != fault);
    }

    pub(super) fn impair(&self, server: &mut QueryServer, rng: &mut Rng) {
        server.is_down = self.0.contains(&SinkFault::QueryDown);
        server.denies_access = self.0.contains(&SinkFault::QueryDenied);
        // Its state can then change between any two calls.
        server.lag_us = rng.below(200_000);
        for fault in &self.0 {
            if let SinkFault::QueryLag(ms) = fault {
                server.lag_us += ms * 1_000;
            }
        }
    }

    pub(super) fn loses_replies(&self) -> bool {
        self.0.contains(&SinkFault::LosesReplies)
    }

    pub(super) fn times_out_transactions(&self) -> bool {
        self.0.contains(&SinkFault::TransactionTimeout)
    }

    /// Returns how long a request without records takes. It can outlast a takeover.
    pub(super) fn request_us(&self, rng: &mut Rng) -> u64 {
        let is_slow = self
            .0
            .iter()
            .any(|fault| matches!(fault, SinkFault::Slow(_)));
        let us_max = if is_slow && rng.chance(300_000) {
            6_000_000
        } else {
            5_000
        };
        rng.range(1, us_max)
    }

    /// Returns the index of the first record that is rejected.
    pub(super) fn rejected(&self, batch: &Batch) -> Option<usize> {
        batch.records.iter().position(|record| {
            self.0
                .iter()
                .any(|fault| matches!(fault, SinkFault::Rejects(id) if record.key == key(*id)))
        })
    }

    /// Removes the records that the destination does not apply. Returns how long it takes, and the outcome.
    pub(super) fn judge(&self, batch: &mut Batch, rng: &mut Rng) -> (u64, Outcome) {
        let records = &mut batch.records;
        let mut us = rng.range(1, 5_000);
        for fault in &self.0 {
            match fault {
                SinkFault::Slow(ms) => us += ms * 1_000 * records.len() as u64,
                SinkFault::LosesReplies => return (us, Err((0, Failure::transient("no reply")))),
                SinkFault::Refuses if records.is_empty() => {}
                SinkFault::Refuses => {
                    let failed = rng.below(records.len() as u64) as usize;
                    records.remove(failed);
                    return (us, Err((failed, Failure::transient("refused"))));
                }
                SinkFault::Rejects(id) => {
                    if records.iter().any(|record| record.key == key(*id)) {
                        records.clear();
                        return (us, Err((0, Failure::Rejected("a bad row".to_owned()))));
                    }
                }
                SinkFault::TransactionTimeout
                | SinkFault::LosesTail(_)
                | SinkFault::QueryLag(_)
                | SinkFault::QueryDown
                | SinkFault::QueryDenied => {}
            }
        }
        (us, Ok(()))
    }
}

fn key(id: u64) -> String {
    format!(r#"{{"id":{id}}}"#)
}

pub(super) fn extend(schedule: &mut Schedule, rng: &mut Rng) {
    let settings = &mut schedule.settings;
    if settings.steady > 0 || !rng.chance(SCHEDULES_PPM) {
        return;
    }
    SINK.set(settings, rng.range(1, 2));
    IRREGULAR_PPM.set(settings, *rng.pick(&[5_000, 20_000, 50_000, 200_000]));
    CHANGES_PPM.set(settings, *rng.pick(&[0, 50_000, 200_000]));
    for _ in 0..rng.below(7) {
        let all = [
            SinkFault::Slow(rng.range(1, 200)),
            SinkFault::Refuses,
            SinkFault::LosesReplies,
            SinkFault::Rejects(rng.below(20)),
            SinkFault::QueryLag(rng.range(100, 2_000)),
            SinkFault::QueryDown,
            SinkFault::QueryDenied,
        ];
        let what = What::of_workload(*rng.pick(&all));
        schedule.faults.push(Fault::new(
            rng.below(settings.faults_ms),
            rng.range(100, 4_000),
            what,
        ));
    }
    if SINK.get(settings) == 2 {
        SINK.set(settings, *rng.pick(&[2, 3, 4, 4, 4]));
    }
    if SINK.get(settings) == 2 && rng.chance(500_000) {
        let jump = Hardware::ClockJump {
            target: Target::Involved,
            by_ms: 4_000,
        };
        let fault = Fault::new(rng.below(settings.faults_ms), 0, What::Hardware(jump));
        schedule.faults.push(fault.when("sink_batch_sent"));
    }
    if SINK.get(settings) > 2 && rng.chance(300_000) {
        let what = What::of_workload(SinkFault::TransactionTimeout);
        schedule.faults.push(Fault::new(
            rng.below(settings.faults_ms),
            rng.range(100, 2_000),
            what,
        ));
    }
    if rng.chance(500_000) {
        TIMEOUT_MS.set(settings, 2 * LEASE_MS);
    }
    if SINK.get(settings) > 2 && rng.chance(800_000) {
        leave_commit_in_doubt(schedule, rng);
    }
    if SINK.get(&schedule.settings) > 1 && rng.chance(600_000) {
        COMPARES.set(&mut schedule.settings, 1);
    }
    if SINK.get(&schedule.settings) > 1 && rng.chance(700_000) {
        WATCHES.set(&mut schedule.settings, 1);
        let what = What::of_workload(SinkFault::LosesTail(*rng.pick(&[1, 3, 20])));
        let at_ms = rng.below(schedule.settings.faults_ms);
        schedule.faults.push(Fault::new(at_ms, 0, what));
    }
    ADVICE_PPM.set(&mut schedule.settings, *rng.pick(&[0, 100_000]));
}

/// Loses the reply to the next commit. Half of the time, another leader has to find out its result.
fn leave_commit_in_doubt(schedule: &mut Schedule, rng: &mut Rng) {
    let faults_ms = schedule.settings.faults_ms;
    let at_ms = rng.below(faults_ms / 2);
    schedule.faults.push(Fault {
        until: Some("sink_commit_in_doubt"),
        ..Fault::new(at_ms, faults_ms, What::of_workload(SinkFault::LosesReplies))
    });
    if schedule.settings.near == 0 && rng.chance(500_000) {
        schedule
            .faults
            .push(leader_change(rng, at_ms).when("sink_commit_in_doubt"));
    }
}
