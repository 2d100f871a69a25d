//! Passes a batch through the Avro encoder and the comparison, if the sink has them, on its way to Kafka.

use kingbus_sink::Batch;
use kingbus_sink::worker::Input;
use tokio::sync::watch;

use super::kafka::Kafka;
use super::read_back::ReadBack;
use super::registry::AvroEncoder;

pub(super) struct KafkaDestination {
    pub(super) client: Kafka,
    pub(super) avro: Option<AvroEncoder>,
}

impl KafkaDestination {
    pub(super) async fn send(
        &mut self,
        mut batch: Batch,
        read_back: Option<&ReadBack>,
        stalls: &watch::Sender<String>,
    ) -> Input {
        let encoded = match &mut self.avro {
            Some(avro) => avro.encode(&mut batch.records).await,
            None => Ok(()),
        };
        let Err((encoded, failure)) = encoded else {
            return self.send_encoded(batch, read_back, stalls).await;
        };
        // Outside a transaction, the records before a failed one count as acknowledged.
        if !batch.is_transaction && encoded > 0 {
            batch.records.truncate(encoded);
            let sent = self.send_encoded(batch, read_back, stalls).await;
            if !matches!(sent, Input::Sent(Ok(())) | Input::SentWithout(_)) {
                return sent;
            }
        }
        Input::Sent(Err((encoded, failure)))
    }

    async fn send_encoded(
        &self,
        mut batch: Batch,
        read_back: Option<&ReadBack>,
        stalls: &watch::Sender<String>,
    ) -> Input {
        let filtered = match read_back {
            Some(read_back) => read_back.filter(&mut batch.records).await,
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
}
