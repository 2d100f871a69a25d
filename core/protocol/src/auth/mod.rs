//! Implements the client and server sides of `caching_sha2_password` and `mysql_native_password`.
//!
//! The scrambles follow MySQL's manual ("Connection Phase"). Full authentication encrypts the
//! NUL-terminated password, XORed with the nonce, using RSA with OAEP and SHA-1. RSA needs
//! randomness, so the shell supplies it: see [`RsaEncrypt`] and [`ServerKey`].

pub mod crypt;

use mysql_common::scramble::{scramble_native, scramble_sha256};
use serde::{Deserialize, Serialize};
use sha1::Sha1;
use sha2::{Digest, Sha256};
use zeroize::Zeroizing;

/// Length of the nonce in a server's challenge.
pub const NONCE_LEN: usize = 20;

/// A server's challenge.
pub type Nonce = [u8; NONCE_LEN];

/// Server to client: fast authentication succeeded; an OK follows.
pub const FAST_AUTH_OK: &[u8] = &[1, 3];
/// Server to client: send the password itself, encrypted.
pub const FULL_AUTH_NEEDED: &[u8] = &[1, 4];
/// Client to server: send the public key.
pub const PUBLIC_KEY_REQUEST: &[u8] = &[2];

const MORE_DATA: u8 = 1;
const SWITCH: u8 = 0xfe;
/// Longest accepted public key; a 4096-bit key has about 800 bytes.
const PEM_BYTES_MAX: usize = 8 * 1024;

/// An authentication plugin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Plugin {
    /// `caching_sha2_password`, the default since MySQL 8.0.
    CachingSha2,
    /// `mysql_native_password`.
    Native,
}

impl Plugin {
    /// Returns the name used on the wire.
    pub fn name(self) -> &'static str {
        match self {
            Plugin::CachingSha2 => "caching_sha2_password",
            Plugin::Native => "mysql_native_password",
        }
    }

    /// Looks up a plugin by name, with or without a final NUL.
    pub fn from_name(name: &[u8]) -> Option<Plugin> {
        let name = name.strip_suffix(b"\0").unwrap_or(name);
        [Plugin::CachingSha2, Plugin::Native]
            .into_iter()
            .find(|p| p.name().as_bytes() == name)
    }
}

/// A password. It is redacted in debug output and zeroed when dropped.
#[derive(Clone, PartialEq, Eq)]
pub struct Password(Zeroizing<Vec<u8>>);

impl Password {
    pub fn new(bytes: impl Into<Vec<u8>>) -> Password {
        Password(Zeroizing::new(bytes.into()))
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl std::fmt::Debug for Password {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("(secret)")
    }
}

/// An error in the RSA password exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AuthError {
    /// The server sent an unusable RSA public key.
    #[error("cannot parse the server's RSA public key")]
    PublicKey,
    /// The password does not fit into one RSA block of the server's key.
    #[error("the password is too long for the server's RSA key")]
    PasswordTooLong,
}

/// Client: computes the response to a challenge; empty for an empty password.
pub fn scramble(plugin: Plugin, nonce: &Nonce, password: &Password) -> Vec<u8> {
    match plugin {
        Plugin::CachingSha2 => scramble_sha256(nonce, &password.0).map_or(vec![], |s| s.to_vec()),
        Plugin::Native => scramble_native(nonce, &password.0).map_or(vec![], |s| s.to_vec()),
    }
}

/// Encrypts one block for the given public key (PEM), using RSA with OAEP and SHA-1.
pub type RsaEncrypt = fn(pem: &str, plain: &[u8]) -> Result<Vec<u8>, AuthError>;

/// Client: encrypts the password with the server's key (PEM).
pub fn encrypt_password(
    pem: &[u8],
    nonce: &Nonce,
    password: &Password,
    encrypt: RsaEncrypt,
) -> Result<Vec<u8>, AuthError> {
    let text = pem
        .get(..PEM_BYTES_MAX.min(pem.len()))
        .and_then(|p| std::str::from_utf8(p).ok());
    let text = text
        .ok_or(AuthError::PublicKey)?
        .trim_matches(['\0', '\n', '\r', ' ']);
    let mut plain = Zeroizing::new([password.as_bytes(), &[0]].concat());
    xor_with(&mut plain, nonce);
    encrypt(text, &plain)
}

/// Server: converts random bytes into a nonce that clients accept (7 bits, no NUL).
pub fn nonce(random: [u8; NONCE_LEN]) -> Nonce {
    random.map(|byte| byte % 0x7f + 1)
}

/// Server: builds the request to switch to another plugin, with this nonce.
pub fn switch_request(plugin: Plugin, nonce: &Nonce) -> Vec<u8> {
    [&[SWITCH], plugin.name().as_bytes(), &[0], nonce, &[0]].concat()
}

