//! Finds, reads and writes the state file of `--apply`.

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow, bail};
use kingbus_base::fingerprint::Fingerprint;
use kingbus_base::text::printable;
use kingbus_undo::ServerState;
use kingbus_undo::apply::{Journal, ResumeError};
use tempfile::NamedTempFile;

pub(super) struct StateFile {
    pub(super) path: PathBuf,
}

impl StateFile {
    /// Returns the file in the current directory that belongs to this request, stream and server.
    pub(super) fn find(request: u64, stream: &str, server: &ServerState) -> StateFile {
        let start = format!("kingbus-undo-{:08x}", request as u32);
        let own = format!(
            "{start}-{:08x}.json",
            Fingerprint::of(&(stream, &server.identity)) as u32
        );
        // Version 1.0 used one name for all servers.
        let mut paths = vec![PathBuf::from(&own), format!("{start}.json").into()];
        // Starting afresh would repeat the batches that this server has replicated.
        for entry in fs::read_dir(".").into_iter().flatten().flatten() {
            let other = StateFile {
                path: entry.file_name().into(),
            };
            if other.path.to_string_lossy().starts_with(&start)
                && let Ok(Some(journal)) = other.read(request)
                && journal.is_replicated_to(server)
            {
                paths.push(other.path);
            }
        }
        StateFile {
            path: paths
                .into_iter()
                .find(|path| path.exists())
                .unwrap_or(own.into()),
        }
    }

    pub(super) fn read(&self, request: u64) -> Result<Option<Journal>> {
        let path = self.path.display();
        match fs::read(&self.path).map(|json| Journal::parse(&json)) {
            Ok(Some(journal)) if journal.request == request => Ok(Some(journal)),
            Ok(None) => bail!("{path} is corrupt or not a state file. {}", self.advice()),
            Ok(Some(_)) => {
                bail!("{path} is not the state of this undo. Give another --state-file.")
            }
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => bail!("cannot read {path}: {error}"),
        }
    }

    pub(super) fn write(&self, journal: &Journal) -> Result<()> {
        let write = || -> io::Result<()> {
            let path = std::path::absolute(&self.path)?;
            let directory = path.parent().unwrap_or(Path::new("/"));
            let mut new = NamedTempFile::new_in(directory)?;
            new.write_all(&serde_json::to_vec(journal)?)?;
            new.as_file().sync_data()?;
            new.persist(&path)?;
            fs::File::open(directory)?.sync_all()
        };
        write().map_err(|error| anyhow!("cannot write {}: {error}", self.path.display()))
    }

    pub(super) fn remove(&self) {
        // If it stays, another run finds nothing left to do.
        let _ = fs::remove_file(&self.path);
    }

    pub(super) fn unusable(&self, error: &ResumeError) -> anyhow::Error {
        let advice = if *error == ResumeError::Repeats {
            format!(
                "If that was another undo, delete {}, and undo any other tables with --tables. Otherwise, \
                 add --ignore repeats.",
                self.path.display()
            )
        } else {
            self.advice()
        };
        anyhow!(
            "Cannot resume, because {}. {advice}",
            printable(&error.to_string())
        )
    }

    fn advice(&self) -> String {
        format!(
            "To start again, move {} away. If some rows are already restored, add --on-conflict skip, and \
             leave out tables without a key.",
            self.path.display()
        )
    }
}
