//! Runs short-lived connections that query a server's state, and deliver no binlog to the node.

use std::time::Duration;

use kingbus_api::facts::SourceFacts;
use kingbus_api::refusal::ErrorCode;
use kingbus_base::types::Epoch;
use kingbus_binlog::Flavor;
use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_log::state::catalog::{SemiSync, SourceDefinition};
use kingbus_platform::os;
use kingbus_platform::secret::Keys;
use kingbus_platform::tls::Stream;
use kingbus_source::{
    Copies, EmptySearch, EmptyTransactionReader, FIRST_EVENT_MS_MAX, Failure, HeaderReader, Input,
    Output, Retry, Session, SubstituteQuestion, SubstituteSearch, SubstituteStep, Substitutes,
};
use kingbus_sql_client::error::SqlFault;
use kingbus_sql_client::{Options, SqlClient};
use tokio::time::timeout;

use super::{
    CONNECT_TIMEOUT, CloseReason, Identity, NodeHandle, SourceStream, TRY_TIMEOUT, connect,
    session, settings, unencrypted,
};
use crate::failover::liveness;

impl Identity {
    /// Returns an identity for a command, which runs outside a node.
    pub(crate) fn anonymous(keys: &Keys) -> Identity {
        Identity {
            // A high ID is unlikely to collide with another replica's, which the source would then
            // disconnect.
            server_id: os::random::<u32>() | 1 << 31,
            server_uuid: Uuid(os::random()),
            port: 0,
            keys: keys.clone(),
            logins: Default::default(),
            config: Default::default(),
        }
    }
}

/// Logs in and fetches only the server's state.
pub(crate) async fn fetch_facts(
    epoch: Epoch,
    identity: &Identity,
    definition: &SourceDefinition,
) -> Result<SourceFacts, Failure> {
    // This connection receives nothing that could be acknowledged.
    let definition = SourceDefinition {
        semi_sync: SemiSync::Off,
        ..definition.clone()
    };
    let fetched = timeout(
        CONNECT_TIMEOUT,
        ask(epoch, identity, &definition, FollowUp::Quit),
    )
    .await;
    match fetched {
        // Without a replication connection, nothing else shows whether the source is alive.
        Ok(Err(failure)) if epoch == Epoch(0) => {
            Err(liveness::confirm(failure, &definition, &identity.keys).await)
        }
        Ok(result) => result,
        Err(_) => Err(SqlFault::Timeout(CONNECT_TIMEOUT).into()),
    }
}

/// Reads the header events of a MariaDB binlog file.
pub(crate) async fn fetch_header(
    identity: &Identity,
    source: &SourceDefinition,
    file: &str,
) -> Result<Input, CloseReason> {
    let fetch = async {
        let (mut client, (mut reader, command)) = (
            SqlClient::connect(source, &identity.keys, &identity.logins, Options::default())
                .await?,
            HeaderReader::new(file),
        );
        client.rows(HeaderReader::SETUP).await?;
        client.send(&command).await?;
        loop {
            client.receive().await?;
            if let Some(events) = reader.receive(&mut client.input)? {
                return Ok(Input::Header(events));
            }
        }
    };
    let fetched = timeout(CONNECT_TIMEOUT, fetch)
        .await
        .unwrap_or_else(|_| Err(Failure::from("timed out")));
    fetched.map_err(|error| CloseReason::Lost(HeaderReader::failure(file, &error)))
}

/// Returns the stored transactions that the source has only as empty ones.
pub(crate) async fn find_substitutes(
    identity: &Identity,
    node: &NodeHandle,
    source: &SourceDefinition,
    question: SubstituteQuestion,
) -> Result<Substitutes, Failure> {
    let executed = question.executed.clone();
    let mut search = SubstituteSearch::new(question);
    loop {
        match search.step() {
            SubstituteStep::Find(key) => match node.find(key).await {
                Ok(found) => search.stored(Some(found)),
                Err(refusal) if refusal.code == ErrorCode::Purged => search.stored(None),
                Err(refusal) => return Err(refusal.to_string().into()),
            },
            SubstituteStep::Read(gtids) => {
                let reader = EmptyTransactionReader::new(gtids, executed.clone());
                search.read(read_copies(identity, source, reader).await?);
            }
            SubstituteStep::Done(substitutes) => return Ok(substitutes),
        }
    }
}

async fn read_copies(
    identity: &Identity,
    source: &SourceDefinition,
    mut reader: EmptyTransactionReader,
) -> Result<Copies, Failure> {
    loop {
        let options = Options {
            timeout: Duration::from_millis(FIRST_EVENT_MS_MAX),
            ..Options::default()
        };
        let mut client =
            SqlClient::connect(source, &identity.keys, &identity.logins, options).await?;
        client.rows(&reader.setup()).await?;
        client.send(&reader.command()).await?;
        loop {
            client.receive().await?;
            match reader.receive(&mut client.input)? {
                Some(EmptySearch::Found(copies)) => return Ok(copies),
                Some(EmptySearch::Reconnect) => break,
                None => {}
            }
        }
    }
}

