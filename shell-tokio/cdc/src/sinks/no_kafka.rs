//! Replaces the Kafka client in the demo's build, which does not compile librdkafka.

use std::sync::Arc;

use bytes::Bytes;
use kingbus_api::doctor::Diagnosis;
use kingbus_base::invalid::InvalidValue;
use kingbus_sink::comparison::{ReadError, TopicRecord};
use kingbus_sink::needs::Needs;
use kingbus_sink::worker::{FenceError, Input};
use kingbus_sink::{Batch, Config, RecordCheck, TopicIdentity, TopicState};
use tokio::sync::{mpsc, watch};

use super::error::SinkError;

pub(super) enum Kafka {}

pub(super) type TopicChannels = (mpsc::Receiver<Input>, std::sync::mpsc::Sender<RecordCheck>);

impl Kafka {
    pub(super) async fn new(_: Arc<Config>, _: u64) -> Result<Kafka, SinkError> {
        Err(unsupported().into())
    }

    pub(super) async fn validate(&self) -> Result<(), SinkError> {
        match *self {}
    }

    pub(super) async fn test(&self, _: Needs) -> Vec<Diagnosis> {
        match *self {}
    }

    pub(super) async fn fence(
        &self,
        _: &watch::Sender<String>,
    ) -> Result<Option<Bytes>, FenceError> {
        match *self {}
    }

    pub(super) async fn send(&self, _: Batch, _: &watch::Sender<String>) -> Input {
        match *self {}
    }

    pub(super) fn take_topic_channels(&mut self) -> Option<TopicChannels> {
        match *self {}
    }

    pub(super) async fn watch(&self, _: Vec<TopicState>) {
        match *self {}
    }

    pub(super) async fn open_topic(&self, _: &str) -> Result<Option<TopicIdentity>, ReadError> {
        match *self {}
    }

    pub(super) async fn read_topic(&self, _: &str) -> Result<(Vec<TopicRecord>, bool), ReadError> {
        match *self {}
    }

    pub(super) async fn close(&self) {
        match *self {}
    }
}

pub(super) fn open_sinks() -> usize {
    0
}

pub fn brokers(_: &str) -> Result<String, InvalidValue> {
    Err(unsupported())
}

fn unsupported() -> InvalidValue {
    InvalidValue::of("kafka", "this binary was built without the Kafka client")
}
