//! Lists the admin port's endpoints. `docs/reference/` and `docs/openapi.json` are generated from
//! their descriptions and their handlers' signatures.

use axum::Router;
use axum::handler::Handler;
use axum::http::{Method, StatusCode, header};
use axum::response::Response;
use axum::routing::{MethodFilter, MethodRouter, on};

use super::signature::{JsonDocument, Signature};
use super::{
    Port, binlogs, changes, consumers, databus, failover, files, members, operations, replicas,
    restore_point, retention, schema, source, status, ui, users, writer,
};

/// One endpoint.
pub struct Route {
    /// Method and path, with path parameters in braces.
    pub request: &'static str,
    /// The request and response types.
    #[cfg(test)]
    pub description: super::signature::Description,
    /// Description for the reference.
    #[cfg_attr(not(test), expect(dead_code, reason = "for the pages"))]
    pub text: &'static str,
    handler: MethodRouter<Port>,
}

/// Builds the router for all endpoints.
pub(super) fn router() -> Router<Port> {
    let router = all().into_iter().fold(ui::routes(), |router, route| {
        let (_, path) = route.request.split_once(' ').expect("method and path");
        router.route(path, route.handler)
    });
    router.fallback(not_found)
}

/// Returns all endpoints.
pub fn all() -> Vec<Route> {
    unversioned().into_iter().chain(v1_routes()).collect()
}

/// Returns the unversioned endpoints. They never change, because scripts depend on them.
fn unversioned() -> Vec<Route> {
    vec![
        route(
            "GET /livez",
            status::livez,
            "`ok` while the process works; otherwise 503: start it again",
        ),
        route(
            "GET /readyz",
            status::healthz,
            "`ok` while replicas are served; otherwise 503 and the reason",
        ),
        route("GET /healthz", status::healthz, "The same as `/readyz`"),
        route(
            "GET /writer/{server}",
            writer::by_name,
            "200 if the MySQL server `HOST:PORT` may take writes now; otherwise 503. Needs no token",
        ),
        route(
            "GET /writer",
            writer::by_haproxy_state,
            "The same for the server in the header that HAProxy adds with `http-check send-state`",
        ),
        route(
            "GET /metrics",
            status::metrics,
            "The state of the node and the cluster, as Prometheus reads it",
        ),
        route("GET /status", status::status, "The [status](status.md)"),
        route("GET /source", source::source, "`source` of the status"),
        route(
            "GET /sources",
            databus::sources,
            "The tables of the schema history, as a relay of Databus lists them",
        ),
        route(
            "GET /containerStats/inbound/events/total",
            databus::inbound,
            "`numDataEvents` (transactions here), `minScn` and `maxScn`, as a relay of Databus names them",
        ),
        route("PUT /source", source::put_source, "Names the source"),
        route(
            "DELETE /source",
            source::delete_source,
            "Follows no source any more. What is stored stays",
        ),
        route(
            "POST /purge",
            retention::purge,
            "Purges old binlog files, on all nodes",
        ),
        route(
            "POST /handover",
            members::transfer_leadership,
            "Has another voter lead",
        ),
        route("GET /members", members::members, "`members` of the status"),
        route(
            "POST /members",
            members::post_members,
            "Changes the members, in one step. Body: a list of changes such as \
             `[{\"add\": {\"node\": 4, \"address\": \"10.0.0.4:7307\"}}, {\"promote\": 3}, {\"demote\": 2}, \
             {\"remove\": 1}]`. With `\"voter\": true` in `add`, the leader promotes the node when it has \
             caught up",
        ),
    ]
}

