//! Deletes a stream whose creation has failed, unless it may have acknowledged a transaction.

use kingbus_admin_api::endpoints;
use kingbus_api::refusal::ErrorCode;
use kingbus_api::states::SourceState;
use kingbus_api::streams::StreamOverview;

use crate::client::fleet::Fleet;
use crate::client::node_args::ClusterArgs;
use crate::client::{Client, ClientError};

/// Rolls back the creation of a stream, and says what became of it.
pub(super) fn roll_back(args: &ClusterArgs, stream: &StreamOverview) -> String {
    let name = &stream.name;
    // A stream is served as soon as it has binlog, and must not be paused then.
    let result = if stream.serving.is_empty()
        && let Ok((cluster, stream)) = connect(args, name)
    {
        delete_if_unused(&cluster, &stream, name)
    } else {
        Ok(false)
    };
    match result {
        Ok(true) => format!(
            "The stream '{name}' was not created. Run the command again once that is fixed, or add \
             --wait=false for a stream that keeps trying."
        ),
        Ok(false) => format!(
            "The stream '{name}' exists and keeps trying. Correct it with `kingbus source set --stream \
             {name}`, or run `kingbus streams remove {name}`."
        ),
        Err(error) => format!(
            "Cannot confirm that the stream '{name}' was removed: {error}\nIf `kingbus streams list` still \
             shows it, it may be paused, which blocks semi-sync commits. Run `kingbus source resume --stream \
             {name}`, and check `kingbus status --stream {name}` for binlog before you delete it."
        ),
    }
}

/// Returns a client for the cluster, and one for a node that stores the stream.
fn connect(args: &ClusterArgs, name: &str) -> anyhow::Result<(Client, Client)> {
    let probe = |stream: &Client| stream.call(&endpoints::SOURCE).map(|_| stream.clone());
    Ok((args.client()?, Fleet::open(args)?.ask_one(name, probe)?))
}

/// Returns whether the stream is gone.
///
/// A stream commits its source's version before it requests any binlog. One that is paused without that
/// version therefore stays empty, even if the source comes up at this moment.
fn delete_if_unused(cluster: &Client, stream: &Client, name: &str) -> Result<bool, ClientError> {
    stream.call(&endpoints::PAUSE_SOURCE)?;
    let source = stream.get(&endpoints::SOURCE)?;
    if source.state != SourceState::Paused || source.version.is_some() {
        stream.call(&endpoints::RESUME_SOURCE)?;
        return Ok(false);
    }
    match cluster.call(&endpoints::DELETE_STREAM.of(name)) {
        Err(error) if error.code() != ErrorCode::NotFound => Err(error),
        Ok(_) | Err(_) => Ok(true),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use axum::http::{Method, Uri};
    use axum::{Json, Router};
    use serde_json::json;
    use tokio::net::TcpListener;
    use tokio::runtime::Runtime;

    use super::*;
    use crate::client::Encryption;

    /// Returns the result and the requests, if the stream reports this after the pause.
    fn requests(state: &str, version: Option<&str>) -> (bool, Vec<String>) {
        let reply = json!({"done": true, "state": state, "version": version, "semi_sync": false});
        let (record, recorded) = mpsc::channel();
        let routes = Router::new().fallback(move |method: Method, uri: Uri| async move {
            record.send(format!("{method} {uri}")).expect("recorded");
            Json(reply)
        });
        let runtime = Runtime::new().expect("a runtime");
        let listener = runtime
            .block_on(TcpListener::bind("127.0.0.1:0"))
            .expect("a port");
        let at = listener.local_addr().expect("an address").to_string();
        runtime.spawn(axum::serve(listener, routes).into_future());
        let client =
            Client::new(at.clone(), at, Encryption::Never, None, None, None).expect("a client");
        let is_deleted = delete_if_unused(&client, &client, "a").expect("responses");
        (is_deleted, recorded.try_iter().collect())
    }

    #[test]
    fn stream_is_deleted_only_if_it_was_paused_before_its_source_came_up() {
        for (state, version, is_deleted, last) in [
            ("paused", None, true, "DELETE /v1/streams/a"),
            ("paused", Some("8.4.2"), false, "POST /v1/source/resume"),
            ("connecting", None, false, "POST /v1/source/resume"),
        ] {
            let expected = ["POST /v1/source/pause", "GET /source", last].map(str::to_owned);
            assert_eq!(requests(state, version), (is_deleted, expected.to_vec()));
        }
    }
}
