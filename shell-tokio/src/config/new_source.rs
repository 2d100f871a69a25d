//! Parses and validates a source definition from an HTTP request or an SQL statement.

use kingbus_core::log::state::catalog::SourceDefinition;
use kingbus_core::protocol::compression::CompressionSettings;
use serde::{Deserialize, Serialize};

use crate::config::{parse_start, user_input};
use crate::secret::{Keys, Secret};
use crate::tls;

/// Body of `PUT /source`.
#[derive(Deserialize, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct NewSource {
    /// Host name or IP address.
    pub host: String,
    /// TCP port; defaults to 3306.
    #[serde(default = "mysql_port")]
    pub port: u16,
    /// Account with REPLICATION SLAVE.
    pub user: String,
    /// The account's password.
    pub password: String,
    /// `earliest` (the default), `now` or a GTID set. Used only when the store is empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<String>,
    /// Whether to act as a semi-synchronous replica; defaults to true.
    #[serde(default = "yes")]
    pub semi_sync: bool,
    /// Compression algorithms, of which the first that the source supports is used; defaults to
    /// `uncompressed`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compression_algorithms: Option<String>,
    /// zstd compression level, 1 to 22; defaults to 3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zstd_compression_level: Option<u8>,
    /// `disabled`, `preferred`, `required`, `verify_ca` or `verify_identity`, as in MySQL clients.
    /// Defaults to `preferred`, or to `verify_ca` if `ssl_ca` is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ssl_mode: Option<String>,
    /// CA certificates for verifying the source, in PEM format.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ssl_ca: Option<String>,
    /// Client certificate presented to the source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ssl_cert: Option<String>,
    /// The certificate's private key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ssl_key: Option<String>,
    /// The source's RSA public key in PEM format, used to encrypt the password on an unencrypted
    /// connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub public_key: Option<String>,
    /// Whether to accept any RSA public key that the server sends.
    #[serde(default)]
    pub get_public_key: bool,
}

fn mysql_port() -> u16 {
    3306
}

fn yes() -> bool {
    true
}

/// Describes a JSON error without quoting values, since the body may contain a password.
pub fn without_values(error: &serde_json::Error) -> String {
    match error.classify() {
        // serde's message may quote the offending value.
        serde_json::error::Category::Data if !about_fields(error) => {
            format!("a field of the wrong type at column {}", error.column())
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

/// Validates the values and builds the source definition.
pub fn definition(new: NewSource, keys: &Keys) -> Result<SourceDefinition, String> {
    if new.host.trim().is_empty() || new.user.is_empty() || new.port == 0 {
        return Err("host and user must not be empty, port must be 1 to 65535".to_owned());
    }
    let (host, port) =
        user_input::server(&new.host, new.port).map_err(|text| format!("host: {text}"))?;
    let start = new.start.as_deref().unwrap_or_default();
    let algorithms = new.compression_algorithms.as_deref();
    let compression = CompressionSettings::of_settings(algorithms, new.zstd_compression_level);
    let compression = compression.map_err(|(field, text)| format!("{field}: {text}"))?;
    let tls = tls::Given {
        mode: new.ssl_mode,
        ca: new.ssl_ca,
        certificate: new.ssl_cert,
        key: new.ssl_key.map(Secret::new),
        public_key: new.public_key,
        get_public_key: new.get_public_key,
    };
    let encryption = tls.encryption(keys);
    let encryption = encryption.map_err(|(field, text)| format!("{field}: {text}"))?;
    Ok(SourceDefinition {
        host,
        port,
        user: new.user,
        password: keys.seal(&Secret::new(new.password)),
        start: parse_start(start).map_err(|text| format!("start: {text}"))?,
        semi_sync: new.semi_sync,
        compression,
        encryption,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(body: &[u8], keys: &Keys) -> Result<SourceDefinition, String> {
        let new = serde_json::from_slice(body).map_err(|error| without_values(&error))?;
        definition(new, keys)
    }

    fn read(body: &str) -> Result<SourceDefinition, String> {
        parse(
            body.as_bytes(),
            &Keys::new(&Secret::new("0123456789abcdef")),
        )
    }

    #[test]
    fn source_is_read_with_its_defaults() {
        let body = r#"{"host":"h","user":"u","password":"hunter2"}"#;
        let definition = read(body).expect("accepted");
        assert_eq!((definition.port, definition.semi_sync), (3306, true));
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
                "compression_algorithms: `lz4` is no compression algorithm: give one or more of zlib, zstd",
            ),
            (
                r#"{"host":"h","user":"u","password":"hunter2","zstd_compression_level":23}"#,
                "zstd_compression_level: must be 1 to 22",
            ),
            (r#"{"host":"h""#, "EOF"),
        ] {
            let error = read(body).expect_err("refused");
            assert!(
                error.contains(part) && !error.contains("hunter2"),
                "{error}"
            );
        }
    }
}
