//! Parses the settings of a source or candidate, and applies them to the stored ones.

use kingbus_core::log::state::catalog::{SourceDefinition, Start};
use kingbus_core::protocol::compression::CompressionSettings;
use kingbus_core::protocol::encryption::{Encryption, PublicKey, SslMode};
use serde::{Deserialize, Serialize};

use crate::config::{parse_start, user_input};
use crate::secret::{Keys, Secret};
use crate::tls;

const MYSQL_PORT: u16 = 3306;

/// Settings of a source. `PUT` needs `host`, `user` and `password`, and resets the other omitted
/// fields to their defaults, except for those of TLS. `PATCH` keeps every omitted field.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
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
    /// Whether to act as a semi-synchronous replica; defaults to true.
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
    /// Whether to accept any RSA public key that the server sends.
    pub get_public_key: Option<bool>,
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

impl NewSource {
    /// Applies [`with_defaults`](Self::with_defaults) if the request describes a source from scratch.
    pub fn with_defaults_if_complete(self) -> Result<NewSource, String> {
        match self.host.is_some() && self.user.is_some() && self.password.is_some() {
            true => self.with_defaults(),
            false => Ok(self),
        }
    }

    /// Fills in the defaults of a complete description. Those of TLS stay omitted, so that they cannot
    /// weaken the stored settings.
    pub fn with_defaults(self) -> Result<NewSource, String> {
        for (name, value) in [
            ("host", &self.host),
            ("user", &self.user),
            ("password", &self.password),
        ] {
            value
                .as_ref()
                .ok_or_else(|| format!("missing field `{name}`"))?;
        }
        let compression = CompressionSettings::default();
        Ok(NewSource {
            port: self.port.or(Some(MYSQL_PORT)),
            start: self.start.or(Some(String::new())),
            semi_sync: self.semi_sync.or(Some(true)),
            compression_algorithms: self
                .compression_algorithms
                .or(Some(compression.algorithms.to_string())),
            zstd_compression_level: self.zstd_compression_level.or(Some(compression.zstd_level)),
            ..self
        })
    }

    /// Returns the server that the request names, given the stored one.
    pub fn server(&self, stored: Option<&SourceDefinition>) -> Result<(String, u16), String> {
        let host = self.host.as_deref().or(stored.map(|one| &*one.host));
        let host = host.ok_or_else(|| missing("host"))?;
        if host.trim().is_empty() || self.user.as_deref() == Some("") || self.port == Some(0) {
            return Err("host and user must not be empty, port must be 1 to 65535".to_owned());
        }
        let invalid = |text| format!("host: {text}");
        let (_, in_host) = user_input::host(host).map_err(invalid)?;
        let port = self.port.or(in_host).or(stored.map(|one| one.port));
        user_input::server(host, port.unwrap_or(MYSQL_PORT)).map_err(invalid)
    }

    /// Validates the named settings, and takes the others from `stored`.
    pub fn apply(
        self,
        stored: Option<&SourceDefinition>,
        keys: &Keys,
    ) -> Result<SourceDefinition, String> {
        let (host, port) = self.server(stored)?;
        let same = stored.filter(|one| (&one.host, one.port) == (&host, port));
        let in_field = |(field, text)| format!("{field}: {text}");
        let encryption = self.tls(stored.map(|one| &one.encryption), same.is_some(), keys)?;
        let compression = stored
            .map(|one| one.compression.clone())
            .unwrap_or_default();
        let algorithms = self
            .compression_algorithms
            .unwrap_or_else(|| compression.algorithms.to_string());
        let level = self
            .zstd_compression_level
            .unwrap_or(compression.zstd_level);
        Ok(SourceDefinition {
            user: self
                .user
                .or(stored.map(|one| one.user.clone()))
                .ok_or_else(|| missing("user"))?,
            password: match (self.password, same) {
                (Some(password), _) => keys.seal(&Secret::new(password)),
                (None, Some(same)) => same.password.clone(),
                (None, None) => {
                    let text =
                        "password: missing. A stored password is never sent to another server";
                    return Err(text.to_owned());
                }
            },
            start: match self.start {
                Some(start) => parse_start(&start).map_err(|text| format!("start: {text}"))?,
                None => stored.map_or(Start::Earliest, |one| one.start.clone()),
            },
            semi_sync: self
                .semi_sync
                .or(stored.map(|one| one.semi_sync))
                .unwrap_or(true),
            compression: CompressionSettings::of_settings(Some(&algorithms), Some(level))
                .map_err(in_field)?,
            encryption: encryption.encryption(keys).map_err(in_field)?,
            host,
            port,
        })
    }

