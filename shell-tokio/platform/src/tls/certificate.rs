//! Reads the subject and validity period of certificates.

use std::path::Path;

use kingbus_protocol::encryption::Encryption;
use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::objects::{oid_registry, oid2abbrev};
use x509_parser::prelude::FromDer;

use super::certificates;
use crate::os::timestamp::seconds_text;

const DAY_S: u64 = 86_400;

/// How long before expiry the warnings start.
const NOTICE_S: u64 = 30 * DAY_S;

/// The validity period of the certificates in a file, in Unix seconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Validity {
    /// Configuration key and file.
    name: String,
    from_s: u64,
    until_s: u64,
}

impl Validity {
    /// Reads the validity from a file's content. Returns `None` if it has no readable certificates.
    pub fn of_file(key: &str, file: &Path, text: &str) -> Option<Validity> {
        Validity::of(key, format!("in {}", file.display()), text)
    }

    /// The same for a certificate that is stored in the log, and is used whatever its file holds now.
    pub fn of_stored(key: &str, server: &str, text: &str) -> Option<Validity> {
        Validity::of(key, format!("that is stored for {server}"), text)
    }

    /// Returns the validity of the certificates that the login to a server depends on. `chain` is what the
    /// server has sent, if that is verified. Only its own certificate and the next are certain to be used.
    pub fn of_login(encryption: &Encryption, chain: &[CertificateDer<'_>]) -> Vec<Validity> {
        let sent = chain.iter().take(2).zip(["certificate", "CA certificate"]);
        let sent = sent.filter_map(|(certificate, name)| {
            let (from_s, until_s) = dates(certificate)?;
            Some(Validity {
                name: format!("its {name}"),
                from_s,
                until_s,
            })
        });
        let stored = [
            ("ssl_cert", &encryption.certificate),
            ("ssl_ca", &encryption.ca),
        ];
        let stored = stored.map(|(key, pem)| Validity::of_stored(key, "it", pem.as_ref()?));
        sent.chain(stored.into_iter().flatten()).collect()
    }

    fn of(key: &str, place: String, text: &str) -> Option<Validity> {
        let all = certificates(text).ok()?;
        let all = all.iter().filter_map(dates);
        let (from_s, until_s) = match key.ends_with("ssl_ca") {
            // In a CA bundle, the longest-lived certificate succeeds the others.
            true => all.max_by_key(|(_, until)| *until)?,
            // Every certificate in a chain must be valid.
            false => all.reduce(|a, b| (a.0.max(b.0), a.1.min(b.1)))?,
        };
        Some(Validity {
            name: format!("{key}: the certificate {place}"),
            from_s,
            until_s,
        })
    }

    /// Returns a warning if the certificate is not yet valid, expires soon or has expired.
    pub fn warning(&self, unix_time: u64) -> Option<String> {
        let (name, from, until) = (
            &self.name,
            seconds_text(self.from_s),
            seconds_text(self.until_s),
        );
        if unix_time < self.from_s {
            Some(format!(
                "{name} is not valid until {from} UTC. Check this host's clock"
            ))
        } else if unix_time > self.until_s {
            Some(format!("{name} expired on {until} UTC. Renew it"))
        } else if self.until_s - unix_time < NOTICE_S {
            let days = (self.until_s - unix_time) / DAY_S;
            Some(format!(
                "{name} expires on {until} UTC, in {days} days. Renew it"
            ))
        } else {
            None
        }
    }
}

fn dates(certificate: &CertificateDer<'_>) -> Option<(u64, u64)> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    let validity = certificate.validity();
    let unix_time = |time: i64| u64::try_from(time).unwrap_or(0);
    let until = unix_time(validity.not_after.timestamp());
    Some((unix_time(validity.not_before.timestamp()), until))
}

/// Formats a certificate's subject as MySQL's `REQUIRE SUBJECT` does: `/O=shop/CN=db1`.
pub fn subject(certificate: &CertificateDer<'_>) -> String {
    let Ok((_, certificate)) = X509Certificate::from_der(certificate) else {
        return String::new();
    };
    let mut text = String::new();
    for part in certificate.subject().iter_attributes() {
        let name = match oid2abbrev(part.attr_type(), oid_registry()) {
            Ok("Email") => "emailAddress".to_owned(),
            Ok(name) => name.to_owned(),
            Err(_) => part.attr_type().to_id_string(),
        };
        text += &format!("/{name}=");
        for byte in part.as_slice() {
            match byte {
                b' '..=b'~' => text.push(char::from(*byte)),
                _ => text += &format!("\\x{byte:02X}"),
            }
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair, date_time_ymd};

    use super::*;

    /// Creates a certificate valid between these years.
    fn made(years: [i32; 2]) -> rcgen::Certificate {
        let mut params = CertificateParams::default();
        [params.not_before, params.not_after] = years.map(|year| date_time_ymd(year, 1, 1));
        params.distinguished_name = Default::default();
        for (kind, text) in [
            (DnType::CountryName, "SE"),
            (DnType::OrganizationName, "shop\n"),
            (DnType::CommonName, "replica 1"),
            (
                DnType::CustomDnType(vec![1, 2, 840, 113549, 1, 9, 1]),
                "a@b",
            ),
        ] {
            params.distinguished_name.push(kind, text);
        }
        let key = KeyPair::generate().expect("a key");
        params.self_signed(&key).expect("a certificate")
    }

    #[test]
    fn subjects_are_written_as_mysql_does() {
        let expected = "/C=SE/O=shop\\x0A/CN=replica 1/emailAddress=a@b";
        assert_eq!(subject(made([2020, 2030]).der()), expected);
    }

    #[test]
    fn validity_warnings_come_in_time() {
        let text = made([2020, 2030]).pem() + &made([2021, 2040]).pem();
        let good = |key| Validity::of_file(key, Path::new("/a.pem"), &text).expect("certificates");
        let until = |year: i32| date_time_ymd(year, 1, 1).unix_timestamp() as u64;
        let chain = good("replicas.ssl_cert");
        for (now, expected) in [
            (
                until(2021) - 1,
                Some("not valid until 2021-01-01 00:00:00 UTC"),
            ),
            (until(2021), None),
            (until(2030) - NOTICE_S, None),
            (
                until(2030) - 3 * DAY_S,
                Some("expires on 2030-01-01 00:00:00 UTC, in 3 days"),
            ),
            (until(2030) + 1, Some("expired on 2030-01-01 00:00:00 UTC")),
        ] {
            let warning = chain.warning(now);
            assert_eq!(warning.is_some(), expected.is_some(), "{warning:?}");
            let warning = warning.unwrap_or_default();
            assert!(warning.contains(expected.unwrap_or_default()), "{warning}");
            assert!(expected.is_none() || warning.starts_with("replicas.ssl_cert: "));
        }
        assert_eq!(good("replicas.ssl_ca").warning(until(2031)), None);
        assert_eq!(
            Validity::of_file("source.ssl_key", Path::new("/a.key"), "key"),
            None
        );
    }
}
