//! Defines the errors of setting up a sink.

use kingbus_base::invalid::InvalidValue;
use kingbus_platform::secret::WrongSecret;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};

/// Why a sink cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum SinkError {
    #[error(transparent)]
    Setting(#[from] InvalidValue),
    #[error("{0}")]
    Secret(WrongSecret),
    #[error("{}", .0.to_string().replace("ssl.ca.pem", "ssl_ca"))]
    Client(KafkaError),
    #[error("its settings are from a newer version. Upgrade this node")]
    NewerVersion,
    #[error("the Kafka client refuses the value of {key}")]
    ClientSetting { key: String },
    #[error("the node is shutting down")]
    ShuttingDown,
    #[error("the topic {topic} is missing or not accessible. Create it, or set --create-topics")]
    NoPartitions { topic: String },
    #[error("cannot create topics: {error}")]
    CreateTopics { error: KafkaError },
    #[error("cannot create the topic {topic}: {code}")]
    CreateTopic {
        topic: String,
        code: RDKafkaErrorCode,
    },
}
