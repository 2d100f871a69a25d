//! Handles secrets: strings that are redacted in output, keys derived from the cluster secret, and
//! encrypted passwords.

pub mod archive_key;
pub mod rsa;

use std::iter;

use chacha20poly1305::aead::{Aead, KeyInit, Payload};
use chacha20poly1305::{XChaCha20Poly1305, XNonce};
use hmac::{Hmac, Mac};
use kingbus_base::sealed::Sealed;
use sha2::Sha256;
use zeroize::Zeroizing;

use crate::os;

/// Minimum length of a cluster secret, in bytes.
pub const SECRET_BYTES_MIN: usize = 16;

const NONCE_LEN: usize = 24;
const SEALED_VERSION: u8 = 1;
/// Tags each ciphertext, followed by its length, when a password is encrypted under several
/// secrets.
const SEALED_FOR_SEVERAL: u8 = 2;
const SEALED_FOR: &[u8] = b"kingbus source password";

/// A password, token or secret. It is redacted in `{:?}`, never printed implicitly, and zeroed on
/// drop.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(Zeroizing<String>);

impl Secret {
    pub fn new(text: impl Into<String>) -> Secret {
        Secret(Zeroizing::new(text.into()))
    }

    /// Returns the plain text.
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// Derives the form of `replicas.password` that is valid only in one stream. kingbus stores that on
    /// servers, so that their administrators cannot read other streams. MySQL takes up to 32 bytes.
    #[must_use]
    pub fn for_stream(&self, stream: &str) -> Secret {
        let mac = <Hmac<Sha256> as Mac>::new_from_slice(self.0.as_bytes()).expect("any key length");
        let mac = mac.chain_update("kingbus stream ").chain_update(stream);
        Secret::new(hex::encode(&mac.finalize().into_bytes()[..16]))
    }

    /// Compares with `other` in time independent of where they differ.
    pub fn is(&self, other: &str) -> bool {
        let (a, b) = (self.0.as_bytes(), other.as_bytes());
        a.len() == b.len() && a.iter().zip(b).fold(0, |diff, (a, b)| diff | (a ^ b)) == 0
    }
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("(secret)")
    }
}

/// The error for a password that none of the secrets can decrypt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WrongSecret;

impl std::fmt::Display for WrongSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(
            "the stored password was encrypted with a different cluster secret. Check cluster.secret. If \
             it was changed on purpose, set the old one as cluster.previous_secret, or enter the password \
             again (`kingbus source set`, `kingbus candidates add`)",
        )
    }
}

/// A cluster's keys. During a secret rotation they include those of the previous secret, and data
/// made with either is accepted.
#[derive(Clone)]
pub struct Keys {
    present: DerivedKeys,
    before: Option<DerivedKeys>,
}

/// The keys derived from one secret, one per purpose.
#[derive(Clone)]
pub struct DerivedKeys {
    seal: [u8; 32],
    peer: [u8; 32],
    authority: [u8; 32],
    rsa: [u8; 32],
    ticket: [u8; 32],
}

impl std::fmt::Debug for Keys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("(secret)")
    }
}

impl Keys {
    /// Derives the keys from the cluster secret.
    pub fn new(secret: &Secret) -> Keys {
        Keys {
            present: DerivedKeys::new(secret),
            before: None,
        }
    }

    /// Adds the keys of the previous secret, if one is being rotated out.
    pub fn with_previous(self, secret: Option<&Secret>) -> Keys {
        Keys {
            before: secret.map(DerivedKeys::new),
            ..self
        }
    }

    /// Returns the keys of each secret, the current one first.
    pub fn each(&self) -> impl Iterator<Item = &DerivedKeys> {
        iter::once(&self.present).chain(&self.before)
    }

    /// Returns the seed of the RSA key with which clients encrypt passwords. It is the same on all
    /// nodes.
    pub fn rsa_seed(&self) -> [u8; 32] {
        self.present.rsa
    }

    /// Returns the key of the logins that may clone one backup.
    pub fn ticket_key(&self) -> [u8; 32] {
        self.present.ticket
    }

