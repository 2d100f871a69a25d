//! Generates the reference pages for the admin port's endpoints and the status.

use super::fields::{self, Field};
use super::table;
use crate::http::auth::OPEN;
use crate::http::routes::{self, Route};

/// The sources that define the request and response types.
pub const SOURCES: [&str; 21] = [
    include_str!("../http/files.rs"),
    include_str!("../http/schema.rs"),
    include_str!("../http/databus.rs"),
    include_str!("../http/members.rs"),
    include_str!("../http/status.rs"),
    include_str!("../config/new_source.rs"),
    include_str!("../http/users.rs"),
    include_str!("../http/retention.rs"),
    include_str!("../http/failover.rs"),
    include_str!("../../../core/api/src/retention.rs"),
    include_str!("../http/binlogs.rs"),
    include_str!("../http/replicas.rs"),
    include_str!("../http/changes.rs"),
    include_str!("../http/consumers.rs"),
    include_str!("../http/operations.rs"),
    include_str!("../metrics/history.rs"),
    include_str!("../../../core/api/src/status.rs"),
    include_str!("../../../core/api/src/search.rs"),
    include_str!("../../../core/api/src/alert.rs"),
    include_str!("../../../core/api/src/report.rs"),
    include_str!("../../../core/base/src/types.rs"),
];

/// The start of a request body type's doc comment.
pub const BODY: &str = "/// Body of `";

const HEAD: &str = "\
# HTTP

The port of `admin.listen` takes these requests, over HTTP and HTTPS. Where a token is configured, they need
the header `Authorization: Bearer TOKEN`. Bodies and answers are JSON. Programs find the same in
[openapi.json](../openapi.json), which each node answers, too. Every node has the leader do what only the
leader can.

What answers with an `Operation` takes long: it is begun, and `GET /v1/operations/{id}` says how it goes.
";

const ANSWERS: &str = r#"
| answer | meaning |
|---|---|
| 200 | What was asked for. Of a request that changes something: `{"done": true}`, when a majority has it |
| 202 | It is begun |
| 400 | The body cannot be used. `error` in the answer says why, as for all errors below |
| 401 | The token is missing or wrong |
| 403 | The request comes from a web page of another site, or with a reader's token that does not allow it |
| 413 | The body is longer than 4 MiB |
| 426 | `admin.require_tls` is set: use `https://` |
| 503 | It was not done, or the node cannot answer now |
| 404 | There is no such request, or not what was looked for |
| 405 | There is a request with this path, and another method |
"#;

const STATUS: &str = "\
# Status

`GET /status` and `kingbus status --json` answer with these fields. `[]` stands for each entry of a list.
";

/// Renders the HTTP page.
pub fn page() -> String {
    let all: Vec<Route> = routes::unversioned()
        .into_iter()
        .chain(routes::v1_routes())
        .collect();
    let rows = all.iter().map(|route| {
        let is_open = OPEN.iter().any(|path| route.request.ends_with(path));
        let token = if is_open { "no" } else { "yes" };
        [
            format!("`{}`", route.request),
            token.to_owned(),
            route.text.to_owned(),
        ]
    });
    let requests = table(["request", "token", "what it does or answers"], rows);
    let bodies = SOURCES.iter().flat_map(|source| source.split(BODY).skip(1));
    let bodies = bodies.map(|rest| {
        let (request, rest) = rest.split_once('`').expect("it is closed");
        let is_there = all.iter().any(|route| route.request == request);
        assert!(
            is_there,
            "there is a body for {request}, and no such request"
        );
        let rows = known(named(rest)).into_iter().map(|field| {
            let needed = if field.is_optional { "" } else { "yes" };
            let kind = fields::shown(&field.kind).to_owned();
            [
                format!("`{}`", field.name),
                kind,
                needed.to_owned(),
                field.said(),
            ]
        });
        let rows = table(["field", "value", "needed", "meaning"], rows);
        format!("\n## Body of `{request}`\n{rows}")
    });
    let bodies: String = bodies.collect();
    format!("{HEAD}{requests}{ANSWERS}{bodies}")
}

/// Renders the status page.
pub fn status_page() -> String {
    STATUS.to_owned() + &table(["field", "value", "meaning"], status("", "NodeStatus"))
}

/// Returns the name of the first struct defined in `text`.
pub fn named(text: &str) -> &str {
    let (_, name) = text.split_once("struct ").expect("a type");
    name.split(' ').next().unwrap_or_default()
}

/// Returns the fields of a type defined in `SOURCES`.
pub fn known(name: &str) -> Vec<Field> {
    let source = SOURCES.iter().find(|source| fields::has(source, name));
    fields::of(source.expect("a type of these"), name).1
}

/// Returns the table rows for a type's fields, recursively.
fn status(path: &str, name: &str) -> Vec<[String; 3]> {
    let mut rows = Vec::new();
    for field in known(name) {
        let kind = fields::inner(&field.kind);
        if field.is_flat {
            rows.extend(status(path, kind));
            continue;
        }
        let each = kind.strip_prefix("Vec<");
        let each = each.and_then(|each| each.strip_suffix('>'));
        let own = format!("{path}{}{}", field.name, each.map_or("", |_| "[]"));
        let each = each.unwrap_or(kind);
        let inner = SOURCES.iter().any(|source| fields::has(source, each));
        let shown = fields::shown(each);
        assert!(inner || !shown.is_empty(), "what is a {each}, for people?");
        let shown = match field.kind.starts_with("Option<") {
            true => format!("{shown} or `null`"),
            false => shown.to_owned(),
        };
        rows.push([format!("`{own}`"), shown.trim().to_owned(), field.said()]);
        if inner {
            rows.extend(status(&format!("{own}."), each));
        }
    }
    rows
}
