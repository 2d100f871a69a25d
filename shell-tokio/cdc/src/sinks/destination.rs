//! Gives Kafka and webhooks one interface.

use std::sync::Arc;

use kingbus_api::doctor::{Diagnosis, Verdict};
use kingbus_sink::needs::Needs;
use kingbus_sink::worker::Input;
use kingbus_sink::{Batch, Config};
use tokio::sync::watch;

use super::error::SinkError;
use super::kafka::Kafka;
use super::registry::AvroEncoder;
use super::webhook::Webhook;

pub(super) enum Destination {
    Kafka(Kafka, Option<Box<AvroEncoder>>),
    Webhook(Box<Webhook>),
}

impl Destination {
    /// Fails if the settings are unusable. It does not wait for the destination.
    pub(super) async fn new(
        config: &Arc<Config>,
        sink_id: u64,
        sequence: u64,
    ) -> Result<Destination, SinkError> {
        Ok(match config.topics {
            Some(_) => Destination::Kafka(
                Kafka::new(config.clone(), sink_id).await?,
                AvroEncoder::new(config).await?.map(Box::new),
            ),
            None => Destination::Webhook(Box::new(Webhook::new(config, sink_id, sequence).await?)),
        })
    }

    /// Validates the remaining settings, and returns what the status shows as the destination.
    pub(super) async fn validate(&self, config: &Config) -> Result<String, SinkError> {
        match self {
            Destination::Kafka(kafka, _) => {
                kafka.validate().await?;
                Ok(config.settings.kafka.clone().unwrap_or_default())
            }
            Destination::Webhook(webhook) => Ok(webhook.origin()),
        }
    }

    pub(super) async fn test(&self, needs: Needs) -> Vec<Diagnosis> {
        match self {
            Destination::Kafka(kafka, None) => kafka.test(needs).await,
            Destination::Kafka(kafka, Some(avro)) => {
                let (mut diagnoses, registry) =
                    tokio::join!(kafka.test(needs.clone()), avro.test(&needs));
                diagnoses.push(registry);
                diagnoses
            }
            Destination::Webhook(_) => vec![Diagnosis {
                subject: "webhook".to_owned(),
                check: "connection".to_owned(),
                verdict: Verdict::Skipped,
                text: "A webhook cannot be tested without sending it records".to_owned(),
                fix: None,
            }],
        }
    }

    /// `stalls` gets the reason now and then while it takes too long.
    pub(super) async fn fence(&self, stalls: &watch::Sender<String>) -> Input {
        match self {
            Destination::Kafka(kafka, _) => Input::Fenced(kafka.fence(stalls).await),
            Destination::Webhook(_) => unreachable!("a webhook is never fenced"),
        }
    }

    pub(super) async fn send(&mut self, batch: Batch, stalls: &watch::Sender<String>) -> Input {
        match self {
            Destination::Kafka(kafka, None) => kafka.send(batch, stalls).await,
            Destination::Kafka(kafka, Some(avro)) => send_avro(kafka, avro, batch, stalls).await,
            Destination::Webhook(webhook) => {
                Input::Sent(webhook.send(&batch).await.map_err(|failure| (0, failure)))
            }
        }
    }

    /// Returns once nothing more can be sent.
    pub(super) async fn close(&self) {
        if let Destination::Kafka(kafka, _) = self {
            kafka.close().await;
        }
    }
}

async fn send_avro(
    kafka: &Kafka,
    avro: &mut AvroEncoder,
    mut batch: Batch,
    stalls: &watch::Sender<String>,
) -> Input {
    let Err((encoded, failure)) = avro.encode(&mut batch.records).await else {
        return kafka.send(batch, stalls).await;
    };
    // Outside a transaction, the records before a failed one count as acknowledged.
    if !batch.is_transaction && encoded > 0 {
        batch.records.truncate(encoded);
        let sent = kafka.send(batch, stalls).await;
        if !matches!(sent, Input::Sent(Ok(()))) {
            return sent;
        }
    }
    Input::Sent(Err((encoded, failure)))
}
