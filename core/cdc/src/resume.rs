//! Decides where and how a consumer's stream starts, and finds the GTID set for an SCN.

use kingbus_api::dump::{DumpRequest, Gaps, OnAbandoned, ReaderKind};
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::search::FoundTransaction;
use kingbus_api::status::Status;
use kingbus_api::stream_position::{Progress, StreamPosition};
use kingbus_binlog::gtid::GtidSet;
use kingbus_binlog::scn::Scn;

use crate::options::SnapshotOptions;
use crate::{StreamOptions, coverage};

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

/// What a request for a stream says about its start, and what the cluster has stored for it.
#[derive(Clone, Debug, Default)]
pub struct Resumption<'a> {
    pub after: Option<&'a str>,
    pub consumer: Option<&'a str>,
    /// The named consumer's position, if it exists.
    pub stored: Option<StreamPosition>,
    /// The table patterns of the request.
    pub tables: &'a str,
    pub wants_snapshot: bool,
    pub snapshot_rate: Option<u64>,
    /// Whether the request gives the XA mode.
    pub has_xa_mode: bool,
}

/// Where a stream ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Until {
    Never,
    Scn(Scn),
    /// At the end of the binlog, which is now this transaction.
    Latest(Scn),
}

/// How a stream starts.
#[derive(Debug)]
pub struct Start {
    position: StreamPosition,
    /// Whether a new snapshot starts, which must be checked first.
    pub starts_snapshot: bool,
    /// Whether the dump stops at the end of the binlog.
    pub ends: bool,
}

impl Resumption<'_> {
    /// Returns `None` if the start is another kind of position, which has to be looked up.
    pub fn position(&self) -> Result<Option<StreamPosition>, Refusal> {
        match (self.after, self.consumer) {
            (Some(after), _) => StreamPosition::parse(after).map_err(invalid),
            (None, Some(name)) if self.stored.is_none() && !self.wants_snapshot => {
                let text = format!(
                    "consumer {name} has no stored position. Say where it starts with `kingbus changes \
                     --after` or --snapshot, or with PUT /v1/consumers/{name}"
                );
                Err(Refusal::new(ErrorCode::NotFound, text))
            }
            (None, _) => Ok(self.stored.clone()),
        }
    }

    /// Completes the stream's options with its start, end, XA mode and snapshot.
    pub fn start(&self, until: Until, options: &mut StreamOptions) -> Result<Start, Refusal> {
        let mut position = self.position()?.unwrap_or_default();
        // A position that does not record its tables may lack some, so their rows are sent again.
        let has_snapshot = (position.progress.as_ref())
            .is_some_and(|progress| progress.tables_hash.is_some() || self.consumer.is_some());
        let starts_snapshot = self.wants_snapshot && !has_snapshot;
        if starts_snapshot {
            if let Until::Scn(_) = until {
                return Err(invalid(
                    "until: a snapshot reads current rows, so it can only end at latest",
                ));
            }
            position.progress = Some(Progress {
                xa_at_commit: position.progress.and_then(|earlier| earlier.xa_at_commit),
                ..Progress::initial()
            });
        }
        // A named consumer may give only an SCN, although it has had a snapshot.
        let stored = self
            .stored
            .as_ref()
            .and_then(|stored| stored.progress.as_ref());
        if let Some(progress) = position.progress.as_ref().or(stored) {
            let is_requested = self.has_xa_mode || options.xa_at_commit;
            let requested = is_requested.then_some(options.xa_at_commit);
            options.xa_at_commit = progress.resumed_xa_at_commit(requested).map_err(invalid)?;
        }
        if let Some(progress) = &mut position.progress {
            progress.xa_at_commit = Some(options.xa_at_commit);
            // The cluster knows the tables of a named consumer, which can also request more of them.
            if starts_snapshot || self.consumer.is_some() {
                progress.tables_hash = Some(coverage::hash(self.tables));
            } else if let Some(covered) = &mut progress.tables_hash {
                *covered = coverage::next_hash(*covered, self.tables, self.wants_snapshot)?;
            }
        }
        let is_until_latest = matches!(until, Until::Latest(_));
        let may_read = position.progress.is_some() || self.consumer.is_some();
        options.snapshot = may_read.then(|| SnapshotOptions {
            progress: position.progress.clone(),
            xa_at_commit: Some(options.xa_at_commit),
            rows_per_s_max: self.snapshot_rate.filter(|rate| *rate > 0),
            extends_until: is_until_latest,
            needs_keys: options.rows_only,
            ..SnapshotOptions::default()
        });
        options.until = match until {
            Until::Never => None,
            Until::Scn(scn) => Some(scn),
            // A snapshot needs the binlog up to its last watermark, so its dump must not end.
            Until::Latest(scn) => may_read.then_some(scn),
        };
        options.after_line = LinePosition::of(&position);
        Ok(Start {
            position,
            starts_snapshot,
            ends: is_until_latest && !may_read,
        })
    }
}

impl Start {
    /// Returns the position to tell the client, given the transaction after which the stream starts.
    pub fn position(self, scn: Scn) -> Option<StreamPosition> {
        let is_reported = self.position.lines == 0 || self.position.progress.is_some();
        is_reported.then_some(StreamPosition {
            scn,
            ..self.position
        })
    }
}

