//! Writes a server's errant transactions to a new file in the current directory.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use kingbus_log::state::failover_state::Server;
use kingbus_platform::os;
use kingbus_provision::Salvage;
use tempfile::NamedTempFile;

use super::connections::Connections;
use crate::terminal::output::detail;

const TIMEOUT: Duration = Duration::from_secs(600);

pub(super) fn save(
    connections: &Connections,
    server: &Server,
    salvage: &Salvage,
) -> Result<PathBuf> {
    let directory = std::env::current_dir().context("the current directory")?;
    let cannot_write = || {
        format!(
            "cannot write to {}, so nothing was erased",
            directory.display()
        )
    };
    let mut file = NamedTempFile::new_in(&directory).with_context(cannot_write)?;
    let mut connection = connections.open(server, TIMEOUT, &[Salvage::SESSION])?;
    connection.send(&salvage.request())?;
    let mut reader = salvage.reader();
    let mut bytes = Vec::new();
    let count = loop {
        connection.receive(TIMEOUT)?;
        let count = reader.take(&mut connection.client().input, &mut bytes)?;
        file.write_all(&bytes).with_context(cannot_write)?;
        bytes.clear();
        if let Some(count) = count {
            break count;
        }
    };
    let path = directory.join(file_name(server));
    keep(file, &path).with_context(cannot_write)?;
    let shown = path.display();
    detail(&format!(
        "Saved {count} transaction(s). Read them with: mysqlbinlog -v {shown}\n"
    ))?;
    Ok(path)
}

fn file_name(server: &Server) -> String {
    let host = server
        .host
        .replace(|c: char| !c.is_ascii_alphanumeric() && c != '.', "-");
    format!(
        "errant-{host}-{}-{}.binlog",
        server.port,
        os::unix_time_us() / 1_000
    )
}

fn keep(file: NamedTempFile, path: &Path) -> std::io::Result<()> {
    file.as_file().sync_all()?;
    file.persist_noclobber(path)?;
    os::sync_directory(path.parent().expect("it is in a directory"))
}
