//! Logs in to a source: greeting, handshake response and authentication exchange.
//!
//! The greeting has its own parser, because the one in `mysql_common` does 8-bit arithmetic on a
//! server-supplied length and can overflow.

use kingbus_base::reader::Reader;
use kingbus_binlog::Flavor;
use kingbus_protocol::auth::{self, NONCE_LEN, Nonce, Plugin};
use kingbus_protocol::compression::{Algorithm, CompressionSettings, Method};
use kingbus_protocol::encryption::{PublicKey, SslMode};
use mysql_common::constants::CapabilityFlags;

use super::reply::ServerError;
use super::spare::Lockout;
use super::trust::Trust;
use super::{Failure, Misconfiguration, Retry, Settings};

const PROTOCOL: u8 = 10;
const OK: u8 = 0x00;
const MORE_DATA: u8 = 0x01;
const SWITCH: u8 = 0xfe;
const ERR: u8 = 0xff;

/// utf8mb4_general_ci, which 5.6 also supports.
const COLLATION: u8 = 45;
/// The limit that a MySQL replica announces; events can be up to 1 GiB.
const PACKET_BYTES_MAX: u32 = 1 << 30;

/// An SSL request consists of this many bytes from the start of the handshake response.
const REQUEST_LEN: usize = 32;

const MALFORMED: &str = "malformed handshake from the source. Is it a MySQL server?";

const NO_KEY: &str = "the source requested the cleartext password, which is unsafe on an unencrypted \
                      connection. Enable TLS (--ssl-mode, and ssl_cert on the source), or use --public-key \
                      with its public_key.pem, or --get-public-key on a trusted network";

const TLS: CapabilityFlags = CapabilityFlags::CLIENT_SSL;
const ZLIB: CapabilityFlags = CapabilityFlags::CLIENT_COMPRESS;
const ZSTD: CapabilityFlags = CapabilityFlags::CLIENT_ZSTD_COMPRESSION_ALGORITHM;

const COMPRESSION_REMEDY: &str = "set --compression-algorithms to one of the source's \
    protocol_compression_algorithms";

/// Error codes for which a remedy can be suggested.
const TOO_MANY_CONNECTIONS: u16 = 1040;
const ACCESS_DENIED: u16 = 1045;
const ACCESS_DENIED_WITHOUT_PASSWORD: u16 = 1698;
const HOST_BLOCKED: u16 = 1129;
const HOST_DENIED: u16 = 1130;
const PLUGIN_NOT_LOADED: u16 = 1524;
const PASSWORD_EXPIRED: u16 = 1862;
const ACCOUNT_LOCKED: u16 = 3118;
const SECURE_TRANSPORT_REQUIRED: u16 = 3159;
const ACCOUNT_BLOCKED: u16 = 3955;
const WRONG_COMPRESSION_ALGORITHM: u16 = 3922;

/// The login of one connection.
#[derive(Debug, Default)]
pub(super) struct Login {
    /// Known once the server has greeted.
    pub(super) flavor: Flavor,
    challenge: Option<(Plugin, Nonce)>,
    switched: bool,
    key_asked: bool,
    encrypted: bool,
    /// Known after the TLS handshake.
    pub(super) trust: Trust,
    compression: Option<Method>,
    /// Further capabilities, and the collation if it is not the default.
    capabilities: u32,
    collation: Option<u8>,
}

/// The next action of a login.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    Wait,
    Send(Vec<u8>),
    /// Send the request, start TLS, then send the response.
    Encrypt {
        request: Vec<u8>,
        answer: Vec<u8>,
    },
    Done,
}

impl Login {
    pub(super) fn with(capabilities: u32, collation: u8) -> Login {
        Login {
            capabilities,
            collation: Some(collation),
            ..Login::default()
        }
    }

    /// Whether the greeting has been received.
    pub(super) fn is_greeted(&self) -> bool {
        self.challenge.is_some()
    }

    /// Returns the compression that applies after the login.
    pub(super) fn compression(&self) -> Option<Method> {
        self.compression
    }

    /// The certificate matters only to an account whose full authentication sends the password over TLS.
    pub(super) fn relevant_trust(&self, settings: &Settings) -> Trust {
        if self.encrypted && matches!(self.challenge, Some((Plugin::CachingSha2, _))) {
            return self.trust(settings);
        }
        Trust::Trusted
    }

