//! Orders the pending events by time, and by scheduling order within the same microsecond.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use kingbus_base::types::StreamId;

use super::env::Env;
use super::machine::Channel;
use crate::oracles::Verdict;

/// What an event does.
pub(super) type Task = Box<dyn FnOnce(&mut Env<'_>) -> Verdict>;

pub(super) struct Event {
    pub at_us: u64,
    sequence: u64,
    pub stream: StreamId,
    /// The machine and the channel that can hold it up.
    pub route: Option<(usize, Channel)>,
    pub task: Task,
}

/// The events that have not happened yet.
#[derive(Default)]
pub(super) struct Queue {
    heap: BinaryHeap<Event>,
    sequence: u64,
}

impl Queue {
    pub(crate) fn push(
        &mut self,
        at_us: u64,
        stream: StreamId,
        route: Option<(usize, Channel)>,
        task: Task,
    ) {
        self.sequence += 1;
        self.heap.push(Event {
            at_us,
            sequence: self.sequence,
            stream,
            route,
            task,
        });
    }

    /// Takes back events that were held up. They keep their times, so nothing overtakes them.
    pub(crate) fn restore(&mut self, events: &mut Vec<Event>) {
        self.heap.extend(events.drain(..));
    }

    pub(crate) fn next_us(&self) -> u64 {
        self.heap.peek().map_or(0, |event| event.at_us)
    }

    pub(crate) fn pop(&mut self) -> Option<Event> {
        self.heap.pop()
    }
}

/// The earliest event is the greatest.
impl Ord for Event {
    fn cmp(&self, other: &Event) -> Ordering {
        (other.at_us, other.sequence).cmp(&(self.at_us, self.sequence))
    }
}

impl PartialOrd for Event {
    fn partial_cmp(&self, other: &Event) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Event {
    fn eq(&self, other: &Event) -> bool {
        self.sequence == other.sequence
    }
}

impl Eq for Event {}
