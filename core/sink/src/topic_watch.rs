//! Notices that a topic has been deleted or has more partitions, which separates keys from their earlier
//! records.

use std::collections::BTreeMap;
use std::sync::Arc;

use kingbus_api::sink_tables::{StaleReason, TableSet};
use kingbus_base::fingerprint::Fingerprint;
use kingbus_log::state::delivery::{DeliveryChange, TOPICS_MAX};
use kingbus_schema::Name;

use crate::Config;
use crate::worker::Assignment;

/// What the brokers have said about a table's topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicState {
    pub name: String,
    pub table: Arc<Name>,
    /// `None` if it does not exist.
    pub identity: Option<TopicIdentity>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicIdentity {
    /// 0 before Kafka 2.8.
    pub id: u128,
    pub partitions: u32,
}

/// The sink's topics as they will be stored.
#[derive(Debug)]
pub(crate) struct TopicWatch(BTreeMap<u32, u32>);

impl TopicWatch {
    pub(crate) fn new(claimed: &Assignment) -> TopicWatch {
        TopicWatch(claimed.delivery.topics.clone())
    }

    /// Returns what to store.
    pub(crate) fn observe(
        &mut self,
        state: &TopicState,
        stored: &Assignment,
        config: &Config,
    ) -> Vec<DeliveryChange> {
        let name = Fingerprint::of(&state.name) as u32;
        let identity = state
            .identity
            .map(|topic| Fingerprint::of(&(topic.id, topic.partitions)) as u32);
        let known = self.0.get(&name).copied();
        let is_full = known.is_none() && self.0.len() >= TOPICS_MAX;
        if known == identity || is_full {
            return Vec::new();
        }
        match identity {
            Some(identity) => self.0.insert(name, identity),
            None => self.0.remove(&name),
        };
        let (database, table) = &*state.table;
        let routing = config.stream.routing.as_ref().expect("a Kafka sink");
        let tables = if routing.identifies(database, table) {
            TableSet::Table(Name::clone(&state.table))
        } else {
            TableSet::All
        };
        let reason = StaleReason::TopicChanged;
        let mut changes = vec![DeliveryChange::SetTopic { name, identity }];
        if known.is_some() && !config.policy.on_stale.omits(&tables, reason) {
            let scn = stored.position.scn;
            changes.push(DeliveryChange::Stale {
                tables,
                reason,
                scn,
            });
        }
        changes
    }
}