/// Server: builds the packet with the public key (PEM).
pub fn public_key(pem: &str) -> Vec<u8> {
    [&[MORE_DATA], pem.as_bytes()].concat()
}

/// Server: the hashes needed to check a challenge response.
#[derive(Clone, PartialEq, Eq)]
pub struct Verifier {
    sha256_twice: [u8; 32],
    sha1_twice: [u8; 20],
    empty: bool,
}

impl Verifier {
    pub fn new(password: &Password) -> Verifier {
        Verifier {
            sha256_twice: Sha256::digest(Sha256::digest(&password.0)).into(),
            sha1_twice: Sha1::digest(Sha1::digest(&password.0)).into(),
            empty: password.0.is_empty(),
        }
    }

    /// Returns MySQL's stored hash for `mysql_native_password`: `*` and 40 hex digits.
    pub fn native_text(&self) -> String {
        format!("*{}", hex::encode_upper(self.sha1_twice))
    }

    /// Parses such a hash. The result can only verify `mysql_native_password`.
    pub fn of_native_text(text: &str) -> Option<Verifier> {
        let mut sha1_twice = [0; 20];
        hex::decode_to_slice(text.strip_prefix('*')?, &mut sha1_twice).ok()?;
        Some(Verifier {
            sha256_twice: [0; 32],
            sha1_twice,
            empty: false,
        })
    }

    /// Whether `answer` is the correct challenge response (fast authentication).
    pub fn check(&self, plugin: Plugin, nonce: &Nonce, answer: &[u8]) -> bool {
        if self.empty || answer.is_empty() {
            return self.empty && answer.is_empty();
        }
        match plugin {
            Plugin::CachingSha2 => {
                let mask = Sha256::new()
                    .chain_update(self.sha256_twice)
                    .chain_update(nonce);
                unmask(answer, &mask.finalize())
                    .is_some_and(|once| same(&Sha256::digest(once), &self.sha256_twice))
            }
            Plugin::Native => {
                let mask = Sha1::new()
                    .chain_update(nonce)
                    .chain_update(self.sha1_twice);
                unmask(answer, &mask.finalize())
                    .is_some_and(|once| same(&Sha1::digest(once), &self.sha1_twice))
            }
        }
    }

    /// Returns the text with which a MariaDB server proves that its certificate belongs to someone who
    /// knows the password's hash. Clients since 11.4 accept that in place of a CA.
    pub fn certificate_proof(&self, nonce: &Nonce, fingerprint: &[u8; 32]) -> String {
        let digest = Sha256::new()
            .chain_update(self.sha1_twice)
            .chain_update(nonce)
            .chain_update(fingerprint);
        format!("\x01{}", hex::encode_upper(digest.finalize()))
    }

    /// Whether this is the password (full authentication).
    pub fn check_password(&self, password: &Password) -> bool {
        same(
            &Sha256::digest(Sha256::digest(&password.0)),
            &self.sha256_twice,
        )
    }
}

impl std::fmt::Debug for Verifier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("(secret)")
    }
}

/// Decrypts one RSA block. Returns `None` if it was not encrypted for this key.
type RsaDecrypt = Box<dyn Fn(&[u8]) -> Option<Vec<u8>> + Send + Sync>;

/// Server: the RSA key with which clients encrypt their password when fast authentication fails.
pub struct ServerKey {
    public_pem: String,
    decrypt: RsaDecrypt,
}

impl ServerKey {
    /// Takes the public key and the private key operation: RSA with OAEP and SHA-1.
    pub fn new(
        public_pem: String,
        decrypt: impl Fn(&[u8]) -> Option<Vec<u8>> + Send + Sync + 'static,
    ) -> ServerKey {
        ServerKey {
            public_pem,
            decrypt: Box::new(decrypt),
        }
    }

    pub fn public_pem(&self) -> &str {
        &self.public_pem
    }

    /// Decrypts the password that a client sent. Returns `None` for anything else.
    pub fn decrypt_password(&self, nonce: &Nonce, encrypted: &[u8]) -> Option<Password> {
        let mut plain = Zeroizing::new((self.decrypt)(encrypted)?);
        xor_with(&mut plain, nonce);
        (plain.pop()? == 0).then_some(Password(plain))
    }
}

impl std::fmt::Debug for ServerKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("(secret)")
    }
}

fn xor_with(bytes: &mut [u8], nonce: &Nonce) {
    for (byte, mask) in bytes.iter_mut().zip(nonce.iter().cycle()) {
        *byte ^= mask;
    }
}

fn unmask(answer: &[u8], mask: &[u8]) -> Option<Vec<u8>> {
    (answer.len() == mask.len()).then(|| answer.iter().zip(mask).map(|(a, m)| a ^ m).collect())
}

