//! Encodes and decodes the log entry for a membership change.

use kingbus_base::version::{Unreadable, Version};
use protobuf::Message as _;
use raft_proto::eraftpb::ConfChangeV2;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::Members;
use crate::state::stored::{self, v1, v2, v5};

/// A Raft configuration change, as stored in a log entry.
#[derive(Clone, Debug, PartialEq)]
pub struct Reconfiguration {
    /// The resulting membership.
    pub members: Members,
    /// The change as Raft sees it.
    pub change: ConfChangeV2,
}

impl Eq for Reconfiguration {}

impl Serialize for Reconfiguration {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(&self.encode())
    }
}

impl<'de> Deserialize<'de> for Reconfiguration {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let body = Vec::<u8>::deserialize(from)?;
        Reconfiguration::decode(&body, Version::LAST).map_err(serde::de::Error::custom)
    }
}

impl Reconfiguration {
    /// Encodes the body of an `EntryConfChangeV2` entry: Raft's own encoding, with a version byte
    /// and the members (postcard) as its context. Uses the first version's format whenever that can
    /// represent the members.
    pub fn encode(&self) -> Vec<u8> {
        let mut change = self.change.clone();
        let context = match self.members.future_voters().next() {
            _ if self.members.moved().next().is_some() => {
                stored::encode(&[5], &v5::Members::from(&self.members))
            }
            None => stored::encode(&[1], &v1::members(&self.members)),
            Some(_) => stored::encode(&[2], &v2::Members::from(&self.members)),
        };
        change.set_context(context.into());
        change
            .write_to_bytes()
            .expect("a change of the configuration is always encodable")
    }

    /// Decodes the output of [`encode`](Self::encode).
    pub fn decode(body: &[u8], supported_version: Version) -> Result<Reconfiguration, Unreadable> {
        let malformed = || Unreadable::from("malformed membership change");
        let mut change = ConfChangeV2::parse_from_bytes(body).map_err(|_| malformed())?;
        let context = change.take_context();
        let members: Members =
            match stored::version("a membership change", &context, 1, supported_version)? {
                (Version(1), members) => stored::decode::<Vec<v1::Member>>(members)?.into(),
                (Version(5), members) => stored::decode::<v5::Members>(members)?.into(),
                (Version(2), members) => stored::decode::<v2::Members>(members)?.into(),
                _ => return Err(malformed()),
            };
        let right =
            members.all.is_sorted_by(|a, b| a.id < b.id) && members.voters().next().is_some();
        match right {
            true => Ok(Reconfiguration { members, change }),
            false => Err(malformed()),
        }
    }
}
