//! Implements the cluster's own CA, used when no certificates are configured. Its key is derived
//! from the cluster secret, so it is the same on all nodes without any exchange.

use p256::ecdsa::signature::Signer;
use p256::ecdsa::{Signature, SigningKey};
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, SerialNumber, SignatureAlgorithm,
    date_time_ymd,
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use sha2::{Digest, Sha256};

use crate::secret::{DerivedKeys, Keys};

const NAME: &str = "kingbus CA";

/// The first and last year of validity, each as of January 1. Anyone with the secret can issue new
/// certificates anyway.
const YEARS: [i32; 2] = [2020, 2120];

/// The cluster's CA, which issues the nodes' certificates.
pub struct Authority {
    key: Key,
    params: CertificateParams,
}

/// The CA's private key, and its public key as encoded in certificates.
struct Key {
    private: SigningKey,
    public: Vec<u8>,
}

impl PublicKeyData for Key {
    fn der_bytes(&self) -> &[u8] {
        &self.public
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

impl rcgen::SigningKey for Key {
    /// Signs deterministically, so every node produces the same CA certificate.
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        let signature: Signature = self.private.sign(message);
        Ok(signature.to_der().as_bytes().to_vec())
    }
}

impl Authority {
    /// Returns the CA of each secret, the current one first.
    pub fn for_each_secret(keys: &Keys) -> Vec<Authority> {
        keys.each().map(Authority::new).collect()
    }

    fn new(keys: &DerivedKeys) -> Authority {
        // About one in 2^32 candidates is not a valid key.
        let private = (0_u8..=255).find_map(|n| SigningKey::from_slice(&keys.authority(n)).ok());
        let private = private.expect("one of 256 is a key");
        let public = private.verifying_key().to_encoded_point(false);
        let mut params = params();
        params.distinguished_name.push(DnType::CommonName, NAME);
        params.serial_number = Some(SerialNumber::from(1));
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        Authority {
            key: Key {
                public: public.as_bytes().to_vec(),
                private,
            },
            params,
        }
    }

    /// Returns the CA certificate as PEM, for clients that verify the nodes.
    pub fn pem(&self) -> String {
        self.certificate().pem()
    }

    /// Returns the CA certificate as DER.
    pub fn root(&self) -> CertificateDer<'static> {
        self.certificate().der().clone()
    }

    fn certificate(&self) -> Certificate {
        let certificate = self.params.self_signed(&self.key);
        certificate.expect("a complete certificate")
    }

    /// Returns a short tag that distinguishes this CA from those of other secrets.
    pub fn mark(&self) -> String {
        let digest = Sha256::digest(&self.key.public);
        hex::encode(&digest[..4])
    }

    /// Whether a certificate is a kingbus cluster CA, judged by its name and expiry date. Any
    /// certificate that it signs belongs to a node of its cluster, whatever the name.
    pub fn is(certificate: &CertificateDer<'_>) -> bool {
        let last = format!("{}0101000000Z", YEARS[1]);
        let has = |text: &str| {
            let mut parts = certificate.windows(text.len());
            parts.any(|part| part == text.as_bytes())
        };
        has(NAME) && has(&last)
    }

    /// Issues a certificate and key for a node with these names and addresses.
    pub fn issue(&self, names: &[String]) -> (CertificateDer<'static>, PrivateKeyDer<'static>) {
        let mut params = params();
        // Skip names that cannot appear in a certificate, since no client could verify them.
        let named = names
            .iter()
            .filter_map(|name| CertificateParams::new([name.clone()]).ok());
        params.subject_alt_names = named.flat_map(|one| one.subject_alt_names).collect();
        params
            .distinguished_name
            .push(DnType::CommonName, "kingbus");
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        let key = KeyPair::generate().expect("the system has randomness");
        let issuer = Issuer::from_params(&self.params, &self.key);
        let certificate = params.signed_by(&key, &issuer);
        let certificate = certificate.expect("a complete certificate").der().clone();
        let key = PrivatePkcs8KeyDer::from(key.serialize_der());
        (certificate, key.into())
    }
}

fn params() -> CertificateParams {
    let mut params = CertificateParams::default();
    let [from, to] = YEARS.map(|year| date_time_ymd(year, 1, 1));
    (params.not_before, params.not_after) = (from, to);
    params.distinguished_name = Default::default();
    params
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::secret::Secret;

    #[test]
    fn all_nodes_of_a_cluster_have_the_same_ca() {
        let of =
            |secret: &str| Authority::for_each_secret(&Keys::new(&Secret::new(secret))).remove(0);
        let pem = of("0123456789abcdef").pem();
        assert_eq!(of("0123456789abcdef").pem(), pem);
        assert_ne!(of("0123456789abcdeF").pem(), pem);
        assert!(pem.starts_with("-----BEGIN CERTIFICATE-----"));
    }
}