    /// A server that can choose the public key gets the password anyway, by not offering TLS.
    fn trust(&self, settings: &Settings) -> Trust {
        match settings.public_key {
            PublicKey::Fetched => Trust::Trusted,
            PublicKey::None | PublicKey::Given(_) => self.trust,
        }
    }

    /// Handles a payload from the server.
    pub(super) fn payload(&mut self, settings: &Settings, bytes: &[u8]) -> Result<Next, Failure> {
        if bytes.first() == Some(&ERR) {
            let error = ServerError::parse(bytes).ok_or(MALFORMED)?;
            return Err(refused(&error, settings, self.encrypted));
        }
        let Some((plugin, nonce)) = self.challenge else {
            let greeting = Greeting::parse(bytes).ok_or(MALFORMED)?;
            return self.greeted(settings, greeting);
        };
        match bytes.first() {
            Some(&OK) => Ok(Next::Done),
            Some(&SWITCH) if !self.switched => Ok(Next::Send(self.switch(settings, &bytes[1..])?)),
            Some(&MORE_DATA) if plugin == Plugin::CachingSha2 => self.more(settings, &nonce, bytes),
            _ => Err(MALFORMED.into()),
        }
    }

    fn greeted(&mut self, settings: &Settings, greeting: Greeting<'_>) -> Result<Next, Failure> {
        let required = required() | CapabilityFlags::from_bits_retain(self.capabilities);
        if !greeting.capabilities.contains(required) {
            let version = String::from_utf8_lossy(greeting.version);
            return Err(Failure::from(format!(
                "the source ({version}) is too old or is not MySQL: it does not support {:?}",
                required.difference(greeting.capabilities)
            )));
        }
        // If the account uses another plugin, the server sends a switch request regardless of this
        // response.
        let plugin = Plugin::from_name(greeting.plugin).unwrap_or(Plugin::CachingSha2);
        self.challenge = Some((plugin, greeting.nonce));
        self.flavor = Flavor::of(&String::from_utf8_lossy(greeting.version));
        self.compression = compression(&settings.compression, greeting.capabilities)?;
        self.encrypted = encrypted(settings.ssl_mode, greeting.capabilities)?;
        let answer = response(settings, plugin, &greeting, self)?;
        Ok(match self.encrypted {
            true => Next::Encrypt {
                request: answer[..REQUEST_LEN].to_vec(),
                answer,
            },
            false => Next::Send(answer),
        })
    }

    fn switch(&mut self, settings: &Settings, request: &[u8]) -> Result<Vec<u8>, Failure> {
        self.switched = true;
        let mut reader = Reader::new(request);
        let name = reader.nul_str().ok_or(MALFORMED)?;
        let plugin = Plugin::from_name(name).ok_or_else(|| unknown_plugin(name, settings))?;
        let nonce = reader.rest().first_chunk::<NONCE_LEN>().ok_or(MALFORMED)?;
        self.challenge = Some((plugin, *nonce));
        Ok(auth::scramble(plugin, nonce, &settings.password))
    }

    fn more(&mut self, settings: &Settings, nonce: &Nonce, bytes: &[u8]) -> Result<Next, Failure> {
        if self.key_asked {
            return encrypted_password(&bytes[1..], nonce, settings);
        }
        if bytes == auth::FAST_AUTH_OK {
            Ok(Next::Wait)
        } else if bytes == auth::FULL_AUTH_NEEDED && self.encrypted {
            self.trust(settings).check()?;
            let password = settings.password.as_bytes();
            Ok(Next::Send([password, &[0]].concat()))
        } else if bytes == auth::FULL_AUTH_NEEDED {
            match &settings.public_key {
                PublicKey::None => Err(NO_KEY.into()),
                PublicKey::Given(key) => encrypted_password(key.as_bytes(), nonce, settings),
                PublicKey::Fetched => {
                    self.key_asked = true;
                    Ok(Next::Send(auth::PUBLIC_KEY_REQUEST.to_vec()))
                }
            }
        } else {
            Err(MALFORMED.into())
        }
    }
}

fn encrypted_password(key: &[u8], nonce: &Nonce, settings: &Settings) -> Result<Next, Failure> {
    auth::encrypt_password(key, nonce, &settings.password, settings.rsa_encrypt)
        .map(Next::Send)
        .map_err(|error| Failure::from(format!("cannot send the password to the source: {error}")))
}

/// The fields of the server greeting that are used.
struct Greeting<'a> {
    version: &'a [u8],
    capabilities: CapabilityFlags,
    nonce: Nonce,
    plugin: &'a [u8],
}

