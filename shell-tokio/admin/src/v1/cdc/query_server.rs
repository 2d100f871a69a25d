//! Configures the query server.

use axum::Json;
use axum::response::Response;
use kingbus_admin_api::Done;
use kingbus_admin_api::cdc::{NewQueryServer, QueryServerSet};
use kingbus_api::cdc::QueryServerStatus;
use kingbus_base::invalid::InvalidValue;
use kingbus_log::state::catalog::Catalog;
use kingbus_log::state::cdc::{CdcChange, QueryServer};
use kingbus_mysql_port::query::QuerySession;
use kingbus_platform::config::new_source::NewSource;
use kingbus_platform::secret::{Keys, Secret};
use kingbus_sql_client::logins::Logins;

use crate::Port;
use crate::server::errors::Failure;
use crate::server::signature::JsonBody;

pub(crate) async fn get(port: Port) -> Result<Json<Option<QueryServerStatus>>, Response> {
    Ok(Json(port.status().await?.query_server))
}

pub(crate) async fn put(
    port: Port,
    body: JsonBody<NewQueryServer>,
) -> Result<Json<QueryServerSet>, Failure> {
    let catalog = port.node().await?.catalog().await?;
    let new = define(body.parse_redacted()?, &catalog, &port.keys)?;
    let warning = test_login(&port, &new).await?;
    let Json(done) = port
        .change_cdc(CdcChange::SetQueryServer(Some(new)))
        .await?;
    Ok(Json(QueryServerSet { done, warning }))
}

/// Returns a warning if the account can read passwords.
pub(crate) async fn test_login(port: &Port, new: &QueryServer) -> Result<Option<String>, Failure> {
    let node = port.node().await?;
    let mut catalog = node.catalog().await?;
    catalog.cdc.query_server = Some(new.clone());
    let server = catalog
        .query_server()
        .ok_or("No source is configured. Run `kingbus source set` first.")?;
    let mut session =
        QuerySession::open(&node, server, &port.keys, &Logins::default(), None).await?;
    Ok(session.password_warning().await?)
}

pub(crate) async fn delete(port: Port) -> Result<Json<Done>, Failure> {
    port.change_cdc(CdcChange::SetQueryServer(None)).await
}

fn define(
    new: NewQueryServer,
    catalog: &Catalog,
    keys: &Keys,
) -> Result<QueryServer, InvalidValue> {
    let NewQueryServer {
        source,
        host,
        port,
        user,
        password,
        ssl_mode,
        ssl_ca,
        ssl_cert,
        ssl_key,
        public_key,
        get_public_key,
    } = new;
    let has_own = [&host, &ssl_mode, &ssl_ca, &ssl_cert, &ssl_key, &public_key]
        .iter()
        .any(|one| one.is_some());
    if source && !has_own && port.is_none() && get_public_key.is_none() {
        return Ok(QueryServer::Source {
            user,
            password: keys.seal(&Secret::new(password)),
        });
    } else if source || host.is_none() {
        return Err(InvalidValue::new(
            "give either a host with its port and TLS settings, or source",
        ));
    }
    let (user, password) = (Some(user), Some(password));
    let new = NewSource {
        host,
        port,
        user,
        password,
        ssl_mode,
        ssl_ca,
        ssl_cert,
        ssl_key,
        public_key,
        get_public_key,
        ..NewSource::default()
    };
    let new = NewSource {
        port: Some(new.server(None)?.1),
        ..new
    };
    Ok(QueryServer::Fixed(Box::new(
        new.apply(catalog.query_server().as_ref(), keys)?,
    )))
}
