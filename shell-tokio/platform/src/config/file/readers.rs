//! Parses `admin.readers`, the tokens that can only read row changes.

use kingbus_api::streams::{DEFAULT, parse_name};
use kingbus_log::state::consumers::ARCHIVE;
use kingbus_schema::Selection;

use super::ConfigReader;
use crate::config::sections::ReaderEntry;
use crate::config::{ChangeReader, ConfigError};
use crate::secret::Secret;

impl ConfigReader<'_> {
    /// Validates the readers. `admin` is the admin token, if it is already known.
    pub(super) fn readers(
        &self,
        entries: Vec<ReaderEntry>,
        admin: Option<&Secret>,
    ) -> Result<Vec<ChangeReader>, ConfigError> {
        let mut all: Vec<ChangeReader> = Vec::new();
        for ReaderEntry {
            name,
            token,
            token_file,
            tables,
            exclude_columns,
            include_columns,
            mask_columns,
            mask_key,
            mask_key_file,
            stream,
        } in entries
        {
            let wrong = |text: &str| self.error("admin.readers", format!("`{name}`: {text}"));
            let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
            if name.is_empty() || !name.bytes().all(is_plain) {
                return Err(wrong(
                    "a name may contain only letters, digits, `-`, `_` and `.`",
                ));
            }
            if name == ARCHIVE {
                // Not an error, so that a node with such a reader still starts after an upgrade.
                tracing::warn!(
                    "admin.readers: the name `{ARCHIVE}` is reserved, so this reader cannot store its \
                     position. Rename it"
                );
            }
            let token = self.secret("admin.readers.token", token, token_file, "")?;
            let token = token
                .map(|token| token.meant)
                .filter(|token| !token.reveal().is_empty());
            let token = token.ok_or_else(|| {
                wrong("set token or token_file. Generate a token with `openssl rand -hex 32`")
            })?;
            if all
                .iter()
                .map(|other| &other.token)
                .chain(admin)
                .any(|other| *other == token)
            {
                return Err(wrong(
                    "its token must differ from admin.token and from the other readers' tokens",
                ));
            }
            let tables = tables
                .parse::<Selection>()
                .map_err(|error| wrong(&error.to_string()))?;
            if tables.is_all() {
                return Err(wrong("`tables` is empty; \"*.*\" allows all tables"));
            }
            let mask_key = self
                .secret("admin.readers.mask_key", mask_key, mask_key_file, "")?
                .map(|key| key.meant);
            if mask_key.as_ref() == Some(&token) {
                return Err(wrong(
                    "mask_key must differ from the token, which the reader knows",
                ));
            }
            let tables = tables
                .without_columns(&exclude_columns)
                .map_err(|error| wrong(&format!("exclude_columns: {error}")))?
                .only_columns(&include_columns)
                .map_err(|error| wrong(&format!("include_columns: {error}")))?
                .with_masks(&mask_columns, mask_key.as_ref().map_or("", Secret::reveal))
                .map_err(|error| wrong(&format!("mask_columns: {error}")))?;
            all.push(ChangeReader {
                stream: parse_name(stream.as_deref().unwrap_or(DEFAULT))
                    .map_err(|text| wrong(&text.to_string()))?,
                name,
                token,
                tables,
            });
        }
        Ok(all)
    }
}
