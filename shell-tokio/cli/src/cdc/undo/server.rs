//! Keeps the sessions of `kingbus undo` with the MySQL server.

use std::time::Duration;

use anyhow::{Context as _, Result};
use kingbus_api::inspection::TableFacts;
use kingbus_log::state::failover_state;
use kingbus_mysql::{Session, on};
use kingbus_schema::Name;
use kingbus_sql_client::{Options, Reply};
use kingbus_undo::ServerState;
use tokio::time::timeout;

use crate::servers::connections::{Connection, Connections};

/// The sessions are idle while the binlog is read, and while the user decides.
const KEEP_OPEN: &str = "SET wait_timeout = 28800";

const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Server {
    address: failover_state::Server,
    writer: Connection,
    /// Sees the rows as they were before the writer's transaction.
    observer: Connection,
}

impl Server {
    pub(super) fn connect(
        connections: &Connections,
        address: failover_state::Server,
    ) -> Result<Server> {
        let connect = |multi_statements| {
            let options = Options {
                multi_statements,
                ..Options::default()
            };
            connections.open_with(&address, options, &[KEEP_OPEN])
        };
        Ok(Server {
            writer: connect(true)?,
            observer: connect(false)?,
            address,
        })
    }

    pub(super) fn add_facts(&mut self, facts: &mut [TableFacts], names: &[Name]) -> Result<()> {
        let statements = kingbus_undo::statements_for_facts(names);
        let replies = self
            .writer
            .run(async |client| client.rows_of_each(&statements).await)?;
        kingbus_undo::add_facts(facts, names, replies);
        Ok(())
    }

    /// Makes sure that no earlier run can still commit. Returns whether it had to wait for another command.
    pub(super) fn lock(&mut self) -> Result<bool> {
        Ok(self.session().lock()?)
    }

    pub(super) fn state(&mut self) -> Result<ServerState> {
        let query = ServerState::query(self.writer.client().flavor());
        ServerState::parse(&self.session().rows(&query)?).context("cannot parse the server's GTIDs")
    }

    /// Returns the statement's only value, if it has one.
    pub(super) fn execute(&mut self, statement: &str) -> Result<String> {
        Ok(self.session().rows(statement)?.concat().concat())
    }

    /// Returns the replies up to the first error.
    pub(super) fn execute_all(&mut self, statements: &str, count: usize) -> Result<Vec<Reply>> {
        Ok(self
            .writer
            .run(async |client| client.query_all(statements, count).await)?)
    }

    pub(super) fn prepare_observer(&mut self, session: &str) -> Result<()> {
        self.observe(session)?;
        self.observe("SET autocommit = 1")?;
        self.observe("SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")?;
        Ok(())
    }

    pub(super) fn observe(&mut self, query: &str) -> Result<String> {
        let rows = on(&mut self.observer, &self.address).rows(query)?;
        Ok(rows.concat().concat())
    }

    fn session(&mut self) -> Session<'_> {
        on(&mut self.writer, &self.address)
    }
}

/// The server notices a closed connection only after a moment, in which the next run would find the lock
/// taken.
impl Drop for Server {
    fn drop(&mut self) {
        let release = format!("ROLLBACK; {}", Session::unlock_statement());
        // The connection may be lost already.
        let _ = self
            .writer
            .run(async |client| timeout(RELEASE_TIMEOUT, client.query_all(&release, 2)).await);
    }
}
