//! Generates the reference pages for the admin port's endpoints and the status.

use kingbus_admin::routes::{self, Route};
use kingbus_admin::server::{auth, tokens};
use kingbus_admin_api::cluster::NodeStatus;

use super::schema::Type;
use super::table;

const HEAD: &str = "\
# HTTP

The admin port (`admin.listen`) serves these endpoints over HTTP and HTTPS. If a token is configured, requests
need the header `Authorization: Bearer TOKEN`. Request and response bodies are JSON.
[openapi.json](../openapi.json) describes the same API, and every node serves it. Any node accepts any
request, and forwards it to the leader if necessary.

The `token` column says whether a request needs the admin token, or also accepts the monitoring token.
[Reader tokens](../guides/changes.md#reader-tokens) are accepted only by the endpoints for changes.

An endpoint that returns an `Operation` runs in the background. Poll `GET /v1/operations/{id}` for its result.
";

const ANSWERS: &str = r#"
| status | meaning |
|---|---|
| 200 | Success. A change returns its result, or `{"done": true}`, once a quorum has committed it |
| 202 | The operation has started |
| 400 | The request is invalid. Every error has a reason in `error` and a stable `code` |
| 401 | The token is missing or wrong |
| 403 | The request is cross-site, or its token does not permit it |
| 404 | The endpoint or the object does not exist |
| 405 | The endpoint does not support this method |
| 409 | The request conflicts with the current state, or the server rejects new connection settings |
| 410 | The position has been purged |
| 413 | The body is larger than 4 MiB |
| 426 | `admin.require_tls` is set; use `https://` |
| 429 | Too many operations are running |
| 503 | The request failed, or the node is unavailable |
"#;

const BODIES: &str = "
## Request bodies

Required fields are bold. Most fields match the option of the same name of the corresponding
[command](commands.md), and [openapi.json](../openapi.json) has the type and the meaning of each. A sink's
`settings` are the fields of `PATCH /v1/sinks/{name}`.
";

const STATUS: &str = "\
# Status

`GET /status` and `kingbus status --json` return these fields. `[]` stands for each element of a list.
[openapi.json](../openapi.json) describes the fields that are only named here.
";

/// Renders the HTTP page.
pub(crate) fn page() -> String {
    let all = routes::all();
    let rows = all.iter().map(|route| {
        let is_open = route.request.split(' ').any(auth::is_open);
        let (method, path) = route.request.split_once(' ').expect("method and path");
        let token = match (is_open, tokens::is_monitoring(method, path)) {
            (true, _) => "none",
            (false, true) => "monitoring",
            (false, false) => "admin",
        };
        [
            format!("`{}`", route.request),
            token.to_owned(),
            route.text.to_owned(),
        ]
    });
    let requests = table(["request", "token", "description"], merged(rows));
    format!("{HEAD}{requests}{ANSWERS}{}", bodies(&all))
}

/// Lists the fields of each request body.
fn bodies(all: &[Route]) -> String {
    let mut rows: Vec<[String; 2]> = Vec::new();
    for route in all {
        let body = route.description.body.map(Type::new);
        let names = body.iter().flat_map(Type::fields).map(|field| {
            let mark = if field.is_required { "**" } else { "" };
            format!("{mark}`{}`{mark}", field.name)
        });
        let names = Vec::from_iter(names).join(", ");
        if !names.is_empty() {
            rows.push([format!("`{}`", route.request), names]);
        }
    }
    BODIES.to_owned() + &table(["request", "fields"], merged(rows))
}

/// Lists the requests whose other cells are equal in one row.
fn merged<const N: usize>(rows: impl IntoIterator<Item = [String; N]>) -> Vec<[String; N]> {
    let mut merged: Vec<[String; N]> = Vec::new();
    for row in rows {
        match merged.iter_mut().find(|known| known[1..] == row[1..]) {
            Some(known) => known[0] += &format!(", {}", row[0]),
            None => merged.push(row),
        }
    }
    merged
}

/// Renders the status page.
pub(crate) fn status_page() -> String {
    let rows = status("", &Type::of::<NodeStatus>(), &mut Vec::new());
    STATUS.to_owned() + &table(["field", "value", "meaning"], rows)
}

/// Returns the table rows for two levels of a type's fields. A struct that is in `listed` is referred to by
/// its path there.
fn status(path: &str, kind: &Type, listed: &mut Vec<(Type, String)>) -> Vec<[String; 3]> {
    let mut rows = Vec::new();
    for field in kind.fields() {
        let (name, each) = match field.kind.element() {
            Some(each) => (format!("{path}{}[]", field.name), each),
            None => (format!("{path}{}", field.name), field.kind.clone()),
        };
        let label = match field.kind.is("null") {
            true => format!("{} or `null`", each.label()),
            false => each.label().to_owned(),
        };
        let row = |meaning| [format!("`{name}`"), label.trim().to_owned(), meaning];
        if let Some((_, first)) = listed.iter().find(|(other, _)| other.is_same_struct(&each)) {
            rows.push(row(format!(
                "{}. Same fields as `{first}`",
                field.meaning()
            )));
            continue;
        }
        let inner = Vec::from_iter(each.fields().iter().map(|one| format!("`{}`", one.name)));
        if path.is_empty() || inner.is_empty() {
            rows.push(row(field.meaning()));
            rows.extend(status(&format!("{name}."), &each, listed));
        } else {
            rows.push(row(format!(
                "{}. Fields: {}",
                field.meaning(),
                inner.join(", ")
            )));
        }
        listed.push((each, name));
    }
    rows
}
