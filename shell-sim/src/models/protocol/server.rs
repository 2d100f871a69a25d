//! Models the source's side of one connection, from the handshake to the semi-sync acknowledgements
//! of a dump.

use std::collections::BTreeMap;

use kingbus_base::reader::{Reader, put_lenenc};
use kingbus_binlog::gtid::{Gtid, GtidSet};
use kingbus_protocol::auth::{
    FAST_AUTH_OK, FULL_AUTH_NEEDED, Nonce, Password, Plugin, Verifier, switch_request,
};
use kingbus_protocol::compression::Method;

use super::{COM_BINLOG_DUMP_GTID, COM_QUERY, COM_REGISTER_REPLICA, SEMI_SYNC, TLS, ZLIB, ZSTD};
use crate::models::source::Source;

/// The replication user on the source.
pub const USER: &str = "kingbus";
/// The replication user's password.
pub const PASSWORD: &str = "of the source";

const NONCE: Nonce = *b"NR3HP:qIYa_9=db?Sd{`";
const SECOND_NONCE: Nonce = *b"7;Lw]kD2^xUe+0Zp(mTa";
const OK: &[u8] = &[0, 0, 0, 2, 0, 0, 0];
const EOF: &[u8] = &[0xfe, 0, 0, 2, 0];
const COLUMN: &[u8] = b"\x03def\0\0\0\x01a\0\x0c\x3f\0\x15\0\0\0\x08\0\0\0\0\0";

/// The server settings that vary between runs.
#[derive(Clone, Copy, Debug, Default)]
pub struct Setup {
    /// The server has a certificate and has not cached the password since it started.
    pub tls: bool,
    /// The account uses `mysql_native_password`.
    pub native: bool,
    /// The server uses the old semi-sync plugin, with `master` and `slave` in its variable names.
    pub old_plugin: bool,
}

/// The server side of one connection.
#[derive(Debug, Default)]
pub struct Server {
    setup: Setup,
    phase: Phase,
    encrypted: bool,
    compression: Option<Method>,
    /// User variables, keyed by name including the `@`.
    variables: BTreeMap<String, String>,
    /// The server ID that the client registered.
    registered: Option<u32>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Greeted,
    Switched,
    WantsPassword,
    Commands,
    Dumps,
}

/// The result of handling a client payload.
#[derive(Debug)]
pub enum Answer {
    /// Payloads to send to the client.
    Say(Vec<Vec<u8>>),
    /// The client requests all transactions that are not in this set.
    Dump(GtidSet),
    /// The client acknowledges all transactions before this one.
    Acknowledged(usize),
}

impl Server {
    /// Returns a new connection and its handshake packet.
    pub fn new(setup: Setup, source: &Source) -> (Server, Vec<u8>) {
        let capabilities = (0xdfff_f7ff | if setup.tls { TLS } else { 0 }).to_le_bytes();
        let version = source.version_and_checksum().0;
        let first = [
            &[10],
            version.as_bytes(),
            &[0, 8, 0, 0, 0],
            &NONCE[..8],
            &[0],
        ]
        .concat();
        let flags = [
            &capabilities[..2],
            &[0xff, 2, 0],
            &capabilities[2..],
            &[21],
            &[0; 10],
        ]
        .concat();
        let last = [
            &NONCE[8..],
            &[0],
            Plugin::CachingSha2.name().as_bytes(),
            &[0],
        ]
        .concat();
        (
            Server {
                setup,
                ..Server::default()
            },
            [first, flags, last].concat(),
        )
    }

    /// Whether authentication is complete.
    pub fn is_logged_in(&self) -> bool {
        matches!(self.phase, Phase::Commands | Phase::Dumps)
    }

    /// Returns the compression method now in effect.
    pub fn compression(&self) -> Option<Method> {
        self.compression.filter(|_| self.is_logged_in())
    }

    /// Returns the heartbeat period that the client requested, or 0 for no heartbeats.
    pub fn heartbeat_ms(&self) -> u64 {
        let ns = self.variables.get("@source_heartbeat_period");
        ns.and_then(|ns| ns.parse().ok()).unwrap_or(0) / 1_000_000
    }

