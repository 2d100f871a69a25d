//! Encrypts for source keys of fewer than 2048 bits, which MySQL accepts and aws-lc does not.

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA1_OUTPUT_LEN, digest};
use kingbus_protocol::auth::AuthError;
use num_bigint::BigUint;
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo};
use x509_parser::public_key::PublicKey;
use zeroize::Zeroizing;

use crate::os;

/// Length of the shortest modulus that aws-lc accepts.
const AWS_LC_BITS_MIN: u64 = 2048;

/// Encrypts one block for a public key in X.509 format (DER).
pub(super) fn encrypt(der: &[u8], plain: &[u8]) -> Result<Vec<u8>, AuthError> {
    let is_usable = |(n, e): &(BigUint, BigUint)| {
        n.bits() < AWS_LC_BITS_MIN && n.bit(0) && e.bit(0) && e.bits() > 1 && e < n
    };
    let (n, e) = parse(der).filter(is_usable).ok_or(AuthError::PublicKey)?;
    oaep(&n, &e, plain).ok_or(AuthError::PasswordTooLong)
}

/// Returns the modulus and the exponent.
fn parse(der: &[u8]) -> Option<(BigUint, BigUint)> {
    let (_, info) = SubjectPublicKeyInfo::from_der(der).ok()?;
    let PublicKey::RSA(key) = info.parsed().ok()? else {
        return None;
    };
    Some(
        [key.modulus, key.exponent]
            .map(BigUint::from_bytes_be)
            .into(),
    )
}

/// Pads and encrypts a message (RFC 8017, 7.1.1). Returns `None` if it is too long for the key.
fn oaep(n: &BigUint, e: &BigUint, plain: &[u8]) -> Option<Vec<u8>> {
    let len = n.bits().div_ceil(8) as usize;
    let zeros = vec![0; len.checked_sub(plain.len() + 2 * SHA1_OUTPUT_LEN + 2)?];
    let seed: [u8; SHA1_OUTPUT_LEN] = os::random();
    let label = digest(&SHA1_FOR_LEGACY_USE_ONLY, b"");
    let mut padded = Zeroizing::new([&seed, label.as_ref(), &zeros, &[1], plain].concat());
    let (seed, data) = padded.split_at_mut(SHA1_OUTPUT_LEN);
    mask(data, seed);
    mask(seed, data);
    let block = BigUint::from_bytes_be(&padded).modpow(e, n).to_bytes_be();
    Some([vec![0; len - block.len()], block].concat())
}

/// XORs `bytes` with MGF1 of `seed`.
fn mask(bytes: &mut [u8], seed: &[u8]) {
    for (counter, part) in (0_u32..).zip(bytes.chunks_mut(SHA1_OUTPUT_LEN)) {
        let input = [seed, &counter.to_be_bytes()].concat();
        let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, &input);
        for (byte, mask) in part.iter_mut().zip(hash.as_ref()) {
            *byte ^= mask;
        }
    }
}

#[cfg(test)]
mod tests {
    use kingbus_protocol::auth::Password;

    use super::*;

    #[test]
    fn aws_lc_decrypts_this_padding() {
        let key = crate::secret::rsa::server_key([5; 32]);
        let (n, e) = parse(pem::parse(key.public_pem()).unwrap().contents()).unwrap();
        let sent = oaep(&n, &e, b"repl\0").unwrap();
        let decrypted = key.decrypt_password(&[0; 20], &sent);
        assert_eq!(decrypted, Some(Password::new("repl")));
    }
}
