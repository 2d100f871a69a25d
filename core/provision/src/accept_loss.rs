//! Finds the stored transactions that a promoted server is missing, and replaces them with empty ones.
//!
//! The server needs their GTIDs, so that its replicas can connect, and so that a former source that is
//! rebuilt from it never uses them again.

use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::{Observation, Privilege, SessionError, on};

use crate::cluster::Cluster;
use crate::error::{Error, Problem};
use crate::history::gtids;
use crate::inspection::{refuse_node, steady_cluster};
use crate::salvage::{Salvage, Wanted};
use crate::world::World;

/// Each takes two commits, on the server and on every replica or restore that passes them.
const TRANSACTIONS_MAX: u64 = 100_000;

/// What a server that another tool has promoted does not have.
pub struct Loss {
    server: Server,
    executed: GtidSet,
    /// The stored transactions whose GTIDs it does not have.
    missing: GtidSet,
    /// Those that it has got since its promotion, perhaps as empty transactions.
    pub doubtful: Option<Salvage>,
    /// What an earlier run has abandoned.
    abandoned: GtidSet,
}

impl Loss {
    /// `promoted_without` is what the cluster has seen the server to be missing.
    pub fn of(
        world: &mut dyn World,
        server: &Server,
        promoted_without: &GtidSet,
    ) -> Result<Loss, Error> {
        refuse_node(world, server)?;
        on(world, server).lock()?;
        let seen = on(world, server).observe()?;
        let cluster = steady_cluster(world)?;
        if let Some(reason) = objection(&cluster, &seen) {
            return Err(Problem::NoLossToAccept(reason.to_owned()).of(server));
        }
        let needed = seen.missing_privileges(seen.release(), &[Privilege::SystemVariablesAdmin]);
        if !needed.is_empty() {
            return Err(SessionError::privileges(server, &needed).into());
        }
        let mut doubtful = promoted_without.intersection(&seen.executed);
        doubtful.union(&seen.executed.applied_of(&cluster.abandoned));
        Ok(Loss {
            server: server.clone(),
            missing: cluster.stored.minus(&seen.executed),
            doubtful: read_back(world, server, &seen, doubtful)?,
            executed: seen.executed,
            abandoned: cluster.abandoned,
        })
    }

    /// Returns the transactions that have yet to be abandoned, given those of `doubtful` that are empty.
    pub fn to_abandon(&self, empty: &GtidSet) -> Result<GtidSet, Error> {
        let doubtful = self.doubtful.as_ref().map(|salvage| &salvage.expected);
        let applied = doubtful.map(|all| all.minus(empty)).unwrap_or_default();
        let mut lost = self.missing.clone();
        lost.union(empty);
        let problem = if applied.intersects(&self.abandoned) {
            Problem::HasAbandoned(gtids(&applied.intersection(&self.abandoned)))
        } else if lost.is_empty() && !applied.is_empty() {
            Problem::NoLossToAccept(format!(
                "it has applied {} since its promotion, so nothing is lost. Run `kingbus source set --force`",
                gtids(&applied)
            ))
        } else if lost.count() > TRANSACTIONS_MAX {
            Problem::NoLossToAccept(format!(
                "it is missing {} transactions, and the limit is {TRANSACTIONS_MAX}. Add a new stream for it",
                lost.count()
            ))
        } else {
            return Ok(lost.minus(&self.abandoned));
        };
        Err(problem.of(&self.server))
    }

    /// Commits the empty transactions, once the cluster has abandoned the stored ones.
    pub fn commit(&self, world: &mut dyn World, lost: &GtidSet) -> Result<(), Error> {
        let mut abandoned = self.abandoned.clone();
        abandoned.union(lost);
        Ok(on(world, &self.server).commit_empty_transactions(&self.executed, &abandoned)?)
    }
}

fn objection(cluster: &Cluster, seen: &Observation) -> Option<&'static str> {
    let missing = cluster
        .stored
        .minus(&seen.executed)
        .minus(&cluster.abandoned);
    let mut channels = seen.channels.iter().flatten();
    let has_written = !cluster
        .stored
        .contains_set(&seen.executed.of_uuid(seen.uuid));
    Some(if seen.is_mariadb() {
        "MariaDB has no empty transactions. Add a new stream for it"
    } else if !cluster.stored.intersects(&seen.executed) {
        "it has no transaction in common with this stream. Check the address"
    } else if !seen.is_writable() || channels.any(|one| one.is_running() && cluster.owns(seen, one))
    {
        "it is read-only, or is still a replica. Name the server that was promoted"
    } else if !missing.of_uuid(seen.uuid).is_empty() {
        "it is missing its own transactions, and will use their GTIDs again. Add a new stream for it"
    } else if !missing.is_empty() && !has_written {
        "it has taken no writes yet, so nothing needs to be lost. Run `kingbus replicas catch-up`"
    } else {
        return None;
    })
}

/// Plans reading these transactions from the server's binlog.
fn read_back(
    world: &mut dyn World,
    server: &Server,
    seen: &Observation,
    expected: GtidSet,
) -> Result<Option<Salvage>, Error> {
    if expected.is_empty() {
        return Ok(None);
    }
    let wanted = Wanted::These(expected.clone());
    match wanted.locate(world, server)? {
        Some((first_file, _)) if !seen.purged.intersects(&expected) => Ok(Some(Salvage {
            server: server.clone(),
            first_file,
            wanted,
            expected,
            is_mariadb: false,
        })),
        Some(_) | None => Err(Problem::NoLossToAccept(format!(
            "its binlog does not show whether it has the rows of {}. Add a new stream for it",
            gtids(&expected)
        ))
        .of(server)),
    }
}

/// Lets a stopped replica pass the abandoned transactions.
pub(crate) fn skip_abandoned(world: &mut dyn World, server: &Server) -> Result<(), Error> {
    let abandoned = world.cluster()?.abandoned;
    // Its applier has run since the plan was made.
    let executed = on(world, server).observe()?.executed;
    let applied = executed.applied_of(&abandoned);
    if !applied.is_empty() {
        return Err(Problem::HasAbandoned(gtids(&applied)).of(server));
    }
    Ok(on(world, server).commit_empty_transactions(&executed, &abandoned)?)
}
