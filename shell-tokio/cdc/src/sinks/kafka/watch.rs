//! Asks now and then for the ID, the partitions and their ends of each table's topic that the sink has
//! written to, and reports the offsets of new records.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kingbus_sink::{Record, TopicRole, TopicState, WATCHED_TOPICS_MAX};
use tokio::sync::mpsc;

use super::client::{Producer, REQUEST_TIMEOUT};
use super::topics::Topic;

const INTERVAL: Duration = Duration::from_secs(5);
/// With many topics, this stretches the interval.
const PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Watch {
    reports: mpsc::Sender<TopicState>,
    /// As they were last reported, without their offsets.
    topics: HashMap<String, TopicState>,
    /// The names, in the order of their next checks.
    due: VecDeque<(Instant, String)>,
    checked: Instant,
}

impl Watch {
    pub(super) fn new(reports: mpsc::Sender<TopicState>) -> Watch {
        Watch {
            reports,
            topics: HashMap::new(),
            due: VecDeque::new(),
            checked: Instant::now(),
        }
    }

    /// Checks a record's topic, which has just been prepared, and keeps checking it.
    pub(super) fn add(&mut self, producer: &Producer, record: &Record) {
        let name = &record.route.topic;
        let is_of_table = matches!(
            record.topic_role(),
            TopicRole::Table | TopicRole::KeylessTable
        );
        if is_of_table {
            let state = TopicState {
                name: name.clone(),
                table: record.route.table.clone(),
                identity: None,
                offsets: BTreeMap::new(),
            };
            self.include(state);
        }
        self.check(producer, name);
    }

    pub(super) fn include(&mut self, state: TopicState) {
        if !self.topics.contains_key(&state.name) && self.topics.len() < WATCHED_TOPICS_MAX {
            self.due
                .push_back((Instant::now() + INTERVAL, state.name.clone()));
            self.topics.insert(state.name.clone(), state);
        }
    }

    /// Reports where these records have been written, even if their transaction fails.
    pub(super) fn report_offsets(&self, producer: &Producer, records: &[Record]) {
        let mut topics = BTreeMap::<&str, BTreeMap<i32, Range<u64>>>::new();
        let mut acknowledged = producer.take_acknowledged();
        acknowledged.retain(|(index, ..)| *index < records.len());
        let is_run = |one: &(usize, i32, u64), next: &(usize, i32, u64)| {
            (next.1, next.2) == (one.1, one.2 + 1)
                && Arc::ptr_eq(&records[one.0].route, &records[next.0].route)
        };
        for run in acknowledged.chunk_by(is_run) {
            let (index, partition, start) = run[0];
            let end = start + run.len() as u64;
            let partitions = topics.entry(&records[index].route.topic).or_default();
            let range = partitions.entry(partition).or_insert(start..end);
            *range = range.start.min(start)..end;
        }
        for (name, offsets) in topics {
            if let Some(known) = self.topics.get(name).filter(|one| one.identity.is_some()) {
                // It fails only if the sink is closing.
                let _ = self.reports.blocking_send(TopicState {
                    offsets,
                    ..known.clone()
                });
            }
        }
    }

    pub(super) fn partitions(&self, name: &str) -> Option<u32> {
        Some(self.topics.get(name)?.identity?.partitions)
    }

    /// Checks the next topic, if that is due. Returns its name if it has changed.
    pub(super) fn check_next(&mut self, producer: &Producer) -> Option<String> {
        let now = Instant::now();
        let (_, name) = self
            .due
            .pop_front_if(|(due, _)| *due <= now && self.checked + PAUSE <= now)?;
        let has_changed = self.check(producer, &name);
        self.checked = Instant::now();
        self.due.push_back((self.checked + INTERVAL, name.clone()));
        has_changed.then_some(name)
    }

    /// Returns whether the topic has changed. After an error, the next check decides.
    fn check(&mut self, producer: &Producer, name: &str) -> bool {
        let Some(known) = self.topics.get_mut(name) else {
            return false;
        };
        let role = TopicRole::Table;
        let Ok(identity) = (Topic {
            producer,
            name,
            role,
        })
        .identity() else {
            return false;
        };
        let has_changed = std::mem::replace(&mut known.identity, identity) != identity;
        let ends = identity.and_then(|topic| {
            let admin = producer.native();
            admin
                .end_offsets(name, topic.partitions, REQUEST_TIMEOUT)
                .ok()
        });
        let offsets = ends
            .into_iter()
            .flatten()
            .map(|(partition, end)| (partition, end..end));
        // It fails only if the sink is closing.
        let _ = self.reports.blocking_send(TopicState {
            offsets: offsets.collect(),
            ..known.clone()
        });
        has_changed
    }
}
