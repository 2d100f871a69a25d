//! Finds the mariadb-backup that matches a server.

use anyhow::{Result, ensure};
use kingbus_provision::Tools;
use kingbus_source::Release;

use super::programs::release_of;

pub(crate) const MARIADB_BACKUP: &str = "mariadb-backup";

/// Finds the `mariadb-backup` for a server of this version.
pub(crate) fn mariadb_backup_for(server_version: &str) -> Result<Tools> {
    let server = Release::of(server_version);
    ensure!(
        server.flavor().is_mariadb(),
        "{MARIADB_BACKUP} works only with MariaDB. For XtraBackup, give its command after `--`."
    );
    let release = release_of(MARIADB_BACKUP, server.flavor())?;
    let Release([major, minor, _]) = server;
    ensure!(
        release.0[..2] == [major, minor],
        "The {MARIADB_BACKUP} on the PATH is not of version {major}.{minor}, as the server is."
    );
    Ok(Tools {
        dump: MARIADB_BACKUP.to_owned(),
        client: String::new(),
        release,
    })
}
