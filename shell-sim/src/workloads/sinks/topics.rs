//! Runs a sink's comparisons against the records that the destination has applied, as
//! `shell-tokio/cdc/src/sinks/read_back.rs` does. Batches pass the filter between any two pages.

use std::collections::VecDeque;

use kingbus_binlog::scn::Scn;
use kingbus_sink::comparison::{
    Comparison, Filtered, HiddenColumns, JsonCodec, ReadError, Request, Stamp, Swept, TopicRecord,
};
use kingbus_sink::worker::Input;
use kingbus_sink::{Batch, TopicState};

use super::Sinks;
use super::runner::later;
use super::watch::state_of;
use crate::engine::{Channel, Env};

/// Small enough for a load or a sweep in several parts.
const PAGE_RECORDS: usize = 8;

pub(super) struct ReadBack {
    /// Distinguishes it from the runner's earlier ones.
    number: u64,
    request: Request,
    comparison: Comparison,
    /// The topic when the load reached it.
    records: Option<Vec<TopicRecord>>,
    /// The records that the load or the sweep has not passed.
    unread: VecDeque<TopicRecord>,
}

impl ReadBack {
    fn next_page(&mut self) -> Vec<TopicRecord> {
        Vec::from_iter(self.unread.drain(..PAGE_RECORDS.min(self.unread.len())))
    }
}

impl Sinks {
    pub(super) fn load_topic(&mut self, env: &mut Env<'_>, node: usize, request: Request) {
        let runner = self.runner(node);
        runner.comparisons += 1;
        runner.read_back = Some(ReadBack {
            number: runner.comparisons,
            comparison: Comparison::new(request.clone(), 0, Box::new(Vec::new())),
            request,
            records: None,
            unread: VecDeque::new(),
        });
        let us = self.outages.request_us(&mut self.rng);
        self.read_later(env, node, us, move |this, env| this.load_page(env, node));
    }

    fn load_page(&mut self, env: &mut Env<'_>, node: usize) {
        if self.outages.loses_replies() {
            let error = if self.rng.chance(500_000) {
                ReadError::Outage("no reply".to_owned())
            } else {
                ReadError::Impossible("it may not be read".to_owned())
            };
            self.runner(node).read_back = None;
            return self.step(env, node, Input::TopicLoaded(Err(error)));
        }
        let destination = &self.outside.as_ref().expect("there is a sink").destination;
        let runner = self.runners[node].as_mut().expect("it runs");
        let read_back = runner.read_back.as_mut().expect("it is being loaded");
        if read_back.records.is_none() {
            let records = (destination.topics)
                .get(&read_back.request.topic)
                .cloned()
                .unwrap_or_default();
            read_back.unread = read_back.records.insert(records).clone().into();
            read_back.comparison.start_load(1);
        }
        // A long topic has longer pages, so that its load ends in time.
        for _ in 0..=read_back.unread.len() / (4 * PAGE_RECORDS) {
            let page = read_back.next_page();
            read_back
                .comparison
                .load(&page, &JsonCodec)
                .expect("all rows have keys");
        }
        if !read_back.unread.is_empty() {
            let us = self.rng.range(1, 10_000);
            return self.read_later(env, node, us, move |this, env| this.load_page(env, node));
        }
        read_back.comparison.end_load(false);
        read_back.unread = read_back.records.clone().unwrap_or_default().into();
        let Request { topic, table, .. } = &read_back.request;
        let state = TopicState {
            offsets: Default::default(),
            last_records: read_back.comparison.last_records.clone(),
            ..state_of(destination, topic, table)
        };
        self.step(env, node, Input::TopicLoaded(Ok(state)));
    }

    pub(super) fn filter(
        &mut self,
        env: &mut Env<'_>,
        node: usize,
        batch: &mut Batch,
    ) -> Option<Filtered> {
        let read_back = &mut self.runner(node).read_back;
        read_back.take_if(|_| !batch.is_compared);
        let len = batch.records.len();
        let filtered = read_back
            .as_mut()?
            .comparison
            .filter(&mut batch.records, &JsonCodec);
        env.probes
            .hit_if(batch.records.len() < len, "equal_row_not_sent");
        Some(filtered.expect("all rows have keys"))
    }

    pub(super) fn sweep(
        &mut self,
        env: &mut Env<'_>,
        node: usize,
        scn: Scn,
        hidden: Option<HiddenColumns>,
    ) {
        let read_back = self.runner(node).read_back.as_mut().expect("it was loaded");
        let at = Stamp { scn, unix_us: 0 };
        let swept = loop {
            let page = read_back.next_page();
            if page.is_empty() || !read_back.comparison.has_leftovers() {
                break read_back.comparison.finish().map(Swept::Done);
            }
            match read_back
                .comparison
                .sweep(&page, &JsonCodec, at, hidden.as_ref())
            {
                Ok(deletes) if deletes.is_empty() => {}
                result => break result.map(Swept::Leftovers),
            }
        };
        env.probes.hit_if(
            matches!(&swept, Ok(Swept::Leftovers(_))),
            "leftover_deleted",
        );
        let swept = swept.map_err(|error| ReadError::Impossible(error.to_string()));
        let us = self.rng.range(1, 100_000);
        self.read_later(env, node, us, move |this, env| {
            this.step(env, node, Input::Swept(swept))
        });
    }

    /// Continues with the current comparison, unless it is over by then.
    fn read_later(
        &mut self,
        env: &mut Env<'_>,
        node: usize,
        us: u64,
        act: impl FnOnce(&mut Sinks, &mut Env<'_>) + 'static,
    ) {
        let number = self.runner(node).comparisons;
        later(
            env,
            env.process(node),
            Channel::Local,
            us,
            move |this, env| {
                if (this.runner(node).read_back.as_ref()).is_some_and(|one| one.number == number) {
                    act(this, env);
                }
            },
        );
    }
}
