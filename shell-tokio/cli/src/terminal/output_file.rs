//! Writes the file of an `--output` option. It gets its name only when it is complete, and replaces no other.

use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use tempfile::NamedTempFile;

/// Only this user can read it.
pub(crate) struct OutputFile {
    file: BufWriter<NamedTempFile>,
    path: PathBuf,
}

impl OutputFile {
    pub(crate) fn create(path: &Path) -> Result<OutputFile> {
        let shown = path.display();
        ensure!(
            path.symlink_metadata().is_err()
                && path.file_name().is_some()
                && path != Path::new("-"),
            "--output {shown}: name a file that does not exist yet."
        );
        let directory = path.parent().filter(|parent| *parent != Path::new(""));
        let file = NamedTempFile::with_prefix_in(".kingbus", directory.unwrap_or(Path::new(".")));
        Ok(OutputFile {
            file: BufWriter::new(file.with_context(|| format!("--output {shown}"))?),
            path: path.to_owned(),
        })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn finish(self) -> Result<()> {
        let finish = || {
            let file = self.file.into_inner()?;
            file.as_file().sync_all()?;
            file.persist_noclobber(&self.path)?;
            io::Result::Ok(())
        };
        finish().with_context(|| self.path.display().to_string())
    }
}

impl Write for OutputFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
