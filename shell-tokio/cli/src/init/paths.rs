//! Chooses the paths and owner of new configuration files, and writes them atomically without
//! overwriting existing ones.

use std::fs::{self, DirBuilder, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{
    DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _, chown, fchown,
};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow};
use clap::Args;
use kingbus_platform::config::user_input;
use kingbus_platform::os;

use super::prompts::Questions;
use crate::client::local_node;
use crate::terminal::tty::WRITING;

/// The user, configuration file and data directory that the packages set up for the service.
const SERVICE_USER: &str = "kingbus";
pub(crate) const SERVICE_CONFIG: &str = "/etc/kingbus/kingbus.toml";
pub(crate) const SERVICE_DATA: &str = "/var/lib/kingbus";

/// The paths and the owner of a new node.
#[derive(Debug, Args)]
pub(crate) struct PathArgs {
    /// File to write [default: kingbus.toml, or /etc/kingbus/kingbus.toml if run as root and the user kingbus
    /// exists]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Data directory [default: ./data, or /var/lib/kingbus if run as root and the user kingbus exists]
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// System user that will run the node [default: the current user, or kingbus for
    /// /etc/kingbus/kingbus.toml]
    #[arg(long, value_name = "USER")]
    owner: Option<String>,
}

impl PathArgs {
    /// Returns the user that will run the node, if it is not the current one.
    pub(crate) fn owner(&self) -> Result<Option<Owner>> {
        let config = self.config.as_deref();
        let is_service = config.is_none_or(|file| file == Path::new(SERVICE_CONFIG));
        Owner::find(self.owner.as_deref(), is_service)
    }

    /// Returns the path of the configuration file, which must not exist yet.
    pub(crate) fn file(&self, owner: Option<&Owner>) -> Result<PathBuf> {
        let usual = owner.map_or("kingbus.toml", |_| SERVICE_CONFIG);
        let file = self.config.as_deref().unwrap_or(Path::new(usual));
        let file = whole(file).map_err(|error| anyhow!("--config {error:#}"))?;
        check_free(&file)?;
        Ok(file)
    }

    /// Returns the path of the configuration that this host already has.
    pub(crate) fn existing(&self) -> Result<PathBuf> {
        let named = self
            .config
            .clone()
            .or_else(|| std::env::var_os("KINGBUS_CONFIG").map(PathBuf::from));
        whole(&named.unwrap_or_else(local_node::place))
    }

    /// Returns the data directory.
    pub(crate) fn data(&self, questions: &Questions, owner: Option<&Owner>) -> Result<PathBuf> {
        let given = self.data.as_ref().map(|data| data.display().to_string());
        let usual = whole(Path::new(owner.map_or("data", |_| SERVICE_DATA)))?;
        let usual = usual.display().to_string();
        questions.text(given, "--data", "Data directory", Some(&usual), |text| {
            whole(Path::new(text))
        })
    }
}

/// Makes a path absolute, since the node may be started from another directory.
fn whole(path: &Path) -> Result<PathBuf> {
    let path = user_input::path(path, std::env::var("HOME").ok())?;
    std::path::absolute(&path).with_context(|| path.display().to_string())
}

/// The user that will run the node, when it differs from the one running this command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Owner {
    pub name: String,
    uid: u32,
    gid: u32,
}

impl Owner {
    /// Looks up the named user or, when root sets up the service, the service user if it exists.
    fn find(named: Option<&str>, is_service: bool) -> Result<Option<Owner>> {
        let is_root = rustix::process::geteuid().is_root();
        let users = fs::read_to_string("/etc/passwd").unwrap_or_default();
        match named {
            None if is_root && is_service => Ok(find_user(&users, SERVICE_USER)),
            None => Ok(None),
            Some(_) if !is_root => Err(anyhow!("--owner: only root can change the owner of files")),
            Some(name) => find_user(&users, name)
                .map(Some)
                .with_context(|| format!("--owner: user `{name}` is not in /etc/passwd")),
        }
    }