fn invalid(text: &str) -> Refusal {
    Refusal::new(ErrorCode::InvalidRequest, text)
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
        gaps: Gaps::Refuse,
        reader: ReaderKind::Client,
        only: None,
        on_abandoned: OnAbandoned::Send,
        name: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start(
        resumption: &Resumption<'_>,
        until: Until,
    ) -> Result<(Start, StreamOptions), ErrorCode> {
        let mut options = StreamOptions::default();
        let start = resumption
            .start(until, &mut options)
            .map_err(|refusal| refusal.code)?;
        Ok((start, options))
    }

    fn after_snapshot() -> Resumption<'static> {
        let progress = Some(Progress {
            xa_at_commit: Some(true),
            ..Progress::default()
        });
        Resumption {
            consumer: Some("c"),
            stored: Some(StreamPosition {
                progress,
                ..StreamPosition::after(Scn(5))
            }),
            ..Resumption::default()
        }
    }

    #[test]
    fn new_consumer_needs_a_snapshot_which_outlasts_latest() {
        let mut new = Resumption {
            consumer: Some("c"),
            ..Resumption::default()
        };
        assert_eq!(start(&new, Until::Never).err(), Some(ErrorCode::NotFound));
        new.wants_snapshot = true;
        assert_eq!(
            start(&new, Until::Scn(Scn(9))).err(),
            Some(ErrorCode::InvalidRequest)
        );
        let (start, options) = start(&new, Until::Latest(Scn(9))).expect("valid");
        assert!(start.starts_snapshot && !start.ends);
        assert_eq!(options.until, Some(Scn(9)));
        assert!(options.snapshot.expect("requested").extends_until);
    }

    #[test]
    fn completed_snapshot_is_not_repeated() {
        let again = Resumption {
            wants_snapshot: true,
            ..after_snapshot()
        };
        let (start, _) = start(&again, Until::Never).expect("valid");
        assert!(!start.starts_snapshot);
        let position = start.position(Scn(5)).expect("it has progress");
        assert_eq!(position.progress.expect("it is kept").jobs, []);
    }

    #[test]
    fn own_position_covers_only_the_tables_of_its_snapshot() {
        let resume = |after: Option<&str>, tables, wants_snapshot| {
            let resumption = Resumption {
                after,
                tables,
                wants_snapshot,
                ..Resumption::default()
            };
            let (start, _) = start(&resumption, Until::Never)?;
            Ok(start.position(Scn(5)).expect("it has progress").to_string())
        };
        let refused = Err(ErrorCode::Rejected);
        let both = resume(None, "shop.*,crm.*", true).expect("valid");
        assert_eq!(resume(Some(&both), "crm.*, shop.*", true), Ok(both.clone()));
        assert_eq!(resume(Some(&both), "shop.*,crm.*,hr.*", true), refused);
        for other in ["shop.*", "shop.*,crm.*,hr.*"] {
            let changed = resume(Some(&both), other, false).expect("valid");
            assert_eq!(resume(Some(&changed), "shop.*,crm.*", true), refused);
            assert_eq!(resume(Some(&changed), "shop.*,crm.*,hr.*", true), refused);
        }
        let all = resume(None, "", true).expect("valid");
        let fewer = resume(Some(&all), "shop.*", true).expect("valid");
        assert_eq!(resume(Some(&fewer), "", true), refused);
    }

    #[test]
    fn snapshot_is_repeated_after_a_position_that_does_not_record_its_tables() {
        let resume = |after: &str, wants_snapshot| {
            let resumption = Resumption {
                after: Some(after),
                tables: "shop.*,crm.*",
                wants_snapshot,
                ..Resumption::default()
            };
            let (start, _) = start(&resumption, Until::Never).expect("valid");
            let starts_snapshot = start.starts_snapshot;
            let position = start.position(Scn(17)).expect("it has progress");
            (starts_snapshot, position.to_string())
        };
        // From a completed snapshot of release 1.2.
        let (starts_snapshot, later) = resume("17~AQAAAAGamgiP", false);
        assert!(!starts_snapshot);
        let (starts_snapshot, repeated) = resume(&later, true);
        assert!(starts_snapshot);
        assert_eq!(resume(&repeated, true), (false, repeated));
    }

    #[test]
    fn consumer_keeps_its_xa_mode_with_a_bare_scn() {
        let mut bare = Resumption {
            after: Some("7"),
            ..after_snapshot()
        };
        let (_, options) = start(&bare, Until::Never).expect("valid");
        assert!(options.xa_at_commit);
        bare.has_xa_mode = true;
        assert_eq!(
            start(&bare, Until::Never).err(),
            Some(ErrorCode::InvalidRequest)
        );
    }

    #[test]
    fn plain_stream_resumes_at_a_line_and_ends_with_its_dump() {
        let plain = Resumption {
            after: Some("8/3"),
            ..Resumption::default()
        };
        let (start, options) = start(&plain, Until::Latest(Scn(9))).expect("valid");
        assert!(start.ends && options.until.is_none() && options.snapshot.is_none());
        assert_eq!(
            options.after_line,
            Some(LinePosition {
                scn: Scn(8),
                line: 3
            })
        );
        assert_eq!(start.position(Scn(7)), None);
    }
}
