//! Programs that read changes of rows and have told how far they are. Every node knows it, and binlog is kept
//! for them as for a replica.

use std::collections::BTreeMap;

use kingbus_base::types::Index;
use kingbus_binlog::scn::Scn;
use serde::{Deserialize, Serialize};

/// Consumers at once.
pub const CONSUMERS_MAX: usize = 256;

/// The consumer by which the log knows how far the archive is.
pub const ARCHIVE: &str = "archive";

/// Longest name.
pub const CONSUMER_NAME_BYTES_MAX: usize = 64;

/// How far a program is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consumer {
    /// What it is called.
    pub name: String,
    /// The last transaction that it has.
    pub scn: Scn,
    /// The entry of the log in which that transaction begins.
    pub entry: Index,
    /// When it said so, in seconds since 1970.
    pub said_s: u64,
}

/// A change of them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConsumerChange {
    /// It is there now.
    Is(Consumer),
    /// Nothing is kept for it any more.
    Remove(String),
}

/// All of them, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consumers(BTreeMap<String, Consumer>);

impl Consumers {
    /// By name, ascending.
    pub fn iter(&self) -> impl Iterator<Item = &Consumer> {
        self.0.values()
    }

    /// The one with this name.
    pub fn get(&self, name: &str) -> Option<&Consumer> {
        self.0.get(name)
    }

    /// Whether one more with this name can be.
    pub fn has_place_for(&self, name: &str) -> bool {
        self.0.len() < CONSUMERS_MAX || self.0.contains_key(name)
    }

    pub(super) fn change(&mut self, change: &ConsumerChange) {
        match change {
            ConsumerChange::Is(consumer) if self.has_place_for(&consumer.name) => {
                self.0.insert(consumer.name.clone(), consumer.clone());
            }
            ConsumerChange::Is(_) => {}
            ConsumerChange::Remove(name) => {
                self.0.remove(name);
            }
        }
    }
}
