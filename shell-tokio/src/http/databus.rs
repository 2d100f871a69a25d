//! Serves the two commonly used Databus relay endpoints, in Databus's format.

use axum::extract::{RawQuery, State};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use serde_json::json;

use super::Port;
use super::schema::tables;

/// A table in Databus's source list.
#[derive(Serialize)]
pub struct LogicalSource {
    /// `DATABASE.TABLE`.
    name: String,
    /// The table's position in this list, starting at 1.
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

/// Reports transactions as events, because a node decodes rows only for readers.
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

/// With `?pretty`, prints one field per line as `"name" : value`, which existing scripts parse.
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
