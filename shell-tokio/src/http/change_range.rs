//! Resolves the `after` and `until` parameters of the change stream.

use axum::http::StatusCode;
use kingbus_core::api::completeness::Completeness;
use kingbus_core::api::input::position::Position;
use kingbus_core::api::refusal::{ErrorCode, Refusal};
use kingbus_core::api::status::Status;
use kingbus_core::binlog::gtid::GtidSet;
use kingbus_core::binlog::scn::Scn;
use kingbus_core::rows::resume::ResumeError;

use super::time_search::{self, Boundary};
use crate::node::handle::NodeHandle;
use crate::os::{self, timestamp};
use crate::replicas::local_dump::LocalDumps;

/// The HTTP status and error of a rejected stream request.
pub(super) type Rejection = (StatusCode, Refusal);

/// Parses the value of a parameter.
pub(super) fn parse(parameter: &str, text: &str) -> Result<Position, Rejection> {
    Position::parse(text, &timestamp::clock()).map_err(|error| {
        rejection(Refusal::new(
            ErrorCode::InvalidRequest,
            format!("{parameter}: {error}"),
        ))
    })
}

/// Returns the GTID set that a reader has when it starts after this position.
pub(super) async fn executed(
    dumps: &LocalDumps,
    requests: &NodeHandle,
    status: &Status,
    after: &Position,
) -> Result<GtidSet, Rejection> {
    let archive = dumps.archive();
    match after {
        Position::Earliest => Ok(status.purged.clone()),
        Position::Latest => Ok(status.executed.clone()),
        Position::Gtids(gtids) => Ok(gtids.clone()),
        Position::Scn(scn) => {
            let executed = archive.executed_through(requests, status, *scn).await;
            let executed =
                executed.map_err(|refusal| (StatusCode::SERVICE_UNAVAILABLE, refusal))?;
            executed.map_err(|error| {
                rejection(match error {
                    ResumeError::Ahead(text) => Refusal::new(ErrorCode::NotReceived, text),
                    ResumeError::Diverged(text) => Refusal::new(ErrorCode::Diverged, text),
                    ResumeError::Purged(text) => Refusal::new(ErrorCode::Purged, text),
                })
            })
        }
        Position::Gtid(gtid) => {
            let mut through = GtidSet::new();
            through.add_range(gtid.tsid, 1, gtid.gno);
            // The last purged transaction cannot be looked up, but everything after it is stored.
            if through == status.purged {
                return Ok(through);
            }
            let mut executed = archive
                .locate(requests, after)
                .await
                .map_err(rejection)?
                .before;
            executed.add(*gtid);
            Ok(executed)
        }
        Position::Time(_) | Position::File { .. } => {
            match time_search::locate(dumps, requests, after).await {
                Ok(located) if located.found.is_first => Ok(GtidSet::new()),
                Ok(located) => Ok(located.found.before),
                Err(refusal) if refusal.code == ErrorCode::NotReceived => {
                    // What has yet to arrive would be delivered although it is older.
                    if let Position::Time(us) = after
                        && let ago_ms @ Some(_) = timestamp::ms_since(*us)
                        && let Completeness::Unknown(reason) = Completeness::of(status, ago_ms)
                    {
                        return Err(rejection(time_search::incomplete(*us, &reason)));
                    }
                    Ok(status.executed.clone())
                }
                Err(refusal) => Err(rejection(refusal)),
            }
        }
    }
}

/// Returns the last transaction to deliver, or `None` for the current end of the binlog.
pub(super) async fn last_scn(
    dumps: &LocalDumps,
    requests: &NodeHandle,
    until: &Position,
) -> Result<Option<Scn>, Rejection> {
    let invalid = |text| Err(rejection(Refusal::new(ErrorCode::InvalidRequest, text)));
    match until {
        Position::Latest => Ok(None),
        Position::Scn(scn) => Ok(Some(*scn)),
        Position::Time(us) if us / 1_000_000 > os::unix_time() => {
            invalid("until: the time is in the future. Give an earlier one, or latest")
        }
        Position::File { offset: None, .. } => {
            invalid("until: give the file with an offset, as FILE:OFFSET")
        }
        Position::Gtid(_) | Position::Gtids(_) => Ok(Some(
            dumps
                .archive()
                .locate(requests, until)
                .await
                .map_err(rejection)?
                .scn,
        )),
        Position::Earliest | Position::Time(_) | Position::File { .. } => Ok(
            match time_search::boundary(dumps, requests, until)
                .await
                .map_err(rejection)?
            {
                Boundary::Before(next) => Some(Scn(next.found.scn.number().saturating_sub(1))),
                Boundary::End(status) => Some(status.scn),
            },
        ),
    }
}

fn rejection(refusal: Refusal) -> Rejection {
    let status = match refusal.code {
        ErrorCode::InvalidRequest | ErrorCode::NotFound => StatusCode::BAD_REQUEST,
        ErrorCode::NotReceived | ErrorCode::Diverged => StatusCode::CONFLICT,
        ErrorCode::Purged => StatusCode::GONE,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    (status, refusal)
}
