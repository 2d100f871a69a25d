//! Passes a batch through the Avro encoder and the comparison, if the sink has them, on its way to Kafka.

use kingbus_binlog::scn::Scn;
use kingbus_schema::filter::TableRules;
use kingbus_sink::Batch;
use kingbus_sink::comparison::{Request, Swept};
use kingbus_sink::worker::Input;
use tokio::sync::watch;

use super::kafka::Kafka;
use super::read_back::ReadBack;
use super::registry::AvroEncoder;

pub(super) struct KafkaDestination {
    pub(super) client: Kafka,
    pub(super) avro: Option<AvroEncoder>,
    read_back: Option<ReadBack>,
}

impl KafkaDestination {
    pub(super) fn new(client: Kafka, avro: Option<AvroEncoder>) -> KafkaDestination {
        KafkaDestination {
            client,
            avro,
            read_back: None,
        }
    }

    pub(super) async fn send(&mut self, mut batch: Batch, stalls: &watch::Sender<String>) -> Input {
        if !batch.is_compared && self.read_back.is_some() {
            self.end_comparison().await;
        }
        let encoded = match &mut self.avro {
            Some(avro) => avro.encode(&mut batch.records).await,
            None => Ok(()),
        };
        let Err((encoded, failure)) = encoded else {
            return self.send_encoded(batch, stalls).await;
        };
        // Outside a transaction, the records before a failed one count as acknowledged.
        if !batch.is_transaction && encoded > 0 {
            batch.records.truncate(encoded);
            let sent = self.send_encoded(batch, stalls).await;
            if !matches!(sent, Input::Sent(Ok(())) | Input::SentWithout(_)) {
                return sent;
            }
        }
        Input::Sent(Err((encoded, failure)))
    }

    pub(super) async fn load_topic(&mut self, request: Request) -> Input {
        self.read_back = None;
        match ReadBack::load(&self.client, self.avro.as_ref(), request).await {
            Ok(read_back) => self.read_back = Some(read_back),
            Err(reason) => {
                self.end_comparison().await;
                return Input::TopicLoaded(Err(reason));
            }
        }
        Input::TopicLoaded(Ok(()))
    }

    pub(super) async fn sweep(&mut self, scn: Scn, rules: Option<TableRules>) -> Input {
        let read_back = self.read_back.as_ref().expect("the topic was loaded");
        let swept = read_back
            .sweep(&self.client, self.avro.as_ref(), scn, rules)
            .await;
        if !matches!(swept, Ok(Swept::Leftovers(_))) {
            self.end_comparison().await;
        }
        Input::Swept(swept)
    }

    async fn send_encoded(&mut self, mut batch: Batch, stalls: &watch::Sender<String>) -> Input {
        let filtered = match &mut self.read_back {
            Some(read_back) => {
                read_back
                    .filter(self.avro.as_ref(), &mut batch.records)
                    .await
            }
            None => None,
        };
        let sent = if batch.records.is_empty() && batch.position_record.is_none() {
            Input::Sent(Ok(()))
        } else {
            self.client.send(batch, stalls).await
        };
        match filtered {
            Some(filtered) => filtered.result(sent),
            None => sent,
        }
    }

    async fn end_comparison(&mut self) {
        self.read_back = None;
        self.client.close_topic().await;
    }
}