    /// Builds the payload for a dump event. If the client uses semi-sync, `asks` requests an
    /// acknowledgement.
    pub fn event(&self, event: &[u8], asks: bool) -> Vec<u8> {
        let name = if self.setup.old_plugin {
            "@rpl_semi_sync_slave"
        } else {
            "@rpl_semi_sync_replica"
        };
        match self.variables.contains_key(name) {
            true => [&[0, SEMI_SYNC, u8::from(asks)], event].concat(),
            false => [&[0], event].concat(),
        }
    }

    /// Handles a client payload. Fails on anything that a real replica would not send.
    pub fn hear(&mut self, payload: &[u8], source: &Source) -> Result<Answer, String> {
        let answer = match self.phase {
            Phase::Greeted | Phase::Switched | Phase::WantsPassword => {
                self.login(payload).map(Answer::Say)
            }
            Phase::Commands => self.command(payload, source),
            Phase::Dumps => acknowledged(payload, source).map(Answer::Acknowledged),
        };
        answer.ok_or_else(|| {
            format!(
                "the source does not accept `{}` ({:?})",
                payload.escape_ascii(),
                self.phase
            )
        })
    }

    fn login(&mut self, payload: &[u8]) -> Option<Vec<Vec<u8>>> {
        let verifier = Verifier::new(&Password::new(PASSWORD));
        let is_proved = match std::mem::replace(&mut self.phase, Phase::Commands) {
            Phase::Switched => verifier.check(Plugin::Native, &SECOND_NONCE, payload),
            Phase::WantsPassword => payload.strip_suffix(&[0])? == PASSWORD.as_bytes(),
            Phase::Greeted | Phase::Commands | Phase::Dumps => {
                return self.response(payload, &verifier);
            }
        };
        is_proved.then(|| vec![OK.to_vec()])
    }

    fn response(&mut self, payload: &[u8], verifier: &Verifier) -> Option<Vec<Vec<u8>>> {
        let mut reader = Reader::new(payload);
        let (capabilities, _) = (reader.u32()?, reader.bytes(28)?);
        if capabilities & TLS != 0 && !std::mem::replace(&mut self.encrypted, true) {
            self.phase = Phase::Greeted;
            return (self.setup.tls && reader.rest().is_empty()).then(Vec::new);
        }
        let (user, answer) = (reader.nul_str()?, reader.lenenc_bytes()?);
        Plugin::from_name(reader.nul_str()?)?;
        self.compression = match capabilities & (ZLIB | ZSTD) {
            0 => None,
            ZSTD => Some(Method::Zstd {
                level: *reader.rest().last()?,
            }),
            _ => Some(Method::Zlib),
        };
        let says = if self.setup.native {
            self.phase = Phase::Switched;
            vec![switch_request(Plugin::Native, &SECOND_NONCE)]
        } else if self.encrypted {
            self.phase = Phase::WantsPassword;
            vec![FULL_AUTH_NEEDED.to_vec()]
        } else {
            vec![FAST_AUTH_OK.to_vec(), OK.to_vec()]
        };
        (user == USER.as_bytes() && verifier.check(Plugin::CachingSha2, &NONCE, answer))
            .then_some(says)
    }

    fn command(&mut self, payload: &[u8], source: &Source) -> Option<Answer> {
        let mut reader = Reader::new(payload);
        match reader.u8()? {
            COM_QUERY => self
                .statement(str::from_utf8(reader.rest()).ok()?, source)
                .map(Answer::Say),
            COM_REGISTER_REPLICA => {
                self.registered = reader.u32();
                (0..3).try_for_each(|_| reader.lenenc_bytes().map(drop))?;
                (reader.rest().len() == 2 + 4 + 4).then(|| Answer::Say(vec![OK.to_vec()]))
            }
            COM_BINLOG_DUMP_GTID => {
                self.variables
                    .get("@source_binlog_checksum")
                    .and(self.variables.get("@replica_uuid"))?;
                // Flags, server ID, an empty file name, and the start position.
                let head = (reader.u16()?, reader.u32()?, reader.u32()?, reader.u64()?);
                let len = reader.u32()?;
                let executed = GtidSet::decode(reader.bytes(len as usize)?).ok()?;
                self.phase = Phase::Dumps;
                (head == (2, self.registered?, 0, 4)).then_some(Answer::Dump(executed))
            }
            _ => None,
        }
    }

