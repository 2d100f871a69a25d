//! Resolves the target of a restore to a GTID set.

use axum::extract::Query;
use axum::extract::rejection::QueryRejection;
use axum::http::StatusCode;
use axum::response::Response;
use axum::{Extension, Json};
use kingbus_admin_api::binlog::{Place, RestorePoint, WantedPoint};
use kingbus_api::input::position::Position;
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::search::{FoundTransaction, SearchKey};
use kingbus_binlog::gtid::GtidSet;
use kingbus_binlog::scn::Scn;
use kingbus_platform::os::timestamp;
use kingbus_store::node::handle::NodeHandle;

use super::time_search::{self, Boundary};
use crate::server::connections::ConnectionSlot;
use crate::{Port, bad_request, node_refusal, refused};

pub(crate) async fn restore_point(
    port: Port,
    Extension(stay): Extension<ConnectionSlot>,
    wanted: Result<Query<WantedPoint>, QueryRejection>,
) -> Result<Json<RestorePoint>, Response> {
    let Query(wanted) = wanted.map_err(|rejection| bad_request(rejection.body_text()))?;
    let parse =
        |text| Position::parse(text, &timestamp::clock()).map_err(|error| error.to_string());
    let node = port.node().await.map_err(node_refusal)?;
    stay.remove_deadline();
    let resolved = match (&wanted.before, &wanted.through) {
        (Some(text), None) => match parse(text).map_err(bad_request)? {
            Position::Gtids(_) | Position::Latest => Err(invalid(
                "Give the first transaction to leave out: one GTID, an SCN, a time or FILE:OFFSET.",
            )),
            position => before(&port, &node, &position).await,
        },
        (None, Some(text)) => match parse(text).map_err(bad_request)? {
            Position::Earliest | Position::Time(_) | Position::File { .. } => Err(invalid(
                "Give the last transaction to apply: a GTID, an SCN or `latest`. A time or an offset is \
                 a position to stop before.",
            )),
            position => {
                let last = port.dumps.archive().locate(&node, &position).await;
                last.map(|last| (executed_through(&last), Some(last), None))
            }
        },
        _ => Err(invalid("Give either before=POSITION or through=POSITION.")),
    };
    let (executed, last, next) = resolved.map_err(|refusal| match refusal.code {
        ErrorCode::InvalidRequest => refused(StatusCode::BAD_REQUEST, refusal),
        _ => refused(StatusCode::NOT_FOUND, refusal),
    })?;
    let own_port = port
        .own
        .replicas
        .rsplit(':')
        .next()
        .and_then(|port| port.parse().ok());
    Ok(Json(RestorePoint {
        executed,
        last: last.map(Place::from),
        next,
        port: node.required_port().or(own_port).unwrap_or_default(),
        user: port.own.user.clone(),
    }))
}

/// Returns the GTIDs before a position, the last transaction among them, and the next one.
async fn before(
    port: &Port,
    node: &NodeHandle,
    position: &Position,
) -> Result<(GtidSet, Option<FoundTransaction>, Option<Place>), Refusal> {
    let (executed, number, next) = match time_search::boundary(&port.dumps, node, position).await? {
        Boundary::End(status) => (status.executed, status.scn.number(), None),
        Boundary::Before(next) if next.found.is_first => {
            let text = format!(
                "The binlog from just before {} is purged, missing from the archive, or was never \
                 stored. The next available transaction is {}, committed {}.",
                match position {
                    Position::Time(us) => timestamp::text(*us),
                    _ => "that position".to_owned(),
                },
                next.found.gtid,
                timestamp::text(next.found.committed_us)
            );
            return Err(Refusal::new(ErrorCode::Purged, text));
        }
        Boundary::Before(next) => {
            let (executed, scn) = (next.found.before.clone(), next.found.scn);
            (
                executed,
                scn.number().saturating_sub(1),
                Some(Place::from(*next)),
            )
        }
    };
    let last = match port
        .dumps
        .archive()
        .find(node, SearchKey::Scn(Scn(number)))
        .await
    {
        Ok(last) => Some(last),
        Err(refusal) if refusal.code == ErrorCode::Purged => None,
        Err(refusal) => return Err(refusal),
    };
    Ok((executed, last, next))
}

fn executed_through(last: &FoundTransaction) -> GtidSet {
    let mut executed = last.before.clone();
    executed.add(last.gtid);
    executed
}

fn invalid(text: &str) -> Refusal {
    Refusal::new(ErrorCode::InvalidRequest, text)
}
