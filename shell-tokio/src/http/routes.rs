//! Lists the admin port's endpoints. `docs/reference/` and `docs/openapi.json` are generated from
//! their descriptions.

use axum::Router;
use axum::handler::Handler;
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, MethodRouter, on};

use super::{
    Port, binlogs, changes, consumers, databus, failover, files, members, operations, replicas,
    retention, schema, source, status, ui, users,
};

/// One endpoint.
pub struct Route {
    /// Method and path, with path parameters in braces.
    pub request: &'static str,
    /// The response type. Brackets denote a list.
    #[cfg_attr(not(test), expect(dead_code, reason = "for the pages"))]
    pub answer: &'static str,
    /// Description for the reference.
    #[cfg_attr(not(test), expect(dead_code, reason = "for the pages"))]
    pub text: &'static str,
    handler: MethodRouter<Port>,
}

/// Response type of a completed change.
pub const DONE: &str = "Done";

/// Response type for plain text, meant for people and probes.
pub const TEXT: &str = "text";

/// Response type for newline-delimited JSON.
pub const LINES: &str = "lines";

/// Response type for file content.
pub const BYTES: &str = "bytes";

/// Builds the router for all endpoints.
pub(super) fn router() -> Router<Port> {
    let all = unversioned().into_iter().chain(v1_routes());
    let router = all.fold(ui::routes(), |router, route| {
        let (_, path) = route.request.split_once(' ').expect("method and path");
        router.route(path, route.handler)
    });
    router.fallback(not_found)
}

/// Returns the unversioned endpoints. They never change, because scripts depend on them.
pub fn unversioned() -> Vec<Route> {
    vec![
        route(
            "GET /livez",
            status::livez,
            TEXT,
            "`ok` while the process works; otherwise 503: start it again",
        ),
        route(
            "GET /readyz",
            status::healthz,
            TEXT,
            "`ok` while replicas are served; otherwise 503 and the reason",
        ),
        route(
            "GET /healthz",
            status::healthz,
            TEXT,
            "The same as `/readyz`",
        ),
        route(
            "GET /metrics",
            status::metrics,
            TEXT,
            "The state of the node and the cluster, as Prometheus reads it",
        ),
        route(
            "GET /status",
            status::status,
            "NodeStatus",
            "The [status](status.md)",
        ),
        route(
            "GET /source",
            source::source,
            "SourceStatus",
            "`source` of the status",
        ),
        route(
            "GET /sources",
            databus::sources,
            "[LogicalSource]",
            "The tables of the schema history, as a relay of Databus lists them",
        ),
        route(
            "GET /containerStats/inbound/events/total",
            databus::inbound,
            "object",
            "`numDataEvents` (transactions here), `minScn` and `maxScn`, as a relay of Databus names them",
        ),
        route("PUT /source", source::put_source, DONE, "Names the source"),
        route(
            "DELETE /source",
            source::delete_source,
            DONE,
            "Follows no source any more. What is stored stays",
        ),
        route(
            "POST /purge",
            retention::purge,
            DONE,
            "Purges old binlog files, on all nodes",
        ),
        route(
            "POST /handover",
            members::transfer_leadership,
            DONE,
            "Has another voter lead",
        ),
        route(
            "GET /members",
            members::members,
            "[MemberStatus]",
            "`members` of the status",
        ),
        route(
            "POST /members",
            members::post_members,
            DONE,
            "Changes the members, in one step. Body: a list of changes such as \
             `[{\"add\": {\"node\": 4, \"address\": \"10.0.0.4:7307\"}}, {\"promote\": 3}, {\"demote\": 2}, \
             {\"remove\": 1}]`. With `\"voter\": true` in `add`, the leader promotes the node when it has \
             caught up",
        ),
    ]
}

