//! Tells a sink's worker what its topics have, as `shell-tokio/cdc/src/sinks/kafka/watch.rs` does, and lets
//! them lose records.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use kingbus_schema::Name;
use kingbus_sink::worker::{Assignment, Input};
use kingbus_sink::{
    Batch, Config, Record, RecordCheck, TopicIdentity, TopicRole, TopicState, known_topics,
};

use super::{Sinks, WATCHES};
use crate::engine::Env;
use crate::engine::trace::Note;
use crate::models::destination::Destination;

/// The share of a leader's polls at which an idle sink checks a topic.
const CHECKS_PPM: u64 = 300_000;

#[derive(Default)]
pub(super) struct Watch {
    topics: BTreeMap<String, Arc<Name>>,
    /// The topics that this epoch has sent to.
    prepared: BTreeSet<String>,
    /// They precede the result of the current call.
    pub(super) reports: VecDeque<TopicState>,
    answers: VecDeque<RecordCheck>,
}

impl Sinks {
    pub(super) fn watch_known_topics(
        &mut self,
        node: usize,
        config: &Config,
        claimed: &Assignment,
    ) {
        let history = self
            .outside
            .as_ref()
            .expect("there is a sink")
            .tables
            .history();
        let known = known_topics(config, claimed, &history).into_iter();
        self.runner(node).watch.topics = known.map(|state| (state.name, state.table)).collect();
    }

    /// Checks each topic before the epoch's first record for it.
    pub(super) fn prepare_topics(&mut self, env: &Env<'_>, node: usize, batch: &Batch) {
        let destination = &self.outside.as_ref().expect("there is a sink").destination;
        let watch = &mut self.runners[node].as_mut().expect("it runs").watch;
        for (name, table) in topics_of(env, &batch.records) {
            if watch.prepared.insert(name.clone()) {
                watch
                    .reports
                    .push_back(state_of(destination, &name, &table));
                watch.topics.insert(name, table);
            }
        }
    }

    /// No call may be in progress.
    pub(super) fn check_a_topic(&mut self, env: &mut Env<'_>, node: usize) {
        let destination = &self.outside.as_ref().expect("there is a sink").destination;
        let topics = Vec::from_iter(&self.runners[node].as_ref().expect("it runs").watch.topics);
        if !topics.is_empty() && self.rng.chance(CHECKS_PPM) {
            let (name, table) = *self.rng.pick(&topics);
            let state = state_of(destination, name, table);
            self.report_topic(env, node, state);
        }
    }

    pub(super) fn report_topic(&mut self, env: &mut Env<'_>, node: usize, state: TopicState) {
        self.step(env, node, Input::Topic(state));
        while let Some(lost) = self.runner(node).watch.answers.pop_front() {
            self.step(env, node, Input::RecordsChecked(lost));
        }
    }

    pub(super) fn check_records(&mut self, env: &mut Env<'_>, node: usize, mut check: RecordCheck) {
        let destination = &self.outside.as_ref().expect("there is a sink").destination;
        check.records.retain(|_, expected| {
            let found = destination.record_at(&check.topic, expected.record.offset);
            found.is_some() && expected.is_lost(found)
        });
        env.probes
            .hit_if(!check.records.is_empty(), "refilled_topic_noticed");
        self.runner(node).watch.answers.push_back(check);
    }

    /// Applies a batch, and returns the offsets of its records.
    pub(super) fn consume(&mut self, env: &mut Env<'_>, batch: &Batch) -> Vec<TopicState> {
        let destination = &mut self.outside.as_mut().expect("there is a sink").destination;
        let topics = topics_of(env, &batch.records).into_iter();
        let mut states =
            Vec::from_iter(topics.map(|(name, table)| state_of(destination, &name, &table)));
        let swept = destination.apply(batch.records.clone());
        env.probes.hit_if(swept > 0, "copy_swept");
        for state in &mut states {
            let end = destination.end_of(&state.name);
            state.offsets.values_mut().for_each(|range| range.end = end);
            let last = destination.record_at(&state.name, end - 1);
            state.last_records.extend(last.map(|last| (0, last)));
        }
        states
    }

    pub(super) fn lose_tail(&mut self, env: &mut Env<'_>, batches: usize) {
        // Before cluster version 7, a new epoch does not know the offsets.
        let Some(outside) = self.outside.as_mut().filter(|_| self.stores_offsets) else {
            return;
        };
        let destination = &mut outside.destination;
        let lost = destination.lose_tail(batches);
        env.note(Note::Text(format!("Kafka loses {} records", lost.len())));
        env.probes
            .hit_if(!lost.is_empty(), "destination_lost_its_tail");
        self.kafka.lose_positions_after(destination.batch_count());
        self.once.lost_tail();
        for (name, table) in topics_of(env, &lost) {
            self.check.lost(&state_of(destination, &name, &table));
        }
    }

    /// Deletes a table's topic, and clears the table at the consumer.
    pub(super) fn start_over(&mut self, env: &mut Env<'_>, config: &Config, table: &Name) {
        let destination = &mut self.outside.as_mut().expect("there is a sink").destination;
        let topics = config.topics.as_ref().expect("a Kafka sink");
        let name = topics.of_table(&table.0, &table.1);
        env.note(Note::Text(format!("the operator deletes {name}")));
        env.probes.hit("sink_topic_deleted");
        destination.delete_topic(&name);
        self.check
            .lost(&state_of(destination, &name, &Arc::new(table.clone())));
    }
}

/// Describes a topic with its end. It has one partition.
pub(super) fn state_of(destination: &Destination, name: &str, table: &Arc<Name>) -> TopicState {
    let end = destination.end_of(name);
    let deletions = destination.deletions.get(name).copied().unwrap_or(0);
    TopicState {
        name: name.to_owned(),
        table: table.clone(),
        identity: Some(TopicIdentity {
            id: 1 + u128::from(deletions),
            partitions: 1,
        }),
        offsets: [(0, end..end)].into(),
        last_records: BTreeMap::new(),
    }
}

fn topics_of(env: &Env<'_>, records: &[Record]) -> BTreeMap<String, Arc<Name>> {
    if WATCHES.get(env.settings) == 0 {
        return BTreeMap::new();
    }
    let of_tables = records
        .iter()
        .filter(|record| record.topic_role() == TopicRole::Table);
    of_tables
        .map(|record| (record.route.topic.clone(), record.route.table.clone()))
        .collect()
}
