//! Arranges a source and the replicas that the operator has named.
//!
//! It logs in to no other server. Any binlog reader can register any port, and the login would send the
//! administrator's password there.

use std::collections::BTreeSet;

use kingbus_log::state::failover_state::Server;
use kingbus_mysql::{Channel, Observation, Reader, on};

use crate::error::{Error, Problem};
use crate::world::World;

const MEMBERS_MAX: usize = 256;

/// The most addresses that a message suggests.
const GUESSES_MAX: usize = 16;

/// The source comes first, and each replica follows its own source.
#[derive(Clone)]
pub(crate) struct Topology {
    pub(crate) members: Vec<Member>,
}

#[derive(Clone)]
pub(crate) struct Member {
    pub(crate) server: Server,
    pub(crate) seen: Observation,
}

impl Topology {
    pub(crate) fn discover(
        world: &mut dyn World,
        source: &Server,
        named: &[Server],
    ) -> Result<Topology, Error> {
        let mut members = vec![Member::observe(world, source)?];
        let mut unplaced = Vec::new();
        for server in named {
            unplaced.push(Member::observe(world, server)?);
        }
        let mut next = 0;
        while next < members.len().min(MEMBERS_MAX) {
            let upstream = members[next].clone();
            let is_below = |member: &Member| member.channel_from(&upstream).is_some();
            let replicas: Vec<Member> =
                unplaced.extract_if(.., |member| is_below(member)).collect();
            for replica in replicas {
                if members
                    .iter()
                    .all(|member| member.seen.uuid != replica.seen.uuid)
                {
                    members.push(replica);
                }
            }
            next += 1;
        }
        match unplaced.first() {
            Some(stray) => Err(Problem::NotInTopology.of(&stray.server)),
            None => Ok(Topology { members }),
        }
    }

    /// Returns the channels that read a member's binlog, each with its server.
    pub(crate) fn below<'a>(
        &'a self,
        upstream: &'a Member,
    ) -> impl Iterator<Item = (&'a Member, &'a Channel)> {
        let members = self.members.iter();
        members.filter_map(move |member| Some((member, member.channel_from(upstream)?)))
    }

    /// Fails if a member has more binlog readers than known replicas.
    pub(crate) fn check_readers(&self, world: &mut dyn World) -> Result<(), Error> {
        for member in &self.members {
            let readers = on(world, &member.server).readers()?;
            let known = self
                .below(member)
                .filter(|(_, channel)| channel.is_connected)
                .count();
            if readers.len() > known {
                let unknown = readers.len() - known;
                let readers = Reader::list(&readers);
                let guesses = self.unnamed_replicas(world)?;
                let guesses = guesses.map_or_else(String::new, |text| format!(" {text}"));
                return Err(Problem::UnknownReaders {
                    unknown,
                    readers,
                    guesses,
                }
                .of(&member.server));
            }
        }
        Ok(())
    }

    /// Suggests the addresses of the replicas that have registered with a member, and were not named.
    pub(crate) fn unnamed_replicas(&self, world: &mut dyn World) -> Result<Option<String>, Error> {
        let mut guesses = BTreeSet::new();
        for member in &self.members {
            guesses.extend(member.guess_replicas(world, &self.members)?);
        }
        let guesses = guesses.iter().take(GUESSES_MAX).map(Server::to_string);
        let guesses: Vec<String> = guesses.collect();
        Ok((!guesses.is_empty()).then(|| {
            format!(
                "Replicas that were not named may be at: {}.",
                guesses.join(", ")
            )
        }))
    }
}

impl Member {
    fn observe(world: &mut dyn World, server: &Server) -> Result<Member, Error> {
        Ok(Member {
            server: server.clone(),
            seen: on(world, server).observe()?,
        })
    }

    fn channel_from(&self, upstream: &Member) -> Option<&Channel> {
        let mut channels = self.seen.channels.iter().flatten();
        channels.find(|channel| channel.source_uuid == Some(upstream.seen.uuid))
    }

    /// A replica registers its server ID and its port, but usually no host. That may be any of the hosts that
    /// read the binlog.
    fn guess_replicas(
        &self,
        world: &mut dyn World,
        known: &[Member],
    ) -> Result<Vec<Server>, Error> {
        let query = if self.seen.release().has_replica_keywords() {
            "SHOW REPLICAS"
        } else {
            "SHOW SLAVE HOSTS"
        };
        let registered = on(world, &self.server).rows(query)?;
        let readers = on(world, &self.server).readers()?;
        let mut found = Vec::new();
        for row in &registered {
            let [id, _, port, ..] = row.as_slice() else {
                continue;
            };
            let (Ok(id), Ok(port @ 1..)) = (id.parse(), port.parse::<u16>()) else {
                continue;
            };
            if known
                .iter()
                .any(|member| member.seen.server_id() == Some(id))
            {
                continue;
            }
            let hosts = readers.iter().map(bracketed);
            found.extend(hosts.map(|host| Server { host, port }));
        }
        Ok(found)
    }
}

fn bracketed(reader: &Reader) -> String {
    if reader.host.contains(':') {
        format!("[{}]", reader.host)
    } else {
        reader.host.clone()
    }
}
