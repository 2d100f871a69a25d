//! Generates `docs/openapi.json`: the `/v1` and unversioned endpoints, with their request and
//! response schemas.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::fields::{self, Field};
use super::requests::{BODY, SOURCES, known, named};
use crate::http::auth::OPEN;
use crate::http::routes::{self, BYTES, DONE, LINES, Route, TEXT};

/// The referenced schemas, by name.
#[derive(Default)]
struct Types(BTreeMap<String, Value>);

/// Renders the whole file.
pub fn text() -> String {
    let mut types = Types::default();
    let mut paths = Map::new();
    let all: Vec<Route> = routes::unversioned()
        .into_iter()
        .chain(routes::v1_routes())
        .collect();
    for route in &all {
        let (method, path) = route.request.split_once(' ').expect("method and path");
        let operation = types.operation(route, path, &all);
        let path = paths.entry(path).or_insert_with(|| json!({}));
        path[method.to_lowercase()] = operation;
    }
    let error = json!({
        "type": "object",
        "required": ["error"],
        "properties": { "error": { "type": "string", "description": "What is wrong, and what to do" } },
    });
    let mut schemas: Map<String, Value> = types.0.into_iter().collect();
    schemas.insert("Error".to_owned(), error);
    let whole = json!({
        "openapi": "3.1.0",
        "info": {
            "title": "kingbus",
            "description": "The port for operators of a kingbus node. Each node knows the whole cluster, and \
                            has the leader do what only the leader can.",
            "version": env!("CARGO_PKG_VERSION"),
            "license": { "name": "Apache-2.0", "identifier": "Apache-2.0" },
        },
        "servers": [{ "url": "https://127.0.0.1:9306" }],
        "security": [{ "token": [] }],
        "paths": paths,
        "components": {
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
            "schemas": schemas,
        },
    });
    format!("{whole:#}\n")
}

impl Types {
    fn operation(&mut self, route: &Route, path: &str, all: &[Route]) -> Value {
        let words = route.request.split(|c: char| !c.is_ascii_alphanumeric());
        let words: Vec<String> = words
            .filter(|word| !word.is_empty())
            .map(str::to_lowercase)
            .collect();
        let is_begun = route.answer == "Operation" && !route.request.starts_with("GET");
        let answer = json!({
            "description": if is_begun { "It is begun" } else { "It is so, or done" },
            "content": self.answer(route.answer),
        });
        let code = if is_begun { "202" } else { "200" };
        let wrong = json!({
            "description": "It is not done",
            "content": { "application/json": { "schema": { "$ref": "#/components/schemas/Error" } } },
        });
        let mut operation = json!({
            "operationId": words.join("_"),
            "summary": without_link(route.text),
            "responses": { code: answer, "default": wrong },
        });
        if OPEN.contains(&path) {
            operation["security"] = json!([]);
        }
        let parameters = self.parameters(path);
        if !parameters.is_empty() {
            operation["parameters"] = json!(parameters);
        }
        if let Some(schema) = self.body(route, all) {
            operation["requestBody"] = json!({
                "required": true,
                "content": { "application/json": { "schema": schema } },
            });
        }
        operation
    }

    fn answer(&mut self, kind: &str) -> Value {
        let schema = match kind {
            TEXT => return json!({ "text/plain": { "schema": { "type": "string" } } }),
            LINES => return json!({ "application/x-ndjson": { "schema": { "type": "string" } } }),
            BYTES => return json!({ "application/octet-stream": {} }),
            "object" => json!({ "type": "object" }),
            DONE => json!({ "type": "object", "properties": { "done": { "const": true } } }),
            list if list.starts_with('[') => {
                let each = self.schema(list.trim_matches(['[', ']']));
                json!({ "type": "array", "items": each })
            }
            one => self.schema(one),
        };
        json!({ "application/json": { "schema": schema } })
    }

    fn parameters(&mut self, path: &str) -> Vec<Value> {
        let inside = path
            .split('{')
            .skip(1)
            .filter_map(|rest| rest.split_once('}'));
        let inside = inside.map(|(name, _)| {
            json!({ "name": name, "in": "path", "required": true, "schema": { "type": "string" } })
        });
        let mut all: Vec<Value> = inside.collect();
        let query = [("/transaction", "Wanted"), ("/changes", "WantedChanges")];
        let query = query.into_iter().find(|(end, _)| path.ends_with(end));
        if let Some((_, name)) = query {
            all.extend(known(name).into_iter().map(|field| {
                let text = field.said();
                let schema = json!({ "type": "string" });
                json!({ "name": field.name, "in": "query", "description": text, "schema": schema })
            }));
        }
        all
    }

