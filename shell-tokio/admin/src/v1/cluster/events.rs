//! Serves the timeline of events.

use axum::Json;
use axum::extract::Query;
use axum::extract::rejection::QueryRejection;
use axum::response::Response;
use kingbus_admin_api::cluster::EventsQuery;
use kingbus_api::timeline::{EventKind, TimelineEvent};
use kingbus_base::invalid::InvalidValue;
use kingbus_platform::os::timestamp;

use crate::{Port, bad_request, node_refusal};

const LIMIT_DEFAULT: usize = 100;

pub(crate) async fn events(
    port: Port,
    query: Result<Query<EventsQuery>, QueryRejection>,
) -> Result<Json<Vec<TimelineEvent>>, Response> {
    let Query(query) = query.map_err(|rejection| bad_request(rejection.body_text()))?;
    let since = query.since.as_deref().map(timestamp::parse).transpose();
    let since = since.map_err(bad_request)?.map(timestamp::text);
    let kinds = query.kind.iter().flat_map(|kinds| kinds.split(','));
    let kinds: Result<Vec<_>, _> = kinds.map(parse_kind).collect();
    let kinds = kinds.map_err(bad_request)?;
    let is_wanted = |event: &TimelineEvent| {
        (kinds.is_empty() || kinds.contains(&event.kind)) && Some(&event.time) >= since.as_ref()
    };
    let node = port.node().await.map_err(node_refusal)?;
    let limit = query.limit.unwrap_or(LIMIT_DEFAULT);
    Ok(Json(node.journal.newest(limit, is_wanted)))
}

fn parse_kind(name: &str) -> Result<EventKind, InvalidValue> {
    match EventKind::from_name(name.trim()) {
        EventKind::Unknown => {
            let all: Vec<_> = EventKind::ALL.iter().map(|kind| kind.as_str()).collect();
            let all = all.join(", ");
            Err(InvalidValue::new(format!(
                "Unknown kind of event '{name:.40}'. Use one of: {all}."
            )))
        }
        kind => Ok(kind),
    }
}