    /// Whether the previous secret is still configured.
    pub fn is_rotating(&self) -> bool {
        self.before.is_some()
    }

    /// Encrypts a value again if only the previous secret can decrypt it.
    pub fn reseal(&self, sealed: &Sealed) -> Option<Sealed> {
        let present = self.clone().with_previous(None);
        let plain = self.open(sealed).ok()?;
        present.open(sealed).is_err().then(|| self.seal(&plain))
    }

    /// Returns a keyed fingerprint that identifies `values` without revealing them, under each secret.
    pub fn fingerprints(&self, values: &[String]) -> Vec<String> {
        let lengths = values
            .iter()
            .map(|value| (value.len() as u64).to_le_bytes());
        let lengths: Vec<u8> = lengths.flatten().collect();
        let values = values.iter().map(String::as_bytes);
        let parts: Vec<&[u8]> = [&lengths[..]].into_iter().chain(values).collect();
        self.each()
            .map(|keys| hex::encode(mac(&keys.seal, &parts)))
            .collect()
    }

    /// Encrypts a password so that only nodes with the same secret can read it. During a rotation
    /// it is encrypted under both secrets, since some nodes may have only one.
    pub fn seal(&self, password: &Secret) -> Sealed {
        let mut out = Vec::new();
        for keys in self.each() {
            let sealed = keys.seal(password);
            if self.before.is_some() {
                out.push(SEALED_FOR_SEVERAL);
                out.extend_from_slice(&(sealed.len() as u32).to_le_bytes());
            }
            out.extend_from_slice(&sealed);
        }
        Sealed(out)
    }

    /// Decrypts the output of [`seal`](Self::seal).
    pub fn open(&self, sealed: &Sealed) -> Result<Secret, WrongSecret> {
        let mut rest = &sealed.0[..];
        if rest.first() != Some(&SEALED_FOR_SEVERAL) {
            return self.open_one(rest);
        }
        while let Some((&SEALED_FOR_SEVERAL, after)) = rest.split_first() {
            let (len, after) = after.split_first_chunk().ok_or(WrongSecret)?;
            let len = u32::from_le_bytes(*len) as usize;
            let (one, after) = after.split_at_checked(len).ok_or(WrongSecret)?;
            if let Ok(password) = self.open_one(one) {
                return Ok(password);
            }
            rest = after;
        }
        Err(WrongSecret)
    }

    fn open_one(&self, sealed: &[u8]) -> Result<Secret, WrongSecret> {
        let opened = self.each().find_map(|keys| keys.open(sealed).ok());
        opened.ok_or(WrongSecret)
    }
}

impl DerivedKeys {
    fn new(secret: &Secret) -> DerivedKeys {
        let key = |purpose: &[u8]| mac(secret.0.as_bytes(), &[b"kingbus 1 ", purpose]);
        DerivedKeys {
            seal: key(b"seal"),
            peer: key(b"peer"),
            authority: key(b"authority"),
            rsa: key(b"rsa"),
            ticket: key(b"ticket"),
        }
    }

    /// Returns the key for peer authentication.
    pub fn peer(&self) -> &[u8; 32] {
        &self.peer
    }

    /// Returns a candidate private key for the cluster's CA. If it is not a valid key, the next
    /// `number` is tried.
    pub(crate) fn authority(&self, number: u8) -> [u8; 32] {
        mac(&self.authority, &[&[number]])
    }

    fn seal(&self, password: &Secret) -> Vec<u8> {
        let nonce: [u8; NONCE_LEN] = os::random();
        let payload = Payload {
            msg: password.0.as_bytes(),
            aad: SEALED_FOR,
        };
        let cipher = XChaCha20Poly1305::new(&self.seal.into());
        let sealed = cipher
            .encrypt(&XNonce::from(nonce), payload)
            .expect("a password is short enough to be encrypted");
        let mut out = vec![SEALED_VERSION];
        out.extend_from_slice(&nonce);
        out.extend_from_slice(&sealed);
        out
    }