/// Compares in constant time.
fn same(a: &[u8], b: &[u8]) -> bool {
    a.len() == b.len()
        && a.iter()
            .zip(b)
            .fold(0, |different, (a, b)| different | (a ^ b))
            == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    const NONCE: Nonce = *b"NR3HP:qIYa_9=db?Sd{`";

    #[test]
    fn scrambles_are_those_of_mysql() {
        let password = Password::new(*b"G!ider27");
        let sha2 = "4f97bbfd202401c42a69deaae53bda077ed7578563c1a80eb816c82119b68d2e";
        let native = "09cff885 5e9e7053 40ff2270 d8fb9fad ba906b70".replace(' ', "");
        let hex = |bytes: Vec<u8>| bytes.iter().map(|b| format!("{b:02x}")).collect::<String>();
        assert_eq!(hex(scramble(Plugin::CachingSha2, &NONCE, &password)), sha2);
        assert_eq!(hex(scramble(Plugin::Native, &NONCE, &password)), native);
    }

    #[test]
    fn the_right_password_passes_and_no_other() {
        for plugin in [Plugin::CachingSha2, Plugin::Native] {
            for (known, given) in [
                ("repl", "repl"),
                ("repl", "Repl"),
                ("repl", ""),
                ("", "x"),
                ("", ""),
            ] {
                let verifier = Verifier::new(&Password::new(known));
                let answer = scramble(plugin, &NONCE, &Password::new(given));
                assert_eq!(verifier.check(plugin, &NONCE, &answer), known == given);
                assert_eq!(
                    verifier.check_password(&Password::new(given)),
                    known == given
                );
                assert!(!verifier.check(plugin, &NONCE, &[1; 31]));
            }
        }
    }

    #[test]
    fn native_passwords_are_kept_as_mysql_does() {
        let verifier = Verifier::new(&Password::new("mypass"));
        let text = "*6C8989366EAF75BB670AD8EA7A7FC1176A95CEF4";
        assert_eq!(verifier.native_text(), text);
        let kept = Verifier::of_native_text(text).expect("a text of MySQL");
        let answer = scramble(Plugin::Native, &NONCE, &Password::new("mypass"));
        assert!(kept.check(Plugin::Native, &NONCE, &answer));
        for wrong in [
            "",
            &text[1..],
            &text[..40],
            "*zC8989366EAF75BB670AD8EA7A7FC1176A95CEF4",
        ] {
            assert!(Verifier::of_native_text(wrong).is_none());
        }
    }

    #[test]
    fn an_answer_to_another_nonce_does_not_pass() {
        let password = Password::new("repl");
        let answer = scramble(Plugin::CachingSha2, &[1; 20], &password);
        assert!(!Verifier::new(&password).check(Plugin::CachingSha2, &NONCE, &answer));
    }

    #[test]
    fn password_is_terminated_and_masked_with_the_nonce_before_encryption() {
        let identity: RsaEncrypt = |_, plain| Ok(plain.to_vec());
        let key = ServerKey::new(String::new(), |block| Some(block.to_vec()));
        let password = Password::new("NR");
        let sent = encrypt_password(b"", &NONCE, &password, identity).unwrap();
        assert_eq!(sent, b"\0\x003");
        assert_eq!(key.decrypt_password(&NONCE, &sent), Some(password));
        assert_eq!(key.decrypt_password(&NONCE, &sent[..2]), None);
        assert_eq!(key.decrypt_password(&NONCE, &[]), None);
    }

    #[test]
    fn a_nonce_has_no_byte_that_ends_it() {
        let random = std::array::from_fn(|i| (i * 14) as u8);
        assert!(nonce(random).iter().all(|byte| (1..0x80).contains(byte)));
        assert_eq!(nonce([0x7f; 20]), [1; 20]);
    }

    #[test]
    fn secrets_do_not_show_in_debug_output() {
        let password = Password::new("repl");
        assert_eq!(
            format!("{password:?} {:?}", Verifier::new(&password)),
            "(secret) (secret)"
        );
    }

    #[test]
    fn plugins_are_known_by_name() {
        assert_eq!(
            Plugin::from_name(b"caching_sha2_password\0"),
            Some(Plugin::CachingSha2)
        );
        assert_eq!(
            Plugin::from_name(b"mysql_native_password"),
            Some(Plugin::Native)
        );
        assert_eq!(Plugin::from_name(b"sha256_password"), None);
        let switch = switch_request(Plugin::Native, &NONCE);
        assert_eq!(&switch[..23], b"\xfemysql_native_password\0");
        assert_eq!(&switch[23..], [&NONCE[..], &[0]].concat());
    }
}
