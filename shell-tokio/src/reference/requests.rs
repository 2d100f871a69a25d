//! Generates the reference pages for the admin port's endpoints and the status.

use super::schema::Type;
use super::table;
use crate::http::routes::{self, Route};
use crate::http::status::NodeStatus;
use crate::http::{auth, tokens};

const HEAD: &str = "\
# HTTP

The port of `admin.listen` takes these requests, over HTTP and HTTPS. Where a token is configured, they need
the header `Authorization: Bearer TOKEN`. Bodies and answers are JSON. Programs find the same in
[openapi.json](../openapi.json), which each node answers, too. Every node has the leader do what only the
leader can.

The `token` column names the least privileged token that a request accepts.

What answers with an `Operation` takes long: it is begun, and `GET /v1/operations/{id}` says how it goes.
";

const ANSWERS: &str = r#"
| answer | meaning |
|---|---|
| 200 | What was asked for. Of a request that changes something: `{"done": true}`, when a majority has it |
| 202 | It is begun |
| 400 | The body cannot be used. As for all errors below, `error` says why and `code` identifies it |
| 401 | The token is missing or wrong |
| 403 | The request comes from a web page of another site, or its token does not permit it |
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
    let requests = table(["request", "token", "what it does or answers"], rows);
    format!("{HEAD}{requests}{ANSWERS}{}", bodies(&all))
}

/// Renders one table for each type of request body, under the first endpoint that takes it.
fn bodies(all: &[Route]) -> String {
    let mut tables = Vec::new();
    let mut page = String::new();
    for route in all {
        let fields = route.description.body.map(Type::new);
        let rows = fields.iter().flat_map(Type::fields).map(|field| {
            [
                format!("`{}`", field.name),
                field.kind.label().to_owned(),
                if field.is_required { "yes" } else { "" }.to_owned(),
                field.meaning(),
            ]
        });
        let rows: Vec<[String; 4]> = rows.collect();
        if !rows.is_empty() && !tables.contains(&rows) {
            page += &format!("\n## Body of `{}`\n", route.request);
            page += &table(["field", "value", "needed", "meaning"], rows.clone());
            tables.push(rows);
        }
    }
    page
}

/// Renders the status page.
pub fn status_page() -> String {
    let rows = status("", &Type::of::<NodeStatus>());
    STATUS.to_owned() + &table(["field", "value", "meaning"], rows)
}

/// Returns the table rows for a type's fields, recursively.
fn status(path: &str, kind: &Type) -> Vec<[String; 3]> {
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
        rows.push([
            format!("`{name}`"),
            label.trim().to_owned(),
            field.meaning(),
        ]);
        rows.extend(status(&format!("{name}."), &each));
    }
    rows
}
