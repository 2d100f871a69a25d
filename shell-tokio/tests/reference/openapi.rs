//! Generates `docs/openapi.json` from the routes and the types in their handlers' signatures.

use kingbus_admin::routes::{self, Route};
use kingbus_admin::server::auth::is_open;
use kingbus_admin_api::ErrorBody;
use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

use super::schema::{Type, unwrapped};

/// Renders the whole file.
pub(crate) fn text() -> String {
    let settings = SchemaSettings::draft2020_12();
    let settings = settings.with(|all| all.definitions_path = "/components/schemas".into());
    let mut types = settings.into_generator();
    let mut paths = Map::new();
    for route in routes::all() {
        let (method, path) = route.request.split_once(' ').expect("method and path");
        let operations = paths.entry(path).or_insert_with(|| json!({}));
        operations[method.to_lowercase()] = operation(&route, path, &mut types);
    }
    let mut whole = json!({
        "openapi": "3.1.0",
        "info": {
            "title": "kingbus",
            "description": "The admin API of a kingbus node. Any node reports on the whole cluster, and \
                            forwards requests to the leader when necessary.",
            "version": env!("CARGO_PKG_VERSION"),
            "license": { "name": "Apache-2.0", "identifier": "Apache-2.0" },
        },
        "servers": [{ "url": "https://127.0.0.1:9306" }],
        "security": [{ "token": [] }],
        "paths": paths,
        "components": {
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
            "schemas": types.take_definitions(true),
        },
    });
    unwrap_descriptions(&mut whole);
    format!("{whole:#}\n")
}

fn operation(route: &Route, path: &str, types: &mut SchemaGenerator) -> Value {
    let endpoint = &route.description;
    let words = route.request.split(|c: char| !c.is_ascii_alphanumeric());
    let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
    let (status, meaning) = match endpoint.is_accepted {
        true => ("202", "The operation has started"),
        false => ("200", "Success"),
    };
    let content = match endpoint.response {
        Some(schema_of) => json!({ "schema": schema_of(types) }),
        None => json!({}),
    };
    let error = json!({ "application/json": { "schema": types.subschema_for::<ErrorBody>() } });
    let mut operation = json!({
        "operationId": words.join("_").to_lowercase(),
        "summary": without_link(route.text),
        "responses": {
            status: { "description": meaning, "content": { endpoint.media_type: content } },
            "default": { "description": "Error", "content": error },
        },
    });
    if is_open(path) {
        operation["security"] = json!([]);
    }
    let parameters = parameters(route, path);
    if !parameters.is_empty() {
        operation["parameters"] = json!(parameters);
    }
    if let Some(schema_of) = endpoint.body {
        operation["requestBody"] = json!({
            "required": true,
            "content": { "application/json": { "schema": schema_of(types) } },
        });
    }
    operation
}

fn parameters(route: &Route, path: &str) -> Vec<Value> {
    let string = json!({ "type": "string" });
    let segments = path.split('/');
    let in_path = segments.filter_map(|segment| segment.strip_prefix('{')?.strip_suffix('}'));
    let in_path = in_path
        .map(|name| json!({ "name": name, "in": "path", "required": true, "schema": string }));
    let query = route.description.query.map(Type::new);
    let in_query = query.iter().flat_map(Type::fields).map(|field| {
        let kind = ["boolean", "integer"].into_iter().find(|kind| field.kind.is(kind));
        let schema = json!({ "type": kind.unwrap_or("string") });
        json!({ "name": field.name, "in": "query", "description": field.kind.doc(), "schema": schema })
    });
    in_path.chain(in_query).collect()
}

fn unwrap_descriptions(value: &mut Value) {
    if let Some(Value::String(description)) = value.get_mut("description") {
        *description = unwrapped(description);
    }
    match value {
        Value::Object(all) => all.values_mut().for_each(unwrap_descriptions),
        Value::Array(all) => all.iter_mut().for_each(unwrap_descriptions),
        _ => {}
    }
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

#[test]
fn every_field_is_described() {
    let whole: Value = serde_json::from_str(&text()).expect("JSON");
    for (name, schema) in whole["components"]["schemas"].as_object().expect("schemas") {
        for (field, schema) in schema["properties"].as_object().into_iter().flatten() {
            let is_described = schema["description"].is_string();
            assert!(is_described, "{name}.{field} needs a doc comment");
        }
    }
}

/// Generated clients name their classes after the schemas.
#[test]
fn released_schema_names_are_kept() {
    let released = "ArchiveStatus ArchivedFile Binlog CandidateStatus ConsumerStatus Coordinate \
        DamageStatus DiskStatus Error Finding FindingStatus KnownTable Limits LogicalSource MemberStatus \
        NewCandidate NewFailover NewPassword NewPlace NewPurge NewRetention NewSource NewSwitch NewUser \
        NodeReport NodeStatus Operation Place Replica ReplicaReport ReplicaStatus Report Sample \
        ScrubStatus SourceStatus SuccessionStatus User";
    let whole: Value = serde_json::from_str(&text()).expect("JSON");
    for name in released.split(' ') {
        assert!(whole["components"]["schemas"][name].is_object(), "{name}");
    }
}