/// Returns the `/v1` endpoints.
pub fn v1_routes() -> Vec<Route> {
    vec![
        route(
            "GET /v1/openapi.json",
            openapi,
            "object",
            "These requests as OpenAPI 3.1 describes them",
        ),
        route(
            "GET /v1/status",
            status::status,
            "NodeStatus",
            "The [status](status.md)",
        ),
        route(
            "GET /v1/findings",
            status::alerts,
            "[FindingStatus]",
            "What is wrong with the cluster, the most urgent first",
        ),
        route(
            "GET /v1/source",
            source::source_of_leader,
            "SourceStatus",
            "The source as the leader sees it",
        ),
        route(
            "PUT /v1/source",
            source::put_source,
            DONE,
            "Names the source",
        ),
        route(
            "DELETE /v1/source",
            source::delete_source,
            DONE,
            "Follows no source any more. What is stored stays",
        ),
        route(
            "POST /v1/source/test",
            source::test_source,
            "Operation",
            "Logs in to a source as the store would, and says what is wrong. Body: as of `PUT /source`",
        ),
        route(
            "GET /v1/source/candidates",
            failover::candidates,
            "SuccessionStatus",
            "Who can take the source's place, as the leader sees it",
        ),
        route(
            "POST /v1/source/candidates",
            failover::add,
            DONE,
            "Adds a server that can take the source's place, or changes how it is followed",
        ),
        route(
            "DELETE /v1/source/candidates/{server}",
            failover::remove,
            DONE,
            "Has a server (`HOST:PORT`) no more take the source's place",
        ),
        route(
            "PUT /v1/source/failover",
            failover::failover,
            DONE,
            "Says when another server takes the source's place by itself",
        ),
        route(
            "POST /v1/source/switch",
            failover::switch,
            "Operation",
            "Begins to have another server take the source's place",
        ),
        route(
            "POST /v1/source/pause",
            source::pause,
            DONE,
            "Does not follow the source for a while",
        ),
        route(
            "POST /v1/source/resume",
            source::resume,
            DONE,
            "Follows the source again",
        ),
        route(
            "GET /v1/replicas",
            replicas::replicas,
            "[Replica]",
            "The clients that read binlog, of all nodes",
        ),
        route(
            "GET /v1/binlogs",
            binlogs::binlogs,
            "[Binlog]",
            "The stored binlog files",
        ),
        route(
            "GET /v1/binlogs/{name}",
            files::bytes,
            BYTES,
            "The bytes of a binlog file, from this node or the archive",
        ),
        route(
            "GET /v1/archive",
            files::archive,
            "ArchiveStatus",
            "What is archived, and what waits for that",
        ),
        route(
            "GET /v1/archive/files",
            files::archived,
            "[ArchivedFile]",
            "The archived binlog files",
        ),
        route(
            "GET /v1/archive/files/{name}",
            files::archived_bytes,
            BYTES,
            "The bytes of a binlog file, from the archive",
        ),
        route(
            "GET /v1/transaction",
            binlogs::transaction,
            "Place",
            "Where a transaction is: with `?gtid=GTID` or `?scn=SCN`, or the first one since `?time=TIME`",
        ),
        route(
            "POST /v1/purge",
            retention::begin_purge,
            "Operation",
            "Begins to purge old binlog files, on all nodes. Body: as of `POST /purge`",
        ),
        route(
            "GET /v1/changes",
            changes::changes,
            LINES,
            "The changes of rows, a JSON object a line, for as long as you read: [changes.md](../changes.md)",
        ),
        route(
            "GET /v1/schema",
            schema::get,
            "[KnownTable]",
            "The tables of the schema history",
        ),
        route(
            "POST /v1/schema",
            schema::read,
            "Operation",
            "Begins to read the source's tables, whose history is kept from then on",
        ),
        route(
            "DELETE /v1/schema",
            schema::delete,
            DONE,
            "Keeps no schema history any more",
        ),
        route(
            "GET /v1/consumers",
            consumers::list,
            "[ConsumerStatus]",
            "The programs that read changes under a name, and how far they are",
        ),
        route(
            "PUT /v1/consumers/{name}",
            consumers::put,
            DONE,
            "Says how far a program is. Binlog that it still needs is kept, as for a replica",
        ),
        route(
            "DELETE /v1/consumers/{name}",
            consumers::delete,
            DONE,
            "Keeps nothing for a program any more",
        ),
        route(
            "GET /v1/retention",
            retention::get,
            "Limits",
            "How much binlog is kept",
        ),
        route(
            "PUT /v1/retention",
            retention::put,
            DONE,
            "Has all nodes keep so much from now on",
        ),
        route(
            "DELETE /v1/retention",
            retention::delete,
            DONE,
            "Has each leader keep what its configuration says",
        ),
        route(
            "POST /v1/handover",
            members::begin_transfer,
            "Operation",
            "Begins to have another voter lead",
        ),
        route(
            "POST /v1/rejoin",
            members::rejoin,
            DONE,
            "Lets this node, whose disk was replaced, come back under a new number",
        ),
        route(
            "GET /v1/members",
            members::members,
            "[MemberStatus]",
            "`members` of the status",
        ),
        route(
            "POST /v1/members",
            members::begin_change,
            "Operation",
            "Begins to change the members. Body: as of `POST /members`",
        ),
        route(
            "GET /v1/users",
            users::list,
            "[User]",
            "The accounts of the log",
        ),
        route("POST /v1/users", users::add, DONE, "Makes an account"),
        route(
            "POST /v1/users/{name}",
            users::password,
            DONE,
            "Changes the password of an account",
        ),
        route(
            "DELETE /v1/users/{name}",
            users::remove,
            DONE,
            "Removes an account",
        ),
        route(
            "GET /v1/history",
            status::history,
            "[Sample]",
            "Samples of the last hour, for the charts of the page",
        ),
        route(
            "GET /v1/operations",
            operations::operations,
            "[Operation]",
            "What was begun at this node, the newest last",
        ),
        route(
            "GET /v1/operations/{id}",
            operations::operation,
            "Operation",
            "One of them",
        ),
    ]
}

fn route<H, T>(request: &'static str, handler: H, answer: &'static str, text: &'static str) -> Route
where
    H: Handler<T, Port>,
    T: 'static,
{
    let method = request.split(' ').next().unwrap_or_default();
    let method = Method::from_bytes(method.as_bytes()).expect("a method");
    let filter = MethodFilter::try_from(method).expect("a method that is routed");
    Route {
        request,
        answer,
        text,
        handler: on(filter, handler),
    }
}

/// The OpenAPI description of the admin port. A test generates it from the code.
const OPENAPI: &str = include_str!("../../../docs/openapi.json");

async fn openapi() -> Response {
    ([(header::CONTENT_TYPE, "application/json")], OPENAPI).into_response()
}

/// Responds with 404 to an unknown path.
async fn not_found() -> Response {
    let text = "there is no such request: GET /v1/openapi.json has all of them";
    super::error(StatusCode::NOT_FOUND, text)
}
