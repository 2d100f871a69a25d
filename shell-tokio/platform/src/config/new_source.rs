//! Parses the settings of a source or candidate, and encrypts their secrets.

use kingbus_base::invalid::InvalidValue;
use kingbus_log::state::catalog::SourceDefinition;
use kingbus_log::state::failover_state::Server;
use kingbus_source::settings::{NamedSettings, SettingError};
use serde::{Deserialize, Serialize};

use crate::config::{parse_start, user_input};
use crate::secret::{Keys, Secret};
use crate::tls;

const MYSQL_PORT: u16 = 3306;

/// Settings of a source. `PUT` needs `host`, `user` and `password`, and resets the other omitted
/// fields to their defaults, except for those of TLS. `PATCH` keeps every omitted field.
#[derive(Clone, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct NewSource {
    /// Host name or IP address.
    pub host: Option<String>,
    /// TCP port; defaults to 3306.
    pub port: Option<u16>,
    /// Account with REPLICATION SLAVE.
    pub user: Option<String>,
    /// The account's password. Required whenever the server changes.
    pub password: Option<String>,
    /// `earliest` (the default), `now` or a GTID set. Used only when the store is empty.
    pub start: Option<String>,
    /// Whether to act as a semi-synchronous replica; defaults to the stored value, or to true.
    /// Required if a new source already has a semi-sync replica.
    pub semi_sync: Option<bool>,
    /// Compression algorithms, of which the first that the source supports is used; defaults to
    /// `uncompressed`.
    pub compression_algorithms: Option<String>,
    /// zstd compression level, 1 to 22; defaults to 3.
    pub zstd_compression_level: Option<u8>,
    /// `disabled`, `preferred`, `required`, `verify_ca` or `verify_identity`, as in MySQL clients.
    /// Defaults to `preferred`, or to `verify_ca` if `ssl_ca` is set.
    pub ssl_mode: Option<String>,
    /// CA certificates for verifying the source, in PEM format.
    pub ssl_ca: Option<String>,
    /// Client certificate presented to the source. An empty string removes it and its key.
    pub ssl_cert: Option<String>,
    /// The certificate's private key.
    pub ssl_key: Option<String>,
    /// The source's RSA public key in PEM format, used to encrypt the password on an unencrypted
    /// connection. An empty string removes it.
    pub public_key: Option<String>,
    /// Whether to accept any RSA key or certificate, so that an impostor can obtain the password.
    pub get_public_key: Option<bool>,
    /// Set by [`with_defaults`](Self::with_defaults).
    #[serde(skip)]
    pub resets: bool,
}

/// Describes a JSON error without quoting values, since the body may contain a password.
pub fn without_values(error: &serde_json::Error) -> String {
    match error.classify() {
        // serde's message may quote the offending value.
        serde_json::error::Category::Data if !about_fields(error) => {
            format!("a field has the wrong type at column {}", error.column())
        }
        _ => error.to_string(),
    }
}

fn about_fields(error: &serde_json::Error) -> bool {
    let text = error.to_string();
    ["unknown field", "missing field", "duplicate field"]
        .iter()
        .any(|what| text.starts_with(what))
}

impl NewSource {
    /// Applies [`with_defaults`](Self::with_defaults) if the request describes a source from scratch.
    pub fn with_defaults_if_complete(self) -> Result<NewSource, InvalidValue> {
        match self.host.is_some() && self.user.is_some() && self.password.is_some() {
            true => self.with_defaults(),
            false => Ok(self),
        }
    }

    /// Treats the request as a complete description, in which omitted settings have their defaults.
    pub fn with_defaults(self) -> Result<NewSource, InvalidValue> {
        for (name, value) in [
            ("host", &self.host),
            ("user", &self.user),
            ("password", &self.password),
        ] {
            value
                .as_ref()
                .ok_or_else(|| InvalidValue::new(format!("missing field `{name}`")))?;
        }
        Ok(NewSource {
            port: self.port.or(Some(MYSQL_PORT)),
            resets: true,
            ..self
        })
    }

