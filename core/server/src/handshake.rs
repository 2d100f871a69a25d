//! Builds the server greeting and parses the client's handshake response.

use kingbus_api::facts::SourceVariables;
use kingbus_base::reader::Reader;
use kingbus_binlog::Flavor;
use kingbus_protocol::auth::{Nonce, Plugin};
use kingbus_protocol::compression::{Algorithm, Algorithms, Method, ZSTD_LEVELS};

use super::errors;
use super::result::SqlError;

/// The contents of the server greeting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Greeting {
    /// The source's version string: replicas choose their statements based on it.
    pub version: String,
    /// Value of `@@global.binlog_checksum`: `CRC32` or `NONE`.
    pub binlog_checksum: String,
    /// System variables copied from the source.
    pub variables: SourceVariables,
    /// The name of this node's machine.
    pub hostname: String,
    /// The port that clients connect to.
    pub port: u16,
    pub connection_id: u32,
    /// The challenge, from [`kingbus_protocol::auth::nonce`].
    pub scramble: Nonce,
    /// Random bytes from which the salts of passwords set on this connection are derived.
    pub seed: [u8; 32],
    /// Allowed compression algorithms.
    pub compression: Algorithms,
    pub tls: Tls,
}

/// The server's TLS policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tls {
    /// TLS is not available.
    None,
    /// Clients choose.
    Offered,
    /// Login requires TLS.
    Required,
    /// Login requires TLS and a client certificate.
    ClientCertRequired,
}

/// Capability flags (`CLIENT_...`).
pub(super) mod capability {
    pub(crate) const LONG_PASSWORD: u32 = 1;
    pub(crate) const LONG_FLAG: u32 = 1 << 2;
    pub(crate) const CONNECT_WITH_DB: u32 = 1 << 3;
    /// zlib compression.
    pub(crate) const COMPRESS: u32 = 1 << 5;
    pub(crate) const PROTOCOL_41: u32 = 1 << 9;
    pub(crate) const SSL: u32 = 1 << 11;
    pub(crate) const TRANSACTIONS: u32 = 1 << 13;
    pub(crate) const SECURE_CONNECTION: u32 = 1 << 15;
    pub(crate) const MULTI_STATEMENTS: u32 = 1 << 16;
    pub(crate) const MULTI_RESULTS: u32 = 1 << 17;
    pub(crate) const PS_MULTI_RESULTS: u32 = 1 << 18;
    pub(crate) const PLUGIN_AUTH: u32 = 1 << 19;
    pub(crate) const CONNECT_ATTRS: u32 = 1 << 20;
    pub(crate) const PLUGIN_AUTH_LENENC_CLIENT_DATA: u32 = 1 << 21;
    pub(crate) const DEPRECATE_EOF: u32 = 1 << 24;
    pub(crate) const ZSTD_COMPRESSION_ALGORITHM: u32 = 1 << 26;
    pub(crate) const QUERY_ATTRIBUTES: u32 = 1 << 27;
}

/// The capabilities that are always offered.
const OFFERED: u32 = capability::LONG_PASSWORD
    | capability::LONG_FLAG
    | capability::CONNECT_WITH_DB
    | capability::PROTOCOL_41
    | capability::TRANSACTIONS
    | capability::SECURE_CONNECTION
    | MIRRORED
    | capability::PLUGIN_AUTH
    | capability::CONNECT_ATTRS
    | capability::PLUGIN_AUTH_LENENC_CLIENT_DATA
    | capability::QUERY_ATTRIBUTES;

/// The capabilities that an upstream connection copies from the client.
const MIRRORED: u32 = capability::MULTI_STATEMENTS
    | capability::MULTI_RESULTS
    | capability::PS_MULTI_RESULTS
    | capability::DEPRECATE_EOF;

/// Returns the offered capabilities, including those for the configured TLS and compression.
fn offered(greeting: &Greeting) -> u32 {
    let offers = |algorithm| match algorithm {
        Algorithm::Zlib => capability::COMPRESS,
        Algorithm::Zstd => capability::ZSTD_COMPRESSION_ALGORITHM,
        Algorithm::Uncompressed => 0,
    };
    let encrypted = match greeting.tls {
        Tls::None => 0,
        Tls::Offered | Tls::Required | Tls::ClientCertRequired => capability::SSL,
    };
    let compressed = greeting.compression.iter().map(offers);
    compressed.fold(OFFERED | encrypted, |all, one| all | one)
}

/// Protocol version in the greeting.
const PROTOCOL_VERSION: u8 = 10;
/// Default collation of current MySQL versions, utf8mb4_0900_ai_ci.
const COLLATION: u8 = 255;
/// utf8mb4_general_ci.
const MARIADB_COLLATION: u8 = 45;
/// MariaDB 10 puts this before its version, which old clients would take for 1.
const MARIADB_10_PREFIX: &[u8] = b"5.5.5-";
/// The challenge is sent in two parts, the first of this length.
const SCRAMBLE_PART_LEN: usize = 8;
/// An SSL request is the start of a handshake response, up to the user name.
const TLS_REQUEST_LEN: usize = 32;
/// Unused bytes in the handshake response.
const FILLER_LEN: usize = 23;

/// Returns the authentication plugin that this flavor's clients have built in.
pub fn default_plugin(flavor: Flavor) -> Plugin {
    match flavor {
        Flavor::MySql => Plugin::CachingSha2,
        Flavor::MariaDb => Plugin::Native,
    }
}

