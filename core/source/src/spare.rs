//! Keeps a connection ready for a dump, for when waiting commits keep new logins out of the source.
//!
//! Most of the setup hangs while a `GRANT` waits for its acknowledgement, so a spare connection has
//! finished it beforehand. It does not register: `SHOW REPLICAS` has one row for each server ID, which
//! it would take from the leader.

use kingbus_api::facts::SourceFacts;
use serde::{Deserialize, Serialize};

use crate::reply::{Answer, AnswerReader, Malformed, ServerError};
use crate::setup::{facts_query, parse_facts, query};
use crate::{Failure, Settings, lease};

/// With a lower connection limit, the spares of five voters could crowd out the lease, the probes and
/// the failover checks.
pub const CONNECTION_LIMIT_MIN: u64 = 20;

/// The source closes a spare connection that has been idle for this long. It has to outlast a network
/// partition, and to end the sessions of a node that has vanished.
pub(crate) const IDLE_S_MAX: u32 = 3_600;

/// How a source keeps a new connection out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lockout {
    /// It has reached `max_connections`.
    TooManyConnections,
    /// It accepts the connection, but sends no greeting. A frozen server does the same.
    LoginHangs,
}

/// Which GTIDs a spare connection reports when it takes over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Gtids {
    /// It queries them again.
    Current,
    /// Those of its login. MySQL cannot read a global variable while a `SET GLOBAL` waits for the binlog.
    AtLogin,
}

/// The state of a spare connection after its setup.
#[derive(Debug)]
pub(crate) struct Spare {
    pub(crate) facts: SourceFacts,
    pending: Option<Query>,
    reader: AnswerReader,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Query {
    /// Asks who holds the lease, which no waiting commit can block.
    Lease,
    Facts,
}

/// What a payload from the server has completed.
pub(crate) enum Next {
    Wait,
    Checked { is_lease_free: bool },
    Refreshed(SourceFacts),
}

impl Spare {
    pub(crate) fn new(facts: SourceFacts) -> Spare {
        Spare {
            facts,
            pending: None,
            reader: AnswerReader::default(),
        }
    }

    /// Starts a query, and returns its command.
    pub(crate) fn ask(&mut self, settings: &Settings, what: Query) -> Vec<u8> {
        assert!(self.pending.is_none(), "one query runs at a time");
        self.pending = Some(what);
        match what {
            Query::Lease => query(&lease::holder_query(&lease::lock_name(settings.uuid, ""))),
            Query::Facts => query(facts_query(self.facts.flavor())),
        }
    }

    pub(crate) fn payload(&mut self, settings: &Settings, bytes: &[u8]) -> Result<Next, Failure> {
        let Some(pending) = self.pending else {
            return Err(unsolicited(bytes));
        };
        let Some(answer) = self.reader.feed(bytes) else {
            return Ok(Next::Wait);
        };
        self.pending = None;
        match (pending, answer) {
            (Query::Lease, Ok(Answer::Rows(rows))) => Ok(Next::Checked {
                is_lease_free: rows == [[None]],
            }),
            (Query::Lease, Ok(Answer::Refused(error))) => Ok(Next::Checked {
                is_lease_free: lease::is_unsupported(error.code, &error.message),
            }),
            (Query::Facts, Ok(Answer::Rows(rows))) if !rows.is_empty() => {
                let current = parse_facts(settings, self.facts.flavor(), &rows[0])?;
                self.refreshed(current).map(Next::Refreshed)
            }
            (Query::Facts, Ok(Answer::Refused(error))) => {
                Err(format!("the source refused the version and GTID query: {error}").into())
            }
            (_, Ok(Answer::Done | Answer::Rows(_)) | Err(Malformed)) => {
                Err("unexpected response from the source on a spare connection".into())
            }
        }
    }

    fn refreshed(&self, current: SourceFacts) -> Result<SourceFacts, Failure> {
        // A proxy can move a session to another server.
        if current.server_uuid != self.facts.server_uuid {
            return Err("the spare connection now leads to another server".into());
        }
        Ok(SourceFacts {
            binlog_checksum: current.binlog_checksum,
            owned: current.owned,
            executed: current.executed,
            purged: current.purged,
            ..self.facts.clone()
        })
    }
}

/// Refuses an account whose `max_user_connections` leaves no room for spare connections.
pub(crate) fn check_connection_limit(limit: Option<u64>) -> Result<(), Failure> {
    match limit {
        Some(limit @ 1..CONNECTION_LIMIT_MIN) => Err(format!(
            "the account is limited to {limit} connections. Raise that with ALTER USER ... WITH \
             MAX_USER_CONNECTIONS {CONNECTION_LIMIT_MIN}"
        )
        .into()),
        Some(_) | None => Ok(()),
    }
}

/// Describes a packet that the source has sent on an idle connection.
pub(crate) fn unsolicited(bytes: &[u8]) -> Failure {
    match ServerError::parse(bytes) {
        Some(error) => format!("the source closed the connection: {error}").into(),
        None => "unexpected packet from the source".into(),
    }
}