    /// Returns the server that the request names, given the stored one.
    pub fn server(&self, stored: Option<&SourceDefinition>) -> Result<(String, u16), InvalidValue> {
        let host = self.host.as_deref().or(stored.map(|one| &*one.host));
        let host = host.ok_or_else(|| {
            InvalidValue::of("host", "missing, and there is no stored value to keep")
        })?;
        if host.trim().is_empty() || self.user.as_deref() == Some("") || self.port == Some(0) {
            return Err(InvalidValue::new(
                "host and user must not be empty, and port must be 1 to 65535",
            ));
        }
        let invalid = |text| InvalidValue::of("host", text);
        let (_, in_host) = user_input::host(host).map_err(invalid)?;
        let port = self.port.or(in_host).or(stored.map(|one| one.port));
        user_input::server(host, port.unwrap_or(MYSQL_PORT)).map_err(invalid)
    }

    /// Parses the settings that the request names.
    pub fn named(
        self,
        stored: Option<&SourceDefinition>,
        keys: &Keys,
    ) -> Result<NamedSettings, InvalidValue> {
        let (host, port) = self.server(stored)?;
        let seal = |text| keys.seal(&Secret::new(text));
        let start = self.start.as_deref().map(parse_start).transpose();
        let ssl_mode = self.ssl_mode.as_deref().map(str::parse).transpose();
        Ok(NamedSettings {
            server: (self.host.is_some() || self.port.is_some()).then_some(Server { host, port }),
            resets: self.resets,
            user: self.user,
            password: self.password.map(seal),
            start: start.map_err(|text| InvalidValue::of("start", text))?,
            semi_sync: self.semi_sync,
            compression_algorithms: self.compression_algorithms,
            zstd_compression_level: self.zstd_compression_level,
            ssl_mode: ssl_mode.map_err(|text| InvalidValue::of("ssl_mode", text))?,
            ssl_ca: self.ssl_ca,
            ssl_cert: self.ssl_cert,
            ssl_key: self.ssl_key.map(seal),
            public_key: self.public_key,
            get_public_key: self.get_public_key,
        })
    }

    /// Validates the named settings, and takes the others from `stored`.
    pub fn apply(
        self,
        stored: Option<&SourceDefinition>,
        keys: &Keys,
    ) -> Result<SourceDefinition, InvalidValue> {
        let definition = self.named(stored, keys)?.merge(stored).map_err(describe)?;
        tls::check_source(&definition.encryption, keys).map_err(describe)?;
        Ok(definition)
    }
}

/// Formats the error for the user.
pub fn describe((setting, text): SettingError) -> InvalidValue {
    InvalidValue::of(setting, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys() -> Keys {
        Keys::new(&Secret::new("0123456789abcdef"))
    }

    fn read(body: &str) -> Result<SourceDefinition, InvalidValue> {
        let new: NewSource = serde_json::from_str(body)
            .map_err(|error| InvalidValue::new(without_values(&error)))?;
        new.with_defaults()?.apply(None, &keys())
    }

    #[test]
    fn source_is_read_with_its_defaults() {
        let body = r#"{"host":"h","user":"u","password":"hunter2"}"#;
        let definition = read(body).expect("accepted");
        assert_eq!(
            (definition.port, definition.semi_sync.is_on()),
            (3306, true)
        );
        assert!(!format!("{definition:?}").contains("hunter2"));
    }

    #[test]
    fn wrong_bodies_are_refused_without_quoting_a_password() {
        for (body, part) in [
            (
                r#"{"host":"h","user":"u","password":"hunter2","prot":1}"#,
                "unknown field `prot`",
            ),
            (r#"{"host":"h","user":"u"}"#, "missing field `password`"),
            (
                r#"{"host":"h","user":"u","port":"hunter2","password":"x"}"#,
                "wrong type",
            ),
            (r#"{"host":"","user":"u","password":"hunter2"}"#, "host"),
            (
                r#"{"host":"h","user":"u","password":"hunter2","start":"x:y"}"#,
                "start",
            ),
            (
                r#"{"host":"h","user":"u","password":"hunter2","compression_algorithms":"lz4"}"#,
                "compression_algorithms: unknown compression algorithm `lz4`",
            ),
            (
                r#"{"host":"h","user":"u","password":"hunter2","zstd_compression_level":23}"#,
                "zstd_compression_level: must be 1 to 22",
            ),
            (
                r#"{"host":"h","user":"u","password":"hunter2","ssl_ca":"not PEM"}"#,
                "ssl_ca: ",
            ),
            (r#"{"host":"h""#, "EOF"),
        ] {
            let error = read(body).expect_err("refused");
            assert!(
                error.to_string().contains(part) && !error.to_string().contains("hunter2"),
                "{error}"
            );
        }
    }
}