/// Encodes `Protocol::HandshakeV10`.
pub(super) fn greeting(greeting: &Greeting) -> Vec<u8> {
    let [cap0, cap1, cap2, cap3] = offered(greeting).to_le_bytes();
    let (scramble_first, scramble_rest) = greeting.scramble.split_at(SCRAMBLE_PART_LEN);
    let mut out = vec![PROTOCOL_VERSION];
    let flavor = Flavor::of(&greeting.version);
    let plugin = default_plugin(flavor);
    let collation = match flavor {
        Flavor::MySql => COLLATION,
        Flavor::MariaDb => MARIADB_COLLATION,
    };
    if plugin == Plugin::Native && greeting.version.starts_with("10.") {
        out.extend_from_slice(MARIADB_10_PREFIX);
    }
    // A NUL would end the string early and shift all that follows.
    out.extend(greeting.version.bytes().filter(|byte| *byte != 0));
    out.push(0);
    out.extend_from_slice(&greeting.connection_id.to_le_bytes());
    out.extend_from_slice(scramble_first);
    out.extend_from_slice(&[0, cap0, cap1, collation]);
    out.extend_from_slice(&super::result::STATUS_AUTOCOMMIT.to_le_bytes());
    out.extend_from_slice(&[cap2, cap3, greeting.scramble.len() as u8 + 1]);
    out.extend_from_slice(&[0; 10]);
    out.extend_from_slice(scramble_rest);
    out.push(0);
    out.extend_from_slice(plugin.name().as_bytes());
    out.push(0);
    out
}

/// A client's handshake response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Response<'a> {
    /// Capabilities that both sides have.
    pub(super) agreed: u32,
    /// The requested capabilities among [`MIRRORED`].
    pub(super) mirrored: u32,
    /// The initial collation.
    pub(super) collation: u8,
    pub(super) user: &'a [u8],
    /// The response to the challenge.
    pub(super) answer: &'a [u8],
    /// The authentication plugin that produced the response, if named.
    pub(super) plugin: Option<&'a [u8]>,
    /// The initial database.
    pub(super) database: Option<&'a [u8]>,
    /// The requested zstd level, if any.
    zstd_level: Option<u8>,
    /// The connection attributes, as length-encoded names and values.
    attributes: &'a [u8],
}

impl Response<'_> {
    /// Whether the client is a MySQL replica or `mysqlbinlog`. Both learn the binlog's version from its
    /// events, whereas connectors and MariaDB's programs act on the version in the greeting.
    pub(super) fn is_mysql_binlog_reader(&self) -> bool {
        self.has_attribute(b"_client_name", b"libmysql")
            && self.has_attribute(b"_client_role", b"binary_log_listener")
    }

    fn has_attribute(&self, name: &[u8], value: &[u8]) -> bool {
        let mut reader = Reader::new(self.attributes);
        std::iter::from_fn(|| Some((reader.lenenc_bytes()?, reader.lenenc_bytes()?)))
            .any(|attribute| attribute == (name, value))
    }

    /// Returns the negotiated compression, or an error if the client's choice is not allowed.
    pub(super) fn compression(&self, allowed: &Algorithms) -> Result<Option<Method>, SqlError> {
        // zlib wins if the client supports both, as in MySQL.
        if self.agreed & capability::COMPRESS != 0 {
            return Ok(Some(Method::Zlib));
        }
        if self.agreed & capability::ZSTD_COMPRESSION_ALGORITHM != 0 {
            let level = self.zstd_level.filter(|level| ZSTD_LEVELS.contains(level));
            let level = level.ok_or_else(errors::wrong_zstd_level)?;
            return Ok(Some(Method::Zstd { level }));
        }
        match allowed.has(Algorithm::Uncompressed) {
            true => Ok(None),
            false => Err(errors::uncompressed()),
        }
    }
}

/// Parses COM_CHANGE_USER after its first byte; None if malformed. The negotiated capabilities are
/// kept.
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
        mirrored: 0,
        collation,
        user,
        answer,
        plugin: plugin.filter(|name| !name.is_empty()),
        database: Some(database),
        zstd_level: None,
        attributes: &[],
    })
}

/// Whether this is `Protocol::SSLRequest`: the client starts TLS and then sends its handshake
/// response.
pub(super) fn asks_for_tls(payload: &[u8], greeting: &Greeting) -> bool {
    let agreed = Reader::new(payload).u32().unwrap_or(0) & offered(greeting);
    payload.len() == TLS_REQUEST_LEN && agreed & capability::SSL != 0
}

/// Parses `Protocol::HandshakeResponse41` in reply to this greeting; None if malformed.
pub(super) fn parse_response<'a>(payload: &'a [u8], greeting: &Greeting) -> Option<Response<'a>> {
    let mut reader = Reader::new(payload);
    let requested = reader.u32()?;
    let agreed = requested & offered(greeting);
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
    let attributes = has(capability::CONNECT_ATTRS).then(|| reader.lenenc_bytes());
    Some(Response {
        agreed,
        mirrored: requested & MIRRORED,
        collation,
        user,
        answer,
        plugin,
        database,
        zstd_level: reader.u8(),
        attributes: attributes.flatten().unwrap_or_default(),
    })
}
