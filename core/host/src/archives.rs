//! Names the archives of streams, and decides how each is restored after all nodes are lost.

use std::collections::BTreeMap;
use std::fmt;

use kingbus_api::streams::{DEFAULT, STREAMS_MAX, parse_name};
use kingbus_base::types::{NodeId, StreamId};
use kingbus_log::state::streams::{Addresses, Registry, RegistryChange, Rejection, Stream};

use crate::placement::COPIES_DEFAULT;

/// Displayed as the name of a stream's directory in the archive, `NAME-ID`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ArchiveId {
    pub name: String,
    pub stream: StreamId,
}

#[derive(Debug, PartialEq, Eq)]
pub enum ChoiceError {
    /// Each of these shares its name with another.
    Ambiguous(Vec<ArchiveId>),
    Unknown(ArchiveId),
}

impl fmt::Display for ArchiveId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.name, self.stream)
    }
}

impl ArchiveId {
    /// Parses the name of a directory. Returns `None` if kingbus has not created it.
    pub fn parse(text: &str) -> Option<ArchiveId> {
        let (name, number) = text.rsplit_once('-')?;
        let id = ArchiveId {
            name: parse_name(name).ok().filter(|name| name != DEFAULT)?,
            stream: StreamId(number.parse::<u32>().ok()?.into()),
        };
        (id.stream != StreamId::DEFAULT && id.to_string() == text).then_some(id)
    }

    /// Returns one archive for each name. Where there are several, the operator must have chosen one:
    /// the highest ID may belong to a deleted stream, or to an earlier cluster.
    pub fn choose(
        found: &[ArchiveId],
        chosen: &[ArchiveId],
    ) -> Result<Vec<ArchiveId>, ChoiceError> {
        if let Some(unknown) = chosen.iter().find(|id| !found.contains(id)) {
            return Err(ChoiceError::Unknown(unknown.clone()));
        }
        let mut by_name: BTreeMap<&str, Vec<ArchiveId>> = BTreeMap::new();
        for id in found {
            if chosen.contains(id) || chosen.iter().all(|other| other.name != id.name) {
                by_name.entry(&id.name).or_default().push(id.clone());
            }
        }
        let (unique, ambiguous): (Vec<_>, Vec<_>) =
            by_name.into_values().partition(|ids| ids.len() == 1);
        if !ambiguous.is_empty() {
            return Err(ChoiceError::Ambiguous(ambiguous.concat()));
        }
        Ok(unique.concat())
    }

    /// Returns the change that keeps new streams out of these directories, if one is needed.
    pub fn reserve(found: &[ArchiveId], registry: &Registry) -> Option<RegistryChange> {
        let last_id = found.iter().map(|id| id.stream).max()?;
        (last_id > registry.last_id).then(|| {
            RegistryChange::Merge(Registry {
                last_id,
                ..Registry::default()
            })
        })
    }

    /// Registers this archive's stream on the only node of a cluster, in place of an empty stream of the
    /// same name. It gets the archive's ID, and so continues the archive, unless another stream has that ID.
    pub fn register(
        &self,
        registry: &mut Registry,
        node: NodeId,
        address: &str,
    ) -> Result<(), Rejection> {
        let is_taken = registry.streams.contains_key(&self.stream);
        let mut stream = Stream {
            name: self.name.clone(),
            copies: COPIES_DEFAULT,
            founders: Addresses::from([(node, address.to_owned())]),
            ..Stream::default()
        };
        stream.place(&stream.founders.clone());
        if let Some((id, empty)) = registry.named(&self.name) {
            if is_taken {
                return Ok(());
            }
            stream.copies = empty.copies;
            stream.port = empty.port;
            stream.placement.quota_bytes = empty.placement.quota_bytes;
            registry.streams.remove(&id);
        } else if registry.streams.len() >= STREAMS_MAX {
            return Err(Rejection::LimitReached);
        }
        let id = if is_taken {
            StreamId(registry.last_id.0 + 1)
        } else {
            self.stream
        };
        registry.streams.insert(id, stream);
        registry.last_id = registry.last_id.max(id);
        registry.version += 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(text: &str) -> Vec<ArchiveId> {
        text.split(' ').filter_map(ArchiveId::parse).collect()
    }

    #[test]
    fn foreign_directories_are_ignored() {
        assert_eq!(ids("a a-0 a-01 A-1 -1 default-1 a-1.old a-99999999999"), []);
        assert_eq!(ids("eu-2-7")[0].name, "eu-2");
    }

    #[test]
    fn two_archives_of_one_name_need_a_choice() {
        let choose = |chosen| ArchiveId::choose(&ids("a-1 a-3 b-2"), &ids(chosen));
        for chosen in ["", "b-2", "a-1 a-3"] {
            assert_eq!(choose(chosen), Err(ChoiceError::Ambiguous(ids("a-1 a-3"))));
        }
        assert_eq!(choose("a-1"), Ok(ids("a-1 b-2")));
        assert!(matches!(choose("a-2"), Err(ChoiceError::Unknown(_))));
    }

    #[test]
    fn archives_of_two_clusters_may_share_an_id() {
        let found = ids("a-1 b-1 c-2");
        let mut registry = Registry::default();
        registry.apply(&ArchiveId::reserve(&found, &registry).expect("a change"));
        for id in found.iter().chain(&found) {
            id.register(&mut registry, NodeId(1), "").expect("it fits");
        }
        let streams = registry.streams.iter();
        let names = Vec::from_iter(streams.map(|(id, stream)| (id.0, &*stream.name)));
        assert_eq!(names, [(1, "a"), (2, "c"), (3, "b")]);
        assert_eq!(ArchiveId::reserve(&found, &registry), None);
    }
}