impl<'a> Greeting<'a> {
    fn parse(payload: &'a [u8]) -> Option<Greeting<'a>> {
        let mut reader = Reader::new(payload);
        if reader.u8()? != PROTOCOL {
            return None;
        }
        let version = reader.nul_str()?;
        reader.u32()?;
        let mut nonce = [0; NONCE_LEN];
        nonce[..8].copy_from_slice(reader.bytes(8)?);
        reader.u8()?;
        let low = reader.u16()?;
        reader.bytes(3)?;
        let high = reader.u16()?;
        let nonce_len = reader.u8()?;
        reader.bytes(10)?;
        let second = reader.bytes(
            usize::from(nonce_len)
                .saturating_sub(8)
                .max(NONCE_LEN - 8 + 1),
        )?;
        nonce[8..].copy_from_slice(&second[..NONCE_LEN - 8]);
        Some(Greeting {
            version,
            capabilities: CapabilityFlags::from_bits_retain(u32::from(high) << 16 | u32::from(low)),
            nonce,
            plugin: reader.rest(),
        })
    }
}

fn required() -> CapabilityFlags {
    CapabilityFlags::CLIENT_PROTOCOL_41
        | CapabilityFlags::CLIENT_SECURE_CONNECTION
        | CapabilityFlags::CLIENT_PLUGIN_AUTH
}

/// Selects the first configured algorithm that the source supports.
fn compression(
    wanted: &CompressionSettings,
    has: CapabilityFlags,
) -> Result<Option<Method>, Failure> {
    let mut algorithms = wanted.algorithms.iter();
    let found = algorithms.find_map(|algorithm| match algorithm {
        Algorithm::Uncompressed => Some(None),
        Algorithm::Zlib => has.contains(ZLIB).then_some(Some(Method::Zlib)),
        Algorithm::Zstd => has.contains(ZSTD).then_some(Some(Method::Zstd {
            level: wanted.zstd_level,
        })),
    });
    found.ok_or_else(|| {
        Failure::from(format!(
            "the source supports none of the requested compression algorithms ({}); \
             {COMPRESSION_REMEDY}",
            wanted.algorithms
        ))
    })
}

/// Decides whether to use TLS with a source that has these capabilities.
fn encrypted(mode: SslMode, has: CapabilityFlags) -> Result<bool, Failure> {
    match mode {
        SslMode::Disabled => Ok(false),
        SslMode::Preferred => Ok(has.contains(TLS)),
        SslMode::Required | SslMode::VerifyCa | SslMode::VerifyIdentity if has.contains(TLS) => {
            Ok(true)
        }
        SslMode::Required | SslMode::VerifyCa | SslMode::VerifyIdentity => {
            Err(Failure::from(format!(
                "the source does not support TLS, which ssl_mode = {mode} requires. Enable TLS on the source \
             (ssl_cert, ssl_key), or use --ssl-mode preferred"
            )))
        }
    }
}

fn response(
    settings: &Settings,
    plugin: Plugin,
    to: &Greeting<'_>,
    login: &Login,
) -> Result<Vec<u8>, Failure> {
    if settings.user.contains('\0') {
        return Err(Failure::from(
            "the user name must not contain a NUL character",
        ));
    }
    let (compressed, zstd_level) = match login.compression {
        None => (CapabilityFlags::empty(), None),
        Some(Method::Zlib) => (ZLIB, None),
        Some(Method::Zstd { level }) => (ZSTD, Some(level)),
    };
    let encrypted = match login.encrypted {
        true => TLS,
        false => CapabilityFlags::empty(),
    };
    let wanted = required()
        | CapabilityFlags::from_bits_retain(login.capabilities)
        | compressed
        | encrypted
        | CapabilityFlags::CLIENT_LONG_PASSWORD
        | CapabilityFlags::CLIENT_LONG_FLAG
        | CapabilityFlags::CLIENT_TRANSACTIONS
        | CapabilityFlags::CLIENT_CONNECT_ATTRS;
    let capabilities = wanted & to.capabilities;
    let answer = auth::scramble(plugin, &to.nonce, &settings.password);
    let mut out = Vec::with_capacity(200);
    out.extend_from_slice(&capabilities.bits().to_le_bytes());
    out.extend_from_slice(&PACKET_BYTES_MAX.to_le_bytes());
    out.push(login.collation.unwrap_or(COLLATION));
    out.extend_from_slice(&[0; 23]);
    out.extend_from_slice(settings.user.as_bytes());
    out.push(0);
    put_short(&mut out, &answer);
    out.extend_from_slice(plugin.name().as_bytes());
    out.push(0);
    if capabilities.contains(CapabilityFlags::CLIENT_CONNECT_ATTRS) {
        let mut attributes = Vec::new();
        for text in [
            "program_name",
            "kingbus",
            "_client_role",
            "binary_log_listener",
        ] {
            put_short(&mut attributes, text.as_bytes());
        }
        put_short(&mut out, &attributes);
    }
    out.extend(zstd_level);
    Ok(out)
}

/// Appends a string with a one-byte length prefix.
fn put_short(out: &mut Vec<u8>, bytes: &[u8]) {
    assert!(
        bytes.len() <= 250,
        "longer values use a longer length prefix"
    );
    out.push(bytes.len() as u8);
    out.extend_from_slice(bytes);
}

/// Formats the error for an unsupported plugin. For an unknown account, a source may name any of
/// its plugins.
fn unknown_plugin(name: &[u8], settings: &Settings) -> Failure {
    let failure = Failure::from(format!(
        "the account '{}' does not exist, or uses the unsupported authentication plugin '{}'. Create it, \
         or run ALTER USER ... IDENTIFIED WITH caching_sha2_password BY '...' (MariaDB: IDENTIFIED BY '...')",
        settings.user,
        String::from_utf8_lossy(name)
    ));
    match name {
        b"sha256_password" => failure.caused_by(Misconfiguration::LoginRefused),
        _ => failure,
    }
}

/// Explains a rejected login and its remedy. Account errors are retried rarely, because a source
/// may count failed logins.
pub(super) fn refused(error: &ServerError, settings: &Settings, encrypted: bool) -> Failure {
    let user = &settings.user;
    let (remedy, retry) = match error.code {
        ACCESS_DENIED | ACCESS_DENIED_WITHOUT_PASSWORD if encrypted => (
            "correct the user or the password with `kingbus source set`. If both are right, check SHOW \
             CREATE USER: an account with REQUIRE X509 also needs --ssl-cert and --ssl-key",
            Retry::Seldom,
        ),
        ACCESS_DENIED | ACCESS_DENIED_WITHOUT_PASSWORD => (
            "correct the user or the password with `kingbus source set`. If both are right, check SHOW \
             CREATE USER: an account with REQUIRE SSL cannot log in, because the source has no TLS or \
             ssl_mode is disabled",
            Retry::Seldom,
        ),
        PASSWORD_EXPIRED => (
            "reset the password on the source with ALTER USER ... IDENTIFIED BY '...' PASSWORD EXPIRE NEVER",
            Retry::Seldom,
        ),
        ACCOUNT_LOCKED | ACCOUNT_BLOCKED => ("ALTER USER .. ACCOUNT UNLOCK there", Retry::Seldom),
        SECURE_TRANSPORT_REQUIRED => (
            "the connection is not encrypted. Use --ssl-mode preferred",
            Retry::Seldom,
        ),
        HOST_BLOCKED => (
            "unblock this host on the source with FLUSH HOSTS or TRUNCATE TABLE \
             performance_schema.host_cache",
            Retry::Seldom,
        ),
        HOST_DENIED => (
            "allow the account to connect from this node's address",
            Retry::Soon,
        ),
        // For an unknown user, MySQL 8.4 picks a plugin at random, even a disabled one.
        PLUGIN_NOT_LOADED => (
            "create the account, or if it exists, run ALTER USER ... IDENTIFIED WITH caching_sha2_password \
             BY '...'",
            Retry::Soon,
        ),
        WRONG_COMPRESSION_ALGORITHM => (COMPRESSION_REMEDY, Retry::Seldom),
        code => {
            return Failure {
                lockout: (code == TOO_MANY_CONNECTIONS).then_some(Lockout::TooManyConnections),
                ..format!("the source refused the connection: {error}").into()
            };
        }
    };
    Failure {
        retry,
        cause: Some(match error.code {
            ACCESS_DENIED | ACCESS_DENIED_WITHOUT_PASSWORD => Misconfiguration::AccessDenied,
            _ => Misconfiguration::LoginRefused,
        }),
        ..format!("the source refused the login of '{user}': {error}; {remedy}").into()
    }
}
