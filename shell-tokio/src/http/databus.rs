//! The two questions that people ask a relay of Databus, answered in its shapes.

use axum::extract::{RawQuery, State};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use serde_json::json;

use super::Port;
use super::schema::tables;

/// A table, as Databus lists it.
#[derive(Serialize)]
pub struct LogicalSource {
    /// `DATABASE.TABLE`.
    name: String,
    /// Its place in this list, from 1.
    id: u64,
}

pub(super) async fn sources(
    State(port): State<Port>,
    query: RawQuery,
) -> Result<Response, Response> {
    let all = tables(&*port.schema().await?).into_iter().zip(1..);
    let all = all.map(|(one, id)| LogicalSource {
        name: format!("{}.{}", one.database, one.table),
        id,
    });
    Ok(answer(&all.collect::<Vec<_>>(), query))
}

/// A node decodes rows only for readers, so its events are transactions.
pub(super) async fn inbound(
    State(port): State<Port>,
    query: RawQuery,
) -> Result<Response, Response> {
    let status = port.status().await?;
    let total = json!({
        "numDataEvents": status.scn.number(), "minScn": status.first_scn, "maxScn": status.scn,
    });
    Ok(answer(&total, query))
}

/// With `?pretty` a field a line, as `"name" : value`: scripts cut it out.
fn answer(value: &impl Serialize, RawQuery(query): RawQuery) -> Response {
    let text = match query.is_some_and(|query| query.contains("pretty")) {
        true => serde_json::to_string_pretty(value).map(|text| {
            text.split_inclusive('\n')
                .map(|line| line.replacen("\": ", "\" : ", 1))
                .collect()
        }),
        false => serde_json::to_string(value),
    };
    let text: String = text.expect("names and numbers");
    ([(header::CONTENT_TYPE, "application/json")], text + "\n").into_response()
}
