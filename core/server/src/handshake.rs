//! The greeting and the client's answer to it.

use kingbus_api::facts::SourceVariables;
use kingbus_base::reader::Reader;
use kingbus_protocol::auth::{Nonce, Plugin};
use kingbus_protocol::compression::{Algorithm, Algorithms, Method, ZSTD_LEVELS};

use super::refusal;
use super::result::SqlError;

/// What a server greets with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Greeting {
    /// Version string, that of the source: replicas choose their statements by it.
    pub version: String,
    /// Answer to `@@global.binlog_checksum`: `CRC32` or `NONE`.
    pub binlog_checksum: String,
    /// System variables that are the source's own.
    pub variables: SourceVariables,
    /// The name of this node's machine.
    pub hostname: String,
    /// The port that clients connect to.
    pub port: u16,
    /// Number of the connection.
    pub connection_id: u32,
    /// The challenge, from [`kingbus_protocol::auth::nonce`].
    pub scramble: Nonce,
    /// Random bytes for this connection's use of the RSA key.
    pub seed: [u8; 32],
    /// What the connection may be compressed by.
    pub compression: Algorithms,
    /// Whether it may be encrypted.
    pub tls: Tls,
}

/// What a server says of encryption.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tls {
    /// It has none.
    None,
    /// Clients choose.
    Offered,
    /// Nobody logs in without it.
    Required,
    /// Nobody logs in without a certificate, which takes encryption, too.
    Certified,
}

/// Capability flags (`CLIENT_...`).
pub(super) mod capability {
    pub(crate) const LONG_PASSWORD: u32 = 1;
    pub(crate) const LONG_FLAG: u32 = 1 << 2;
    pub(crate) const CONNECT_WITH_DB: u32 = 1 << 3;
    /// By zlib.
    pub(crate) const COMPRESS: u32 = 1 << 5;
    pub(crate) const PROTOCOL_41: u32 = 1 << 9;
    /// Encryption.
    pub(crate) const SSL: u32 = 1 << 11;
    pub(crate) const TRANSACTIONS: u32 = 1 << 13;
    pub(crate) const SECURE_CONNECTION: u32 = 1 << 15;
    pub(crate) const MULTI_RESULTS: u32 = 1 << 17;
    pub(crate) const PLUGIN_AUTH: u32 = 1 << 19;
    pub(crate) const CONNECT_ATTRS: u32 = 1 << 20;
    pub(crate) const PLUGIN_AUTH_LENENC_CLIENT_DATA: u32 = 1 << 21;
    pub(crate) const DEPRECATE_EOF: u32 = 1 << 24;
    pub(crate) const ZSTD_COMPRESSION_ALGORITHM: u32 = 1 << 26;
    pub(crate) const QUERY_ATTRIBUTES: u32 = 1 << 27;
}

/// What kingbus offers to everybody.
const OFFERED: u32 = capability::LONG_PASSWORD
    | capability::LONG_FLAG
    | capability::CONNECT_WITH_DB
    | capability::PROTOCOL_41
    | capability::TRANSACTIONS
    | capability::SECURE_CONNECTION
    | capability::MULTI_RESULTS
    | capability::PLUGIN_AUTH
    | capability::CONNECT_ATTRS
    | capability::PLUGIN_AUTH_LENENC_CLIENT_DATA
    | capability::DEPRECATE_EOF
    | capability::QUERY_ATTRIBUTES;

/// What it offers where a connection may be encrypted, and compressed so.
fn offered(greeting: &Greeting) -> u32 {
    let offers = |algorithm| match algorithm {
        Algorithm::Zlib => capability::COMPRESS,
        Algorithm::Zstd => capability::ZSTD_COMPRESSION_ALGORITHM,
        Algorithm::Uncompressed => 0,
    };
    let encrypted = match greeting.tls {
        Tls::None => 0,
        Tls::Offered | Tls::Required | Tls::Certified => capability::SSL,
    };
    let compressed = greeting.compression.iter().map(offers);
    compressed.fold(OFFERED | encrypted, |all, one| all | one)
}

/// Version of the handshake's packet.
const PROTOCOL_VERSION: u8 = 10;
/// Default collation of a server of today, utf8mb4_0900_ai_ci.
const COLLATION: u8 = 255;
/// The challenge is sent in two parts, the first of this length.
const SCRAMBLE_PART_LEN: usize = 8;
/// A request for encryption has what a client's answer begins with, up to the user.
const TLS_REQUEST_LEN: usize = 32;
/// Unused bytes in a client's answer.
const FILLER_LEN: usize = 23;

