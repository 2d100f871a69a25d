//! Runs a sink's Kafka transactions against the model broker, as `shell-tokio/cdc/src/sinks/kafka/` does.
//!
//! Every request takes effect whenever it arrives, also after its sender has given up or died.

use bytes::Bytes;
use kingbus_api::stream_position::StreamPosition;
use kingbus_base::types::Index;
use kingbus_sink::worker::{FenceError, Input};
use kingbus_sink::{Batch, Failure, with_last_records};

use super::Sinks;
use super::runner::{Call, later, reply, reply_with_offsets, timed_out};
use crate::engine::{Channel, Env};
use crate::models::broker::{Broker, ProducerEpoch};
use crate::oracles::{Verdict, epochs_commit_in_order};

#[derive(Default)]
pub(super) struct Kafka {
    /// Each batch with the epoch of the sink that has sent it.
    broker: Broker<(Batch, Index)>,
    /// Each with the number of batches up to its own.
    position_records: Vec<(usize, Bytes)>,
    /// The epoch of the last committed batch.
    epoch: Index,
}

impl Kafka {
    pub(super) fn lose_positions_after(&mut self, batch_count: usize) {
        self.position_records
            .retain(|(count, _)| *count <= batch_count);
    }
}

impl Sinks {
    pub(super) fn fence(&mut self, env: &mut Env<'_>, node: usize) {
        let on_timeout = Input::Fenced(Err(FenceError::Failed("timed out".to_owned())));
        let call = self.start_call(env, node, on_timeout);
        let us = self.outages.request_us(&mut self.rng);
        env.send(node, Channel::ToService, us, move |this: &mut Self, env| {
            let producer = this.kafka.broker.init();
            let position_record = this
                .kafka
                .position_records
                .last()
                .map(|(_, record)| record.clone());
            later(
                env,
                call.process,
                Channel::FromService,
                1,
                move |this, env| {
                    if this.awaits(call) {
                        this.runner(node).producer = producer;
                        this.finish(env, call, Input::Fenced(Ok(position_record)));
                    }
                },
            );
            Ok(())
        });
    }

    pub(super) fn transact(&mut self, env: &mut Env<'_>, node: usize, mut batch: Batch) {
        let call = self.start_call(env, node, Input::Disconnected((0, timed_out())));
        if let Some(index) = self.outages.rejected(&batch) {
            self.once.rejected(&batch.records[index]);
            // The sink itself finds some such records, and the broker names only their request.
            let failure = Failure::Rejected("a bad row".to_owned());
            let input = if self.rng.chance(500_000) {
                Input::Sent(Err((index, failure)))
            } else {
                Input::Disconnected((0, failure))
            };
            return reply(env, call, input);
        }
        let producer = self.runner(node).producer;
        let epoch = self.runner(node).epoch;
        let len = batch.records.len();
        let (us, _) = self.outages.judge(&mut batch, &mut self.rng);
        let is_complete = batch.records.len() == len;
        env.send(node, Channel::ToService, us, move |this: &mut Self, env| {
            let produced = this.kafka.broker.produce(producer, (batch, epoch));
            env.probes.hit_if(produced.is_err(), "sink_request_fenced");
            if produced.is_ok() && is_complete {
                later(
                    env,
                    call.process,
                    Channel::FromService,
                    1,
                    move |this, env| this.request_commit(env, call, producer),
                );
            } else {
                reply(env, call, failed());
            }
            Ok(())
        });
    }

    fn request_commit(&mut self, env: &mut Env<'_>, call: Call, producer: ProducerEpoch) {
        if !self.awaits(call) {
            return;
        }
        let us = self.outages.request_us(&mut self.rng);
        env.send(
            call.node,
            Channel::ToService,
            us,
            move |this: &mut Self, env| this.commit(env, call, producer),
        );
    }

    fn commit(&mut self, env: &mut Env<'_>, call: Call, producer: ProducerEpoch) -> Verdict {
        if self.outages.times_out_transactions() {
            self.kafka.broker.time_out();
        }
        let committed = self.kafka.broker.commit(producer);
        env.probes.hit_if(committed.is_err(), "sink_request_fenced");
        let is_acknowledged = committed.is_ok() && !self.outages.loses_replies();
        env.probes.hit_if(
            committed.is_ok() && !is_acknowledged,
            "sink_commit_in_doubt",
        );
        let mut offsets = Vec::new();
        for (batch, epoch) in committed.unwrap_or_default() {
            epochs_commit_in_order(self.kafka.epoch, epoch)?;
            self.kafka.epoch = epoch;
            let written = self.consume(env, &batch);
            if let Some(record) = batch.position_record {
                let outside = self.outside.as_ref().expect("there is a sink");
                self.check.check_position(
                    position_in(&record).scn.number(),
                    &outside.tables,
                    &outside.destination,
                )?;
                self.once.committed(epoch, &batch.records)?;
                let count = outside.destination.batch_count();
                self.kafka
                    .position_records
                    .push((count, with_last_records(&record, &written)));
            }
            offsets.extend(written);
        }
        let result = if is_acknowledged {
            Input::Sent(Ok(()))
        } else {
            failed()
        };
        // The records were acknowledged before the commit was requested.
        reply_with_offsets(env, call, offsets, result);
        Ok(())
    }
}

fn position_in(record: &[u8]) -> StreamPosition {
    let record: serde_json::Value = serde_json::from_slice(record).expect("JSON");
    record["position"]
        .as_str()
        .and_then(StreamPosition::of_stream)
        .expect("a position")
}

fn failed() -> Input {
    Input::Disconnected((0, Failure::transient("the transaction has failed")))
}
