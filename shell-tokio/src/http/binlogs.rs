//! Serves the list of binlog files and the search for a transaction.

use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::Response;
use axum::{Extension, Json};
use kingbus_core::api::search::SearchKey;
use kingbus_core::binlog::gtid::{Gtid, GtidSet};
use kingbus_core::binlog::scn::Scn;
use kingbus_core::node::io::ListedFile;
use serde::{Deserialize, Serialize};

use super::connections::ConnectionSlot;
use super::{Port, bad_request, node_refusal, refused};
use crate::os::timestamp;

/// A stored binlog file.
#[derive(Deserialize, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Binlog {
    /// File name.
    pub name: String,
    /// Bytes stored so far.
    pub bytes: u64,
    /// Commit time of the file's last transaction, in UTC. None: unknown.
    pub last_commit: Option<String>,
    /// GTIDs in this file.
    pub gtids: GtidSet,
}

impl From<ListedFile> for Binlog {
    fn from(listed: ListedFile) -> Binlog {
        Binlog {
            name: listed.file.name,
            bytes: listed.bytes,
            last_commit: listed.last_commit_us.map(timestamp::text),
            gtids: listed.gtids,
        }
    }
}

/// Query parameters of `GET /v1/transaction`. Exactly one is required.
#[derive(Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Wanted {
    /// The transaction with this GTID.
    gtid: Option<String>,
    /// The first transaction committed at or after this time.
    time: Option<String>,
    /// The transaction with this sequence change number.
    scn: Option<u64>,
}

/// The location of a transaction.
#[derive(Deserialize, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Place {
    /// Sequence change number, as used by `GET /v1/changes`.
    #[serde(default)]
    pub scn: Scn,
    /// The transaction's GTID.
    pub gtid: Gtid,
    /// Binlog file name.
    pub file: String,
    /// Start position in that file.
    pub position: u64,
    /// Size in bytes.
    pub bytes: u64,
    /// Commit time on the source, in UTC.
    pub committed: String,
    /// Whether the search was by time and nothing older than that time is stored.
    pub is_first: bool,
}

pub(super) async fn binlogs(State(port): State<Port>) -> Result<Json<Vec<Binlog>>, Response> {
    let node = port.node().await.map_err(node_refusal)?;
    let all = node.files().await.map_err(node_refusal)?;
    Ok(Json(all.into_iter().map(Binlog::from).collect()))
}

pub(super) async fn transaction(
    State(port): State<Port>,
    Extension(stay): Extension<ConnectionSlot>,
    wanted: Result<Query<Wanted>, axum::extract::rejection::QueryRejection>,
) -> Result<Json<Place>, Response> {
    let Query(wanted) = wanted.map_err(|rejection| bad_request(rejection.body_text()))?;
    let search_key = wanted.search_key().map_err(bad_request)?;
    let requests = port.node().await.map_err(node_refusal)?;
    // Archived files have no index and are scanned from the start.
    stay.remove_deadline();
    let found = port.dumps.archive().find(&requests, search_key).await;
    let found = found.map_err(|refusal| refused(StatusCode::NOT_FOUND, refusal))?;
    Ok(Json(Place {
        scn: found.scn,
        gtid: found.gtid,
        file: found.file,
        position: found.position,
        bytes: found.bytes,
        committed: timestamp::text(found.committed_us),
        is_first: found.is_first,
    }))
}

impl Wanted {
    fn search_key(&self) -> Result<SearchKey, String> {
        match (&self.gtid, &self.time, self.scn) {
            (Some(gtid), None, None) => gtid.trim().parse().map(SearchKey::Gtid).map_err(|_| {
                format!("`{gtid}` is no GTID, such as 3e11fa47-71ca-11e1-9e33-c80aa9429562:23")
            }),
            (None, Some(time), None) => timestamp::parse(time).map(SearchKey::Time),
            (None, None, Some(scn)) => Ok(SearchKey::Scn(Scn(scn))),
            _ => Err("give one of gtid=..., time=... and scn=...".to_owned()),
        }
    }
}
