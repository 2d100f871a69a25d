//! Decides whether and how a server is backed up, and whether the result belongs to the stream.

use std::collections::BTreeSet;

use kingbus_binlog::gtid::GtidSet;
use kingbus_clone::{RecordedClone, Ticket};
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::{Observation, on, require};
use kingbus_source::Release;

use crate::clone::describe_donor;
use crate::dump::{self, Dump, complete_position};
use crate::error::{Error, Problem};
use crate::history::{History, gtids};
use crate::inspection::{candidate_address, refuse_node};
use crate::waits::POLL_MS;
use crate::world::World;
use crate::{marker, settings};

/// The cluster has this long to receive what the server has.
const STORED_MS_MAX: u64 = 20_000;

const ENCRYPTED_TABLE: &str = "SELECT 1 FROM information_schema.tables \
    WHERE CREATE_OPTIONS LIKE '%ENCRYPTION=_Y_%' LIMIT 1";

/// A server that can be backed up.
pub struct Subject {
    server: Server,
    seen: Observation,
    /// The transactions that it has, or is about to show.
    pub logged: GtidSet,
    /// Its backup must have at least these transactions.
    pub gtids: GtidSet,
    /// Whether its rows may differ from the source's.
    pub differs: bool,
    /// The statements that install its plugins and components.
    pub extensions: BTreeSet<String>,
}

impl Subject {
    /// Without `force`, it refuses a server that is known to differ from the source.
    pub fn inspect(world: &mut dyn World, server: &Server, force: bool) -> Result<Subject, Error> {
        refuse_node(world, server)?;
        let seen = on(world, server).observe()?;
        let mut channels = seen.channels.iter().flatten();
        let is_replica = channels.clone().next().is_some();
        let obstacle = if channels.any(|channel| !channel.filters.is_empty()) {
            Some("its replication filters leave out data")
        } else if !seen.is_on("log_bin") {
            Some("it has no binlog, from which the tool takes its position")
        } else if seen.is_mariadb() && is_replica && !seen.is_on("log_replica_updates") {
            Some("without log_slave_updates, the tool would report a wrong position")
        } else if !seen.is_mariadb() && !seen.is_on("gtid_mode") {
            Some("its GTIDs are off")
        } else if on(world, server)
            .databases()?
            .contains(&marker::DATABASE.to_owned())
        {
            Some("it is being rebuilt")
        } else {
            None
        };
        if let Some(obstacle) = obstacle {
            return Err(Problem::CannotBackUp(obstacle.to_owned()).of(server));
        }
        let mut logged = seen.executed.clone();
        logged.union(&seen.replicated);
        let logged = check_gtids(world, &logged)?;
        let cluster = world.cluster()?;
        let abandoned = logged.applied_of(&cluster.abandoned);
        if !abandoned.is_empty() {
            return Err(Problem::HasAbandoned(gtids(&abandoned)).of(server));
        }
        let is_source = cluster.source == *server;
        let doubt = if is_source && cluster.doubts_source() {
            Some(
                "it was promoted although its rows were known to differ. Resolve the alert source-differs",
            )
        } else if is_source {
            None
        } else if cluster.differs(server, &seen) {
            Some("its rows differ from the source's. Back up another server")
        } else if cluster.may_hide_abandoned(&seen) && candidate_address(world, server)?.is_none() {
            Some(
                "it may have the rows of abandoned transactions. Back up a candidate or a replica of \
                 kingbus",
            )
        } else {
            None
        };
        if let Some(doubt) = doubt.filter(|_| !force) {
            return Err(Problem::CannotBackUp(format!("{doubt}, or add --force")).of(server));
        }
        Ok(Subject {
            server: server.clone(),
            gtids: dump::earliest(&seen, &cluster.stored),
            logged,
            differs: doubt.is_some(),
            extensions: on(world, server).extensions(&seen)?,
            seen,
        })
    }

    pub fn version(&self) -> &str {
        &self.seen.version
    }

