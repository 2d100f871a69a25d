//! Finds the GTID set from which a consumer resumes, given the SCN of its last transaction.

use kingbus_api::dump::DumpRequest;
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::search::FoundTransaction;
use kingbus_api::status::Status;
use kingbus_api::stream_position::StreamPosition;
use kingbus_binlog::gtid::GtidSet;
use kingbus_binlog::scn::Scn;

/// Interval at which an idle consumer receives a heartbeat.
pub const HEARTBEAT_MS: u64 = 1_000;

/// A position inside a transaction, written as `SCN/LINE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize)]
pub struct LinePosition {
    pub scn: Scn,
    /// How many of the transaction's lines precede the position.
    pub line: u64,
}

impl LinePosition {
    /// Returns None for a position between transactions.
    pub fn of(position: &StreamPosition) -> Option<LinePosition> {
        (position.lines > 0).then(|| LinePosition {
            scn: Scn(position.scn.0 + 1),
            line: position.lines,
        })
    }
}

/// Why a consumer cannot resume at the given SCN.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ResumeError {
    /// This node has not reached the SCN yet.
    Ahead(String),
    /// The following transactions have been purged.
    Purged(String),
    /// A different transaction is stored at that number.
    Diverged(String),
}

impl From<ResumeError> for Refusal {
    fn from(error: ResumeError) -> Refusal {
        match error {
            ResumeError::Ahead(text) => Refusal::new(ErrorCode::NotReceived, text),
            ResumeError::Diverged(text) => Refusal::new(ErrorCode::Diverged, text),
            ResumeError::Purged(text) => Refusal::new(ErrorCode::Purged, text),
        }
    }
}

impl std::fmt::Display for ResumeError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (ResumeError::Ahead(text) | ResumeError::Purged(text) | ResumeError::Diverged(text)) =
            self;
        f.write_str(text)
    }
}

/// Returns the GTIDs up to and including this transaction. None means that it must be looked up and
/// passed to [`executed_through_found`].
pub fn behind(status: &Status, scn: Scn) -> Result<Option<GtidSet>, ResumeError> {
    let (first, last) = (status.first_scn, status.scn);
    if scn.number() > last.number() || scn.generation() > last.generation() {
        Err(ResumeError::Ahead(format!(
            "SCN {scn} has not been received yet; the newest is {last}"
        )))
    } else if scn == last {
        Ok(Some(status.executed.clone()))
    } else if scn.number() + 1 == first.number() {
        Ok(Some(status.purged.clone()))
    } else if scn.number() < first.number() {
        let text = format!(
            "the transactions after SCN {scn} have been purged; the oldest stored SCN is {first}"
        );
        Err(ResumeError::Purged(text))
    } else {
        Ok(None)
    }
}

/// Like [`behind`], once the transaction with that number has been found.
pub fn executed_through_found(scn: Scn, found: FoundTransaction) -> Result<GtidSet, ResumeError> {
    if found.scn.generation() > scn.generation() {
        return Err(ResumeError::Diverged(format!(
            "SCN {scn} is not in this cluster's history, because the source changed before that \
             transaction arrived. Resume after the GTID set that you have processed"
        )));
    }
    let mut executed = found.before;
    executed.add(found.gtid);
    Ok(executed)
}

/// Builds the dump request for a consumer that has these transactions. With `non_block`, it ends at
/// the end of the binlog.
pub fn request(client: &str, executed: GtidSet, non_block: bool) -> DumpRequest {
    DumpRequest {
        executed,
        place: None,
        by_gtid: true,
        uuid: None,
        server_id: 0,
        client: client.to_owned(),
        non_block,
        heartbeat_ms: HEARTBEAT_MS,
        heartbeat_v2: false,
        checksum: true,
        clock: true,
        over_holes: false,
        is_background: false,
        only: None,
        name: None,
    }
}
