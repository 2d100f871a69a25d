//! Runs a sink with its snapshots against models of the tables, the query server and the destination.

mod advice;
mod faults;
mod feed;
mod operator;
mod runner;
mod topics;
mod transactions;
mod watch;

use kingbus_api::status::Status;
use kingbus_log::state::catalog::Command;
use kingbus_log::state::cdc::{CdcChange, SinkChange};
use kingbus_log::state::delivery::DeliveryChange;
use kingbus_node::io::{AdminEffect, Effect};
use kingbus_sink::Config;
use kingbus_sink::worker::Assignment;

use self::faults::{Outages, SinkFault};
use self::operator::Operator;
use self::runner::Runner;
use self::transactions::Kafka;
use super::Registration;
use crate::engine::probe::Rate;
use crate::engine::trace::Note;
use crate::engine::{AppliedEntry, Env, PerNode, Workload};
use crate::models::destination::Destination;
use crate::models::query_server::QueryServer;
use crate::models::tables::Tables;
use crate::oracles::{CopyCheck, MarkCheck, OnceCheck, Verdict, Violation};
use crate::rng::Rng;
use crate::schedule::{Fault, FaultSyntax, Setting};

/// 1 for a webhook, 2 for Kafka without fencing, 3 with it, 4 for exactly-once delivery.
const SINK: Setting = Setting {
    name: "sink",
    default: 0,
    max: 4,
};
/// The share of transactions that change rows without complete row events.
const IRREGULAR_PPM: Setting = Setting {
    name: "sink_irregular_ppm",
    default: 20_000,
    max: 1_000_000,
};
/// The share of a leader's polls after which the operator changes the sink.
const CHANGES_PPM: Setting = Setting {
    name: "sink_changes_ppm",
    default: 0,
    max: 1_000_000,
};
/// A request that would take longer times out, although it is still applied. Seeds draw it from both sides
/// of the lease, because the shell's default is longer than that.
const TIMEOUT_MS: Setting = Setting {
    name: "sink_timeout_ms",
    default: 1_500,
    max: 30_000,
};
/// Whether a Kafka sink starts without markers, and repairs tables by reading their topics back.
const COMPARES: Setting = Setting {
    name: "sink_compares",
    default: 0,
    max: 1,
};
/// Whether a Kafka sink is told the offsets of its topics. Only then can they lose records.
const WATCHES: Setting = Setting {
    name: "sink_watches",
    default: 0,
    max: 1,
};
/// The share of a leader's polls after which the operator follows a piece of advice about stale tables.
const ADVICE_PPM: Setting = Setting {
    name: "sink_advice_ppm",
    default: 0,
    max: 1_000_000,
};
const NAME: &str = "copy";

pub(crate) const WORKLOAD: Registration = Registration {
    settings: &[
        SINK,
        IRREGULAR_PPM,
        CHANGES_PPM,
        TIMEOUT_MS,
        COMPARES,
        WATCHES,
        ADVICE_PPM,
    ],
    faults: Some(FaultSyntax::of::<SinkFault>().enabled_by(SINK.name)),
    probes: &[
        ("copy_compared", Rate::Expected),
        ("copy_swept", Rate::Expected),
        ("destination_lost_its_tail", Rate::Expected),
        ("equal_row_not_sent", Rate::Expected),
        ("leftover_deleted", Rate::Expected),
        ("refilled_topic_noticed", Rate::Rare),
        ("sink_advice_followed", Rate::Expected),
        ("sink_batch_sent", Rate::Expected),
        ("sink_commit_in_doubt", Rate::Expected),
        ("sink_record_skipped", Rate::Expected),
        ("sink_request_fenced", Rate::Expected),
        ("sink_request_overtaken", Rate::Rare),
        ("sink_resumed_inside_a_table", Rate::Expected),
        ("sink_resumed_inside_a_transaction", Rate::Expected),
        ("sink_rewound", Rate::Expected),
        ("sink_snapshot_suspended", Rate::Expected),
        ("sink_topic_deleted", Rate::Rare),
        ("table_became_stale", Rate::Expected),
        ("table_read_again", Rate::Expected),
    ],
    extend: Some(faults::extend),
    ..Registration::new(|env| {
        if SINK.get(env.settings) > 0 {
            env.add_workload(Sinks {
                outside: None,
                outages: Outages::default(),
                runners: PerNode::default(),
                operator: Operator::new(env.seed),
                check: CopyCheck::default(),
                marks: MarkCheck::default(),
                once: OnceCheck::default(),
                kafka: Kafka::default(),
                stores_offsets: WATCHES.get(env.settings) > 0,
                rng: Rng::new(env.seed, "sink", 0),
            });
        }
    })
};

