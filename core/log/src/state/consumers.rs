//! Tracks row change consumers and their positions. The positions are replicated to every node, and
//! pin binlog in the same way as a replica does.

use std::collections::BTreeMap;

use kingbus_base::types::Index;
use kingbus_binlog::scn::Scn;
use serde::{Deserialize, Serialize};

/// Maximum number of consumers.
pub const CONSUMERS_MAX: usize = 256;

/// Name of the consumer that records the archive's position.
pub const ARCHIVE: &str = "archive";

/// Maximum length of a consumer name.
pub const CONSUMER_NAME_BYTES_MAX: usize = 64;

/// A consumer and its position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consumer {
    /// The consumer's name.
    pub name: String,
    /// The last transaction that it has consumed.
    pub scn: Scn,
    /// The log entry in which that transaction starts.
    pub entry: Index,
    /// When it reported this position, in Unix seconds.
    pub reported_unix_s: u64,
}

/// A change to the consumers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConsumerChange {
    /// Register the consumer or update its position.
    Is(Consumer),
    /// Remove the consumer, so that it no longer pins binlog.
    Remove(String),
}

impl ConsumerChange {
    pub fn name(&self) -> &str {
        let (ConsumerChange::Is(Consumer { name, .. }) | ConsumerChange::Remove(name)) = self;
        name
    }
}

/// All consumers, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consumers(BTreeMap<String, Consumer>);

impl Consumers {
    /// Iterates over the consumers in order of name.
    pub fn iter(&self) -> impl Iterator<Item = &Consumer> {
        self.0.values()
    }

    /// Returns the consumer with this name.
    pub fn get(&self, name: &str) -> Option<&Consumer> {
        self.0.get(name)
    }

    /// Whether a consumer with this name exists or can be added.
    pub fn has_capacity_for(&self, name: &str) -> bool {
        self.0.len() < CONSUMERS_MAX || self.0.contains_key(name)
    }

    pub(super) fn change(&mut self, change: &ConsumerChange) {
        match change {
            ConsumerChange::Is(consumer) if self.has_capacity_for(&consumer.name) => {
                self.0.insert(consumer.name.clone(), consumer.clone());
            }
            ConsumerChange::Is(_) => {}
            ConsumerChange::Remove(name) => {
                self.0.remove(name);
            }
        }
    }
}
