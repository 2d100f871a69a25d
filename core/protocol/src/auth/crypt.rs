//! Computes and verifies the `caching_sha2_password` hash that MySQL stores in `mysql.user`:
//! `$A$005$`, a 20-character salt and a 43-character digest.
//!
//! The digest is SHA-crypt (Ulrich Drepper, "Unix crypt using SHA-256 and SHA-512") with a longer
//! salt. The hexadecimal number gives the rounds in thousands.

use kingbus_base::invalid::InvalidValue;
use sha2::{Digest, Sha256};

/// Salt length in characters.
pub const SALT_LEN: usize = 20;
/// Longest password, as in MySQL. The work of hashing grows with the square of the length.
pub const PASSWORD_BYTES_MAX: usize = 256;
/// Rounds of new hashes, in thousands: MySQL's default.
const ROUNDS: u32 = 5;
/// Limits a login to some tens of milliseconds.
const ROUNDS_MAX: u32 = 100;
const DIGEST_CHARACTERS: usize = 43;
const ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// Checks that a password is short enough to be hashed.
pub fn check_length(password: &[u8]) -> Result<(), InvalidValue> {
    match password.len() {
        ..=PASSWORD_BYTES_MAX => Ok(()),
        len => Err(InvalidValue::new(format!(
            "The password has {len} bytes. Use at most {PASSWORD_BYTES_MAX}."
        ))),
    }
}

/// Computes the hash that MySQL would store. The salt is mapped to seven-bit characters other than
/// `$` and NUL. The password must have passed [`check_length`].
pub fn make(password: &[u8], salt: [u8; SALT_LEN]) -> String {
    let salt = salt.map(|byte| ALPHABET[usize::from(byte) % ALPHABET.len()]);
    text(password, &salt, ROUNDS)
}

/// Checks that a hash is one that [`is`] can verify.
pub fn check(kept: &str) -> Result<(), InvalidValue> {
    let Some((rounds, _)) = parts(kept) else {
        return Err(InvalidValue::new(
            "is not a caching_sha2_password hash, which is $A$005$ followed by 63 characters. Copy it from \
             SHOW CREATE USER",
        ));
    };
    match (1..=ROUNDS_MAX).contains(&rounds) {
        true => Ok(()),
        false => Err(InvalidValue::new(format!(
            "uses {rounds},000 rounds; the maximum is {ROUNDS_MAX},000"
        ))),
    }
}

/// Whether the password matches the hash.
pub fn is(kept: &str, password: &[u8]) -> bool {
    let (Some((rounds, salt)), Ok(())) = (parts(kept), check_length(password)) else {
        return false;
    };
    super::same(text(password, salt, rounds).as_bytes(), kept.as_bytes())
}

/// Returns the rounds, in thousands, and the salt.
fn parts(kept: &str) -> Option<(u32, &[u8])> {
    let (rounds, rest) = kept.strip_prefix("$A$")?.split_once('$')?;
    let rounds = (rounds.len() == 3).then(|| u32::from_str_radix(rounds, 16).ok())??;
    let rest = rest.as_bytes();
    (rest.len() == SALT_LEN + DIGEST_CHARACTERS).then(|| (rounds, &rest[..SALT_LEN]))
}

fn text(password: &[u8], salt: &[u8], rounds: u32) -> String {
    let mut kept = format!("$A${rounds:03X}$").into_bytes();
    kept.extend_from_slice(salt);
    kept.extend_from_slice(&encode(&digest(password, salt, rounds * 1000)));
    String::from_utf8(kept).expect("a salt came from a text, or of the alphabet")
}

