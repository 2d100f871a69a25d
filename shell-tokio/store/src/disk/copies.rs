//! Manages `streams/` in the data directory: a directory for each copy of a stream, and the registry.

use std::io::{self, ErrorKind, Read as _};
use std::path::{Path, PathBuf};

use kingbus_host::{CopyId, Saved};
use kingbus_platform::config::stream::{DIRECTORY, copy_directory};
use kingbus_platform::os::{self, File};

use super::data_dir::{StateFile, make};

fn registry(data: &Path) -> PathBuf {
    data.join(DIRECTORY).join("registry")
}

pub fn list(data: &Path) -> Result<Vec<CopyId>, String> {
    let directory = data.join(DIRECTORY);
    let names = os::read_dir(&directory).and_then(|all| {
        all.map(|entry| Ok(entry?.file_name()))
            .collect::<io::Result<Vec<_>>>()
    });
    match names {
        Ok(names) => Ok(names
            .iter()
            .filter_map(|name| CopyId::parse(name.to_str()?))
            .collect()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(format!("cannot read {}: {error}", directory.display())),
    }
}

/// Returns the copy that a node would run for the stream with this name.
pub fn find(data: &Path, name: &str) -> Result<CopyId, String> {
    let registry = load(data)?.registry;
    let is_meant =
        |copy: &CopyId| copy.name == name && !registry.is_released(copy.stream, copy.member);
    let found = list(data)?.into_iter().filter(is_meant).min();
    found.ok_or_else(|| format!("{} has no copy of the stream '{name}'", data.display()))
}

pub fn create(directory: &Path) -> Result<(), String> {
    make(directory).map_err(|error| format!("cannot create {}: {error}", directory.display()))
}

pub fn delete(data: &Path, copy: &CopyId) -> Result<(), String> {
    let directory = copy_directory(data, copy);
    match std::fs::remove_dir_all(&directory) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(format!("cannot delete {}: {error}", directory.display()))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

pub fn load(data: &Path) -> Result<Saved, String> {
    let (path, mut bytes) = (registry(data), Vec::new());
    match File::open(&path).and_then(|mut file| file.read_to_end(&mut bytes)) {
        Ok(_) => Saved::decode(&bytes).ok_or_else(|| format!("{} is corrupt", path.display())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Saved::default()),
        Err(error) => Err(format!("cannot read {}: {error}", path.display())),
    }
}

pub fn save(data: &Path, saved: &Saved) -> Result<(), String> {
    create(&data.join(DIRECTORY))?;
    StateFile(registry(data)).keep(&saved.encode())
}
