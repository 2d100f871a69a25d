//! Lists the admin port's endpoints. `docs/reference/` and `docs/openapi.json` are generated from
//! their descriptions and their handlers' signatures.

use axum::Router;
use axum::handler::Handler;
use axum::http::{Method, StatusCode, header};
use axum::response::Response;
use axum::routing::{MethodFilter, MethodRouter, on};
use kingbus_admin_api::endpoints;
use kingbus_admin_api::request::Endpoint;

use super::compat::databus;
use super::server::auth;
use super::server::signature::{JsonDocument, Matches, Signature};
use super::v1::binlog::{binlogs, clone_login, files, replicas, restore_point, retention};
use super::v1::cdc::{self, undo};
use super::v1::cluster::{doctor, events, members, operations, status, streams, users};
use super::v1::settings;
use super::v1::source::{self, failover, routing};
use super::{Port, ui};

/// One endpoint.
pub struct Route {
    /// Method and path, with path parameters in braces.
    pub request: &'static str,
    /// The request and response types.
    #[cfg(feature = "schema")]
    pub description: super::server::signature::Description,
    /// Description for the reference.
    pub text: &'static str,
    handler: MethodRouter<Port>,
}

/// Builds the router for all endpoints.
pub(crate) fn router() -> Router<Port> {
    let router = all()
        .into_iter()
        .chain(internal())
        .fold(ui::routes(), |router, route| {
            let (_, path) = route.request.split_once(' ').expect("method and path");
            router.route(path, route.handler)
        });
    router.fallback(not_found)
}

/// Returns all documented endpoints.
pub fn all() -> Vec<Route> {
    unversioned()
        .into_iter()
        .chain(v1_routes())
        .chain(cdc::routes::all())
        .chain(streams::routes())
        .collect()
}

/// Returns the undocumented endpoints: those that only the CLI uses.
pub(crate) fn internal() -> Vec<Route> {
    vec![
        declared(endpoints::UNDO_SOURCE, undo::source, ""),
        declared(endpoints::UNDO_CHANGES, undo::changes, ""),
        declared(endpoints::UNDO_FULL_ROWS, undo::full_rows, ""),
        declared(endpoints::UNDO_TABLES, undo::tables, ""),
        declared(endpoints::EXPORT_SETTINGS, settings::export, ""),
        declared(endpoints::DIFF_SETTINGS, settings::diff, ""),
        declared(endpoints::APPLY_SETTINGS, settings::apply, ""),
        declared(endpoints::RECORDED_CAS, source::recorded_cas, ""),
        // The `kingbus leader transfer` of 1.2 calls it.
        route("POST /handover", members::handover, ""),
    ]
}

