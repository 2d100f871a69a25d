//! Remembers the names and ports that streams have given up. Their replicas may still be reconnecting, and
//! would apply the transactions of the next stream that they find there.

use std::collections::VecDeque;

use kingbus_api::refusal::Refusal;
use serde::{Deserialize, Serialize};

use super::streams::{Registry, RegistryChange, StreamChange};

/// Four times as many as a cluster can have at once. They must fit into a purge entry.
const FORMER_STREAMS_MAX: usize = 2_000;

/// How replicas have reached a stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamAddress {
    pub name: String,
    pub port: Option<u16>,
}

/// Oldest first. Since version 7.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerStreams(VecDeque<StreamAddress>);

impl StreamAddress {
    /// Returns the address that a change takes from a stream.
    pub fn given_up_by(change: &RegistryChange, registry: &Registry) -> Option<StreamAddress> {
        let RegistryChange::Stream(id, name, change) = change else {
            return None;
        };
        let port = registry.streams.get(id)?.port;
        let loses_port = port.is_some()
            && matches!(change, StreamChange::Set { port: Some(new), .. } if *new != port);
        (loses_port || *change == StreamChange::Delete).then(|| StreamAddress {
            name: name.clone(),
            port,
        })
    }
}

impl FormerStreams {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn add(&mut self, address: &StreamAddress) {
        self.0.retain(|other| other != address);
        if self.0.len() == FORMER_STREAMS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(address.clone());
    }

    /// Fails if a change gives a stream the name or the port of another one.
    pub fn check(&self, change: &RegistryChange, registry: &Registry) -> Result<(), Refusal> {
        let (name, port, verb) = match change {
            RegistryChange::Create(new) if registry.named(&new.name).is_none() => {
                if self.0.iter().any(|former| former.name == new.name) {
                    return Err(name_refusal(&new.name));
                }
                (&new.name, new.port, "add")
            }
            RegistryChange::Stream(id, name, StreamChange::Set { port, .. }) => {
                let own = registry.streams.get(id).and_then(|stream| stream.port);
                (name, port.flatten().filter(|new| Some(*new) != own), "set")
            }
            _ => return Ok(()),
        };
        let Some(port) = port else {
            return Ok(());
        };
        match self.0.iter().rfind(|former| former.port == Some(port)) {
            Some(former) if former.name != *name => Err(Refusal::rejected(format!(
                "Port {port} belonged to the stream '{}', whose replicas would apply the transactions of \
                 '{name}'. Choose another port. If they are stopped, add --allow-old-replicas to \
                 `kingbus streams {verb}`.",
                former.name
            ))),
            Some(_) | None => Ok(()),
        }
    }
}

pub fn name_refusal(name: &str) -> Refusal {
    Refusal::rejected(format!(
        "A stream named '{name}' was deleted, and its replicas would apply the new stream's transactions. \
         Choose another name. If they are stopped, or the source is the same, add --allow-old-replicas to \
         `kingbus streams add`."
    ))
}

#[cfg(test)]
mod tests {
    use kingbus_base::types::StreamId;

    use super::*;
    use crate::state::streams::Stream;

    fn create(name: &str, port: Option<u16>) -> RegistryChange {
        RegistryChange::Create(Stream {
            name: name.to_owned(),
            port,
            ..Stream::default()
        })
    }

    fn set_port(id: u64, name: &str, port: Option<u16>) -> RegistryChange {
        let change = StreamChange::Set {
            port: Some(port),
            quota_bytes: None,
        };
        RegistryChange::Stream(StreamId(id as _), name.to_owned(), change)
    }

    #[test]
    fn name_and_port_go_to_no_other_stream() {
        let mut registry = Registry::default();
        let mut former = FormerStreams::default();
        for change in [
            create("shop", Some(3401)),
            create("crm", Some(3402)),
            create("hr", None),
            RegistryChange::Stream(StreamId(1), "shop".to_owned(), StreamChange::Delete),
            set_port(2, "crm", None),
        ] {
            assert_eq!(former.check(&change, &registry), Ok(()));
            if let Some(address) = StreamAddress::given_up_by(&change, &registry) {
                former.add(&address);
            }
            registry.apply(&change);
        }
        for (change, is_allowed) in [
            (create("shop", None), false),
            (create("new", Some(3401)), false),
            (create("new", Some(3403)), true),
            (set_port(3, "hr", Some(3402)), false),
            (set_port(2, "crm", Some(3402)), true),
        ] {
            let result = former.check(&change, &registry);
            assert_eq!(result.is_ok(), is_allowed, "{change:?}");
        }
    }
}
