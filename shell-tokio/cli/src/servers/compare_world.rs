//! Performs the I/O of a comparison.

use std::time::Duration;

use anyhow::Result;
use kingbus_admin_api::cdc::WantedChanges;
use kingbus_admin_api::endpoints;
use kingbus_admin_api::source::leaders_source;
use kingbus_base::text::printable;
use kingbus_binlog::gtid::GtidSet;
use kingbus_compare::{Error, Side, World};
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::{Io, SessionError};
use kingbus_source::{Reply, RowReader};

use super::connections::{Connection, Connections, lost, now_ms};
use super::provision_world::source_address;
use crate::client::Client;
use crate::status::fetch_status;
use crate::terminal::progress;

/// Longer than a statement waits for a lock, or than a server sorts a large table.
const TIMEOUT: Duration = Duration::from_secs(600);

/// The same limit as for a row change.
const ROW_BYTES_MAX: usize = 64 << 20;

pub(crate) struct CompareWorld<'a> {
    client: &'a Client,
    /// The source, and the replica.
    connections: [&'a Connections; 2],
    links: [Link; 2],
}

struct Link {
    server: Server,
    connection: Option<Connection>,
    /// The result that is being read.
    result: Option<RowReader>,
}

impl<'a> CompareWorld<'a> {
    pub(crate) fn new(
        connections: [&'a Connections; 2],
        client: &'a Client,
        replica: &Server,
    ) -> Result<CompareWorld<'a>> {
        let status = fetch_status(client)?.status;
        let source = leaders_source(&status);
        let link = |server| Link {
            server,
            connection: None,
            result: None,
        };
        Ok(CompareWorld {
            connections,
            client,
            links: [
                source_address(source.host.as_ref(), source.port)?,
                replica.clone(),
            ]
            .map(link),
        })
    }

    pub(crate) fn source(&self) -> &Server {
        &self.links[Side::Source as usize].server
    }

    pub(crate) fn check_source_login(&mut self) -> Result<(), Error> {
        self.start(Side::Source, |_| Ok(()))
    }

    /// Starts a statement on a connection that is idle.
    fn start<T>(
        &mut self,
        side: Side,
        call: impl FnOnce(&mut Connection) -> Result<T>,
    ) -> Result<T, Error> {
        let link = &mut self.links[side as usize];
        let is_idle = link.result.take().is_none();
        let mut connection = match link.connection.take().filter(|_| is_idle) {
            Some(connection) => connection,
            None => self.connections[side as usize]
                .open(&link.server, TIMEOUT, &kingbus_compare::session())
                .map_err(io)?,
        };
        let value = call(&mut connection).map_err(io)?;
        link.connection = Some(connection);
        Ok(value)
    }
}

impl Io for CompareWorld<'_> {
    fn query(&mut self, server: &Server, statement: &str) -> Result<Reply, SessionError> {
        let side = if server == self.source() {
            Side::Source
        } else {
            Side::Replica
        };
        self.start(side, |connection| Ok(connection.query(server, statement)?))
            .map_err(lost)
    }

    fn now_ms(&self) -> u64 {
        now_ms()
    }

    fn sleep(&mut self, ms: u64) {
        std::thread::sleep(Duration::from_millis(ms));
    }

    fn progress(&mut self, text: &str) {
        progress::update(&printable(text));
    }
}

impl World for CompareWorld<'_> {
    fn server(&self, side: Side) -> Server {
        self.links[side as usize].server.clone()
    }

    fn select(&mut self, side: Side, statement: &str) -> Result<(), Error> {
        self.start(side, |connection| {
            connection.send(&kingbus_sql_client::query(statement))
        })?;
        self.links[side as usize].result = Some(RowReader::new(ROW_BYTES_MAX));
        Ok(())
    }

    fn fetch(&mut self, side: Side, row: &mut dyn FnMut(&[u8])) -> Result<Option<Reply>, Error> {
        let link = &mut self.links[side as usize];
        let (connection, result) = link
            .connection
            .as_mut()
            .zip(link.result.as_mut())
            .expect("rows were selected");
        connection.receive(TIMEOUT).map_err(io)?;
        let end = result.take(&mut connection.client().input, row);
        let end = end.map_err(|error| Error::Unreadable(format!("a row is too large: {error}")))?;
        if end.is_some() {
            link.result = None;
        }
        Ok(end)
    }

    fn stored(&mut self) -> Result<GtidSet, Error> {
        let status = fetch_status(self.client).map_err(io)?.status;
        let source = leaders_source(&status);
        let is_changing = source
            .failover_state
            .as_ref()
            .is_some_and(|state| state.operation.is_some());
        if is_changing
            || source_address(source.host.as_ref(), source.port).map_err(io)? != *self.source()
        {
            return Err(Error::SourceChanged);
        }
        Ok(status.executed.clone())
    }

    fn changes(
        &mut self,
        after: &GtidSet,
        tables: &str,
        line: &mut dyn FnMut(&[u8]),
    ) -> Result<(), Error> {
        let wanted = WantedChanges {
            after: Some(if after.is_empty() {
                "earliest".to_owned()
            } else {
                after.to_string()
            }),
            until: Some("latest".to_owned()),
            tables: Some(tables.to_owned()),
            errors: Some("skip".to_owned()),
            xa: Some("committed".to_owned()),
            ..WantedChanges::default()
        };
        let mut pending = Vec::new();
        let each = |bytes: &[u8]| {
            for part in bytes.split_inclusive(|byte| *byte == b'\n') {
                pending.extend_from_slice(part);
                if part.ends_with(b"\n") {
                    line(&pending);
                    pending.clear();
                }
            }
            Ok(())
        };
        self.client
            .download(&endpoints::CHANGES.query(&wanted), each)
            .map_err(io)
    }

    fn report_lag(&mut self) {
        let replica = &self.links[Side::Replica as usize].server;
        progress::report(&format!(
            "Waiting for {replica} to catch up with the source."
        ));
    }
}

fn io(error: impl Into<anyhow::Error>) -> Error {
    Error::Io(format!("{:#}", error.into()))
}