fn digest(password: &[u8], salt: &[u8], rounds: u32) -> [u8; 32] {
    let mixed: [u8; 32] = Sha256::new()
        .chain_update(password)
        .chain_update(salt)
        .chain_update(password)
        .finalize()
        .into();
    let mut first = Sha256::new().chain_update(password).chain_update(salt);
    first.update(repeated(&mixed, password.len()));
    let mut bits = password.len();
    while bits > 0 {
        match bits % 2 {
            1 => first.update(mixed),
            _ => first.update(password),
        }
        bits /= 2;
    }
    let mut digest: [u8; 32] = first.finalize().into();
    let passwords: [u8; 32] = Sha256::digest(password.repeat(password.len())).into();
    let passwords = repeated(&passwords, password.len());
    let salts: [u8; 32] = Sha256::digest(salt.repeat(16 + usize::from(digest[0]))).into();
    let salts = repeated(&salts, salt.len());
    for round in 0..rounds {
        let mut next = Sha256::new();
        let odd = round % 2 == 1;
        next.update(if odd { &passwords[..] } else { &digest });
        if round % 3 != 0 {
            next.update(&salts);
        }
        if round % 7 != 0 {
            next.update(&passwords);
        }
        next.update(if odd { &digest } else { &passwords[..] });
        digest = next.finalize().into();
    }
    digest
}

/// Repeats the digest to fill `len` bytes.
fn repeated(digest: &[u8; 32], len: usize) -> Vec<u8> {
    digest.iter().copied().cycle().take(len).collect()
}

/// Encodes each three bytes as four characters, in SHA-crypt's permuted order.
fn encode(digest: &[u8; 32]) -> Vec<u8> {
    let mut out = Vec::with_capacity(DIGEST_CHARACTERS);
    let mut put = |bytes: [u8; 3], characters: usize| {
        let [high, middle, low] = bytes.map(usize::from);
        let bits = high << 16 | middle << 8 | low;
        out.extend((0..characters).map(|at| ALPHABET[bits >> (6 * at) & 63]));
    };
    let mut at = [0, 10, 20];
    for _ in 0..10 {
        put(at.map(|at| digest[at]), 4);
        at = [at[2] + 1, at[0] + 1, at[1] + 1];
    }
    put([0, digest[31], digest[30]], 3);
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first two vectors are from Drepper's specification; the third was generated by glibc.
    #[test]
    fn digest_is_that_of_the_specification() {
        let long = "a very long password that has more than thirty two bytes in it";
        for (rounds, salt, password, expected) in [
            (
                5000,
                "saltstring",
                "Hello world!",
                "5B8vYYiY.CVt1RlTTf8KbXBH3hsxY/GNooZaBBGWEc5",
            ),
            (
                10_000,
                "saltstringsaltst",
                "Hello world!",
                "3xv.VbSHBb41AL9AvLeujZkZRBAwqFMz2.opqey6IcA",
            ),
            (
                1000,
                "abcdefghijklmnop",
                long,
                "go9NMLMqjBrwg7e077XcNISKx9r3eGg1UvIisUgtR2B",
            ),
        ] {
            let made = encode(&digest(password.as_bytes(), salt.as_bytes(), rounds));
            assert_eq!(made, expected.as_bytes());
        }
    }

    #[test]
    fn only_the_password_that_was_kept_passes() {
        let kept = make(b"hunter2", [7; SALT_LEN]);
        assert!(check(&kept).is_ok() && kept.len() == 70);
        assert!(is(&kept, b"hunter2") && !is(&kept, b"hunter3") && !is(&kept, b""));
        assert_ne!(kept, make(b"hunter2", [8; SALT_LEN]));
    }

    #[test]
    fn other_texts_are_refused() {
        let kept = make(b"x", [0; SALT_LEN]);
        let slow = kept.replace("$005$", "$FFF$");
        assert!(
            check(&slow)
                .expect_err("refused")
                .to_string()
                .contains("4095,000")
        );
        for text in [
            "",
            "$A$005$",
            &kept[1..],
            &kept[..69],
            "*2470C0C06DEE42FD1618BB99005ADCA2EC9D1E19",
        ] {
            assert!(check(text).is_err() && !is(text, b"x"), "{text}");
        }
    }
}