struct Sinks {
    /// `None` until the stream has a transaction.
    outside: Option<Outside>,
    outages: Outages,
    runners: PerNode<Option<Runner>>,
    operator: Operator,
    check: CopyCheck,
    marks: MarkCheck,
    once: OnceCheck,
    kafka: Kafka,
    /// Whether all of the sink's epochs have stored the ends of its topics.
    stores_offsets: bool,
    rng: Rng,
}

struct Outside {
    tables: Tables,
    query_server: QueryServer,
    destination: Destination,
}

impl Workload for Sinks {
    fn strike(&mut self, env: &mut Env<'_>, fault: &Fault) -> Verdict {
        if let Some(outage) = fault.what.downcast::<SinkFault>() {
            if let SinkFault::LosesTail(batches) = outage {
                self.lose_tail(env, batches as usize);
                return Ok(());
            }
            self.outages.begin(outage);
            env.when_over(fault, move |this: &mut Self, _| {
                this.outages.end(outage);
                Ok(())
            });
        }
        Ok(())
    }

    fn on_status(&mut self, env: &mut Env<'_>, node: usize, status: &Status) -> Verdict {
        if let Some(runner) = &self.runners[node] {
            runner.order.verdict()?;
        }
        let has_transactions = status.scn.number() > env.oracles.history.purged().count();
        if let Some(outside) = self.outside.as_mut().filter(|_| has_transactions) {
            outside
                .query_server
                .receive(env.now_us, status.scn, &status.executed);
            self.operator
                .act(env, node, status, &outside.tables.history());
            self.stores_offsets &= status.cluster_version >= 7 || stored(env).is_none();
            self.follow_advice(env, node, status);
            self.supervise(env, node, status);
        }
        Ok(())
    }

    fn on_stop(&mut self, _: &mut Env<'_>, node: usize) {
        self.runners[node] = None;
    }

    fn on_effect(&mut self, env: &mut Env<'_>, node: usize, effect: &Effect) -> Verdict {
        if let Effect::Admin(AdminEffect::Catalog { catalog, .. }) = effect {
            env.oracles
                .commands
                .check_sinks(catalog, env.oracles.state.next(node))?;
        }
        if let Effect::Replica(effect) = effect {
            self.serve(env, node, effect);
        }
        Ok(())
    }