    /// Explains why a clone would fail or be incomplete. By default, it must also be of a release whose
    /// clones every later patch release accepts.
    pub fn clone_obstacle(
        &self,
        world: &mut dyn World,
        is_default: bool,
        is_archive_encrypted: bool,
        stream: Option<&str>,
    ) -> Result<Option<String>, Error> {
        let Subject { server, seen, .. } = self;
        let patch_min = if is_default { 37 } else { 27 };
        let obstacle = if seen.is_mariadb() || seen.release() < Release([8, 0, patch_min]) {
            format!("the server is not MySQL 8.0.{patch_min} or later")
        } else if stream.is_some_and(|name| name.len() > Ticket::STREAM_NAME_MAX) {
            format!(
                "a server can clone only a stream whose name has up to {} characters",
                Ticket::STREAM_NAME_MAX
            )
        } else if settings::lacks_clone_plugin(seen) {
            format!(
                "the server has no clone plugin. To add it, run {}",
                settings::INSTALL_CLONE
            )
        } else if require(server, seen, &["BACKUP_ADMIN", "SELECT"]).is_err() {
            "the account needs BACKUP_ADMIN and SELECT for a clone".to_owned()
        } else if let Some(table) = dump::other_engine_table(world, server)? {
            format!("a clone would leave {table} empty")
        } else if !is_archive_encrypted && on(world, server).value(ENCRYPTED_TABLE)?.is_some() {
            "a clone has the keys of the encrypted tables, and the archive has no key".to_owned()
        } else {
            return Ok(None);
        };
        Ok(Some(obstacle))
    }

    /// Fails if the account cannot run `mariadb-backup`.
    pub fn check_mariadb_backup(&self) -> Result<(), Error> {
        Ok(require(
            &self.server,
            &self.seen,
            &["PROCESS", "RELOAD", "LOCK TABLES"],
        )?)
    }

    /// Describes a clone that has just ended. Also returns a table that it has left empty.
    pub fn end_clone(
        &self,
        world: &mut dyn World,
    ) -> Result<(RecordedClone, Option<String>), Error> {
        let recorded = describe_donor(world, &self.server)?;
        check_gtids(
            world,
            &complete_position(recorded.latest_gtids.clone(), &self.gtids)?,
        )?;
        Ok((recorded, dump::other_engine_table(world, &self.server)?))
    }

    /// Without `allows_lock`, it refuses to block the writes of a writable server.
    pub fn plan_dump(
        &self,
        world: &mut dyn World,
        allows_lock: bool,
        accepted_columns: &[String],
    ) -> Result<Dump, Error> {
        let stored = world.cluster()?.stored;
        let dump = Dump::plan(world, &self.server, &self.seen, &stored, accepted_columns)?;
        if let Some(table) = &dump.locked_table
            && self.seen.is_writable()
            && !allows_lock
        {
            let reason = format!(
                "because of {table}, a dump blocks all writes until it ends. Back up a read-only replica, or \
                 add --allow-lock"
            );
            return Err(Problem::CannotBackUp(reason).of(&self.server));
        }
        Ok(dump)
    }
}

/// Waits until the cluster has a backup's transactions, and checks that it has all later ones. Returns them
/// as a set, also for a MariaDB position.
pub fn check_gtids(world: &mut dyn World, position: &GtidSet) -> Result<GtidSet, Error> {
    let mut waited_ms = 0;
    let cluster = loop {
        let cluster = world.cluster()?;
        let unknown = History::new(&cluster, &Observation::default()).errant_among(position);
        if unknown.is_empty() {
            break cluster;
        } else if waited_ms >= STORED_MS_MAX {
            return Err(Error::BackupUnrelated(gtids(&unknown)));
        }
        world.sleep(POLL_MS);
        waited_ms += POLL_MS;
    };
    let backup = cluster.stored.through(position);
    let mut missing = cluster.purged.minus(&backup);
    if !missing.is_empty() {
        missing.subtract(&world.archived()?);
    }
    if !missing.is_empty() {
        return Err(Error::BackupTooOld(gtids(&missing)));
    }
    Ok(backup)
}
