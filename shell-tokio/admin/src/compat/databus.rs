//! Serves the two commonly used Databus relay endpoints, in Databus's format.

use axum::extract::RawQuery;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use kingbus_binlog::scn::Scn;
use serde::Serialize;

use crate::Port;
use crate::server::signature::{Documented, Reply};

/// A table in Databus's source list.
#[derive(Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub(crate) struct LogicalSource {
    /// `DATABASE.TABLE`.
    name: String,
    /// The table's position in this list, starting at 1.
    id: u64,
}

/// The totals of the stream, under Databus's names.
#[derive(Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub(crate) struct InboundTotals {
    /// SCN of the last transaction.
    max_scn: Scn,
    /// SCN of the first retained transaction.
    min_scn: Scn,
    /// Number of transactions.
    num_data_events: u64,
}

pub(crate) async fn sources(
    port: Port,
    query: RawQuery,
) -> Result<DatabusJson<Vec<LogicalSource>>, Response> {
    let all = port.tables(Default::default(), Default::default()).await?;
    let all = all.into_iter().zip(1..);
    let all = all.map(|(one, id)| LogicalSource {
        name: format!("{}.{}", one.database, one.table),
        id,
    });
    Ok(DatabusJson(all.collect(), query))
}

/// Reports transactions as events, because a node decodes rows only for readers.
pub(crate) async fn inbound(
    port: Port,
    query: RawQuery,
) -> Result<DatabusJson<InboundTotals>, Response> {
    let status = port.status().await?;
    let totals = InboundTotals {
        max_scn: status.scn,
        min_scn: status.first_scn,
        num_data_events: status.scn.number(),
    };
    Ok(DatabusJson(totals, query))
}

/// A JSON reply. With `?pretty`, it has one field per line as `"name" : value`, which existing
/// scripts parse.
pub(crate) struct DatabusJson<T>(T, RawQuery);

impl<T: Documented + Serialize> Reply for DatabusJson<T> {
    #[cfg(feature = "schema")]
    fn describe(endpoint: &mut crate::server::signature::Description) {
        axum::Json::<T>::describe(endpoint);
    }
}

impl<T: Serialize> IntoResponse for DatabusJson<T> {
    fn into_response(self) -> Response {
        let DatabusJson(value, RawQuery(query)) = &self;
        let text = match query.as_ref().is_some_and(|query| query.contains("pretty")) {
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
}
