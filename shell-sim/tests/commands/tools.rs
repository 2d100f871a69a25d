//! Plays the programs and transfers that copy data: a dump, its load, a clone and a binlog dump.

use bytes::BytesMut;
use kingbus_binlog::event::{HEADER_LEN, Header, kind};
use kingbus_binlog::gtid::{Gtid, GtidSet};
use kingbus_log::state::failover_state::Server as Address;
use kingbus_mysql::SessionError;
use kingbus_protocol::packet::write_packet;
use kingbus_provision::dump::{DATABASE_START, LoadFilter, position_statement};
use kingbus_provision::{Error, SESSION, Salvage};
use kingbus_sim::models::server::{Entry, LOAD, Version};
use kingbus_source::{Release, Reply};

use super::fleet::{TARGET, address, server_at};
use super::world::{ModelWorld, lost};

/// The file name follows this many bytes of `COM_BINLOG_DUMP`.
const DUMP_REQUEST_BYTES: usize = 11;

/// Returns a dump of these rows, which the client loads in two parts.
pub(super) fn dump_text(version: Version, gtids: &GtidSet, rows: &GtidSet) -> String {
    let line = |set: &GtidSet| set.to_string().replace('\n', "");
    let position = match version {
        Version::MariaDb => format!("-- SET GLOBAL gtid_slave_pos='{}'", line(&gtids.position())),
        Version::V5_7 => format!("SET @@GLOBAL.GTID_PURGED='{}'", line(gtids)),
        _ => format!("SET @@GLOBAL.GTID_PURGED='+{}'", line(gtids)),
    };
    let first: GtidSet = rows
        .ranges()
        .map(|(tsid, gno, _)| Gtid { tsid, gno })
        .collect();
    format!(
        "-- dump\n{position};\n{}`d`\nCREATE DATABASE IF NOT EXISTS d;\nDROP TABLE IF EXISTS d.t;\n\
         CREATE TABLE d.t (v INT);\n{LOAD}{};\n{LOAD}{};\n",
        DATABASE_START,
        line(&first),
        line(&rows.minus(&first))
    )
}

impl ModelWorld {
    /// Returns a dump, and the statement that sets its GTIDs.
    pub(super) fn dump(&mut self, donor: usize) -> Result<(String, String), SessionError> {
        self.before_call(true)?;
        let donor = &self.fleet.servers[donor];
        if !donor.is_up() {
            return Err(lost());
        }
        let version = donor.options.version;
        Ok((
            dump_text(version, donor.executed(), &donor.rows()),
            position_statement(Release::of(version.text()), donor.executed()),
        ))
    }

    /// Pipes a dump into the target, as the CLI does.
    pub(super) fn load(&mut self, dump: &str, last: Option<&str>) -> Result<(), SessionError> {
        let mut input = Vec::new();
        LoadFilter::default().take(dump.as_bytes(), &mut input);
        let mut input = String::from_utf8(input).expect("it is text");
        input.extend(last.map(|statement| format!("{statement};")));
        let session = self.log_in(TARGET, "SET SESSION sql_log_bin = 0")?;
        let mut statements = input
            .lines()
            .filter(|line| !line.starts_with("--"))
            .filter_map(|line| line.strip_suffix(';'));
        let result = statements.try_for_each(|sql| match self.execute(TARGET, session, sql)? {
            Reply::Error { code, message } => Err(SessionError::rejected(
                &address(TARGET),
                sql,
                code,
                &message,
            )),
            Reply::Done | Reply::Rows { .. } => Ok(()),
        });
        self.fleet.servers[TARGET].disconnect(session);
        result
    }

    pub(super) fn clone_instance(
        &mut self,
        server: &Address,
        sql: &str,
    ) -> Result<Reply, SessionError> {
        assert_eq!(*server, address(TARGET));
        let donor = sql.split('\'').nth(3).and_then(server_at);
        let donor = donor.expect("it names a model server");
        let failure = Reply::Error {
            code: 3862,
            message: "Clone Donor Error".to_owned(),
        };
        self.before_call(true)?;
        let session = self.log_in(TARGET, SESSION)?;
        let [mysql, other] = self
            .fleet
            .servers
            .get_disjoint_mut([TARGET, donor])
            .expect("two servers");
        let begun = if other.is_up() && other.options.has_clone {
            mysql.begin_clone(session, &address(donor).to_string())
        } else {
            Err(failure.clone())
        };
        if let Err(reply) = begun {
            mysql.disconnect(session);
            return Ok(reply);
        }
        self.fleet.note("the clone erases the target");
        // The clone continues without its client.
        let has_reply = self.before_call(true) == Ok(true);
        let [mysql, other] = self
            .fleet
            .servers
            .get_disjoint_mut([TARGET, donor])
            .expect("two servers");
        if mysql.has_session(session) && other.is_up() {
            self.fleet.crash(TARGET, 1_500);
            let [mysql, other] = self
                .fleet
                .servers
                .get_disjoint_mut([TARGET, donor])
                .expect("two servers");
            mysql.end_clone(other);
            return Err(lost());
        }
        let is_connected = mysql.is_connected(session);
        mysql.disconnect(session);
        (has_reply && is_connected)
            .then_some(failure)
            .ok_or_else(lost)
    }

    /// Sends the binlog that a salvage asks for. What it writes to the file may be erased afterwards.
    pub(super) fn save(&mut self, salvage: &Salvage) -> Result<(), Error> {
        let has_reply = self.before_call(true)?;
        let mysql = &self.fleet.servers[TARGET];
        if !mysql.is_up() || !has_reply {
            return Err(lost().into());
        }
        let file = String::from_utf8(salvage.request().split_off(DUMP_REQUEST_BYTES));
        let (entries, _) = mysql
            .binlog_from(&file.expect("a name"))
            .expect("the file exists");
        let mut reader = salvage.reader();
        let mut saved = GtidSet::new();
        for gtid in entries.iter().filter_map(Entry::gtid) {
            let mut written = Vec::new();
            reader.take(&mut packet(&gtid_event(gtid)), &mut written)?;
            saved.extend((!written.is_empty()).then_some(gtid));
        }
        let count = reader.take(&mut packet(&[0xfe]), &mut Vec::new())?;
        assert_eq!(count, Some(saved.count()));
        self.fleet.note(format!("saved {saved}"));
        self.fleet.unsaved.subtract(&saved);
        Ok(())
    }
}

/// Returns the payload with a transaction's first event.
fn gtid_event(gtid: Gtid) -> Vec<u8> {
    let number = gtid.gno.to_le_bytes();
    let (kind, server_id, body) = match gtid.tsid.uuid.as_mariadb() {
        Some((domain, id)) => {
            let body = [&number[..], &domain.to_le_bytes(), &[0; 7]].concat();
            (kind::MARIADB_GTID, id, body)
        }
        None => (
            kind::GTID,
            1,
            [&[0][..], &gtid.tsid.uuid.0, &number].concat(),
        ),
    };
    let header = Header {
        kind,
        server_id,
        len: (HEADER_LEN + body.len()) as u32,
        ..Header::default()
    };
    [&[0][..], &header.encode(), &body].concat()
}

fn packet(payload: &[u8]) -> BytesMut {
    let mut bytes = Vec::new();
    write_packet(&mut bytes, &mut 1, payload);
    BytesMut::from(&bytes[..])
}
