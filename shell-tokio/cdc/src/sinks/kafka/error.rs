//! Keeps the broker's reason for an error, and adds advice that fits the sink's settings.

use std::fmt;

use kingbus_api::sink_settings::SinkSettings;
use kingbus_base::text::printable;
use kingbus_sink::comparison::ReadError;
use kingbus_sink::kafka::ErrorClass;
use kingbus_sink::{Config, Failure, TopicRole};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};

/// Leaves room for the advice in a sink's report.
const REASON_CHARS_MAX: usize = 350;

#[derive(Clone, Debug)]
pub(super) struct Error {
    pub(super) code: Code,
    text: String,
}

impl Error {
    pub(super) fn new(code: Code, reason: &str) -> Error {
        if reason.is_empty() {
            return code.into();
        }
        // Backticks mark the commands that an alert recommends.
        let reason = printable(reason.trim_end_matches('.')).replace('`', "'");
        Error {
            code,
            text: format!("{reason:.REASON_CHARS_MAX$}"),
        }
    }

    /// Describes a failed connection. It drops the library's advice, which names its own settings.
    pub(super) fn of_connection(code: Code, reason: &str, settings: &SinkSettings) -> Error {
        if let Some((cause, _)) = reason.split_once(", verify that ssl.ca.location") {
            return Error::new(code, cause)
                .advise("Check --ssl-ca, and that the certificate has the broker's host name");
        }
        let cause = reason
            .split(": increase receive.message")
            .next()
            .unwrap_or(reason);
        Error::new(code, cause).advise(match code {
            Code::Authentication if settings.oauth_token_url.is_some() => {
                "Check that the listener accepts OAUTHBEARER, and the tokens of --oauth-token-url"
            }
            Code::Authentication => {
                "Check --user and --password-file, and that the listener has this --sasl-mechanism"
            }
            Code::Resolve => "Check --kafka, and the brokers' advertised.listeners",
            _ => "Check --kafka, and that --tls and the SASL options match the listener",
        })
    }

    pub(super) fn context(self, context: impl fmt::Display) -> Error {
        Error {
            text: format!("{context}: {self}"),
            ..self
        }
    }

    pub(super) fn advise(self, advice: &str) -> Error {
        Error {
            text: format!("{self}. {advice}"),
            ..self
        }
    }

    /// Names the topic that cannot be used, and says what to change.
    pub(super) fn for_topic(self, topic: &str, role: TopicRole, config: &Config) -> Error {
        let error = self.context(format!("topic {topic}"));
        let advice = match (error.code, role) {
            (Code::TopicAuthorizationFailed, TopicRole::Position) => {
                "Grant Write and Read on it, or change --position-topic"
            }
            (Code::TopicAuthorizationFailed, TopicRole::Ddl) => {
                "Grant Write on it, change --ddl-topic, or set --ddl=false"
            }
            (Code::TopicAuthorizationFailed, _) => "Grant Write on it",
            (Code::UnknownTopic | Code::UnknownTopicOrPartition, _)
                if config.creates_topic(role) =>
            {
                return error;
            }
            (Code::UnknownTopic | Code::UnknownTopicOrPartition, TopicRole::Ddl) => {
                "Create it, or set --create-topics or --ddl=false"
            }
            (Code::UnknownTopic | Code::UnknownTopicOrPartition, _) => {
                "Create it, or set --create-topics"
            }
            (Code::MessageSizeTooLarge, _) => "The limit is the topic's max.message.bytes",
            (Code::MessageBatchTooLarge, _) => "The limit is the topic's segment.bytes",
            (Code::NotEnoughReplicas | Code::NotEnoughReplicasAfterAppend, _) => {
                "Restore its replicas, or lower its min.insync.replicas"
            }
            (Code::UnsupportedCompressionType, _) => "Change --compression",
            (Code::UnsupportedForMessageFormat, _) => {
                "For Azure Event Hubs, set --compression none --fencing=false"
            }
            (Code::MessageTimedOut, _) => "If the link is slow, lower --batch-size",
            _ => return error,
        };
        error.advise(advice)
    }

    /// The same for a topic that cannot be created.
    pub(super) fn for_new_topic(self, topic: &str, role: TopicRole) -> Error {
        let error = self.context(format!("cannot create the topic {topic}"));
        let advice = match (error.code, role) {
            (Code::TopicAuthorizationFailed, TopicRole::Position) => {
                "Grant Create on it, or create it with one partition and cleanup.policy=compact"
            }
            (Code::TopicAuthorizationFailed, _) => "Grant Create on it, or create it yourself",
            (Code::InvalidTopic, TopicRole::Table | TopicRole::KeylessTable) => {
                "Kafka treats dots and underscores as equal, so exclude one table, or use dashes in --topic"
            }
            (Code::InvalidReplicationFactor, _) => {
                "Start more brokers, or lower --replication-factor"
            }
            (Code::InvalidConfig, _) => "Correct --topic-config",
            (Code::PolicyViolation | Code::InvalidPartitions, _) => {
                "Change --partitions, --replication-factor or --topic-config"
            }
            _ => return error,
        };
        error.advise(advice)
    }

    pub(super) fn class(&self) -> ErrorClass {
        ErrorClass::of(self.code as i32)
    }

    pub(super) fn into_read_error(self, topic: &str) -> ReadError {
        let text = format!("topic {topic}: {self}");
        if self.class().is_unanswered() {
            ReadError::Outage(text)
        } else {
            ReadError::Impossible(text)
        }
    }

    pub(super) fn into_failure(self) -> Failure {
        self.class().failure(self.text)
    }
}

impl From<Code> for Error {
    fn from(code: Code) -> Error {
        Error {
            code,
            text: code.to_string(),
        }
    }
}

impl From<KafkaError> for Error {
    fn from(error: KafkaError) -> Error {
        match (&error, error.rdkafka_error_code()) {
            (KafkaError::Transaction(error), _) => Error::new(error.code(), &error.string()),
            (_, Some(code)) => code.into(),
            (_, None) => Error::new(Code::Fail, &error.to_string()),
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[test]
fn classified_codes_are_the_librarys() {
    for (number, name) in ErrorClass::codes() {
        let code = rdkafka::types::RDKafkaRespErr::try_from(number).map(Code::from);
        assert_eq!(format!("{:?}", code.expect("a code")), name);
    }
}
