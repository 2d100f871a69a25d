//! Parses archive encryption keys, and encrypts and decrypts blocks.
//!
//! ```text
//! length of the rest, u32 little endian | nonce, 24 bytes | the block, by XChaCha20-Poly1305 | tag, 16 bytes
//! ```
//!
//! The associated data is `NAME:NUMBER`, so a block decrypts only at its own position in its own
//! file.

use chacha20poly1305::aead::{Aead, KeyInit, Payload};
use chacha20poly1305::{XChaCha20Poly1305, XNonce};
use kingbus_base::invalid::InvalidValue;
use zeroize::Zeroizing;

use crate::os;
use crate::secret::mac;

const KEY_LEN: usize = 32;
const LENGTH_LEN: usize = 4;
const NONCE_LEN: usize = 24;

/// An archive encryption key. It is redacted in `{:?}` output.
#[derive(Clone, PartialEq, Eq)]
pub struct Key(Zeroizing<[u8; KEY_LEN]>);

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("(secret)")
    }
}

impl Key {
    /// Parses a key file with one key per line. Errors never contain key material.
    pub fn all_in(text: &str) -> Result<Vec<Key>, InvalidValue> {
        let how = "a key is 64 hexadecimal digits; generate one with `openssl rand -hex 32`";
        let lines = text.split(['\n', '\r']).map(str::trim);
        let lines = lines
            .filter(|line| !line.is_empty() && !line.starts_with('#'))
            .zip(1..);
        let keys = lines.map(|(line, nth)| {
            Key::parse(line)
                .ok_or_else(|| InvalidValue::new(format!("key {nth} is invalid: {how}")))
        });
        let keys = keys.collect::<Result<Vec<Key>, InvalidValue>>()?;
        Some(keys)
            .filter(|keys| !keys.is_empty())
            .ok_or_else(|| InvalidValue::new(format!("the file contains no key: {how}")))
    }

    fn parse(line: &str) -> Option<Key> {
        let mut key = Key(Zeroizing::default());
        hex::decode_to_slice(line, &mut *key.0).ok()?;
        Some(key)
    }

    /// Returns a fingerprint that identifies the key without revealing it.
    pub fn fingerprint(&self) -> String {
        hex::encode(&mac(&*self.0, &[b"kingbus archive key"])[..8])
    }

    pub fn seal(&self, place: (&str, usize), msg: &[u8]) -> Vec<u8> {
        let (nonce, aad): ([u8; NONCE_LEN], _) = (os::random(), &associated(place));
        let sealed = self.cipher().encrypt(&nonce.into(), Payload { msg, aad });
        let sealed = sealed.expect("a block is short enough");
        let len = (NONCE_LEN + sealed.len()) as u32;
        [&len.to_le_bytes()[..], &nonce, &sealed].concat()
    }

    /// Decrypts a block. Returns `None` if it is corrupt, misplaced or encrypted with another key.
    pub fn open(&self, place: (&str, usize), sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, msg) = sealed.get(LENGTH_LEN..)?.split_at_checked(NONCE_LEN)?;
        let aad = &associated(place);
        self.cipher()
            .decrypt(XNonce::from_slice(nonce), Payload { msg, aad })
            .ok()
    }

    fn cipher(&self) -> XChaCha20Poly1305 {
        XChaCha20Poly1305::new((&*self.0).into())
    }
}

fn associated((name, number): (&str, usize)) -> Vec<u8> {
    format!("{name}:{number}").into_bytes()
}

/// Returns the length of the encrypted block at the start of `bytes`, or `None` if it is
/// incomplete.
pub fn sealed_len(bytes: &[u8]) -> Option<usize> {
    let len = LENGTH_LEN + u32::from_le_bytes(*bytes.first_chunk()?) as usize;
    (len <= bytes.len()).then_some(len)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_decrypts_only_with_its_key_and_position() {
        let text = format!("# new\r\n {} \r\n\r\n{}", "aB".repeat(32), "01".repeat(32));
        let keys = Key::all_in(&text).expect("two keys");
        let sealed = keys[0].seal(("a.1", 7), b"rows");
        assert_eq!(sealed_len(&sealed), Some(sealed.len()));
        assert_eq!(keys[0].open(("a.1", 7), &sealed), Some(b"rows".to_vec()));
        for (key, place) in [(1, ("a.1", 7)), (0, ("a.2", 7)), (0, ("a.1", 8))] {
            assert_eq!(keys[key].open(place, &sealed), None);
        }
    }

    #[test]
    fn wrong_key_is_refused_and_not_repeated() {
        for text in [
            String::new(),
            "a5".repeat(31),
            "a5".repeat(33),
            "a5".repeat(31) + "+5",
        ] {
            let error = Key::all_in(&text).expect_err("no key");
            assert!(
                error.to_string().contains("openssl") && !error.to_string().contains("a5"),
                "{error}"
            );
        }
    }
}
