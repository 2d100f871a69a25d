//! Runs short-lived connections that query a server's state or execute statements on it, and
//! deliver no binlog to the node.

use std::net::IpAddr;

use kingbus_core::api::facts::SourceFacts;
use kingbus_core::base::types::Epoch;
use kingbus_core::binlog::gtid::{GtidSet, Uuid};
use kingbus_core::log::state::catalog::SourceDefinition;
use kingbus_core::source::{Failure, Input, Output, Session};
use tokio::time::timeout;

use super::{
    CONNECT_TIMEOUT, CloseReason, Identity, SourceStream, TRY_TIMEOUT, connect, connection_lost,
    read, session, settings, unencrypted,
};
use crate::os;
use crate::secret::Keys;
use crate::tls::Stream;

/// Limit on the result text of one connection. The largest results are the definitions of all
/// tables.
const ANSWERS_BYTES_MAX: usize = 128 << 20;

impl Identity {
    /// Returns an identity for a command, which runs outside a node.
    pub(super) fn anonymous(keys: &Keys) -> Identity {
        Identity {
            // A high ID is unlikely to collide with another replica's, which the source would then
            // disconnect.
            server_id: os::random::<u32>() | 1 << 31,
            server_uuid: Uuid(os::random()),
            port: 0,
            keys: keys.clone(),
            config: Default::default(),
        }
    }
}

/// A server's state and query results.
pub struct QueryResults {
    /// The server's state before any statement ran.
    pub facts: SourceFacts,
    /// The rows of each statement that returned a result set.
    pub answers: Vec<Vec<Vec<String>>>,
}

/// Logs in and fetches only the server's state.
pub(super) async fn fetch_facts(
    epoch: Epoch,
    identity: &Identity,
    definition: &SourceDefinition,
) -> Result<SourceFacts, CloseReason> {
    // This connection receives nothing that could be acknowledged.
    let definition = SourceDefinition {
        semi_sync: false,
        ..definition.clone()
    };
    let late = || Err(CloseReason::Lost("timed out".into()));
    timeout(
        CONNECT_TIMEOUT,
        ask(epoch, identity, &definition, FollowUp::Quit),
    )
    .await
    .unwrap_or_else(|_| late())
    .map(|said| said.facts)
}

/// Builds the statements for a server from its state and this node's address as the server sees it.
pub type Statements<'a> = &'a (dyn Fn(&SourceFacts, IpAddr) -> Vec<String> + Sync);

/// Fetches a server's state and executes `statements` on it, if given.
pub async fn query(
    identity: &Identity,
    definition: &SourceDefinition,
    statements: Option<Statements<'_>>,
) -> Result<QueryResults, String> {
    let definition = SourceDefinition {
        semi_sync: false,
        ..definition.clone()
    };
    let (bound, then) = match statements {
        Some(statements) => (TRY_TIMEOUT, FollowUp::Run(statements)),
        None => (CONNECT_TIMEOUT, FollowUp::Quit),
    };
    let tried = async {
        match ask(Epoch(0), identity, &definition, then).await {
            Err(CloseReason::NotEncrypted(text)) => match unencrypted(&definition) {
                Some(definition) => ask(Epoch(0), identity, &definition, then).await,
                None => Err(CloseReason::NotEncrypted(text)),
            },
            done => done,
        }
    };
    let tried = timeout(bound, tried).await;
    let tried = tried.unwrap_or_else(|_| Err(CloseReason::Lost("timed out".into())));
    tried.map_err(|over| over.failure().text)
}

/// The action to take after fetching the server's state.
#[derive(Clone, Copy)]
enum FollowUp<'a> {
    Quit,
    /// Request a dump and wait for it to start.
    Dump,
    /// Run these statements.
    Run(Statements<'a>),
}

/// Logs in, fetches the server's state and performs `then`.
async fn ask(
    epoch: Epoch,
    identity: &Identity,
    definition: &SourceDefinition,
    then: FollowUp<'_>,
) -> Result<QueryResults, CloseReason> {
    // Only a test of the connection has an identity of its own to register with.
    let mut session = match identity.config {
        Some(_) => Session::for_queries(settings(identity, definition)?),
        None => session(epoch, identity, definition)?,
    };
    let address = format!("{}:{}", definition.host, definition.port);
    let stream = connect(&address).await?;
    let own = stream.local_addr();
    let own = own.map_err(|error| CloseReason::Lost(error.to_string().into()))?;
    let mut wire = SourceStream {
        stream: Stream::Plain(stream),
        definition,
        keys: &identity.keys,
    };
    let (mut facts, mut done) = (None, matches!(then, FollowUp::Quit));
    let (mut answers, mut bytes) = (Vec::new(), 0);
    loop {
        let input = match read(&mut wire.stream, &mut session).await {
            Ok(0) => Input::ConnectionLost("it closed the connection".to_owned()),
            Ok(_) => Input::Received,
            Err(error) => connection_lost(&error),
        };
        session.step(input);
        while let Some(output) = session.poll() {
            match output {
                Output::Send(bytes) => {
                    let sent = wire.send(&bytes).await;
                    sent.map_err(|error| CloseReason::Lost(error.to_string().into()))?;
                }
                Output::Encrypt => wire.encrypt().await?,
                Output::Established(said) => {
                    session.step(match then {
                        FollowUp::Quit => Input::Quit,
                        FollowUp::Run(statements) => Input::Run(statements(&said, own.ip())),
                        FollowUp::Dump => Input::Dump {
                            executed: said.executed.clone(),
                            doubtful: GtidSet::default(),
                            stored: None,
                        },
                    });
                    facts = Some(said);
                }
                Output::Failed(failure) => return Err(CloseReason::Lost(failure)),
                Output::Rows(rows) => {
                    bytes += rows.iter().flatten().map(String::len).sum::<usize>();
                    if bytes > ANSWERS_BYTES_MAX {
                        return Err(CloseReason::Lost("the response is too large".into()));
                    }
                    answers.push(rows);
                }
                Output::Begun | Output::Ran => done = true,
                Output::Chunk { .. } | Output::Waits(_) => {}
            }
        }
        if done && let Some(facts) = facts.take() {
            return Ok(QueryResults { facts, answers });
        }
    }
}

/// Tests a source as a node would use it, without needing a node: the login, the privileges and a
/// dump. Errors include the source's address.
pub async fn test_connection(
    identity: &Identity,
    source: &SourceDefinition,
) -> Result<SourceFacts, Failure> {
    let mut tried = test_with_timeout(identity, source).await;
    if let (Err(CloseReason::NotEncrypted(_)), Some(source)) = (&tried, unencrypted(source)) {
        tried = test_with_timeout(identity, &source).await;
    }
    tried.map_err(|over| {
        over.failure()
            .at(&format!("{}:{}", source.host, source.port))
    })
}

async fn test_with_timeout(
    identity: &Identity,
    source: &SourceDefinition,
) -> Result<SourceFacts, CloseReason> {
    let both = async {
        let facts = ask(Epoch(0), identity, source, FollowUp::Quit).await?.facts;
        // The source must not wait for acknowledgements from this connection.
        let source = SourceDefinition {
            semi_sync: false,
            ..source.clone()
        };
        ask(Epoch(0), identity, &source, FollowUp::Dump).await?;
        Ok(facts)
    };
    let late = |_| {
        let seconds = TRY_TIMEOUT.as_secs();
        Err(CloseReason::Lost(
            format!("no response within {seconds} s").into(),
        ))
    };
    timeout(TRY_TIMEOUT, both).await.unwrap_or_else(late)
}