    fn statement(&mut self, text: &str, source: &Source) -> Option<Vec<Vec<u8>>> {
        match text.split_once(' ')? {
            ("SET", all) => {
                for (name, value) in all.split(", ").filter_map(|one| one.split_once(" = ")) {
                    self.variables.insert(name.to_owned(), value.to_owned());
                }
                Some(vec![OK.to_vec()])
            }
            ("SELECT", all) if all.contains("GET_LOCK") => Some(vec![error(1235, "No locks")]),
            ("SELECT", all) => {
                let values: Option<Vec<_>> = all
                    .split(", ")
                    .map(|name| self.value(name, source))
                    .collect();
                Some(values.map_or_else(
                    || vec![error(1193, "Unknown system variable")],
                    |values| result(&[values]),
                ))
            }
            ("SHOW", names) if names.contains("'read_only'") => {
                let fixed = [["read_only", "OFF"], ["version_comment", "model"]];
                let mut rows = Vec::from(fixed.map(|row| row.map(str::to_owned).to_vec()));
                rows.extend(
                    source
                        .facts()
                        .variables
                        .iter()
                        .map(|(name, value)| vec![name.clone(), value.clone()]),
                );
                Some(result(&rows))
            }
            _ => None,
        }
    }

    fn value(&self, name: &str, source: &Source) -> Option<String> {
        let facts = source.facts();
        Some(match name.to_lowercase().trim_start_matches("@@global.") {
            "version()" => facts.version,
            "server_id" => facts.server_id.to_string(),
            "server_uuid" => facts.server_uuid.to_string(),
            "gtid_mode" => "ON".to_owned(),
            "binlog_checksum" => facts.binlog_checksum,
            "gtid_executed" => facts.executed.to_string(),
            "gtid_purged" => facts.purged.to_string(),
            "gtid_owned" => {
                let all = facts.owned.ranges();
                let all = all.flat_map(|(tsid, first, last)| {
                    (first..=last).map(move |gno| Gtid { tsid, gno })
                });
                all.map(|gtid| format!("{gtid}#9"))
                    .collect::<Vec<_>>()
                    .join(",\n")
            }
            "rpl_semi_sync_source_enabled" if facts.semi_sync && !self.setup.old_plugin => {
                "1".to_owned()
            }
            "rpl_semi_sync_master_enabled" if facts.semi_sync && self.setup.old_plugin => {
                "1".to_owned()
            }
            _ => return None,
        })
    }
}

/// Builds an error payload.
pub fn error(code: u16, text: &str) -> Vec<u8> {
    [&[0xff], &code.to_le_bytes()[..], b"#HY000", text.as_bytes()].concat()
}

fn result(rows: &[Vec<String>]) -> Vec<Vec<u8>> {
    let mut payloads = vec![vec![rows[0].len() as u8]];
    payloads.extend(rows[0].iter().map(|_| COLUMN.to_vec()));
    payloads.push(EOF.to_vec());
    for values in rows {
        let mut row = Vec::new();
        for value in values {
            put_lenenc(&mut row, value.len() as u64);
            row.extend_from_slice(value.as_bytes());
        }
        payloads.push(row);
    }
    payloads.push(EOF.to_vec());
    payloads
}

/// Returns the number of transactions that an acknowledgement covers, or `None` if its position is
/// inside a transaction or outside the binlog.
pub fn acknowledged(payload: &[u8], source: &Source) -> Option<usize> {
    let mut reader = Reader::new(payload.strip_prefix(&[SEMI_SYNC])?);
    let position = reader.u64()?;
    let file = source.file_named(str::from_utf8(reader.rest()).ok()?)?;
    let all = source.transactions();
    let before = all
        .partition_point(|one| (one.file, one.start + one.bytes.len() as u64) <= (file, position));
    let is_between = all
        .get(before)
        .is_none_or(|next| (file, position) <= (next.file, next.start));
    (is_between && position <= source.files()[file].len).then_some(before)
}
