//! Manages `streams/` in the data directory: a directory for each copy of a stream, and the registry.

use std::io::{self, ErrorKind, Read as _};
use std::path::{Path, PathBuf};

use kingbus_host::{CopyId, Saved};
use kingbus_platform::config::stream::{DIRECTORY, copy_directory};
use kingbus_platform::os::{self, File};

use super::data_dir::{StateFile, make};
use crate::disk::error::DiskError;

fn registry(data: &Path) -> PathBuf {
    data.join(DIRECTORY).join("registry")
}

pub fn list(data: &Path) -> Result<Vec<CopyId>, DiskError> {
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
        Err(error) => Err(DiskError::Read {
            path: directory.to_path_buf(),
            error,
        }),
    }
}

/// Returns the copy that a node would run for the stream with this name.
pub fn find(data: &Path, name: &str) -> Result<CopyId, DiskError> {
    let registry = load(data)?.registry;
    let is_meant =
        |copy: &CopyId| copy.name == name && !registry.is_released(copy.stream, copy.member);
    let found = list(data)?.into_iter().filter(is_meant).min();
    found.ok_or_else(|| DiskError::NoCopy {
        data: data.to_path_buf(),
        name: name.to_string(),
    })
}

pub fn create(directory: &Path) -> Result<(), DiskError> {
    make(directory).map_err(|error| DiskError::Create {
        path: directory.to_path_buf(),
        error,
    })
}

pub fn delete(data: &Path, copy: &CopyId) -> Result<(), DiskError> {
    let directory = copy_directory(data, copy);
    match os::remove_dir_all(&directory) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(DiskError::Delete {
            path: directory.to_path_buf(),
            error,
        }),
        Ok(()) | Err(_) => Ok(()),
    }
}

pub fn load(data: &Path) -> Result<Saved, DiskError> {
    let (path, mut bytes) = (registry(data), Vec::new());
    match File::open(&path).and_then(|mut file| file.read_to_end(&mut bytes)) {
        Ok(_) => Saved::decode(&bytes).ok_or_else(|| DiskError::Corrupt {
            path: path.to_path_buf(),
        }),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Saved::default()),
        Err(error) => Err(DiskError::Read {
            path: path.to_path_buf(),
            error,
        }),
    }
}

pub fn save(data: &Path, saved: &Saved) -> Result<(), DiskError> {
    create(&data.join(DIRECTORY))?;
    StateFile(registry(data)).keep(&saved.encode())
}