    fn on_applied(&mut self, env: &mut Env<'_>, entry: &AppliedEntry<'_>) -> Verdict {
        if !entry.is_first || env.oracles.history.transactions().is_empty() {
            return Ok(());
        }
        let outside = self.outside.get_or_insert_with(|| Outside {
            tables: Tables::new(env.oracles.history.purged().count(), self.rng.fork()),
            query_server: QueryServer::default(),
            destination: Destination::default(),
        });
        let irregular_ppm = if env.timeline.is_healed() {
            0
        } else {
            IRREGULAR_PPM.get(env.settings)
        };
        outside.tables.extend_to(last_number(env), irregular_ppm);
        let Some(Command::Cdc { change, .. }) = &entry.command else {
            return Ok(());
        };
        let (stored, config) = stored(env).expect("the sink is never removed");
        if let CdcChange::UpdateSink(_, update) = &**change
            && env.oracles.commands.sinks().cdc.rejection.is_none()
        {
            let is_void = matches!(update.change, Some(SinkChange::Release { .. }))
                && stored.sink.epoch != entry.row.index;
            if !is_void {
                self.check.updated(update, last_number(env));
                self.marks.updated(
                    update,
                    &config.settings,
                    &outside.tables,
                    &outside.destination,
                )?;
            }
            env.probes.hit_if(
                matches!(update.change, Some(SinkChange::Rewind { .. })),
                "sink_rewound",
            );
            update
                .delivery
                .iter()
                .filter_map(probe)
                .for_each(|name| env.probes.hit(name));
        }
        env.note(Note::Text(format!("sink: {}", describe(&stored))));
        self.marks.applied(change, &stored, &config.settings)?;
        self.once.applied(&stored, &config, entry.row.index);
        // The operator would reset the sink, which excuses duplicates.
        if let Some(failure) = stored
            .sink
            .failure
            .as_ref()
            .filter(|text| text.contains("position topic") && !self.once.has_lost_tail())
        {
            return Err(Violation::new("each_change_commits_once", failure.clone()));
        }
        let compared = self
            .check
            .check(&stored, &config, &outside.tables, &outside.destination)?;
        env.probes.hit_if(compared > 0, "copy_compared");
        Ok(())
    }

    /// In the end, the sink has caught up and all its tables are live.
    fn pending(&mut self, env: &mut Env<'_>) -> Option<String> {
        let (stored, config) = stored(env)?;
        let last = last_number(env);
        let Assignment {
            position, delivery, ..
        } = &*stored;
        let is_settled = position.scn.number() == last
            && stored.jobs().next().is_none()
            && delivery.stale.marks().next().is_none()
            && delivery.snapshot_error.is_none();
        if !is_settled {
            return Some(format!(
                "the sink has not settled at {last}: {}",
                describe(&stored)
            ));
        }
        let outside = self.outside.as_ref()?;
        self.check
            .unnoticed_loss(&stored, &config, &outside.tables, &outside.destination)
    }
}

fn describe(stored: &Assignment) -> String {
    let Assignment {
        sink,
        position,
        delivery,
        ..
    } = stored;
    let jobs = Vec::from_iter(stored.jobs().map(|job| &job.tables));
    let stale = Vec::from_iter(
        delivery
            .stale
            .marks()
            .map(|(tables, mark)| format!("{tables} {}", mark.reason)),
    );
    let progress = position.progress.clone().unwrap_or_default();
    format!(
        "epoch {}, at {}+{}, jobs {jobs:?} ({progress}), stale {stale:?}",
        sink.epoch,
        position.scn.number(),
        position.lines
    )
}

fn probe(change: &DeliveryChange) -> Option<&'static str> {
    match change {
        DeliveryChange::Stale { .. } => Some("table_became_stale"),
        DeliveryChange::Skip(_) => Some("sink_record_skipped"),
        DeliveryChange::SetSnapshotError(Some(_)) => Some("sink_snapshot_suspended"),
        _ => None,
    }
}

fn last_number(env: &Env<'_>) -> u64 {
    let history = &env.oracles.history;
    history.purged().count() + history.transactions().len() as u64
}

/// Returns the sink as of the last entry that any node has applied.
fn stored(env: &Env<'_>) -> Option<(Box<Assignment>, Config)> {
    let stored = Assignment::of(env.oracles.commands.sinks(), NAME)?;
    let config = config_of(&stored);
    Some((stored, config))
}

/// The simulation does not encrypt settings.
fn config_of(stored: &Assignment) -> Config {
    let settings = serde_json::from_slice(&stored.sink.definition.settings.0).expect("JSON");
    Config::new(NAME, settings).expect("valid settings")
}
