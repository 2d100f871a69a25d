//! Serves every route under `/v1/streams/NAME/` too. The prefix is removed before routing and
//! authorization, and the handler then gets that stream's [`Port`].

use std::convert::Infallible;

use axum::extract::{FromRequestParts, Request, State};
use axum::http::request::Parts;
use axum::http::{self, StatusCode, header};
use axum::middleware::Next;
use axum::response::Response;
use kingbus_admin_api::headers::UNUSED_DEFAULT;
use kingbus_admin_api::streams::{AS_IS, in_stream};
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::streams::DEFAULT;
use kingbus_host::Absence;
use kingbus_store::node::event_log::stream_span;
use tracing::Instrument as _;

use super::auth::is_open;
use crate::{Port, error, refused};

/// The routes that have no `/v1`, and no twin that has.
const UNVERSIONED: [&str; 8] = [
    "livez",
    "readyz",
    "healthz",
    "writer",
    "reader",
    "metrics",
    "sources",
    "containerStats",
];

/// The routes that manage streams, and so belong to none.
const OF_CLUSTER: [&str; 4] = ["move", "rebuild", "streams", "nodes"];

/// The routes that are useful even if the default stream has no source.
const ABOUT_NODES: [&str; 10] = [
    "/doctor",
    "/rejoin",
    "/status",
    "/streams",
    "/nodes",
    "/members",
    "/operations",
    "/metrics",
    "/livez",
    "/readyz",
];

/// The stream that a request names in its path.
#[derive(Clone)]
pub(crate) struct Named(pub(crate) String);

fn split(path: &str) -> Option<(&str, String)> {
    let (name, rest) = path.strip_prefix("/v1/streams/")?.split_once('/')?;
    let route = match rest.split('/').next()? {
        AS_IS => rest[AS_IS.len()..].to_owned(),
        first if UNVERSIONED.contains(&first) => format!("/{rest}"),
        _ => format!("/v1/{rest}"),
    };
    let is_of_cluster = OF_CLUSTER
        .iter()
        .any(|first| route.starts_with(&format!("/v1/{first}")));
    (!is_of_cluster).then_some((name, route))
}

/// Moves the stream from the request's path into its [`Named`] extension.
pub(crate) fn take_prefix<B>(request: &mut http::Request<B>) {
    let Some((name, route)) = split(request.uri().path()) else {
        return;
    };
    let query = request.uri().query().map(|query| format!("?{query}"));
    if let Ok(uri) = (route + &query.unwrap_or_default()).parse() {
        let named = Named(name.to_owned());
        request.extensions_mut().insert(named);
        *request.uri_mut() = uri;
    }
}

pub(crate) fn stream_of(request: &Request) -> &str {
    request
        .extensions()
        .get()
        .map_or(DEFAULT, |Named(name)| name)
}

pub(crate) async fn select_stream(
    State(default): State<Port>,
    mut request: Request,
    next: Next,
) -> Response {
    let name = stream_of(&request).to_owned();
    if name == DEFAULT {
        let route = request.uri().path().trim_start_matches("/v1");
        let is_unintended = request.extensions().get::<Named>().is_none()
            && !ABOUT_NODES.iter().any(|first| route.starts_with(first))
            && !default.host.lock().view().is_default_used();
        let mut response = next.run(request).await;
        if is_unintended {
            response.headers_mut().insert(UNUSED_DEFAULT, 1.into());
        }
        return response;
    }
    let Some(port) = default.others.get(&name) else {
        return match default
            .host
            .lock()
            .view()
            .absence(&name, |node| &node.admin)
        {
            // A probe has no token, so it learns nothing about the cluster.
            _ if is_open(request.uri().path()) => error(
                StatusCode::SERVICE_UNAVAILABLE,
                "This node does not have the stream.",
            ),
            Absence::Unknown(refusal) => refused(StatusCode::NOT_FOUND, refusal),
            Absence::Elsewhere(text) => refused(
                StatusCode::SERVICE_UNAVAILABLE,
                Refusal::new(ErrorCode::WrongNode, text),
            ),
        };
    };
    request.extensions_mut().insert(port);
    let mut response = next.run(request).instrument(stream_span(&name)).await;
    if let Some(location) = response.headers_mut().get_mut(header::LOCATION)
        && let Ok(Ok(within)) = location.to_str().map(|path| in_stream(&name, path).parse())
    {
        *location = within;
    }
    response
}

impl FromRequestParts<Port> for Port {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, default: &Port) -> Result<Port, Infallible> {
        Ok(parts.extensions.get().unwrap_or(default).clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routes;

    #[test]
    fn every_route_of_a_stream_is_reachable_under_its_prefix() {
        for route in routes::all() {
            let (_, path) = route.request.split_once(' ').expect("a path");
            let is_of_stream = !path.starts_with("/v1/streams") && !path.starts_with("/v1/nodes");
            assert_eq!(
                split(&in_stream("a", path)),
                is_of_stream.then(|| ("a", path.to_owned()))
            );
            assert_eq!(split(path), None);
        }
        assert_eq!(
            split("/v1/streams/a/writer/db:1"),
            Some(("a", "/writer/db:1".to_owned()))
        );
        assert_eq!(split("/v1/streams/a/unversioned/v1/streams"), None);
    }
}
