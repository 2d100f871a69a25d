//! Defines the errors of setting up a sink.

use kingbus_base::invalid::InvalidValue;
use kingbus_platform::secret::WrongSecret;

/// Why a sink cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum SinkError {
    #[error(transparent)]
    Setting(#[from] InvalidValue),
    #[error("{0}")]
    Secret(WrongSecret),
    #[cfg(feature = "kafka")]
    #[error("{}", .0.to_string().replace("ssl.ca.pem", "ssl_ca"))]
    Client(rdkafka::error::KafkaError),
    #[error("its settings are from a newer version. Upgrade this node")]
    NewerVersion,
    #[error("the Kafka client refuses {key}: {reason}")]
    ClientSetting { key: String, reason: String },
    #[error("cannot start a thread: {0}")]
    Thread(std::io::Error),
}
