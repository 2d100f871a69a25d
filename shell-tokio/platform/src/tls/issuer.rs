//! Finds out who has issued the certificate of a server for which no CA is configured.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use kingbus_log::state::verification::CaKey;
use kingbus_source::trust::Issuer;
use rustls::RootCertStore;
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use sha2::{Digest, Sha256};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

use super::provider;

static SYSTEM_ROOTS: LazyLock<Arc<RootCertStore>> = LazyLock::new(|| {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    Arc::new(roots)
});

/// Examines the chain of a server that has proved to have the key of the first certificate.
pub(super) fn issuer(chain: &[CertificateDer<'_>], name: &ServerName<'_>) -> Issuer {
    issuer_among(&SYSTEM_ROOTS, chain, name).unwrap_or(Issuer::Unknown)
}

fn issuer_among(
    system: &RootCertStore,
    chain: &[CertificateDer<'_>],
    name: &ServerName<'_>,
) -> Option<Issuer> {
    let (leaf, others) = chain.split_first()?;
    let parsed = ParsedCertificate::try_from(leaf).ok()?;
    let algorithms = provider().signature_verification_algorithms.all;
    let is_issued_by = |roots: &RootCertStore, at| {
        verify_server_cert_signed_by_trust_anchor(&parsed, roots, others, at, algorithms).is_ok()
    };
    let (_, own) = X509Certificate::from_der(leaf).ok()?;
    // The issuer of a certificate does not change when that expires.
    let issued_s = u64::try_from(own.validity().not_before.timestamp()).ok()?;
    let issued = UnixTime::since_unix_epoch(Duration::from_secs(issued_s));
    // Anyone can get a certificate from a public CA, so its key alone proves nothing. Such a certificate
    // has host names, unlike the one that MySQL generates, whose CA may also be among the system's.
    if own.subject_alternative_name() != Ok(None) && is_issued_by(system, issued) {
        let is_valid = is_issued_by(system, UnixTime::now());
        return (is_valid && verify_server_name(&parsed, name).is_ok()).then_some(Issuer::Verified);
    }
    others.iter().find_map(|candidate| {
        let (_, ca) = X509Certificate::from_der(candidate).ok()?;
        let key = ca.public_key().raw;
        if ca.subject() != ca.issuer() || key == own.public_key().raw {
            return None;
        }
        let mut roots = RootCertStore::empty();
        roots.add(candidate.clone()).ok()?;
        is_issued_by(&roots, issued).then(|| Issuer::SelfSigned(CaKey(Sha256::digest(key).into())))
    })
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

    use super::*;

    /// Every CA has the same name, as those that MySQL generates do.
    fn ca() -> CertifiedIssuer<'static, KeyPair> {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "CA");
        CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
    }

    fn leaf(ca: &CertifiedIssuer<'_, KeyPair>) -> CertificateDer<'static> {
        let params = CertificateParams::new(["db1".to_owned()]).unwrap();
        let key = KeyPair::generate().unwrap();
        params.signed_by(&key, ca).unwrap().der().clone()
    }

    fn found(system: &RootCertStore, chain: &[CertificateDer<'_>], name: &str) -> Option<Issuer> {
        issuer_among(system, chain, &ServerName::try_from(name).unwrap())
    }

    #[test]
    fn key_survives_a_renewal_and_cannot_be_borrowed() {
        let (own, other) = (ca(), ca());
        let of = |chain: &[CertificateDer<'_>]| found(&RootCertStore::empty(), chain, "db2");
        let first = of(&[leaf(&own), own.der().clone()]);
        assert!(matches!(first, Some(Issuer::SelfSigned(_))));
        assert_eq!(of(&[leaf(&own), own.der().clone()]), first);
        assert_ne!(of(&[leaf(&other), other.der().clone()]), first);
        assert_eq!(of(&[leaf(&other), own.der().clone()]), None);
        assert_eq!(of(&[leaf(&own)]), None);
        let alone = rcgen::generate_simple_self_signed(["db1".to_owned()]).unwrap();
        assert_eq!(
            of(&[alone.cert.der().clone(), alone.cert.der().clone()]),
            None
        );
    }

    #[test]
    fn public_ca_vouches_only_for_the_name() {
        let public = ca();
        let mut system = RootCertStore::empty();
        system.add(public.der().clone()).unwrap();
        let chain = [leaf(&public), public.der().clone()];
        assert_eq!(found(&system, &chain, "db1"), Some(Issuer::Verified));
        assert_eq!(found(&system, &chain, "db2"), None);

        let nameless =
            CertificateParams::default().signed_by(&KeyPair::generate().unwrap(), &public);
        let chain = [nameless.unwrap().der().clone(), public.der().clone()];
        assert!(matches!(
            found(&system, &chain, "db1"),
            Some(Issuer::SelfSigned(_))
        ));
    }
}
