//! Parses the `[archive]` section, which sets where the binlog is archived.

use std::path::{Path, PathBuf};
use std::time::Duration;

use kingbus_api::input::{duration, is_unlimited};
use kingbus_base::invalid::InvalidValue;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde::Deserialize;

use super::archive_url;
use super::sections::ArchiveSection;
use super::user_input::{self, without_value};
use crate::secret::archive_key::Key;

/// Someone who writes `"6m"` means months but would get minutes.
const KEEP_S_MIN: u64 = 86_400;

const UPLOAD_INTERVAL_S_DEFAULT: u64 = 300;
const UPLOAD_INTERVAL_S_MAX: u64 = 86_400;

/// The archive's location and settings: object storage or a directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Archive {
    pub url: String,
    /// Whether `url` is a stream's part of the configured one.
    pub is_of_stream: bool,
    /// A custom endpoint to use instead of the provider's.
    pub endpoint: Option<String>,
    /// The provider's region.
    pub region: Option<String>,
    /// Additional CA certificates.
    pub ca_pem: Option<String>,
    /// A file that overrides environment variables.
    pub credentials_file: Option<PathBuf>,
    /// Whether to get credentials from the instance metadata service.
    pub instance_role: bool,
    /// The first key encrypts; all of them decrypt.
    pub keys: Vec<Key>,
    /// Whether it is a bucket with neither a key nor `encrypt = false`.
    pub lacks_key: bool,
    /// How long files are kept, in seconds. `None` means forever.
    pub keep_s: Option<u64>,
    /// After how many seconds a backup, and a drill, is overdue.
    pub backup_interval_s: Option<u64>,
    pub drill_interval_s: Option<u64>,
    /// `None` means the default.
    pub upload_interval_s: Option<u64>,
}

#[derive(Deserialize)]
struct File {
    archive: Option<ArchiveSection>,
}

/// Validates the section. The error holds the key and the problem.
pub(super) fn read(section: ArchiveSection) -> Result<Archive, (&'static str, String)> {
    let url =
        archive_url::parse(&section.url).map_err(|error| ("archive.url", error.to_string()))?;
    let lacks_key = match (section.encrypt, &section.key_file) {
        (Some(true), None) => {
            return Err((
                "archive.key_file",
                "missing, but encrypt = true needs it".to_owned(),
            ));
        }
        (Some(false), Some(_)) => {
            let text = "is false, but key_file is set; remove one of them";
            return Err(("archive.encrypt", text.to_owned()));
        }
        (None, None) => url.scheme() != "file",
        (Some(false), None) | (Some(true) | None, Some(_)) => false,
    };
    let keys = section
        .key_file
        .as_deref()
        .map(Archive::keys_in)
        .transpose();
    let keep = section.keep_for.filter(|text| !is_unlimited(text));
    let keep =
        keep.map(
            |text| match duration::parse_limit(&text).map_err(|error| error.to_string())? {
                seconds if seconds >= KEEP_S_MIN => Ok(seconds),
                _ => Err(
                    "must be at least one day, such as \"365d\"; omit it to keep files forever"
                        .to_owned(),
                ),
            },
        );
    let interval = section.upload_interval.map(|text| {
        match duration::parse_seconds(&text).map_err(|error| error.to_string())? {
            seconds if seconds <= UPLOAD_INTERVAL_S_MAX => Ok(seconds),
            _ => Err("must be at most one day, such as \"5min\"".to_owned()),
        }
    });
    let credentials_file = section.credentials_file.as_deref().map(resolve);
    Ok(Archive {
        upload_interval_s: interval
            .transpose()
            .map_err(|text| ("archive.upload_interval", text))?
            .filter(|seconds| *seconds != UPLOAD_INTERVAL_S_DEFAULT),
        ca_pem: (section.ca_file.as_deref().map(certificates_in).transpose())
            .map_err(|error| ("archive.ca_file", error.to_string()))?,
        credentials_file: credentials_file
            .transpose()
            .map_err(|error| ("archive.credentials_file", error.to_string()))?,
        keys: keys
            .map_err(|error| ("archive.key_file", error.to_string()))?
            .unwrap_or_default(),
        keep_s: keep
            .transpose()
            .map_err(|text| ("archive.keep_for", text))?,
        backup_interval_s: (section.backup_interval)
            .map(|text| Ok(deadline(Some(text))?.unwrap_or(u64::MAX)))
            .transpose()
            .map_err(|text| ("archive.backup_interval", text))?,
        drill_interval_s: deadline(section.drill_interval)
            .map_err(|text| ("archive.drill_interval", text))?,
        url: section.url,
        lacks_key,
        is_of_stream: false,
        endpoint: section.endpoint,
        region: section.region,
        instance_role: section.instance_role,
    })
}

fn deadline(text: Option<String>) -> Result<Option<u64>, String> {
    let limit = text.filter(|text| !is_unlimited(text));
    let seconds = limit.map(|text| duration::parse_limit(&text));
    seconds.transpose().map_err(|error| error.to_string())
}

fn resolve(file: &Path) -> Result<PathBuf, InvalidValue> {
    user_input::path(file, std::env::var("HOME").ok())
}

fn certificates_in(file: &Path) -> Result<String, InvalidValue> {
    let file = resolve(file)?;
    let pem = user_input::read(&file)
        .map_err(|error| InvalidValue::new(format!("{}: {error}", file.display())))?;
    match CertificateDer::from_pem_slice(pem.as_bytes()) {
        Ok(_) => Ok(pem),
        Err(_) => Err(InvalidValue::new(format!(
            "{} contains no PEM certificate",
            file.display()
        ))),
    }
}

impl Archive {
    /// Returns the time within which a transaction is archived.
    pub fn upload_interval(&self) -> Duration {
        Duration::from_secs(self.upload_interval_s.unwrap_or(UPLOAD_INTERVAL_S_DEFAULT))
    }

    /// Parses only the `[archive]` section of a configuration. Returns `None` if it is absent.
    pub fn parse(text: &str) -> Result<Option<Archive>, InvalidValue> {
        let file: Result<File, _> = toml::from_str(text);
        let section = file
            .map_err(|error| InvalidValue::new(without_value(error.message())))?
            .archive;
        let archive = section.map(read).transpose();
        archive.map_err(|(key, text)| InvalidValue::of(key, text))
    }

    /// Builds the settings for a URL given on the command line. Everything else comes from the
    /// environment.
    pub fn at(url: &str) -> Result<Archive, InvalidValue> {
        archive_url::parse(url)?;
        Ok(Archive {
            url: url.to_owned(),
            ..Archive::default()
        })
    }

    /// Reads the keys from a file. Errors include the file name.
    pub fn keys_in(file: &Path) -> Result<Vec<Key>, InvalidValue> {
        let file = resolve(file)?;
        if user_input::is_world_readable(&file) {
            tracing::warn!(
                "The archive's key file is world-readable. Run: chmod 600 {}",
                file.display()
            );
        }
        let text = user_input::read(&file)
            .map(zeroize::Zeroizing::new)
            .map_err(InvalidValue::new);
        let keys = text.and_then(|text| Key::all_in(&text));
        keys.map_err(|text| InvalidValue::new(format!("{}: {text}", file.display())))
    }
}
