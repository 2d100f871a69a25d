//! Writes errant or abandoned transactions to a new file in the current directory.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::failover_state::Server;
use kingbus_platform::os;
use kingbus_provision::Salvage;
use tempfile::NamedTempFile;

use super::connections::Connections;
use super::provision_world::ProvisionWorld;
use crate::terminal::output::detail;

const TIMEOUT: Duration = Duration::from_secs(600);

type Write<'a> = dyn FnMut(&[u8]) -> Result<()> + 'a;

pub(super) fn save(
    connections: &Connections,
    server: &Server,
    salvage: &Salvage,
) -> Result<PathBuf> {
    write_file("errant", server, |write| {
        Ok(read(connections, server, salvage, write)?.0)
    })
}

/// Returns those of the transactions that are empty.
pub(super) fn read_empty(world: &ProvisionWorld, salvage: &Salvage) -> Result<GtidSet> {
    Ok(read(
        &world.connections,
        &salvage.server,
        salvage,
        &mut |_| Ok(()),
    )?
    .1)
}

/// Passes on the bytes of the transactions. Returns their number, and the empty ones.
fn read(
    connections: &Connections,
    server: &Server,
    salvage: &Salvage,
    write: &mut Write<'_>,
) -> Result<(u64, GtidSet)> {
    let mut connection = connections.open(server, TIMEOUT, &[Salvage::SESSION])?;
    connection.send(&salvage.request())?;
    let mut reader = salvage.reader();
    let mut bytes = Vec::new();
    loop {
        connection.receive(TIMEOUT)?;
        let count = reader.take(&mut connection.client().input, &mut bytes)?;
        write(&bytes)?;
        bytes.clear();
        if let Some(count) = count {
            return Ok((count, reader.empty()));
        }
    }
}

/// Creates and syncs a binlog file. `fill` returns the number of its transactions.
pub(super) fn write_file(
    prefix: &str,
    server: &Server,
    fill: impl FnOnce(&mut Write<'_>) -> Result<u64>,
) -> Result<PathBuf> {
    let directory = std::env::current_dir().context("the current directory")?;
    let cannot_write = || {
        format!(
            "cannot write to {}, so nothing was changed",
            directory.display()
        )
    };
    let mut file = NamedTempFile::new_in(&directory).with_context(cannot_write)?;
    let count = fill(&mut |bytes| file.write_all(bytes).with_context(cannot_write))?;
    let path = directory.join(file_name(prefix, server));
    keep(file, &path).with_context(cannot_write)?;
    let shown = path.display();
    detail(&format!(
        "Saved {count} transaction(s). Read them with: mysqlbinlog -v {shown}\n"
    ))?;
    Ok(path)
}

fn file_name(prefix: &str, server: &Server) -> String {
    let host = server
        .host
        .replace(|c: char| !c.is_ascii_alphanumeric() && c != '.', "-");
    format!(
        "{prefix}-{host}-{}-{}.binlog",
        server.port,
        os::unix_time_us() / 1_000
    )
}

fn keep(file: NamedTempFile, path: &Path) -> std::io::Result<()> {
    file.as_file().sync_all()?;
    file.persist_noclobber(path)?;
    os::sync_directory(path.parent().expect("it is in a directory"))
}
