//! Makes sure that a topic exists and may be written before a transaction depends on it.

use std::thread::sleep;
use std::time::{Duration, Instant};

use kingbus_api::doctor::Verdict;
use kingbus_sink::needs::TopicNeed;
use kingbus_sink::{TopicIdentity, TopicRole};
use rdkafka::error::RDKafkaErrorCode as Code;

use super::client::{Producer, REQUEST_TIMEOUT};
use super::error::Error;
use super::native::{NewTopic, Resource};

/// A new topic takes a moment to appear in a broker's metadata.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) struct Topic<'a> {
    pub(super) producer: &'a Producer,
    pub(super) name: &'a str,
    pub(super) role: TopicRole,
}

impl Topic<'_> {
    pub(super) fn prepare(&self) -> Result<(), Error> {
        // Kafka checks the privilege to create a topic before it checks whether the topic exists.
        if !self.exists()? {
            if self.producer.connector().config.creates_topic(self.role) {
                self.create(false)?;
            } else if let Err(error) = self.create(true)
                && error.code == Code::InvalidTopic
            {
                // A broker does not say why it cannot create a topic automatically.
                return Err(error);
            }
        }
        self.partitions()?;
        self.check_keeps_events()
    }

    /// The topics of an outbox are not known before their first event. Without `DescribeConfigs`, they pass.
    fn check_keeps_events(&self) -> Result<(), Error> {
        let config = &self.producer.connector().config;
        if config.outbox.is_none()
            || !matches!(self.role, TopicRole::Table | TopicRole::KeylessTable)
        {
            return Ok(());
        }
        let admin = self.producer.native();
        let settings = admin.describe_config(Resource::Topic(self.name), REQUEST_TIMEOUT);
        let need = TopicNeed {
            name: self.name.to_owned(),
            role: TopicRole::Table,
            is_example: false,
        };
        match need.judge(&settings.unwrap_or_default(), config) {
            Some((Verdict::Failed, text)) => Err(Error::new(Code::InvalidConfig, &text)),
            Some(_) | None => Ok(()),
        }
    }

    /// Fails if the account lacks a privilege on it.
    pub(super) fn exists(&self) -> Result<bool, Error> {
        Ok(self.identity()?.is_some())
    }

    /// Returns `None` if it does not exist.
    pub(super) fn identity(&self) -> Result<Option<TopicIdentity>, Error> {
        self.producer.keep_alive()?;
        match self
            .producer
            .ask_controller(|admin| admin.describe_topic(self.name, REQUEST_TIMEOUT))
        {
            Ok(access)
                if access.may_write && (access.may_read || self.role != TopicRole::Position) =>
            {
                Ok(Some(access.identity))
            }
            Ok(_) => Err(self.explain(Code::TopicAuthorizationFailed.into())),
            Err(error) if error.code == Code::UnknownTopicOrPartition => Ok(None),
            Err(error) => Err(self.explain(error)),
        }
    }

    pub(super) fn create(&self, is_dry_run: bool) -> Result<(), Error> {
        let connector = self.producer.connector();
        let settings = &connector.config.settings;
        let new = NewTopic {
            name: self.name,
            partitions: match self.role {
                TopicRole::Ddl | TopicRole::Position => 1,
                TopicRole::Table | TopicRole::KeylessTable | TopicRole::DeadLetters => {
                    settings.partitions.map_or(-1, i32::from)
                }
            },
            replicas: settings.replication_factor.map_or(-1, i32::from),
            config: connector.config.producer.topic_config(self.role),
            is_dry_run,
        };
        match self
            .producer
            .ask_controller(|admin| admin.create_topic(&new, REQUEST_TIMEOUT))
        {
            Err(error) if error.code != Code::TopicAlreadyExists => {
                Err(connector.explain(error).for_new_topic(self.name, self.role))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    pub(super) fn partitions(&self) -> Result<i32, Error> {
        let deadline = Instant::now() + REQUEST_TIMEOUT / 2;
        loop {
            let metadata = self.producer.metadata(self.name)?;
            let topic = metadata.topics().first();
            if let count @ 1.. = topic.map_or(0, |topic| topic.partitions().len()) {
                return Ok(count as i32);
            }
            match topic
                .and_then(|topic| topic.error())
                .map_or(Code::UnknownTopicOrPartition, Code::from)
            {
                Code::UnknownTopicOrPartition | Code::LeaderNotAvailable
                    if Instant::now() < deadline =>
                {
                    sleep(POLL_INTERVAL)
                }
                code @ Code::UnknownTopicOrPartition => return Err(self.explain(code.into())),
                code => return Err(Error::from(code).for_new_topic(self.name, self.role)),
            }
        }
    }

    pub(super) fn explain(&self, error: Error) -> Error {
        let connector = self.producer.connector();
        connector
            .explain(error)
            .for_topic(self.name, self.role, &connector.config)
    }
}
