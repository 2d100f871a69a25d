//! Prepares an empty server for a dump, and gives a server the GTIDs of its backup.
//!
//! The GTIDs are set last, so that no later restore accepts a server whose load was interrupted.

use kingbus_binlog::gtid::GtidSet;
use kingbus_mysql::{is_user_database, printable};
use kingbus_source::Release;

use crate::checks::{channel_blockers, identity_blocker, local_blocker, refuse, server_blockers};
use crate::error::RestoreError;
use crate::server::Server;
use crate::{Settings, Target, mariadb, series};

const PRIVILEGES: [&str; 14] = [
    "SELECT",
    "INSERT",
    "DELETE",
    "CREATE",
    "DROP",
    "ALTER",
    "LOCK TABLES",
    "CREATE TEMPORARY TABLES",
    "CREATE VIEW",
    "CREATE ROUTINE",
    "ALTER ROUTINE",
    "TRIGGER",
    "PROCESS",
    "SUPER",
];

/// The session is idle during the load.
const SESSION: &str = "SET SESSION wait_timeout = 2592000, sql_log_bin = 0";

/// A server into which a dump is being loaded.
pub struct Load<'a> {
    server: Server<'a>,
}

/// Fails with every reason not to load a dump from a server of this release, and to roll it forward.
pub fn check_empty(
    server: &mut Server<'_>,
    target: &Target,
    dumped: Release,
) -> Result<(), RestoreError> {
    server.lock()?;
    refuse(Vec::from_iter(identity_blocker(&server.seen, target)))?;
    let any_table = format!(
        "SELECT CONCAT(TABLE_SCHEMA, '.', TABLE_NAME) FROM information_schema.tables WHERE {} LIMIT 1",
        is_user_database("TABLE_SCHEMA")
    );
    if let Some(table) = server.value(&any_table)? {
        // The other remedies would dismantle a server that is in service.
        return refuse(vec![format!(
            "The server has tables, such as {}. Use an empty one. If it has a loaded backup, omit \
             --from-backup to roll that forward.",
            printable(&table)
        )]);
    }
    let mut all = channel_blockers(server);
    if let Some(replica) = server.session().readers()?.first() {
        all.push(format!(
            "{} reads the server's binlog. Use a server that is not in service.",
            printable(&replica.host)
        ));
    }
    let seen = &server.seen;
    let (major, minor) = series(dumped);
    if series(seen.release()) != (major, minor) {
        all.push(format!(
            "The backup has the accounts of version {major}.{minor}, and the server runs {}. Use \
             {major}.{minor}.",
            seen.version
        ));
    }
    if seen.is_on("read_only") {
        all.push("The server is read-only. Run SET GLOBAL read_only = OFF.".to_owned());
    }
    let has = |name: &&str| seen.privileges.contains(*name);
    if !has(&"ALL PRIVILEGES") && !PRIVILEGES.iter().all(has) {
        all.push("The account cannot load a dump. Use one with all privileges.".to_owned());
    }
    all.extend(mariadb::setting_blockers(seen));
    all.extend(server_blockers(seen, target));
    refuse(all)
}

impl<'a> Load<'a> {
    /// Clears the server's GTIDs, and stops its scheduled events.
    pub fn begin(
        mut server: Server<'a>,
        target: &Target,
        dumped: Release,
    ) -> Result<Load<'a>, RestoreError> {
        check_empty(&mut server, target, dumped)?;
        server.execute(SESSION)?;
        if server.seen.is_on("event_scheduler") {
            server.set("event_scheduler", "OFF")?;
        }
        if server.seen.is_on("log_bin") || !server.seen.is_mariadb() {
            server.execute(server.seen.release().reset_binlog())?;
        }
        if server.seen.is_mariadb() {
            server.execute("SET GLOBAL gtid_slave_pos = ''")?;
        }
        Ok(Load { server })
    }

    /// Returns how many scheduled events it has disabled.
    pub fn finish(mut self, gtids: &GtidSet) -> Result<usize, RestoreError> {
        let server = &mut self.server;
        let events = server.disable_events()?;
        if server.seen.is_on("event_scheduler") {
            server.set("event_scheduler", "ON")?;
        }
        server.refresh()?;
        if !server.seen.executed.is_empty() {
            return Err(RestoreError::ClientWrites);
        }
        add_gtids(server, gtids)?;
        Ok(events)
    }
}

/// Fails unless a server may be told where its backup ends.
pub fn check_gtids(server: &mut Server<'_>, target: &Target) -> Result<(), RestoreError> {
    server.lock()?;
    let mut all = Vec::from_iter(identity_blocker(&server.seen, target));
    if !server.has_databases {
        all.push("The server has no databases. Start it on the backup's data first.".to_owned());
    }
    all.extend(channel_blockers(server));
    refuse(all)
}

/// Records on a server that it has these transactions. It never moves a position back. After an error, the
/// caller must end the session, which may hold a global read lock.
pub fn set_gtids(
    server: &mut Server<'_>,
    target: &Target,
    settings: &Settings,
    gtids: &GtidSet,
) -> Result<(), RestoreError> {
    check_gtids(server, target)?;
    // MySQL 5.7 has to clear its GTIDs first, so no later check would see that of a client's write.
    let must_clear = !server.seen.is_mariadb() && series(server.seen.release()) < (8, 0);
    if must_clear {
        server.execute("FLUSH TABLES WITH READ LOCK")?;
        server.refresh()?;
    }
    let blocker = local_blocker(&server.seen, target, settings);
    refuse(Vec::from_iter(blocker))?;
    add_gtids(server, gtids)?;
    if must_clear {
        server.execute("UNLOCK TABLES")?;
    }
    Ok(())
}

fn add_gtids(server: &mut Server<'_>, gtids: &GtidSet) -> Result<(), RestoreError> {
    let seen = &server.seen;
    let missing = gtids.minus(&seen.executed);
    if missing.is_empty() {
        return Ok(());
    }
    let statement = if seen.is_mariadb() {
        let mut all = gtids.clone();
        all.union(&seen.replicated);
        format!("SET GLOBAL gtid_slave_pos = '{}'", all.position())
    } else if series(seen.release()) >= (8, 0) {
        format!("SET GLOBAL gtid_purged = '+{missing}'")
    } else {
        let mut all = gtids.clone();
        all.union(&seen.executed);
        // Without this, the server refuses the GTIDs if a client has written since they were read.
        if !seen.executed.is_empty() {
            server.execute("RESET MASTER")?;
        }
        format!("SET GLOBAL gtid_purged = '{all}'")
    };
    server.execute(&statement)?;
    server.refresh()
}