    /// Merges the TLS settings. Another server inherits only those that make the connection safer.
    fn tls(
        &self,
        stored: Option<&Encryption>,
        is_same_server: bool,
        keys: &Keys,
    ) -> Result<tls::Given, String> {
        let stored = stored.cloned().unwrap_or_default();
        let mode = match (&self.ssl_mode, &self.ssl_ca) {
            (Some(mode), _) => mode.parse().map_err(|text| format!("ssl_mode: {text}"))?,
            (None, Some(_)) => stored.mode.max(SslMode::VerifyCa),
            (None, None) if is_same_server => stored.mode,
            (None, None) => stored.mode.max(SslMode::Preferred),
        };
        let (certificate, key) = match (&self.ssl_cert, &self.ssl_key) {
            (None, None) => {
                let key = stored.key.map(|key| keys.open(&key)).transpose();
                let key = key.map_err(|wrong| format!("ssl_key: {wrong}"))?;
                (stored.certificate, key)
            }
            (Some(certificate), None) if certificate.is_empty() => (None, None),
            (certificate, key) => (certificate.clone(), key.clone().map(Secret::new)),
        };
        let (public_key, get_public_key) =
            match (&self.public_key, self.get_public_key, stored.public_key) {
                (None, None | Some(false), PublicKey::Given(key)) if is_same_server => {
                    (Some(key), false)
                }
                (None, None, PublicKey::Fetched) if is_same_server => (None, true),
                (key, fetches, _) => (
                    key.clone().filter(|key| !key.is_empty()),
                    fetches == Some(true),
                ),
            };
        Ok(tls::Given {
            mode: Some(mode.to_string()),
            ca: self
                .ssl_ca
                .clone()
                .or(stored.ca.filter(|_| mode >= SslMode::VerifyCa)),
            certificate,
            key,
            public_key,
            get_public_key,
        })
    }
}

fn missing(field: &str) -> String {
    format!("{field}: missing, and there is no stored value to keep")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn keys() -> Keys {
        Keys::new(&Secret::new("0123456789abcdef"))
    }

    fn read(body: &str) -> Result<SourceDefinition, String> {
        let new: NewSource = serde_json::from_str(body).map_err(|error| without_values(&error))?;
        new.with_defaults()?.apply(None, &keys())
    }

    fn new(body: Value) -> NewSource {
        serde_json::from_value(body).expect("accepted")
    }

    /// Returns a source in which no setting has its default.
    fn verified() -> SourceDefinition {
        let made = rcgen::generate_simple_self_signed(["db1".to_owned()]).expect("a certificate");
        let body = json!({
            "host": "db1", "port": 3307, "user": "u", "password": "p", "start": "now", "semi_sync": false,
            "compression_algorithms": "zstd", "zstd_compression_level": 9, "ssl_mode": "verify_identity",
            "ssl_ca": made.cert.pem(), "ssl_cert": made.cert.pem(),
            "ssl_key": made.signing_key.serialize_pem(), "get_public_key": true,
        });
        new(body).apply(None, &keys()).expect("valid")
    }

    /// Returns the TLS settings with the key decrypted.
    fn tls(one: &SourceDefinition) -> (Encryption, Option<Secret>) {
        let mut encryption = one.encryption.clone();
        let key = encryption
            .key
            .take()
            .map(|key| keys().open(&key).expect("ours"));
        (encryption, key)
    }

    #[test]
    fn changing_the_password_changes_nothing_else() {
        let stored = verified();
        let changed = new(json!({"password": "q"}))
            .apply(Some(&stored), &keys())
            .expect("valid");
        assert_eq!(keys().open(&changed.password), Ok(Secret::new("q")));
        assert_eq!(tls(&changed), tls(&stored));
        let (password, encryption) = (stored.password.clone(), stored.encryption.clone());
        assert_eq!(
            SourceDefinition {
                password,
                encryption,
                ..changed
            },
            stored
        );
    }

    #[test]
    fn complete_description_resets_everything_but_tls() {
        let stored = verified();
        let replace = |host: &str| {
            let body = json!({"host": host, "user": "u", "password": "q"});
            let complete = new(body).with_defaults().expect("complete");
            complete.apply(Some(&stored), &keys()).expect("valid")
        };
        let same = replace("db1:3307");
        assert_eq!(tls(&same), tls(&stored));
        assert!(same.semi_sync && same.compression == CompressionSettings::default());
        let (other, key) = tls(&replace("db2"));
        assert_eq!(
            (other.mode, &other.ca, key),
            (
                SslMode::VerifyIdentity,
                &stored.encryption.ca,
                tls(&stored).1
            )
        );
        assert_eq!(other.public_key, PublicKey::None);
    }

    #[test]
    fn tls_is_weakened_only_by_name() {
        let stored = verified();
        let change = |body| new(body).apply(Some(&stored), &keys());
        let weaker = change(json!({"ssl_mode": "required", "ssl_cert": ""}))
            .expect("valid")
            .encryption;
        assert_eq!(
            (weaker.mode, weaker.ca, weaker.key),
            (SslMode::Required, None, None)
        );
        let other_ca = change(json!({"ssl_ca": verified().encryption.ca})).expect("valid");
        assert_eq!(other_ca.encryption.mode, SslMode::VerifyIdentity);
        assert!(
            change(json!({"host": "db2"}))
                .expect_err("refused")
                .starts_with("password:")
        );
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
                "compression_algorithms: unknown compression algorithm `lz4`",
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
