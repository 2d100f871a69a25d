//! Encrypts and decrypts MySQL passwords on connections without TLS, using aws-lc's RSA with OAEP
//! and SHA-1.

mod derive_key;
mod short_keys;

use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::rsa::{
    OAEP_SHA1_MGF1SHA1, OaepPrivateDecryptingKey, OaepPublicEncryptingKey, PublicEncryptingKey,
};
use kingbus_base::invalid::InvalidValue;
use kingbus_protocol::auth::{self, AuthError, NONCE_LEN, Password, ServerKey};
use pem::{EncodeConfig, LineEnding, Pem};

const PEM_LABEL: &str = "PUBLIC KEY";

/// Derives the key of the MySQL port from a secret seed. Takes a fraction of a second.
pub fn server_key(seed: [u8; 32]) -> ServerKey {
    let private = derive_key::from_seed(seed);
    let public = private.public_key().as_der();
    let public = Pem::new(
        PEM_LABEL,
        public.expect("a valid key is encodable").as_ref(),
    );
    let public = pem::encode_config(&public, EncodeConfig::new().set_line_ending(LineEnding::LF));
    let private = OaepPrivateDecryptingKey::new(private).expect("any RSA key can be used for OAEP");
    ServerKey::new(public, move |block| {
        let mut plain = vec![0; private.min_output_size()];
        let decrypted = private.decrypt(&OAEP_SHA1_MGF1SHA1, block, &mut plain, None);
        let len = decrypted.ok()?.len();
        plain.truncate(len);
        Some(plain)
    })
}

/// Encrypts one block for a source's public key. This is the shell's [`auth::RsaEncrypt`].
pub fn encrypt(pem: &str, plain: &[u8]) -> Result<Vec<u8>, AuthError> {
    let pem = pem::parse(pem).ok().filter(|pem| pem.tag() == PEM_LABEL);
    let der = pem.ok_or(AuthError::PublicKey)?.into_contents();
    let Ok(key) = PublicEncryptingKey::from_der(&der) else {
        return short_keys::encrypt(&der, plain);
    };
    let key = OaepPublicEncryptingKey::new(key).map_err(|_| AuthError::PublicKey)?;
    if plain.len() > key.max_plaintext_size(&OAEP_SHA1_MGF1SHA1) {
        return Err(AuthError::PasswordTooLong);
    }
    let mut block = vec![0; key.ciphertext_size()];
    let encrypted = key.encrypt(&OAEP_SHA1_MGF1SHA1, plain, &mut block, None);
    Ok(encrypted.map_err(|_| AuthError::PublicKey)?.to_vec())
}

/// Checks that this is a public key (PEM) that can encrypt a password.
pub fn check_public_key(pem: &str) -> Result<(), InvalidValue> {
    match auth::encrypt_password(pem.as_bytes(), &[1; NONCE_LEN], &Password::new(""), encrypt) {
        Ok(_) => Ok(()),
        Err(_) => Err(InvalidValue::new(
            "contains no RSA public key. Use public_key.pem from the source's data directory",
        )),
    }
}

#[cfg(test)]
mod tests {
    use kingbus_protocol::auth::{Nonce, encrypt_password};

    use super::*;

    const NONCE: Nonce = *b"NR3HP:qIYa_9=db?Sd{`";

    /// The public key that earlier builds derived from the seed `[5; 32]`.
    const PINNED_KEY: &str = "\
-----BEGIN PUBLIC KEY-----
MIIBIjANBgkqhkiG9w0BAQEFAAOCAQ8AMIIBCgKCAQEAzMeXH1dqfavhfDA/LhrX
4NhtYsWbSFag3HFbftcPlTKCDteLFypVv/L2d4mlyj7aV9ME9gawO34mMShhttSj
w6Gn0ggCu0aWYUAfULjFV2B5J9VekRohpfjRNX5GG7b6zYMDnzZjcWqIHnQllqM7
1fGbLOMESNiE11+iJED/VnXDwIcGmO6cqB8LrVWmAWZML00mvnIKE4mGyjx6Ae6u
OUmWL16ekVVNBN/pMWWAZnobsM/fKOgNv14iYD05JTsIO1YukquBrP/p9344y+TI
TbgCOEU+O6SERIP92swHhljXUVf96Du+pSiybeKfZ9k1RgOT4/r1Vl1J/9AIDalS
vQIDAQAB
-----END PUBLIC KEY-----
";

    /// A 1024-bit key from `openssl genrsa`.
    const SHORT_KEY: &str = "\
-----BEGIN PUBLIC KEY-----
MIGfMA0GCSqGSIb3DQEBAQUAA4GNADCBiQKBgQDS+0U2d2f83aX+2f3KgJ5k1Cp4
6OxqGH9K7iJaeKdy1hjlKHiuWnZFWIGqnYrJfUkMJ+kAH7yZujohUOIRybvX0/mj
Xycco+c7RxNYpePOQTGwS4fW8rrZvCtWyyLBI6Mf11Tw1zJE3+4g15S16DmtXPFb
+hZRCzwlwAblUP6nLQIDAQAB
-----END PUBLIC KEY-----
";

    /// Clients store the public key in a file, so an upgrade must not change it.
    #[test]
    fn derived_key_never_changes() {
        assert_eq!(server_key([5; 32]).public_pem(), PINNED_KEY);
    }

    #[test]
    fn encrypted_password_is_decrypted_unless_it_is_corrupt() {
        let key = server_key([5; 32]);
        let send = |password| encrypt_password(PINNED_KEY.as_bytes(), &NONCE, &password, encrypt);
        for text in ["repl", "", "longer than the nonce, with ümläuts"] {
            let sent = send(Password::new(text)).unwrap();
            assert_eq!(sent.len(), 256);
            assert_ne!(sent, send(Password::new(text)).unwrap());
            let decrypted = key.decrypt_password(&NONCE, &sent);
            assert_eq!(decrypted, Some(Password::new(text)));
        }
        assert!(send(Password::new([b'x'; 213])).is_ok());
        let too_long = send(Password::new([b'x'; 214]));
        assert_eq!(too_long, Err(AuthError::PasswordTooLong));
        let mut sent = send(Password::new("repl")).unwrap();
        sent[100] ^= 1;
        for bad in [&sent[..], &sent[..255], &[], &[0xff; 256], &[1; 300]] {
            assert_eq!(key.decrypt_password(&NONCE, bad), None);
        }
    }

    #[test]
    fn corrupt_public_key_is_rejected() {
        for bad in [
            &PINNED_KEY.as_bytes()[..200],
            b"",
            b"-----BEGIN PUBLIC KEY-----",
            b"-----BEGIN PUBLIC KEY-----\nAAAA\n-----END PUBLIC KEY-----",
            &[0xff; 400],
            &[b'A'; 20_000],
        ] {
            let refused = encrypt_password(bad, &NONCE, &Password::new("repl"), encrypt);
            assert_eq!(refused, Err(AuthError::PublicKey));
        }
    }

    #[test]
    fn source_may_have_a_short_key() {
        assert_eq!(check_public_key(SHORT_KEY), Ok(()));
        assert_eq!(encrypt(SHORT_KEY, &[1; 86]).map(|sent| sent.len()), Ok(128));
        let too_long = encrypt(SHORT_KEY, &[1; 87]);
        assert_eq!(too_long, Err(AuthError::PasswordTooLong));
    }
}