/// Returns the `/v1` endpoints.
fn v1_routes() -> Vec<Route> {
    vec![
        route(
            "GET /v1/openapi.json",
            openapi,
            "These requests as OpenAPI 3.1 describes them",
        ),
        route("GET /v1/status", status::status, "The [status](status.md)"),
        route(
            "GET /v1/findings",
            status::alerts,
            "What is wrong with the cluster, the most urgent first",
        ),
        route(
            "GET /v1/source",
            source::source_of_leader,
            "The source as the leader sees it",
        ),
        route("PUT /v1/source", source::put_source, "Names the source"),
        route(
            "PATCH /v1/source",
            source::patch_source,
            "Changes the given settings of the source, and keeps all others",
        ),
        route(
            "GET /v1/source/settings",
            source::settings,
            "The settings of the source, without its secrets",
        ),
        route(
            "DELETE /v1/source",
            source::delete_source,
            "Follows no source any more. What is stored stays",
        ),
        route(
            "POST /v1/source/test",
            source::test_source,
            "Logs in to a source as the store would, and says what is wrong. Body: as of `PUT /source`",
        ),
        route(
            "GET /v1/source/candidates",
            failover::candidates,
            "The failover candidates with their blockers and warnings, as the leader sees them",
        ),
        route(
            "POST /v1/source/candidates",
            failover::add,
            "Adds a failover candidate, or changes its settings",
        ),
        route(
            "DELETE /v1/source/candidates/{server}",
            failover::remove,
            "Removes a failover candidate (`HOST:PORT`)",
        ),
        route(
            "PUT /v1/source/failover",
            failover::failover,
            "Configures automatic failover",
        ),
        route(
            "POST /v1/source/switch",
            failover::switch,
            "Starts a switchover",
        ),
        route(
            "POST /v1/source/skip-hook",
            failover::skip_hook,
            "Treats the failover hook that is being retried as successful",
        ),
        route(
            "POST /v1/source/pause",
            source::pause,
            "Does not follow the source for a while",
        ),
        route(
            "POST /v1/source/resume",
            source::resume,
            "Follows the source again",
        ),
        route(
            "GET /v1/replicas",
            replicas::replicas,
            "The clients that read binlog, of all nodes",
        ),
        route(
            "DELETE /v1/replicas/{server_id}",
            replicas::forget,
            "Forgets a disconnected replica, which clears its alert",
        ),
        route(
            "GET /v1/binlogs",
            binlogs::binlogs,
            "The stored binlog files",
        ),
        route(
            "GET /v1/binlogs/{name}",
            files::bytes,
            "The bytes of a binlog file, from this node or the archive",
        ),
        route(
            "GET /v1/archive",
            files::archive,
            "What is archived, and what waits for that",
        ),
        route(
            "GET /v1/archive/files",
            files::archived,
            "The archived binlog files",
        ),
        route(
            "GET /v1/archive/files/{name}",
            files::archived_bytes,
            "The bytes of a binlog file, from the archive",
        ),
        route(
            "GET /v1/transaction",
            binlogs::transaction,
            "Locates a transaction by `?at=POSITION`, `?gtid=GTID`, `?scn=SCN` or `?time=TIME`",
        ),
        route(
            "GET /v1/restore-point",
            restore_point::restore_point,
            "Resolves `?before=POSITION` or `?through=POSITION` to the GTID set that a restore must reach",
        ),
        route(
            "POST /v1/purge",
            retention::begin_purge,
            "Begins to purge old binlog files, on all nodes. Body: as of `POST /purge`",
        ),
        route(
            "GET /v1/changes",
            changes::changes,
            "The changes of rows, a JSON object a line, for as long as you read: \
             [changes.md](../guides/changes.md)",
        ),
        route(
            "GET /v1/schema",
            schema::get,
            "The tables of the schema history",
        ),
        route(
            "POST /v1/schema",
            schema::read,
            "Begins to read the source's tables, whose history is kept from then on",
        ),
        route(
            "DELETE /v1/schema",
            schema::delete,
            "Keeps no schema history any more",
        ),
        route(
            "GET /v1/consumers",
            consumers::list,
            "The programs that read changes under a name, and how far they are",
        ),
        route(
            "PUT /v1/consumers/{name}",
            consumers::put,
            "Says how far a program is. Binlog that it still needs is kept, as for a replica",
        ),
        route(
            "DELETE /v1/consumers/{name}",
            consumers::delete,
            "Keeps nothing for a program any more",
        ),
        route(
            "GET /v1/retention",
            retention::get,
            "How much binlog is kept",
        ),
        route(
            "GET /v1/retention/configured",
            retention::configured,
            "The retention limits in this node's configuration file",
        ),
        route(
            "PUT /v1/retention",
            retention::put,
            "Replaces all retention limits of the cluster. Omitted limits are removed",
        ),
        route(
            "PATCH /v1/retention",
            retention::patch,
            "Changes the given retention limits, keeps the others, and returns all of them",
        ),
        route(
            "DELETE /v1/retention",
            retention::delete,
            "Has each leader keep what its configuration says",
        ),
        route(
            "POST /v1/handover",
            members::begin_transfer,
            "Begins to have another voter lead",
        ),
        route(
            "POST /v1/rejoin",
            members::rejoin,
            "Lets this node, whose disk was replaced, come back under a new number",
        ),
        route(
            "GET /v1/members",
            members::members,
            "`members` of the status",
        ),
        route(
            "POST /v1/members",
            members::begin_change,
            "Begins to change the members. Body: as of `POST /members`",
        ),
        route("GET /v1/users", users::list, "The accounts of the log"),
        route("POST /v1/users", users::add, "Makes an account"),
        route(
            "POST /v1/users/{name}",
            users::password,
            "Changes the password of an account",
        ),
        route(
            "DELETE /v1/users/{name}",
            users::remove,
            "Removes an account",
        ),
        route(
            "GET /v1/history",
            status::history,
            "Samples of the last hour, for the charts of the page",
        ),
        route(
            "GET /v1/operations",
            operations::operations,
            "What was begun at this node, the newest last",
        ),
        route(
            "GET /v1/operations/{id}",
            operations::operation,
            "One of them",
        ),
    ]
}

fn route<H, T, Inputs>(request: &'static str, handler: H, text: &'static str) -> Route
where
    H: Handler<T, Port> + Signature<Inputs>,
    T: 'static,
{
    let method = request.split(' ').next().unwrap_or_default();
    let method = Method::from_bytes(method.as_bytes()).expect("a method");
    let filter = MethodFilter::try_from(method).expect("a method that is routed");
    Route {
        request,
        #[cfg(test)]
        description: H::describe(),
        text,
        handler: on(filter, handler),
    }
}

/// The OpenAPI description of the admin port. A test generates it from the code.
const OPENAPI: &str = include_str!("../../../docs/openapi.json");

async fn openapi() -> JsonDocument {
    JsonDocument::new(([(header::CONTENT_TYPE, "application/json")], OPENAPI))
}

/// Responds with 404 to an unknown path.
async fn not_found() -> Response {
    let text = "there is no such request: GET /v1/openapi.json has all of them";
    super::error(StatusCode::NOT_FOUND, text)
}
