//! Asks now and then for the ID, the partitions and their ends of each table's topic that the sink has
//! written to, and reports the offsets of new records.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kingbus_sink::worker::Input;
use kingbus_sink::{Record, TopicRole, TopicState, UnnamedTopics, WATCHED_TOPICS_MAX, last_record};
use rdkafka::metadata::MetadataTopic;
use tokio::sync::mpsc;

use super::client::{Producer, REQUEST_TIMEOUT};
use super::topics::Topic;

const INTERVAL: Duration = Duration::from_secs(5);
/// With many topics, this stretches the interval.
const PAUSE: Duration = Duration::from_millis(100);
/// How long a call goes on checking topics that an epoch has not checked yet, or any if the sink is idle.
const SLICE: Duration = Duration::from_millis(250);

pub(super) struct Watch {
    reports: mpsc::Sender<Input>,
    /// As they were last reported, without their offsets.
    topics: HashMap<String, TopicState>,
    /// The names, in the order of their next checks.
    due: VecDeque<(Instant, String)>,
    /// Those of earlier epochs that this one has yet to check.
    unchecked: Vec<String>,
    checked: Instant,
    /// Until their names have been looked up.
    pub(super) unnamed: Option<UnnamedTopics>,
    next_listing: Instant,
}

impl Watch {
    pub(super) fn new(reports: mpsc::Sender<Input>) -> Watch {
        Watch {
            reports,
            topics: HashMap::new(),
            due: VecDeque::new(),
            unchecked: Vec::new(),
            checked: Instant::now(),
            unnamed: None,
            next_listing: Instant::now(),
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
                ..TopicState::default()
            };
            self.include(state);
        }
        self.check(producer, name);
    }

    /// Adds a topic of an earlier epoch.
    pub(super) fn inherit(&mut self, state: TopicState) {
        self.unchecked.push(state.name.clone());
        self.include(state);
    }

    fn include(&mut self, state: TopicState) {
        if let Some(known) = self.topics.get_mut(&state.name) {
            if known.table.1.is_empty() {
                known.table = state.table;
            }
        } else if self.topics.len() < WATCHED_TOPICS_MAX {
            self.due
                .push_back((Instant::now() + INTERVAL, state.name.clone()));
            self.topics.insert(state.name.clone(), state);
        }
    }

    /// Reports where these records have been written, even if their transaction fails.
    pub(super) fn report_offsets(
        &self,
        producer: &Producer,
        records: &[Record],
    ) -> Vec<TopicState> {
        let mut topics = BTreeMap::<&str, BTreeMap<i32, (Range<u64>, &Record)>>::new();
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
            let last = &records[run[run.len() - 1].0];
            let known = partitions.entry(partition).or_insert((start..end, last));
            *known = (known.0.start.min(start)..end, last);
        }
        let mut states = Vec::new();
        for (name, partitions) in topics {
            let Some(known) = self.topics.get(name).filter(|one| one.identity.is_some()) else {
                continue;
            };
            let mut state = known.clone();
            for (partition, (range, last)) in partitions {
                let last = last_record(range.end - 1, last.id.as_bytes(), &last.value);
                state.last_records.insert(partition, last);
                state.offsets.insert(partition, range);
            }
            // It fails only if the sink is closing.
            let _ = self.reports.blocking_send(Input::Topic(state.clone()));
            states.push(state);
        }
        states
    }

    pub(super) fn partitions(&self, name: &str) -> Option<u32> {
        Some(self.topics.get(name)?.identity?.partitions)
    }

    /// Checks the next topics that are due. Returns those that have changed.
    pub(super) fn check_due(&mut self, producer: &Producer, is_idle: bool) -> Vec<String> {
        let now = Instant::now();
        if self.unnamed.is_some() && self.next_listing <= now {
            self.find_unnamed_topics(producer);
        }
        let mut changed = Vec::new();
        while now.elapsed() < SLICE
            && let Some(name) = self.next_due(now, is_idle)
        {
            if self.check(producer, &name) {
                changed.push(name);
            }
            self.checked = Instant::now();
        }
        changed
    }

    fn next_due(&mut self, now: Instant, is_idle: bool) -> Option<String> {
        if let Some(name) = self.unchecked.pop() {
            return Some(name);
        }
        let may_check = is_idle || self.checked + PAUSE <= now;
        let (_, name) = self.due.pop_front_if(|(due, _)| *due <= now && may_check)?;
        self.due.push_back((now + INTERVAL, name.clone()));
        Some(name)
    }

    /// After an error, it is tried again.
    fn find_unnamed_topics(&mut self, producer: &Producer) {
        let listed = producer.all_metadata();
        self.next_listing = Instant::now() + INTERVAL;
        let Some((metadata, unnamed)) = listed
            .ok()
            .and_then(|all| Some((all, self.unnamed.take()?)))
        else {
            return;
        };
        let [found, gone] = unnamed.find(metadata.topics().iter().map(MetadataTopic::name));
        found.into_iter().for_each(|state| self.inherit(state));
        for state in gone {
            // It fails only if the sink is closing.
            let _ = self.reports.blocking_send(Input::Topic(state));
        }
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
        let _ = self.reports.blocking_send(Input::Topic(TopicState {
            offsets: offsets.collect(),
            ..known.clone()
        }));
        has_changed
    }
}
