//! Detects renewed certificates and secrets, and applies them to a configuration.
//!
//! Files are compared by content, which works however they are replaced. The configuration file itself
//! is not read again, because it may be in the middle of an edit.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use super::{Config, ConfigError, file, user_input};
use crate::secret::Secret;

/// The texts that a configuration was built from.
#[derive(Clone, Debug, Eq)]
pub struct Inputs {
    pub(super) text: Secret,
    pub files: Files,
}

/// Configurations with the same settings are equal, however they are spelled.
impl PartialEq for Inputs {
    fn eq(&self, other: &Inputs) -> bool {
        self.files == other.files
    }
}

/// The contents of files, by configuration key and path.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Files(BTreeMap<(String, PathBuf), Secret>);

impl Files {
    /// Reads a file unless its content is already known.
    pub(super) fn read(&mut self, key: &str, file: &Path) -> io::Result<String> {
        let name = (key.to_owned(), file.to_owned());
        if let Some(text) = self.0.get(&name) {
            return Ok(text.reveal().to_owned());
        }
        let text = user_input::read(file)?;
        self.0.insert(name, Secret::new(text.as_str()));
        Ok(text)
    }

    pub(super) fn has(&self, key: &str) -> bool {
        self.0.keys().any(|(known, _)| known == key)
    }

    /// Reads all files again. An unreadable one counts as empty.
    pub fn read_again(&self) -> Files {
        let mut files = self.clone();
        for ((_, file), text) in &mut files.0 {
            // A pipe could block.
            if file.is_file() || !file.exists() {
                *text = Secret::new(user_input::read(file).unwrap_or_default());
            }
        }
        files
    }
}

/// The result of [`Config::renew`].
#[derive(Debug)]
pub struct Renewal {
    pub config: Config,
    /// The keys whose files were loaded.
    pub loaded: Vec<String>,
    /// The changed files that were not loaded.
    pub skipped: Vec<ConfigError>,
}

impl Config {
    /// Applies the changed files that one node can safely load on its own. Fails if they are invalid
    /// together, as a new certificate is with the old key.
    pub fn renew(&self, current: &Files) -> Result<Renewal, ConfigError> {
        let mut files = self.inputs.files.clone();
        let mut loaded = Vec::new();
        let mut skipped = Vec::new();
        for (name, old) in &mut files.0 {
            let Some(new) = current.0.get(name).filter(|new| *new != old) else {
                continue;
            };
            let (key, file) = name.clone();
            if let Some(reason) = reason_to_skip(&key, new) {
                skipped.push(ConfigError {
                    file,
                    key,
                    text: reason.to_owned(),
                });
            } else {
                old.clone_from(new);
                loaded.push(key);
            }
        }
        let mut config = self.clone();
        if !loaded.is_empty() {
            let env = |name: &str| std::env::var(name).ok();
            config.take_credentials(file::parse(
                &self.file,
                self.inputs.text.reveal(),
                files,
                &env,
            )?);
        }
        Ok(Renewal {
            config,
            loaded,
            skipped,
        })
    }

    fn take_credentials(&mut self, new: Config) {
        self.inputs = new.inputs;
        self.replicas = new.replicas;
        self.options.logins = new.options.logins;
        self.admin = new.admin;
        self.certificates = new.certificates;
        if let (Some(cluster), Some(new)) = (&mut self.cluster, new.cluster) {
            cluster.certificates = new.certificates;
        }
        if let (Some(archive), Some(new)) = (&mut self.archive, new.archive) {
            archive.ca_pem = new.ca_pem;
        }
    }
}

fn reason_to_skip(key: &str, text: &Secret) -> Option<&'static str> {
    // An empty admin token would turn authentication off.
    if user_input::secret(text.reveal()).trim().is_empty() {
        return Some(
            "the file is missing, unreadable or empty. Its previous content stays in effect",
        );
    }
    match key.split_once('.')? {
        ("admin", "readers.mask_key_file") | ("archive", "key_file") => {
            Some("the file has changed, but this key is loaded only on SIGHUP or a restart")
        }
        ("replicas" | "admin", _)
        | ("cluster", "ssl_ca" | "ssl_cert" | "ssl_key")
        | ("archive", "ca_file") => None,
        ("source", _) => Some(
            "the file has changed, but the source is stored in the cluster. Run `kingbus source set`",
        ),
        _ => Some("the file has changed, which takes effect after a restart"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_and_safe_secrets_are_renewed() {
        let directory = tempfile::tempdir().expect("a directory");
        let write = |name: &str, text: &str| {
            let file = directory.path().join(name);
            std::fs::write(&file, text).expect("written");
            file
        };
        let token = directory.path().join("token");
        let text = format!(
            "data = '/d'\n[replicas]\nlisten = 'a:1'\nuser = 'u'\npassword_file = {:?}\n\
             [admin]\ntoken_file = {token:?}\n[identity]\nsecret_file = {:?}",
            write("password", "old"),
            write("secret", &"a".repeat(32)),
        );
        let old = Config::load(&write("toml", &text))
            .expect("valid")
            .with_token()
            .expect("created");
        let renew = || old.renew(&old.inputs.files.read_again()).expect("valid");
        write("toml", "half an edit");
        write("password", "new\n");
        write("secret", &"b".repeat(32));
        write("token", "\n");
        let with_empty_token = renew();
        std::fs::remove_file(&token).expect("removed");
        for renewal in [with_empty_token, renew()] {
            assert!(renewal.config.replicas.password.is("new"));
            assert_eq!(renewal.config.admin, old.admin);
            assert_eq!(renewal.config.identity, old.identity);
            assert_eq!(renewal.skipped.len(), 2);
        }
        write("token", "new token");
        assert_eq!(renew().config.admin.token, Some(Secret::new("new token")));
    }
}