/// `Protocol::HandshakeV10`.
pub(super) fn greeting(greeting: &Greeting) -> Vec<u8> {
    let [cap0, cap1, cap2, cap3] = offered(greeting).to_le_bytes();
    let (scramble_first, scramble_rest) = greeting.scramble.split_at(SCRAMBLE_PART_LEN);
    let mut out = vec![PROTOCOL_VERSION];
    // A NUL would end the string early and shift all that follows.
    out.extend(greeting.version.bytes().filter(|byte| *byte != 0));
    out.push(0);
    out.extend_from_slice(&greeting.connection_id.to_le_bytes());
    out.extend_from_slice(scramble_first);
    out.extend_from_slice(&[0, cap0, cap1, COLLATION]);
    out.extend_from_slice(&super::result::STATUS_AUTOCOMMIT.to_le_bytes());
    out.extend_from_slice(&[cap2, cap3, greeting.scramble.len() as u8 + 1]);
    out.extend_from_slice(&[0; 10]);
    out.extend_from_slice(scramble_rest);
    out.push(0);
    out.extend_from_slice(Plugin::CachingSha2.name().as_bytes());
    out.push(0);
    out
}

/// A client's answer to the greeting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Response<'a> {
    /// Capabilities that both sides have.
    pub(super) agreed: u32,
    /// The collation it begins with.
    pub(super) collation: u8,
    /// Who it says it is.
    pub(super) user: &'a [u8],
    /// Its answer to the challenge.
    pub(super) answer: &'a [u8],
    /// Name of the plugin the answer was made by, where it says so.
    pub(super) plugin: Option<&'a [u8]>,
    /// The database that it names.
    pub(super) database: Option<&'a [u8]>,
    /// The level of zstd that it asks for, where it says one.
    zstd_level: Option<u8>,
}

impl Response<'_> {
    /// How the connection will be compressed. Error: it may not be what the client has chosen.
    pub(super) fn compression(&self, allowed: &Algorithms) -> Result<Option<Method>, SqlError> {
        // As MySQL does with a client that has both.
        if self.agreed & capability::COMPRESS != 0 {
            return Ok(Some(Method::Zlib));
        }
        if self.agreed & capability::ZSTD_COMPRESSION_ALGORITHM != 0 {
            let level = self.zstd_level.filter(|level| ZSTD_LEVELS.contains(level));
            let level = level.ok_or_else(refusal::wrong_zstd_level)?;
            return Ok(Some(Method::Zstd { level }));
        }
        match allowed.has(Algorithm::Uncompressed) {
            true => Ok(None),
            false => Err(refusal::uncompressed()),
        }
    }
}

/// Reads COM_CHANGE_USER after its first byte; None when it is none. What was agreed stays.
pub(super) fn parse_change_user(payload: &[u8], agreed: u32) -> Option<Response<'_>> {
    let mut reader = Reader::new(payload);
    let user = reader.nul_str()?;
    let len = reader.u8()?;
    let answer = reader.bytes(usize::from(len))?;
    let database = reader.nul_str()?;
    let collation = reader.u16().map_or(COLLATION, |collation| collation as u8);
    let plugin = reader.rest();
    let plugin = plugin.split(|byte| *byte == 0).next();
    Some(Response {
        agreed,
        collation,
        user,
        answer,
        plugin: plugin.filter(|name| !name.is_empty()),
        database: Some(database),
        zstd_level: None,
    })
}

/// Whether this is `Protocol::SSLRequest`: the client begins to encrypt, and answers the greeting then.
pub(super) fn asks_for_tls(payload: &[u8], greeting: &Greeting) -> bool {
    let agreed = Reader::new(payload).u32().unwrap_or(0) & offered(greeting);
    payload.len() == TLS_REQUEST_LEN && agreed & capability::SSL != 0
}

/// Reads `Protocol::HandshakeResponse41`, the answer to a greeting that offered this; None when it is none.
pub(super) fn parse_response<'a>(payload: &'a [u8], greeting: &Greeting) -> Option<Response<'a>> {
    let mut reader = Reader::new(payload);
    let agreed = reader.u32()? & offered(greeting);
    let has = |capability: u32| agreed & capability != 0;
    if !has(capability::PROTOCOL_41) {
        return None;
    }
    let _packet_bytes_max = reader.u32()?;
    let collation = reader.u8()?;
    let _filler = reader.bytes(FILLER_LEN)?;
    let user = reader.nul_str()?;
    let answer = if has(capability::PLUGIN_AUTH_LENENC_CLIENT_DATA) {
        reader.lenenc_bytes()?
    } else if has(capability::SECURE_CONNECTION) {
        let len = reader.u8()?;
        reader.bytes(usize::from(len))?
    } else {
        reader.nul_str()?
    };
    let database = match has(capability::CONNECT_WITH_DB) {
        true => Some(reader.nul_str()?),
        false => None,
    };
    // Some clients leave the plugin's final NUL out when nothing follows.
    let plugin = has(capability::PLUGIN_AUTH).then(|| {
        let rest = reader.rest();
        reader.nul_str().unwrap_or(rest)
    });
    if has(capability::CONNECT_ATTRS) {
        // Nothing depends on the attributes of the connection.
        let _attributes = reader.lenenc_bytes();
    }
    Some(Response {
        agreed,
        collation,
        user,
        answer,
        plugin,
        database,
        zstd_level: reader.u8(),
    })
}
