//! Carries the statements of one reconciler visit to a MySQL server, and the replies back.

use std::net::IpAddr;
use std::time::Duration;

use kingbus_api::streams::login_name;
use kingbus_log::state::catalog::SourceDefinition;
use kingbus_mysql::{Conversation, Details, Next, Observation, StoreAccount, Visit, VisitResult};
use kingbus_platform::config::Config;
use kingbus_platform::secret::Secret;
use kingbus_source::Failure;
use kingbus_sql_client::error::{SqlError, SqlFault};
use kingbus_sql_client::{Options, SqlClient};
use tokio::time::{Instant, timeout_at};

use super::{Permit, liveness};
use crate::Identity;

/// Observes a server and its settings without changing anything.
pub async fn inspect(
    identity: &Identity,
    config: &Config,
    server: &SourceDefinition,
) -> Result<Observation, Failure> {
    let visit = Visit {
        change: None,
        details: Details::default(),
    };
    let password = &config.replicas.password;
    let result = run(identity, config, password, server, &visit, None).await;
    result.observed.map_err(|unobserved| unobserved.text.into())
}

/// Runs a visit. Without a permit it is an inspection, which changes nothing. `password` is the one with
/// which the server would replicate from this node.
pub(crate) async fn run(
    identity: &Identity,
    config: &Config,
    password: &Secret,
    server: &SourceDefinition,
    visit: &Visit,
    permit: Option<&mut Permit>,
) -> Box<VisitResult> {
    let timeout = Duration::from_millis(visit.timeout_ms());
    let (deadline, options) = (
        Instant::now() + timeout,
        Options {
            timeout,
            ..Options::default()
        },
    );
    let broken = |text: String| Failure {
        answered: true,
        ..text.into()
    };
    let mut failure =
        match SqlClient::connect(server, &identity.keys, &identity.logins, options).await {
            Err(failure) if visit.details.liveness => {
                liveness::confirm(failure, server, &identity.keys).await
            }
            Err(failure) => failure,
            Ok(client) => {
                let account = store_account(config, password, identity.port, client.local);
                let conversation = Conversation::new(visit, &account);
                match timeout_at(deadline, converse(client, conversation, permit)).await {
                    Ok(Ok(result)) => return result,
                    Ok(Err(error)) => broken(error.to_string()),
                    Err(_) => broken(SqlFault::Timeout(timeout).to_string()),
                }
            }
        };
    // The reconciler names the server itself.
    let address = format!("{}: ", server.server());
    failure.text = failure.text.trim_start_matches(&address).to_owned();
    Box::new(VisitResult::failed(&failure))
}

async fn converse(
    mut client: SqlClient,
    mut conversation: Conversation,
    mut permit: Option<&mut Permit>,
) -> Result<Box<VisitResult>, SqlError> {
    if permit.is_none() {
        conversation.include_settings();
    }
    loop {
        match conversation.advance() {
            Next::AwaitPermit => conversation.permit(match &mut permit {
                Some(permit) => permit.request().await,
                None => false,
            }),
            Next::Query(statement) => conversation.receive(client.query(&statement).await?),
            Next::Done(mut result) => {
                if let Ok(seen) = &mut result.observed {
                    seen.certificate_risk = client.risk();
                }
                client.close().await;
                return Ok(result);
            }
        }
    }
}

/// Returns how the server reaches this node.
fn store_account(config: &Config, password: &Secret, port: u16, local: IpAddr) -> StoreAccount {
    let replicas = &config.replicas;
    StoreAccount {
        host: replicas.host_from(local),
        port,
        compression: replicas.required_compression(),
        user: login_name(&replicas.user, config.stream_name()),
        password: password.reveal().to_owned(),
    }
}
