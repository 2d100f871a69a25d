//! Serves the list of binlog files and the search for a transaction.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::extract::Query;
use axum::http::StatusCode;
use axum::response::Response;
use axum::{Extension, Json};
use kingbus_admin_api::binlog::{Binlog, Place, Wanted};
use kingbus_api::input::position::Position;
use kingbus_archive_storage::Archive;
use kingbus_base::invalid::InvalidValue;
use kingbus_binlog::scn::Scn;
use kingbus_node::io::ListedFile;
use kingbus_platform::os::timestamp;
use kingbus_store::node::handle::NodeHandle;
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::time_search::{self, Located};
use crate::server::connections::ConnectionSlot;
use crate::{Port, bad_request, node_refusal, refused};

/// Maximum time that one listing spends on looking up commit times. The next one continues.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// The last commit times of files from before MySQL 8.0, by ordinal and size. The index has none for
/// them, so they are read from the events.
#[derive(Debug, Default)]
pub struct LastCommits(Mutex<BTreeMap<(u64, u64), u64>>);

impl LastCommits {
    async fn fill_in(&self, files: &mut [ListedFile], archive: &Archive, node: &NodeHandle) {
        let key = |listed: &ListedFile| (listed.file.ordinal, listed.bytes);
        let mut known = self.0.lock().await;
        known.retain(|known, _| files.binary_search_by_key(known, key).is_ok());
        let mut missing: Vec<_> = files.iter_mut().collect();
        missing.retain(|listed| listed.last_commit_us.is_none() && !listed.gtids.is_empty());
        let lookups = async {
            for listed in missing.iter().rev() {
                if !known.contains_key(&key(listed))
                    && let Ok(found) = archive.last_of(node, &listed.gtids).await
                {
                    known.insert(key(listed), found.committed_us);
                }
            }
        };
        let _ = timeout(LOOKUP_TIMEOUT, lookups).await;
        for listed in missing {
            listed.last_commit_us = known.get(&key(listed)).copied();
        }
    }
}

fn binlog(listed: ListedFile) -> Binlog {
    Binlog {
        name: listed.file.name,
        bytes: listed.bytes,
        last_commit: listed.last_commit_us.map(timestamp::text),
        gtids: listed.gtids,
    }
}

impl From<Located> for Place {
    fn from(located: Located) -> Place {
        Place {
            last_earlier: located.last_earlier.map(|last| last.gtid),
            ..located.found.into()
        }
    }
}

pub(crate) async fn binlogs(port: Port) -> Result<Json<Vec<Binlog>>, Response> {
    let node = port.node().await.map_err(node_refusal)?;
    let mut all = node.files().await.map_err(node_refusal)?.to_vec();
    port.last_commits
        .fill_in(&mut all, port.dumps.archive(), &node)
        .await;
    Ok(Json(all.into_iter().map(binlog).collect()))
}

pub(crate) async fn transaction(
    port: Port,
    Extension(stay): Extension<ConnectionSlot>,
    wanted: Result<Query<Wanted>, axum::extract::rejection::QueryRejection>,
) -> Result<Json<Place>, Response> {
    let Query(wanted) = wanted.map_err(|rejection| bad_request(rejection.body_text()))?;
    let position = position(&wanted).map_err(bad_request)?;
    let requests = port.node().await.map_err(node_refusal)?;
    // Archived files have no index and are scanned from the start.
    stay.remove_deadline();
    let found = time_search::locate(&port.dumps, &requests, &position).await;
    let found = found.map_err(|refusal| refused(StatusCode::NOT_FOUND, refusal))?;
    Ok(Json(found.into()))
}

fn position(wanted: &Wanted) -> Result<Position, InvalidValue> {
    let parse = |text| Position::parse(text, &timestamp::clock());
    match (&wanted.gtid, &wanted.time, wanted.scn, &wanted.at) {
        (Some(text), None, None, None) => match parse(text) {
            Ok(gtid @ Position::Gtid(_)) => Ok(gtid),
            Ok(_) | Err(_) => Err(InvalidValue::new(format!(
                "`{text:.80}` is not a GTID, such as 3e11fa47-71ca-11e1-9e33-c80aa9429562:23"
            ))),
        },
        (None, Some(time), None, None) => timestamp::parse(time).map(Position::Time),
        (None, None, Some(scn), None) => Ok(Position::Scn(Scn(scn))),
        (None, None, None, Some(text)) => Ok(parse(text)?),
        _ => Err(InvalidValue::new(
            "give exactly one of at=..., gtid=..., time=... and scn=...",
        )),
    }
}
