//! Finds the stored transactions that a promoted server is missing, and replaces them with empty ones.
//!
//! The server needs their GTIDs, so that its replicas can connect, and so that a former source that is
//! rebuilt from it never uses them again.

use kingbus_binlog::gtid::{Gtid, GtidSet};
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
    doubtful: GtidSet,
    /// Those that it has only because they were added to `gtid_purged`.
    skipped: GtidSet,
    /// The stored ones of the same origins that it has in its binlog. The last of them may be empty too.
    earlier: GtidSet,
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
        let mut skipped = GtidSet::new();
        for (tsid, first, last) in seen.executed.skipped(&seen.purged).ranges() {
            let mut range = GtidSet::new();
            range.add_range(tsid, first, last);
            if range.intersects(&doubtful) {
                skipped.union(&range.intersection(&cluster.stored));
            }
        }
        doubtful.subtract(&skipped);
        if seen.purged.intersects(&doubtful) {
            return Err(unreadable(server, &doubtful));
        }
        let missing = cluster.stored.minus(&seen.executed);
        let mut earlier = GtidSet::new();
        for tsid in (missing.minus(&cluster.abandoned).tsids()).chain(promoted_without.tsids()) {
            earlier.union(&cluster.stored.of_uuid(tsid.uuid));
        }
        for known in [&missing, &doubtful, &seen.purged, &cluster.abandoned] {
            earlier.subtract(known);
        }
        Ok(Loss {
            server: server.clone(),
            missing,
            doubtful,
            skipped,
            earlier,
            executed: seen.executed,
            abandoned: cluster.abandoned,
        })
    }

    /// Returns the empty transactions that the server has in place of the last stored ones. `read` returns
    /// the empty ones among those that it reads.
    pub fn find_empty<W: World, E: From<Error>>(
        &self,
        world: &mut W,
        mut read: impl FnMut(&W, &Salvage) -> Result<GtidSet, E>,
    ) -> Result<GtidSet, E> {
        let mut read = |wanted: GtidSet| {
            let salvage = read_back(world, &self.server, wanted)?;
            read(world, &salvage)
        };
        let mut empty = self.skipped.clone();
        if !self.doubtful.is_empty() {
            empty.union(&read(self.doubtful.clone())?);
        }
        let mut finished = None;
        for (tsid, first, mut last) in Vec::from_iter(self.earlier.ranges()).into_iter().rev() {
            let mut count = 1;
            while finished != Some(tsid) && first <= last && empty.count() <= TRANSACTIONS_MAX {
                let mut window = GtidSet::new();
                let from = last.saturating_sub(count - 1).max(first);
                window.add_range(tsid, from, last);
                let applied = window.minus(&read(window.clone())?);
                if let Some((_, _, last_applied)) = applied.ranges().last() {
                    let later = (last_applied + 1..=last).map(|gno| Gtid { tsid, gno });
                    empty.extend(later);
                    finished = Some(tsid);
                    break;
                }
                empty.union(&window);
                (last, count) = (from - 1, count * 16);
            }
        }
        Ok(empty)
    }

    /// Returns the transactions that have yet to be abandoned, given the empty ones.
    pub fn to_abandon(&self, empty: &GtidSet) -> Result<GtidSet, Error> {
        let applied = self.doubtful.minus(empty);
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

/// Fails if a server has empty transactions in place of any that a promoted server was missing. By its GTIDs,
/// it would look up to date. `read` is as for [`Loss::find_empty`].
pub fn refuse_empty<W: World, E: From<Error>>(
    world: &mut W,
    server: &Server,
    promoted_without: &GtidSet,
    read: impl FnOnce(&W, &Salvage) -> Result<GtidSet, E>,
) -> Result<(), E> {
    if promoted_without.is_empty() {
        return Ok(());
    }
    let seen = on(world, server).observe().map_err(Error::from)?;
    let skipped = promoted_without.intersection(&seen.executed.skipped(&seen.purged));
    if !skipped.is_empty() {
        return Err(Problem::HasEmpty(gtids(&skipped)).of(server).into());
    }
    let logged = promoted_without
        .intersection(&seen.executed)
        .minus(&seen.purged);
    if logged.is_empty() || seen.is_mariadb() {
        return Ok(());
    }
    let salvage = read_back(world, server, logged)?;
    let empty = read(world, &salvage)?;
    if empty.is_empty() {
        return Ok(());
    }
    Err(Problem::HasEmpty(gtids(&empty)).of(server).into())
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
    } else if !(seen
        .executed
        .applied_of(&cluster.abandoned)
        .of_uuid(seen.uuid))
    .is_empty()
    {
        "it is a former source, and has the abandoned rows. Run `kingbus replicas rebuild`"
    } else if !missing.of_uuid(seen.uuid).is_empty() {
        "it is missing its own transactions, and will use their GTIDs again. Add a new stream for it"
    } else if !missing.is_empty() && !has_written {
        "it has taken no writes yet, so nothing needs to be lost. Run `kingbus replicas catch-up`"
    } else {
        return None;
    })
}

/// Plans reading these transactions from the server's binlog.
fn read_back(world: &mut dyn World, server: &Server, expected: GtidSet) -> Result<Salvage, Error> {
    let wanted = Wanted::These(expected.clone());
    let located = wanted.locate(world, server)?;
    let (first_file, _) = located.ok_or_else(|| unreadable(server, &expected))?;
    Ok(Salvage {
        server: server.clone(),
        first_file,
        wanted,
        expected,
        is_mariadb: false,
    })
}

fn unreadable(server: &Server, wanted: &GtidSet) -> Error {
    let text = format!(
        "its binlog does not show whether it has the rows of {}. Add a new stream for it",
        gtids(wanted)
    );
    Problem::NoLossToAccept(text).of(server)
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
