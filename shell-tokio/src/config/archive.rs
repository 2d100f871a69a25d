//! Where closed binlog files are archived.

use std::path::Path;

use serde::Deserialize;

use super::sections::ArchiveSection;
use super::typed::{self, without_value};
use crate::archive::{self, Key};

/// Whoever writes `"6m"` means months, and would get minutes.
const KEEP_S_MIN: u64 = 86_400;

/// A place in object storage, or a folder.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Archive {
    /// Where.
    pub url: String,
    /// Who answers for it, if it is not the provider.
    pub endpoint: Option<String>,
    /// Of the provider.
    pub region: Option<String>,
    /// Whether to ask the machine's provider who we are.
    pub instance_role: bool,
    /// The first one encrypts; all of them decrypt.
    pub keys: Vec<Key>,
    /// For how many seconds a file stays. None: for ever.
    pub keep_s: Option<u64>,
}

#[derive(Deserialize)]
struct File {
    archive: Option<ArchiveSection>,
}

/// As the file says. Error: the key, and what is wrong with it.
pub(super) fn read(section: ArchiveSection) -> Result<Archive, (&'static str, String)> {
    archive::check_url(&section.url).map_err(|text| ("archive.url", text))?;
    let keys = section
        .key_file
        .as_deref()
        .map(Archive::keys_in)
        .transpose();
    let keep = section.keep_for.map(|text| {
        let wrong = "must be a day or more, such as \"365d\"; leave it out to keep files for ever";
        let span = typed::span(&text).filter(|span| span.as_secs() >= KEEP_S_MIN);
        span.ok_or(("archive.keep_for", wrong.to_owned()))
    });
    Ok(Archive {
        keys: keys
            .map_err(|text| ("archive.key_file", text))?
            .unwrap_or_default(),
        keep_s: keep.transpose()?.map(|span| span.as_secs()),
        url: section.url,
        endpoint: section.endpoint,
        region: section.region,
        instance_role: section.instance_role,
    })
}

impl Archive {
    /// Of the text of a configuration, whatever else is in it. None: it has no archive.
    pub fn parse(text: &str) -> Result<Option<Archive>, String> {
        let file: Result<File, _> = toml::from_str(text);
        let section = file
            .map_err(|error| without_value(error.message()))?
            .archive;
        let archive = section.map(read).transpose();
        archive.map_err(|(key, text)| format!("{key}: {text}"))
    }

    /// At a place that is named on the command line. The environment says all else.
    pub fn at(url: &str) -> Result<Archive, String> {
        archive::check_url(url)?;
        Ok(Archive {
            url: url.to_owned(),
            ..Archive::default()
        })
    }

    /// The keys in a file. Error: its name, and what is wrong with it.
    pub fn keys_in(file: &Path) -> Result<Vec<Key>, String> {
        let file = typed::path(file, std::env::var("HOME").ok())?;
        if typed::others_may_read(&file) {
            tracing::warn!(
                "every user can read the keys of the archive: chmod 600 {}",
                file.display()
            );
        }
        let text = typed::read(&file)
            .map(zeroize::Zeroizing::new)
            .map_err(|error| error.to_string());
        let keys = text.and_then(|text| Key::all_in(&text));
        keys.map_err(|text| format!("{}: {text}", file.display()))
    }
}
