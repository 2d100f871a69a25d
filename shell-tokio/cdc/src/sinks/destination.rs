//! Gives Kafka and webhooks one interface.

use std::sync::Arc;

use kingbus_api::doctor::{Diagnosis, Verdict};
use kingbus_sink::needs::Needs;
use kingbus_sink::worker::Input;
use kingbus_sink::{Batch, Config};
use tokio::sync::watch;

use super::error::SinkError;
use super::kafka::Kafka;
use super::kafka_destination::KafkaDestination;
use super::read_back::ReadBack;
use super::registry::AvroEncoder;
use super::webhook::Webhook;

pub(super) enum Destination {
    Kafka(Box<KafkaDestination>),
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
            Some(_) => Destination::Kafka(Box::new(KafkaDestination {
                client: Kafka::new(config.clone(), sink_id).await?,
                avro: AvroEncoder::new(config).await?,
            })),
            None => Destination::Webhook(Box::new(Webhook::new(config, sink_id, sequence).await?)),
        })
    }

    /// Validates the remaining settings, and returns what the status shows as the destination.
    pub(super) async fn validate(&self, config: &Config) -> Result<String, SinkError> {
        match self {
            Destination::Kafka(kafka) => {
                kafka.client.validate().await?;
                Ok(config.settings.kafka.clone().unwrap_or_default())
            }
            Destination::Webhook(webhook) => Ok(webhook.origin()),
        }
    }

    pub(super) async fn test(&self, needs: Needs) -> Vec<Diagnosis> {
        match self {
            Destination::Kafka(kafka) => {
                let registry = async { Some(kafka.avro.as_ref()?.test(&needs).await) };
                let (mut diagnoses, registry) =
                    tokio::join!(kafka.client.test(needs.clone()), registry);
                diagnoses.extend(registry);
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
            Destination::Kafka(kafka) => Input::Fenced(kafka.client.fence(stalls).await),
            Destination::Webhook(_) => unreachable!("a webhook is never fenced"),
        }
    }

    pub(super) async fn send(
        &mut self,
        batch: Batch,
        read_back: Option<&ReadBack>,
        stalls: &watch::Sender<String>,
    ) -> Input {
        match self {
            Destination::Kafka(kafka) => kafka.send(batch, read_back, stalls).await,
            Destination::Webhook(webhook) => {
                Input::Sent(webhook.send(&batch).await.map_err(|failure| (0, failure)))
            }
        }
    }

    /// Returns `None` for a webhook.
    pub(super) fn kafka(&mut self) -> Option<&mut KafkaDestination> {
        match self {
            Destination::Kafka(kafka) => Some(kafka),
            Destination::Webhook(_) => None,
        }
    }

    /// Returns once nothing more can be sent.
    pub(super) async fn close(&self) {
        if let Destination::Kafka(kafka) = self {
            kafka.client.close().await;
        }
    }
}