/// The action to take after fetching the server's state.
#[derive(Clone, Copy)]
enum FollowUp {
    Quit,
    /// Request a dump and wait for it to start.
    Dump,
}

/// Logs in, fetches the server's state and performs `then`.
async fn ask(
    epoch: Epoch,
    identity: &Identity,
    definition: &SourceDefinition,
    then: FollowUp,
) -> Result<SourceFacts, Failure> {
    let attempt = |definition| async move { ask_once(epoch, identity, &definition, then).await };
    with_login(identity, definition, attempt).await
}

/// Runs a connection attempt under the account's login backoff. If TLS fails and is optional, the attempt
/// is repeated without it.
pub(crate) async fn with_login<T, F: Future<Output = Result<T, CloseReason>>>(
    identity: &Identity,
    definition: &SourceDefinition,
    attempt: impl Fn(SourceDefinition) -> F,
) -> Result<T, Failure> {
    let login = identity.logins.begin(definition, &identity.keys).await?;
    let result = match (attempt(definition.clone()).await, unencrypted(definition)) {
        (Err(CloseReason::NotEncrypted(_)), Some(plain)) => attempt(plain).await,
        (result, _) => result,
    };
    let mut result = result.map_err(CloseReason::failure);
    match &mut result {
        Ok(_) => login.succeeded(),
        Err(failure) => login.failed(failure),
    }
    result
}

async fn ask_once(
    epoch: Epoch,
    identity: &Identity,
    definition: &SourceDefinition,
    then: FollowUp,
) -> Result<SourceFacts, CloseReason> {
    let address = format!("{}:{}", definition.host, definition.port);
    let stream = connect(&address).await?;
    // Only a test of the connection has an identity of its own to register with.
    let mut session = match identity.config {
        Some(_) => Session::for_queries(settings(identity, definition, &stream)?),
        None => session(epoch, identity, definition, &stream)?,
    };
    let mut wire = SourceStream {
        stream: Stream::Plain(stream),
        definition,
        keys: &identity.keys,
    };
    let (mut facts, mut done) = (None, matches!(then, FollowUp::Quit));
    loop {
        let input = wire.receive(&mut session).await;
        session.step(input);
        while let Some(output) = wire.poll(&mut session).await? {
            done |= output == Output::Begun;
            if let Output::Established(reported) = output {
                session.step(match then {
                    FollowUp::Quit => Input::Quit,
                    FollowUp::Dump => Input::Dump {
                        executed: reported.executed.clone(),
                        doubtful: GtidSet::default(),
                        stored: None,
                    },
                });
                facts = Some(reported);
            }
        }
        if done && let Some(facts) = facts.take() {
            return Ok(facts);
        }
    }
}

/// Tests a source as a node would use it, without needing a node: the login, the privileges and a
/// dump. Errors include the source's address.
pub async fn test_connection(
    identity: &Identity,
    source: &SourceDefinition,
) -> Result<SourceFacts, Failure> {
    let both = async {
        let facts = ask(Epoch(0), identity, source, FollowUp::Quit).await?;
        // The source must not wait for acknowledgements from this connection.
        let source = SourceDefinition {
            semi_sync: SemiSync::Off,
            ..source.clone()
        };
        ask(Epoch(0), identity, &source, FollowUp::Dump).await?;
        Ok(facts)
    };
    let tested = timeout(TRY_TIMEOUT, both).await;
    let tested = tested.unwrap_or_else(|_| Err(Failure::from(SqlFault::Timeout(TRY_TIMEOUT))));
    tested.map_err(|failure| failure.at(&source.server().to_string()))
}

/// Like [`test_connection`], but ends before a node that has forwarded the request gives up, and
/// refuses another stream's source.
pub(crate) async fn test_settings(
    node: &NodeHandle,
    server: &SourceDefinition,
    keys: &Keys,
) -> Result<Flavor, Failure> {
    let tested = timeout(
        CONNECT_TIMEOUT,
        test_connection(&Identity::anonymous(keys), server),
    )
    .await;
    let late =
        |_| Failure::from(SqlFault::Timeout(CONNECT_TIMEOUT)).at(&server.server().to_string());
    let facts = tested.map_err(late)??;
    check_owner(node, server, &facts)?;
    Ok(facts.flavor())
}

/// Refuses a server that has turned out to be another stream's source.
pub(crate) fn check_owner(
    node: &NodeHandle,
    server: &SourceDefinition,
    facts: &SourceFacts,
) -> Result<(), Failure> {
    node.check_source(server, Some(facts.server_uuid))
        .map_err(|refusal| Failure {
            retry: Retry::Seldom,
            answered: true,
            ..refusal.text.into()
        })
}
