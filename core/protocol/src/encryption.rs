//! Defines the TLS settings of the connection to a source. The modes are those of MySQL's clients.

use std::fmt;
use std::str::FromStr;

use kingbus_base::invalid::InvalidValue;
use kingbus_base::sealed::Sealed;
use serde::{Deserialize, Serialize};

/// The TLS requirement of the connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SslMode {
    /// Never use TLS.
    Disabled,
    /// Use TLS if the source supports it.
    #[default]
    Preferred,
    /// Require TLS.
    Required,
    /// Also verify the source's certificate against a given CA.
    VerifyCa,
    /// Also verify that the certificate matches the source's host name.
    VerifyIdentity,
}

const MODES: [(SslMode, &str); 5] = [
    (SslMode::Disabled, "disabled"),
    (SslMode::Preferred, "preferred"),
    (SslMode::Required, "required"),
    (SslMode::VerifyCa, "verify_ca"),
    (SslMode::VerifyIdentity, "verify_identity"),
];

impl fmt::Display for SslMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let found = MODES.iter().find(|(mode, _)| mode == self);
        f.write_str(found.expect("every mode has a name").1)
    }
}

impl FromStr for SslMode {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<SslMode, InvalidValue> {
        let name = text.trim().to_ascii_lowercase().replace('-', "_");
        let found = MODES.iter().find(|(_, known)| *known == name);
        found.map(|(mode, _)| *mode).ok_or_else(|| {
            InvalidValue::new(format!(
                "unknown mode `{text}`; expected disabled, preferred, required, verify_ca \
                 or verify_identity"
            ))
        })
    }
}

/// The RSA key that encrypts the password on a connection without TLS.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PublicKey {
    /// No key: the password is not sent.
    #[default]
    None,
    /// The key that the server sends. Anyone impersonating the source gets the password.
    Fetched,
    /// This key, as PEM.
    Given(String),
}

/// The TLS settings of the connection to a source. Certificates are PEM.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Encryption {
    /// The TLS requirement.
    pub mode: SslMode,
    /// The CAs that may sign the source's certificate.
    pub ca: Option<String>,
    /// The client certificate and its chain.
    pub certificate: Option<String>,
    /// The certificate's private key.
    pub key: Option<Sealed>,
    /// The source's RSA public key.
    pub public_key: PublicKey,
}

impl Encryption {
    /// Returns the settings that version 0.1 used.
    pub fn v1_default() -> Encryption {
        Encryption {
            public_key: PublicKey::Fetched,
            ..Encryption::default()
        }
    }

    /// Builds the settings from optional values. If a CA is given, the mode defaults to
    /// `verify_ca`. The error has the name of the invalid setting and the problem.
    pub fn of_settings(
        mode: Option<&str>,
        ca: Option<String>,
        certificate: Option<String>,
        key: Option<Sealed>,
    ) -> Result<Encryption, (&'static str, String)> {
        let mode = match (mode, &ca) {
            (Some(text), _) => text
                .parse()
                .map_err(|error: InvalidValue| ("ssl_mode", error.to_string()))?,
            (None, Some(_)) => SslMode::VerifyCa,
            (None, None) => SslMode::default(),
        };
        if mode >= SslMode::VerifyCa && ca.is_none() {
            let text =
                format!("missing: ssl_mode = {mode} requires the CA certificate of the source");
            return Err(("ssl_ca", text));
        }
        let missing = match (&certificate, &key) {
            (Some(_), None) => Some("ssl_key"),
            (None, Some(_)) => Some("ssl_cert"),
            (Some(_), Some(_)) | (None, None) => None,
        };
        if let Some(missing) = missing {
            let text = "missing: a certificate and its private key must be set together";
            return Err((missing, text.to_owned()));
        }
        Ok(Encryption {
            mode,
            ca,
            certificate,
            key,
            public_key: PublicKey::None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_are_read_as_people_write_them() {
        for (text, mode) in [
            ("VERIFY_CA", SslMode::VerifyCa),
            ("verify-identity", SslMode::VerifyIdentity),
            (" Required\n", SslMode::Required),
        ] {
            assert_eq!(text.parse(), Ok(mode));
        }
        for (mode, name) in MODES {
            assert_eq!((name.parse(), mode.to_string().as_str()), (Ok(mode), name));
        }
        assert!("on".parse::<SslMode>().is_err());
    }

    #[test]
    fn settings_go_together() {
        let ca = || Some("CA".to_owned());
        let with = |mode, ca| Encryption::of_settings(mode, ca, None, None);
        let mode = |settings: Result<Encryption, _>| settings.map(|encryption| encryption.mode);
        assert_eq!(mode(with(None, None)), Ok(SslMode::Preferred));
        assert_eq!(mode(with(None, ca())), Ok(SslMode::VerifyCa));
        assert_eq!(mode(with(Some("required"), ca())), Ok(SslMode::Required));
        let missing =
            |settings: Result<Encryption, (&'static str, String)>| settings.unwrap_err().0;
        for verifies in ["verify_ca", "verify_identity"] {
            assert_eq!(missing(with(Some(verifies), None)), "ssl_ca");
        }
        let certificate = Some("certificate".to_owned());
        let alone = Encryption::of_settings(None, None, certificate, None);
        assert_eq!(missing(alone), "ssl_key");
        let alone = Encryption::of_settings(None, None, None, Some(Sealed(vec![1])));
        assert_eq!(missing(alone), "ssl_cert");
    }
}