    /// Creates the data directory, which the owner may lack permission to create.
    pub(crate) fn make_data(&self, directory: &Path) -> Result<()> {
        if directory.is_dir() {
            return Ok(());
        }
        let parent = directory.parent().unwrap_or(directory);
        let made = fs::create_dir_all(parent)
            .and_then(|()| DirBuilder::new().mode(0o750).create(directory))
            .and_then(|()| chown(directory, Some(self.uid), Some(self.gid)));
        made.with_context(|| {
            format!(
                "--data {}: cannot create the directory",
                directory.display()
            )
        })
    }
}

/// Finds a user in the content of `/etc/passwd`. See passwd(5).
fn find_user(users: &str, name: &str) -> Option<Owner> {
    let mut fields = users.lines().map(|line| line.split(':'));
    let mut user = fields.find(|user| user.clone().next() == Some(name))?;
    Some(Owner {
        name: name.to_owned(),
        uid: user.nth(2)?.parse().ok()?,
        gid: user.next()?.parse().ok()?,
    })
}

/// Fails if the file exists.
pub(crate) fn check_free(file: &Path) -> Result<()> {
    match file.symlink_metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(anyhow!("{}: {error}", file.display())),
        Ok(_) => Err(anyhow!(
            "{0} already exists and was not changed. To replace it, move it aside: mv {0} {0}.old",
            file.display()
        )),
    }
}

/// Writes all the files or none. They are readable only by this user and the owner's group.
pub(crate) fn write(files: &[(PathBuf, String)], owner: Option<&Owner>) -> Result<()> {
    let _not_interrupted = WRITING.lock();
    for (at, (file, text)) in files.iter().enumerate() {
        let written = check_free(file).and_then(|()| {
            write_one(file, text, owner).with_context(|| format!("cannot write {}", file.display()))
        });
        if let Err(error) = written {
            for (file, _) in &files[..at] {
                let _ = fs::remove_file(file);
            }
            return Err(error);
        }
    }
    Ok(())
}

fn write_one(file: &Path, text: &str, owner: Option<&Owner>) -> io::Result<()> {
    let directory = file.parent().ok_or(ErrorKind::IsADirectory)?;
    fs::create_dir_all(directory)?;
    let new = file.with_added_extension(format!("{}.new", std::process::id()));
    // Remove a leftover from an earlier process with the same PID.
    let _ = fs::remove_file(&new);
    let written = || {
        let mut options = OpenOptions::new();
        let mut out = options
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&new)?;
        if let Some(owner) = owner {
            fchown(&out, None, Some(owner.gid))?;
            out.set_permissions(Permissions::from_mode(0o640))?;
        }
        out.write_all(text.as_bytes())?;
        out.sync_all()?;
        // Unlike a rename, this fails if another process has just created the file.
        fs::hard_link(&new, file)
    };
    let written = written();
    let _ = fs::remove_file(&new);
    written.and_then(|()| os::sync_directory(directory))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_found_by_their_whole_name() {
        let users =
            "root:x:0:0:root:/root:/bin/bash\nkingbus-old:x:7:8::/:\nkingbus:x:104:105::/:\n";
        let found = find_user(users, "kingbus").expect("there");
        assert_eq!((found.uid, found.gid), (104, 105));
        assert_eq!(find_user(users, "king"), None);
    }

    #[test]
    fn all_files_are_written_or_none() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = |name: &str| (directory.path().join(name), name.to_owned());
        write(&[file("b")], None).expect("written");
        let mode = fs::metadata(file("b").0).expect("there").permissions();
        assert_eq!(mode.mode() & 0o777, 0o600);
        let wrong = write(&[file("a"), file("b")], None).expect_err("refused");
        assert!(wrong.to_string().contains("already exists"), "{wrong}");
        assert_eq!(
            fs::read_dir(directory.path()).expect("a directory").count(),
            1
        );
    }
}
