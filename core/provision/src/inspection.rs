//! Observes a server together with the source and the cluster.

use kingbus_binlog::gtid::{Gtid, GtidSet};
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::{Channel, Observation, on};

use crate::cluster::{Cluster, address};
use crate::error::{Error, Problem};
use crate::history::History;
use crate::world::World;

/// A server, and what it is compared with. MariaDB's positions are resolved to GTID sets.
pub(crate) struct Inspection {
    /// If it is a candidate, this is the address under which the cluster knows it.
    pub(crate) server: Server,
    pub(crate) seen: Observation,
    pub(crate) source: Observation,
    pub(crate) cluster: Cluster,
    pub(crate) history: History,
}

impl Inspection {
    /// Observes a server that is to be a replica.
    pub(crate) fn of_replica(world: &mut dyn World, server: &Server) -> Result<Inspection, Error> {
        let server = candidate_address(world, server)?.unwrap_or_else(|| server.clone());
        let target = Inspection::of(world, &server)?;
        let seen = &target.seen;
        let problem = if target.is_source() && seen.is_mariadb() {
            Problem::IsSource("server_id")
        } else if target.is_source() {
            Problem::IsSource("server_uuid")
        } else if seen.server_id() == Some(0) {
            Problem::NeedsRestart("add a server_id of its own to its option file")
        } else if seen.group.is_some() {
            Problem::InGroup
        } else if seen.waiting_commits() > 0
            && seen.channels.iter().flatten().all(|one| !one.applier)
        {
            Problem::WaitingCommits
        } else {
            return Ok(target);
        };
        Err(problem.of(&server))
    }

    pub(crate) fn of(world: &mut dyn World, server: &Server) -> Result<Inspection, Error> {
        refuse_node(world, server)?;
        let mut seen = on(world, server).observe()?;
        let address = steady_cluster(world)?.source;
        let mut source = on(world, &address).observe()?;
        let cluster = steady_cluster(world)?;
        if cluster.source != address {
            return Err(Error::ChangingSource);
        }
        let (own, source_flavor) = (seen.release().flavor(), source.release().flavor());
        if own != source_flavor {
            return Err(Problem::OtherFlavor { own, source_flavor }.of(server));
        }
        seen.resolve(&cluster.stored);
        source.resolve(&cluster.stored);
        Ok(Inspection {
            server: server.clone(),
            history: History::new(&cluster, &source),
            seen,
            source,
            cluster,
        })
    }

    pub(crate) fn is_source(&self) -> bool {
        self.seen.uuid == self.source.uuid
    }

    pub(crate) fn is_candidate(&self) -> bool {
        self.cluster.candidate(&self.server).is_some()
    }

    pub(crate) fn is_known(&self) -> bool {
        self.cluster.knows(&self.server, &self.seen)
    }

    pub(crate) fn errant(&self) -> GtidSet {
        self.history.errant(&self.seen)
    }

    /// Returns its server ID, if it would discard the source's or the cluster's events because of that.
    pub(crate) fn conflicting_id(&self) -> Option<u32> {
        let taken = [Some(self.cluster.server_id), self.source.server_id()];
        self.seen
            .server_id()
            .filter(|id| taken.contains(&Some(*id)))
    }

    /// Returns the transactions after `executed` that a former source has committed under this server's ID.
    /// It would discard them, and apply the later ones.
    pub(crate) fn discarded(
        &self,
        world: &mut dyn World,
        executed: &GtidSet,
    ) -> Result<GtidSet, Error> {
        let mut needed = self.cluster.stored.minus(executed);
        needed.subtract(&needed.of_uuid(self.source.uuid));
        needed.subtract(&self.cluster.abandoned);
        let mut discarded = GtidSet::new();
        for (tsid, gno, last) in needed.ranges() {
            let is_own = match self.seen.is_mariadb() {
                true => tsid.uuid.server() == self.seen.uuid,
                false => (world.server_id_of(Gtid { tsid, gno })?)
                    .is_some_and(|id| self.seen.server_id() == Some(id)),
            };
            if is_own {
                discarded.add_range(tsid, gno, last);
            }
        }
        Ok(discarded)
    }

    /// Returns the transactions that it needs, and that neither the nodes nor the archive have.
    pub(crate) fn unavailable(&self, world: &mut dyn World) -> Result<GtidSet, Error> {
        let mut purged = self.cluster.purged.minus(&self.seen.executed);
        purged.subtract(&self.cluster.abandoned);
        if purged.is_empty() {
            return Ok(purged);
        }
        Ok(purged.minus(&world.archived()?))
    }

    /// Returns the channel that delivers this stream, directly or through other servers.
    pub(crate) fn own_channel(&self) -> Option<&Channel> {
        let own = self.channels().filter(|channel| self.is_own(channel));
        own.max_by_key(|channel| (channel.is_connected, channel.is_running()))
    }

    pub(crate) fn other_channel(&self) -> Option<&Channel> {
        self.channels().find(|channel| !self.is_own(channel))
    }

    pub(crate) fn channels(&self) -> impl Iterator<Item = &Channel> {
        self.seen.channels.iter().flatten()
    }

    pub(crate) fn is_from_cluster(&self, channel: &Channel) -> bool {
        self.cluster.is_upstream_of(&self.seen, channel)
    }

    fn is_own(&self, channel: &Channel) -> bool {
        channel.source_uuid == Some(self.source.uuid) || self.cluster.owns(&self.seen, channel)
    }

    pub(crate) fn problem(&self, problem: Problem) -> Error {
        problem.of(&self.server)
    }
}

/// The name of a new channel, if the default one is in use.
pub(crate) const CHANNEL: &str = "kingbus";

pub(crate) fn steady_cluster(world: &mut dyn World) -> Result<Cluster, Error> {
    let cluster = world.cluster()?;
    if cluster.is_changing_source {
        return Err(Error::ChangingSource);
    }
    Ok(cluster)
}

/// Returns the address under which a server is a candidate, if it is one.
pub fn candidate_address(world: &mut dyn World, server: &Server) -> Result<Option<Server>, Error> {
    let cluster = world.cluster()?;
    if cluster.candidate(server).is_some() {
        return Ok(Some(server.clone()));
    }
    refuse_node(world, server)?;
    let uuid = on(world, server).identify()?.uuid;
    let mut known = cluster.candidates.iter().map(address);
    Ok(known.find(|other| {
        // A candidate that is down is not this server.
        !other.is_service()
            && on(world, other)
                .identify()
                .is_ok_and(|seen| seen.uuid == uuid)
    }))
}

pub(crate) fn refuse_node(world: &mut dyn World, server: &Server) -> Result<(), Error> {
    match on(world, server).value("SELECT @@version_comment")? {
        Some(comment) if comment.starts_with("kingbus") => Err(Problem::IsNode.of(server)),
        Some(_) | None => Ok(()),
    }
}
