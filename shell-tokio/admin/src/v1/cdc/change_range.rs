//! Resolves the `after` and `until` parameters of the change stream.

use std::fmt::Display;

use axum::http::StatusCode;
use kingbus_api::completeness::Completeness;
use kingbus_api::gtid_position::resolve;
use kingbus_api::input::position::Position;
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::status::Status;
use kingbus_binlog::gtid::GtidSet;
use kingbus_binlog::scn::Scn;
use kingbus_mysql_port::local_dump::LocalDumps;
use kingbus_platform::os::{self, timestamp};
use kingbus_store::node::handle::{NODE_UNRESPONSIVE, NodeHandle};

use crate::v1::binlog::time_search::{self, Boundary};

/// The HTTP status and error of a rejected stream request.
pub(crate) type Rejection = (StatusCode, Refusal);

/// Parses the value of a parameter.
pub(crate) fn parse(parameter: &str, text: &str) -> Result<Position, Rejection> {
    Position::parse(text, &timestamp::clock()).map_err(|error| {
        rejection(Refusal::new(
            ErrorCode::InvalidRequest,
            format!("{parameter}: {error}"),
        ))
    })
}

/// Returns the GTID set that a reader has when it starts after this position.
async fn executed(
    dumps: &LocalDumps,
    requests: &NodeHandle,
    status: &Status,
    after: &Position,
) -> Result<GtidSet, Rejection> {
    let archive = dumps.archive();
    match after {
        Position::Earliest => Ok(status.purged.clone()),
        Position::Latest => Ok(status.executed.clone()),
        Position::Gtids(gtids) => {
            resolve(gtids, &status.executed).map_err(|error| rejection(error.into()))
        }
        Position::Scn(scn) => {
            let executed = archive.executed_through(requests, status, *scn).await;
            let executed =
                executed.map_err(|refusal| (StatusCode::SERVICE_UNAVAILABLE, refusal))?;
            executed.map_err(|error| rejection(error.into()))
        }
        Position::Gtid(gtid) => {
            let mut through = GtidSet::new();
            through.add_range(gtid.tsid, 1, gtid.gno);
            // The last purged transaction cannot be looked up, but everything after it is stored.
            if through == status.purged || status.purged.position() == GtidSet::of(*gtid) {
                return Ok(status.purged.clone());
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
pub(crate) async fn last_scn(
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

/// Returns the GTID set and SCN to start after, if this node can serve everything that follows it.
pub(crate) async fn start(
    dumps: &LocalDumps,
    requests: &NodeHandle,
    after: &Position,
) -> Result<(GtidSet, Option<Scn>), Rejection> {
    let mut status = requests
        .status()
        .await
        .ok_or_else(|| unavailable(NODE_UNRESPONSIVE))?;
    if let Some(text) = status
        .not_serving_because
        .as_ref()
        .filter(|_| !status.serving)
    {
        return Err(unavailable(format!("{text}. Use another node")));
    }
    // A GTID set may have gaps.
    let has_scn = !matches!(after, Position::Gtids(_));
    let (last, stored) = (status.scn, status.executed.clone());
    let with_scn = |executed: GtidSet| {
        // An SCN does not count skipped GTIDs, which the set has.
        let number = last
            .number()
            .saturating_sub(stored.minus(&executed).count());
        let scn = match after {
            Position::Scn(scn) => *scn,
            _ => Scn::new(last.generation(), number),
        };
        (executed, has_scn.then_some(scn))
    };
    // Try the node first, so that a reader that needs no archived binlog does not depend on the
    // archive.
    match served(dumps, requests, &status, after).await {
        Err((StatusCode::GONE, _)) => {}
        Ok(_) if *after == Position::Earliest && !status.purged.is_empty() => {}
        here => return here.map(with_scn),
    }
    let archive = dumps.archive();
    archive.current(&status).await.map_err(unavailable)?;
    archive.extend_start(&mut status);
    served(dumps, requests, &status, after).await.map(with_scn)
}

/// Fails if the store has skipped GTIDs after a start. `start` does not notice that in these two forms.
pub(crate) async fn require_no_gap(
    requests: &NodeHandle,
    after: &Position,
) -> Result<(), Rejection> {
    let position = match after {
        Position::Scn(scn) => *scn,
        Position::Earliest => {
            let status = requests.current_status().await.map_err(rejection)?;
            Scn::new(0, status.first_scn.number())
        }
        _ => return Ok(()),
    };
    let catalog = requests.applied_catalog().await.map_err(rejection)?;
    let checked = catalog.safeguards.check_no_gap_after(position);
    checked.map_err(|refusal| (StatusCode::GONE, refusal))
}

/// Like `start`, but only for the range of binlog that `status` reports.
async fn served(
    dumps: &LocalDumps,
    requests: &NodeHandle,
    status: &Status,
    after: &Position,
) -> Result<GtidSet, Rejection> {
    let executed = executed(dumps, requests, status, after).await?;
    let missing = status.purged.minus(&executed);
    if missing.is_empty() {
        return Ok(executed);
    }
    let (first, file) = (
        status.first_scn,
        status.first_file.as_deref().unwrap_or_default(),
    );
    let text = format!(
        "the requested changes have been purged; the oldest stored SCN is {first}, in {file}. Missing: \
         {missing}"
    );
    Err((StatusCode::GONE, Refusal::new(ErrorCode::Purged, text)))
}

fn unavailable(text: impl Display) -> Rejection {
    rejection(Refusal::unavailable(text))
}
