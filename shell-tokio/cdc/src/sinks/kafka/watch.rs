//! Asks now and then for the ID and the partitions of each table's topic that the sink has written to.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use kingbus_sink::{Record, TopicRole, TopicState};
use tokio::sync::mpsc;

use super::client::Producer;
use super::topics::Topic;

const INTERVAL: Duration = Duration::from_secs(5);
/// With many topics, this stretches the interval.
const PAUSE: Duration = Duration::from_millis(100);
const TOPICS_MAX: usize = 10_000;

pub(super) struct Watch {
    reports: mpsc::Sender<TopicState>,
    /// As they were last reported.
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
        if is_of_table && !self.topics.contains_key(name) && self.topics.len() < TOPICS_MAX {
            let state = TopicState {
                name: name.clone(),
                table: record.route.table.clone(),
                identity: None,
            };
            self.topics.insert(name.clone(), state);
            self.due
                .push_back((Instant::now() + INTERVAL, name.clone()));
        }
        self.check(producer, name);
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
        let state = TopicState {
            identity,
            ..known.clone()
        };
        let has_changed = state != *known;
        if has_changed && self.reports.try_send(state.clone()).is_ok() {
            *known = state;
        }
        has_changed
    }
}
