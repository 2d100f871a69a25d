//! Runs a sink's comparisons against the records that the destination has applied, as
//! `shell-tokio/cdc/src/sinks/read_back.rs` does.

use std::collections::VecDeque;

use kingbus_binlog::scn::Scn;
use kingbus_schema::filter::TableRules;
use kingbus_sink::Batch;
use kingbus_sink::comparison::{
    Comparison, Filtered, JsonCodec, Request, Stamp, Swept, TopicRecord,
};
use kingbus_sink::worker::Input;

use super::Sinks;
use super::runner::{later, reply};
use crate::engine::{Channel, Env};

/// Small enough for a sweep in several parts.
const PAGE_RECORDS: usize = 8;

pub(super) struct ReadBack {
    comparison: Comparison,
    /// The records that the sweep has not passed.
    unswept: VecDeque<TopicRecord>,
}

impl Sinks {
    pub(super) fn load_topic(&mut self, env: &mut Env<'_>, node: usize, request: Request) {
        self.runner(node).read_back = None;
        let call = self.start_call(env, node, Input::TopicLoaded(Err("timed out".to_owned())));
        let us = self.outages.request_us(&mut self.rng);
        env.send(node, Channel::ToService, us, move |this: &mut Self, env| {
            let destination = &mut this.outside.as_mut().expect("there is a sink").destination;
            if !destination.admits(call.sequence) || this.outages.loses_replies() {
                return Ok(());
            }
            let records = destination
                .topics
                .get(&request.topic)
                .cloned()
                .unwrap_or_default();
            let mut comparison =
                Comparison::new(request, 1, 0, Box::new(Vec::new())).expect("in memory");
            let loaded = comparison
                .load(&records, &JsonCodec)
                .map_err(|error| error.to_string());
            later(
                env,
                call.process,
                Channel::FromService,
                1,
                move |this, env| {
                    if this.awaits(call) {
                        let unswept = records.into();
                        this.runner(node).read_back = Some(ReadBack {
                            comparison,
                            unswept,
                        });
                        this.finish(env, call, Input::TopicLoaded(loaded));
                    }
                },
            );
            Ok(())
        });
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
        rules: Option<TableRules>,
    ) {
        let call = self.start_call(env, node, Input::Swept(Err("timed out".to_owned())));
        let ReadBack {
            comparison,
            unswept,
        } = self.runner(node).read_back.as_mut().expect("it was loaded");
        let swept = if comparison.has_leftovers() && !unswept.is_empty() {
            let page = Vec::from_iter(unswept.drain(..PAGE_RECORDS.min(unswept.len())));
            comparison
                .sweep(&page, &JsonCodec, Stamp { scn, unix_us: 0 }, rules)
                .map(Swept::Leftovers)
        } else {
            comparison.finish().map(Swept::Done)
        };
        let deletes = matches!(&swept, Ok(Swept::Leftovers(found)) if !found.is_empty());
        env.probes.hit_if(deletes, "leftover_deleted");
        reply(
            env,
            call,
            Input::Swept(swept.map_err(|error| error.to_string())),
        );
    }
}
