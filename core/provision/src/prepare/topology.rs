//! Finds a source's replicas, and their replicas.

use kingbus_log::state::failover_state::Server;
use kingbus_mysql::{Channel, Observation, Reader, on};

use crate::error::{Error, Problem};
use crate::world::World;

const MEMBERS_MAX: usize = 256;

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
            let mut replicas: Vec<Member> =
                unplaced.extract_if(.., |member| is_below(member)).collect();
            let known: Vec<&Member> = members.iter().chain(&replicas).collect();
            let connected = upstream.connected_replicas(world, &known)?;
            replicas.extend(connected.into_iter().filter(is_below));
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
                return Err(Problem::UnknownReaders { unknown, readers }.of(&member.server));
            }
        }
        Ok(())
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

    /// A replica registers its server ID and its port, but usually no host. That is therefore looked for
    /// among the hosts that read the binlog.
    fn connected_replicas(
        &self,
        world: &mut dyn World,
        known: &[&Member],
    ) -> Result<Vec<Member>, Error> {
        let query = if self.seen.release().has_replica_keywords() {
            "SHOW REPLICAS"
        } else {
            "SHOW SLAVE HOSTS"
        };
        let mut registered = on(world, &self.server).rows(query)?;
        registered.sort();
        let mut hosts: Vec<String> = on(world, &self.server)
            .readers()?
            .iter()
            .map(bracketed)
            .collect();
        hosts.sort();
        hosts.dedup();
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
            found.extend(hosts.iter().find_map(|host| {
                let server = Server {
                    host: host.clone(),
                    port,
                };
                let member = Member::observe(world, &server).ok()?;
                (member.seen.server_id() == Some(id)).then_some(member)
            }));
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