    fn open(&self, sealed: &[u8]) -> Result<Secret, WrongSecret> {
        let (&version, rest) = sealed.split_first().ok_or(WrongSecret)?;
        let (nonce, msg) = rest.split_first_chunk::<NONCE_LEN>().ok_or(WrongSecret)?;
        if version != SEALED_VERSION {
            return Err(WrongSecret);
        }
        let cipher = XChaCha20Poly1305::new(&self.seal.into());
        let plain = cipher
            .decrypt(
                XNonce::from_slice(nonce),
                Payload {
                    msg,
                    aad: SEALED_FOR,
                },
            )
            .map_err(|_| WrongSecret)?;
        String::from_utf8(plain)
            .map(Secret::new)
            .map_err(|_| WrongSecret)
    }
}

/// Computes the HMAC-SHA256 of the concatenated parts.
pub fn mac(key: &[u8], parts: &[&[u8]]) -> [u8; 32] {
    keyed(key, parts).finalize().into_bytes().into()
}

/// Verifies in constant time that `tag` is the [`mac`] of the parts.
pub fn verify_mac(key: &[u8], parts: &[&[u8]], tag: &[u8]) -> bool {
    keyed(key, parts).verify_slice(tag).is_ok()
}

fn keyed(key: &[u8], parts: &[&[u8]]) -> Hmac<Sha256> {
    let mut mac = <Hmac<Sha256> as Mac>::new_from_slice(key).expect("a key of any length will do");
    for part in parts {
        mac.update(part);
    }
    mac
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sealed_password_opens_under_the_same_secret_only() {
        let keys = Keys::new(&Secret::new("a secret of sixteen"));
        let sealed = keys.seal(&Secret::new("hunter2"));
        assert_eq!(keys.open(&sealed), Ok(Secret::new("hunter2")));
        assert!(!sealed.0.windows(7).any(|w| w == b"hunter2"));
        let other = Keys::new(&Secret::new("another secret here"));
        assert_eq!(other.open(&sealed), Err(WrongSecret));
    }

    #[test]
    fn what_is_sealed_during_a_change_opens_under_either_secret() {
        let [old, new] = ["a secret of sixteen", "another secret here"].map(Secret::new);
        let both = Keys::new(&new).with_previous(Some(&old));
        let password = Ok(Secret::new("hunter2"));
        let sealed = both.seal(&Secret::new("hunter2"));
        for keys in [Keys::new(&old), Keys::new(&new), both.clone()] {
            assert_eq!(keys.open(&sealed), password);
            assert_eq!(both.open(&keys.seal(&Secret::new("hunter2"))), password);
        }
        let other = Keys::new(&Secret::new("a third secret, not known"));
        assert_eq!(other.open(&sealed), Err(WrongSecret));
        for len in 0..sealed.0.len() / 2 {
            assert_eq!(
                both.open(&Sealed(sealed.0[..len].to_vec())),
                Err(WrongSecret)
            );
        }
    }

    #[test]
    fn value_is_resealed_once_and_then_survives_the_rotation() {
        let [old, new] = ["a secret of sixteen", "another secret here"].map(Secret::new);
        let both = Keys::new(&new).with_previous(Some(&old));
        let resealed = both
            .reseal(&Keys::new(&old).seal(&Secret::new("p")))
            .expect("needed");
        assert_eq!(Keys::new(&new).open(&resealed), Ok(Secret::new("p")));
        assert_eq!(both.reseal(&resealed), None);
    }

    #[test]
    fn altered_or_short_seals_are_refused() {
        let keys = Keys::new(&Secret::new("a secret of sixteen"));
        let sealed = keys.seal(&Secret::new("x"));
        for at in 0..sealed.0.len() {
            let mut bytes = sealed.0.clone();
            bytes[at] ^= 1;
            assert_eq!(keys.open(&Sealed(bytes)), Err(WrongSecret));
            assert_eq!(
                keys.open(&Sealed(sealed.0[..at].to_vec())),
                Err(WrongSecret)
            );
        }
    }

    #[test]
    fn secrets_do_not_print() {
        let secret = Secret::new("hunter2");
        assert!(!format!("{secret:?} {:?}", Keys::new(&secret)).contains("hunter2"));
        assert!(secret.is("hunter2") && !secret.is("hunter3") && !secret.is("hunter"));
    }
}