/// Returns the unversioned endpoints. They never change, because scripts depend on them.
fn unversioned() -> Vec<Route> {
    vec![
        declared(
            endpoints::LIVEZ,
            status::livez,
            "Liveness probe: `ok`, or 503 if the process is hung and needs a restart",
        ),
        declared(
            endpoints::READYZ,
            status::healthz,
            "Readiness probe: `ok` while the node serves replicas, or 503 with the reason",
        ),
        route("GET /healthz", status::healthz, "Same as `/readyz`"),
        route(
            "GET /writer/{server}",
            routing::writer_by_name,
            "Returns 200 if the MySQL server `HOST:PORT` may accept writes now, and 503 otherwise",
        ),
        route(
            "GET /writer",
            routing::writer_by_haproxy_state,
            "Same, for the server in the header that HAProxy adds with `http-check send-state`",
        ),
        route(
            "GET /reader/{server}",
            routing::reader_by_name,
            "Returns 200 if the candidate `HOST:PORT` replicates and is within the lag limit, and 503 \
             otherwise",
        ),
        route(
            "GET /reader",
            routing::reader_by_haproxy_state,
            "Same, for the server in the header that HAProxy adds with `http-check send-state`",
        ),
        route(
            "GET /metrics",
            status::metrics,
            "Returns node and cluster metrics in Prometheus format",
        ),
        declared(
            endpoints::STATUS,
            status::status,
            "Returns the [status](status.md)",
        ),
        declared(
            endpoints::SOURCE,
            source::source,
            "Returns the `source` field of the status",
        ),
        route(
            "GET /sources",
            databus::sources,
            "Lists the tables of the schema history, in the format of a Databus relay",
        ),
        route(
            "GET /containerStats/inbound/events/total",
            databus::inbound,
            "Returns `numDataEvents` (the number of transactions), `minScn` and `maxScn`, in the format of \
             a Databus relay",
        ),
        declared(
            endpoints::SET_SOURCE,
            source::put_source,
            "Configures the source",
        ),
        declared(
            endpoints::UNSET_SOURCE,
            source::delete_source,
            "Removes the source and stops replication. The stored binlog is kept",
        ),
        declared(
            endpoints::PURGE,
            retention::purge,
            "Purges old binlog files on all nodes",
        ),
        declared(
            endpoints::MEMBERS,
            members::members,
            "Returns the `members` field of the status",
        ),
        declared(
            endpoints::CHANGE_MEMBERS,
            members::post_members,
            "Changes the membership atomically. The body is a list of changes, such as `[{\"add\": \
             {\"node\": 4, \"address\": \"10.0.0.4:7307\"}}, {\"promote\": 3}, {\"demote\": 2}, \
             {\"remove\": 1}]`. With `\"voter\": true` in `add`, the leader promotes the node once it has \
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
            "Returns the OpenAPI 3.1 description of this API",
        ),
        route(
            "GET /v1/status",
            status::status,
            "Returns the [status](status.md)",
        ),
        route(
            "GET /v1/alerts",
            status::alerts,
            "Lists the active alerts of all streams, most severe first",
        ),
        route(
            "GET /v1/source",
            source::source_of_leader,
            "Returns the source's state, as the leader sees it",
        ),
        route(
            "PUT /v1/source",
            source::put_source,
            "Configures the source",
        ),
        declared(
            endpoints::CHANGE_SOURCE,
            source::patch_source,
            "Changes the given settings of the source, and keeps all others",
        ),
        declared(
            endpoints::CHECK_SOURCE,
            source::check_source,
            "Answers as `PUT` or `PATCH /v1/source` would, without changing anything",
        ),
        declared(
            endpoints::SOURCE_SETTINGS,
            source::settings,
            "Returns the source's settings, without secrets",
        ),
        route(
            "DELETE /v1/source",
            source::delete_source,
            "Removes the source and stops replication. The stored binlog is kept",
        ),
        declared(
            endpoints::TEST_SOURCE,
            source::test_source,
            "Tests the connection to a source and reports any problem. Takes the same body as `PUT /source`",
        ),
        declared(
            endpoints::CANDIDATES,
            failover::candidates,
            "Lists the failover candidates with their blockers and warnings, as the leader sees them",
        ),
        declared(
            endpoints::ADD_CANDIDATE,
            failover::add,
            "Adds a failover candidate, or changes its settings",
        ),
        declared(
            endpoints::START_MAINTENANCE,
            failover::start_maintenance,
            "Keeps kingbus from changing or promoting a candidate",
        ),
        declared(
            endpoints::END_MAINTENANCE,
            failover::end_maintenance,
            "Ends a candidate's maintenance",
        ),
        declared(
            endpoints::ACCEPT_CA,
            failover::accept_ca,
            "Replaces the recorded CA of a server",
        ),
        declared(
            endpoints::ACCEPT_LOSS,
            failover::accept_loss,
            "Abandons the transactions that a promoted server is missing, and makes it the source",
        ),
        declared(
            endpoints::RECORD_COMPARISON,
            failover::record_comparison,
            "Records which of a candidate's tables differ from the source's",
        ),
        declared(
            endpoints::REMOVE_CANDIDATE,
            failover::remove,
            "Removes a failover candidate (`HOST:PORT`)",
        ),
        declared(
            endpoints::SET_FAILOVER,
            failover::failover,
            "Configures automatic failover",
        ),
        declared(
            endpoints::CHANGE_FAILOVER,
            failover::update_policy,
            "Changes only the given settings of automatic failover",
        ),
        declared(
            endpoints::SWITCHOVER,
            failover::switch,
            "Starts a switchover",
        ),
        declared(
            endpoints::SKIP_HOOK,
            failover::skip_hook,
            "Treats the failover hook that is being retried as successful",
        ),
        declared(
            endpoints::PAUSE_SOURCE,
            source::pause,
            "Pauses replication from the source",
        ),
        declared(
            endpoints::RESUME_SOURCE,
            source::resume,
            "Resumes replication from the source",
        ),
        declared(
            endpoints::REPLICAS,
            replicas::replicas,
            "Lists the clients that read binlog from any node",
        ),
        declared(
            endpoints::REPLICA_SETTINGS,
            replicas::settings,
            "Returns the addresses and the account with which a server replicates from the cluster",
        ),
        declared(
            endpoints::FORGET_REPLICA,
            replicas::forget,
            "Forgets a disconnected replica, which clears its alert",
        ),
        declared(
            endpoints::BINLOGS,
            binlogs::binlogs,
            "Lists the stored binlog files",
        ),
        declared(
            endpoints::BINLOG_FILE,
            files::bytes,
            "Downloads a binlog file from this node or the archive",
        ),
        declared(
            endpoints::ARCHIVE,
            files::archive,
            "Returns the archive's status and backlog",
        ),
        declared(
            endpoints::ACKNOWLEDGE_GAP,
            retention::acknowledge_gap,
            "Acknowledges that unarchived binlog was purged, which clears its alert",
        ),
        declared(
            endpoints::ARCHIVED_FILES,
            files::archived,
            "Lists the archived binlog files",
        ),
        declared(
            endpoints::ARCHIVED_FILE,
            files::archived_bytes,
            "Downloads a binlog file from the archive",
        ),
        declared(
            endpoints::TRANSACTION,
            binlogs::transaction,
            "Locates a transaction by `?at=POSITION`, `?gtid=GTID`, `?scn=SCN` or `?time=TIME`",
        ),
        declared(
            endpoints::CLONE_LOGIN,
            clone_login::clone_login,
            "Returns a login with which a server can clone this backup, or `latest`, from the nodes",
        ),
        declared(
            endpoints::RESTORE_POINT,
            restore_point::restore_point,
            "Resolves `?before=POSITION` or `?through=POSITION` to the GTID set that a restore must reach",
        ),
        route(
            "POST /v1/purge",
            retention::begin_purge,
            "Starts purging old binlog files on all nodes. Takes the same body as `POST /purge`",
        ),
        declared(
            endpoints::RETENTION,
            retention::get,
            "Returns the retention limits",
        ),
        declared(
            endpoints::CONFIGURED_RETENTION,
            retention::configured,
            "Returns the retention limits in this node's configuration file",
        ),
        declared(
            endpoints::SET_RETENTION,
            retention::put,
            "Replaces all retention limits of the cluster. Omitted limits are removed",
        ),
        route(
            "PATCH /v1/retention",
            retention::patch,
            "Changes the given retention limits, keeps the others, and returns all of them",
        ),
        declared(
            endpoints::UNSET_RETENTION,
            retention::delete,
            "Reverts to the retention limits in the leader's configuration file",
        ),
        declared(
            endpoints::TRANSFER_LEADERSHIP,
            members::transfer_leadership,
            "Transfers leadership to another voter, and returns the new leader",
        ),
        declared(
            endpoints::REJOIN,
            members::rejoin,
            "Rejoins this node under a new node ID after its disk was replaced",
        ),
        route(
            "GET /v1/members",
            members::members,
            "Returns the `members` field of the status",
        ),
        route(
            "POST /v1/members",
            members::begin_change,
            "Starts a membership change. Takes the same body as `POST /members`",
        ),
        declared(
            endpoints::EXPECT_VOTERS,
            members::expect,
            "Sets the expected number of voters",
        ),
        declared(
            endpoints::FINALIZE_UPGRADE,
            members::finalize_upgrade,
            "Raises the cluster version once all nodes are upgraded. No node can be rolled back afterwards",
        ),
        declared(
            endpoints::CHECK_FINALIZE,
            members::check_finalize,
            "Fails if a member would prevent finalizing the upgrade. Changes nothing",
        ),
        declared(
            endpoints::CHECK_MEMBERS,
            members::check,
            "Fails if a stream would prevent this membership change. Changes nothing",
        ),
        declared(
            endpoints::USERS,
            users::list,
            "Lists the accounts, except those in the configuration file",
        ),
        declared(endpoints::ADD_USER, users::add, "Creates an account"),
        declared(
            endpoints::SET_PASSWORD,
            users::password,
            "Changes the password of an account",
        ),
        declared(endpoints::REMOVE_USER, users::remove, "Removes an account"),
        route(
            "GET /v1/history",
            status::history,
            "Returns samples from the last hour, for the charts of the web UI",
        ),
        declared(
            endpoints::EVENTS,
            events::events,
            "Lists elections, failovers, alerts and operators' actions, oldest first",
        ),
        declared(
            endpoints::DOCTOR,
            doctor::doctor,
            "Checks the cluster, its source and its candidates against the production checklist",
        ),
        route(
            "GET /v1/permissions",
            auth::permissions,
            "Returns whether the request's token is read-only",
        ),
        route(
            "GET /v1/operations",
            operations::operations,
            "Lists the operations started on this node, oldest first",
        ),
        declared(
            endpoints::OPERATION,
            operations::operation,
            "Returns one operation",
        ),
    ]
}

/// Routes an endpoint that the CLI uses. The handler's types must be those of the declaration.
pub(crate) fn declared<P, Q, B, R, H, T, Inputs>(
    endpoint: Endpoint<P, Q, B, R>,
    handler: H,
    text: &'static str,
) -> Route
where
    H: Handler<T, Port> + Signature<Inputs, Parts: Matches<Endpoint<P, Q, B, R>>>,
    T: 'static,
{
    route(endpoint.route(), handler, text)
}

pub(crate) fn route<H, T, Inputs>(request: &'static str, handler: H, text: &'static str) -> Route
where
    H: Handler<T, Port> + Signature<Inputs>,
    T: 'static,
{
    let method = request.split(' ').next().unwrap_or_default();
    let method = Method::from_bytes(method.as_bytes()).expect("a method");
    let filter = MethodFilter::try_from(method).expect("a method that is routed");
    Route {
        request,
        #[cfg(feature = "schema")]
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
    let text = "no such endpoint; see GET /v1/openapi.json";
    super::error(StatusCode::NOT_FOUND, text)
}
