//! Generates the admin token file, so that a node started from the example configuration has a
//! token.

use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use kingbus_base::invalid::InvalidValue;

use super::{Config, user_input};
use crate::os;
use crate::secret::Secret;

impl Config {
    /// Loads the token from `admin.token_file`, creating the file if it is missing. The error is a
    /// message for the operator.
    pub fn with_token(mut self) -> Result<Config, InvalidValue> {
        let Some(file) = self.admin.token_file_missing.take() else {
            return Ok(self);
        };
        let token =
            generate(&file).and_then(|()| self.inputs.files.read("admin.token_file", &file));
        let token = token.map_err(|error| {
            let file = file.display();
            InvalidValue::new(format!(
                "admin.token_file = {file}: cannot create the file: {error}. Choose a \
                 directory that this user can write to"
            ))
        })?;
        tracing::info!("admin.token_file: created {}", file.display());
        self.admin.token = Some(Secret::new(user_input::secret(&token)));
        Ok(self)
    }
}

/// Creates a file with a random secret, atomically and durably. An existing file is kept.
pub fn generate(file: &Path) -> io::Result<()> {
    let file = std::path::absolute(file)?;
    let directory = file.parent().ok_or(ErrorKind::IsADirectory)?;
    let text = hex::encode(os::random::<[u8; 32]>());
    let new = file.with_added_extension(format!("{}.new", std::process::id()));
    // Remove a leftover from an earlier process with the same PID.
    let _ = fs::remove_file(&new);
    let written = || {
        let mut out = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&new)?;
        out.write_all(format!("{text}\n").as_bytes())?;
        out.sync_all()?;
        fs::hard_link(&new, &file)
    };
    let written = written();
    let _ = fs::remove_file(&new);
    match written {
        Err(error) if error.kind() == ErrorKind::AlreadyExists && file.exists() => Ok(()),
        Err(error) => Err(error),
        Ok(()) => os::sync_directory(directory),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn config(token_file: &Path) -> Config {
        let text = format!(
            "data = \"/d\"\n[replicas]\nlisten = \"a:1\"\nuser = \"u\"\npassword = \"p\"\n\
             [admin]\nlisten = \"0.0.0.0:1\"\ntoken_file = \"{}\"",
            token_file.display()
        );
        Config::parse(Path::new("k.toml"), &text, &|_| None).expect("accepted")
    }

    #[test]
    fn missing_token_is_made_once_for_its_owner_alone() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("admin.token");
        let before = config(&file);
        assert!(before.admin.token.is_none() && !file.exists());
        let made = before.clone().with_token().expect("made").admin.token;
        let text = fs::read_to_string(&file).expect("there");
        assert!(text.len() == 65 && text.trim_end().bytes().all(|b| b.is_ascii_hexdigit()));
        assert_eq!(made, Some(Secret::new(text.trim_end())));
        let mode = fs::metadata(&file).expect("there").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        // A node that found no file earlier does not replace it either.
        assert_eq!(before.with_token().expect("read").admin.token, made);
        assert_eq!(config(&file).admin.token, made);
        assert_eq!(
            fs::read_dir(directory.path()).expect("a directory").count(),
            1
        );
    }

    #[test]
    fn token_that_cannot_be_made_is_an_error() {
        let wrong = config(Path::new("/proc/none/admin.token")).with_token();
        let error = wrong.expect_err("no such directory");
        assert!(
            error.to_string().contains("admin.token_file = /proc/none"),
            "{error}"
        );
    }
}