    /// Returns the schema of a request body: the endpoint's own, that of its unversioned form, or
    /// that of the endpoint its description refers to.
    fn body(&mut self, route: &Route, all: &[Route]) -> Option<Value> {
        let other = route.text.split_once("Body: as of `").map(|(_, rest)| rest);
        let other = other
            .and_then(|rest| rest.split('`').next())
            .unwrap_or(route.request);
        let request = other.replace("/v1/", "/");
        if request == "POST /members" {
            return Some(changes());
        }
        let mut sources = SOURCES.iter();
        let name = sources.find_map(|source| {
            let marker = [other, &request].map(|request| format!("{BODY}{request}`"));
            let rest = marker
                .iter()
                .find_map(|marker| source.split_once(marker.as_str()));
            rest.map(|(_, rest)| named(rest))
        });
        assert!(
            all.iter().any(|one| one.request == other),
            "{other} is no request"
        );
        name.map(|name| self.schema(name))
    }

    fn schema(&mut self, kind: &str) -> Value {
        if let Some(each) = kind
            .strip_prefix("Vec<")
            .and_then(|each| each.strip_suffix('>'))
        {
            let each = self.schema(each);
            return json!({ "type": "array", "items": each });
        }
        match kind {
            "String" | "GtidSet" | "Gtid" => json!({ "type": "string" }),
            "bool" => json!({ "type": "boolean" }),
            "u8" | "u16" | "u32" | "u64" | "usize" | "Scn" => {
                json!({ "type": "integer", "minimum": 0 })
            }
            "Urgency" => json!({ "enum": ["critical", "warning", "notice"] }),
            // Exchanged only between nodes. Operators see it as `AlertStatus`.
            "Kind" => json!({ "type": "string" }),
            name => {
                if !self.0.contains_key(name) {
                    self.0.insert(name.to_owned(), Value::Null);
                    let made = self.object(name);
                    self.0.insert(name.to_owned(), made);
                }
                json!({ "$ref": format!("#/components/schemas/{name}") })
            }
        }
    }

    fn object(&mut self, name: &str) -> Value {
        let mut properties = Map::new();
        let mut required = Vec::new();
        for field in flat(name) {
            let is_null = field.kind.starts_with("Option<");
            let mut schema = self.schema(fields::inner(&field.kind));
            if is_null {
                schema = json!({ "anyOf": [schema, { "type": "null" }] });
            }
            schema["description"] = json!(field.said());
            if !field.is_optional {
                required.push(field.name.clone());
            }
            properties.insert(field.name, schema);
        }
        json!({ "type": "object", "required": required, "properties": properties })
    }
}

/// Returns a type's fields with flattened fields expanded.
fn flat(name: &str) -> Vec<Field> {
    let all = known(name)
        .into_iter()
        .flat_map(|field| match field.is_flat {
            true => flat(fields::inner(&field.kind)),
            false => vec![field],
        });
    all.collect()
}

/// Returns the schema of the body of `POST /members`.
fn changes() -> Value {
    let one = |name: &str, value: Value| {
        let properties = json!({ name: value });
        json!({ "type": "object", "required": [name], "properties": properties })
    };
    let node = json!({ "type": "integer", "minimum": 1 });
    let added = json!({
        "type": "object",
        "required": ["node", "address"],
        "properties": { "node": node, "address": { "type": "string" } },
    });
    let each = [
        one("add", added),
        one("promote", node.clone()),
        one("demote", node.clone()),
        one("remove", node),
    ];
    json!({ "type": "array", "items": { "oneOf": each } })
}

/// Replaces a Markdown link, if there is one, with its text.
fn without_link(text: &str) -> String {
    let Some((before, target)) = text.split_once("](") else {
        return text.to_owned();
    };
    let (before, words) = before.rsplit_once('[').expect("it was opened");
    let (_, after) = target.split_once(')').expect("it is closed");
    [before, words, after].concat()
}
