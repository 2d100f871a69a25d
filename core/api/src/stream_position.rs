//! Defines a consumer's position in the change stream, including the progress of its snapshots.
//!
//! ```text
//! 1207            after a transaction
//! 1208/50         after line 50 of a transaction
//! 1207~AQABAA     either of them, with snapshot progress, the XA mode and a hash of the tables
//! ```

use std::collections::VecDeque;
use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kingbus_binlog::scn::Scn;
use serde::{Deserialize, Serialize};

/// Starts the comment of a server-sent event stream that reports a change which its lines cannot show.
pub const OMISSION_PREFIX: &str = "incomplete: ";

/// The first byte of encoded progress. Consumers store positions, so its format is frozen.
const FORMAT: u8 = 1;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamPosition {
    /// The last complete transaction.
    pub scn: Scn,
    /// The number of lines that the consumer has of the next one.
    pub lines: u64,
    /// `None` if the consumer has never had a snapshot.
    pub progress: Option<Progress>,
}

/// What is left of a consumer's snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The ID of the last request that has been added to `jobs`.
    pub last_request: u64,
    pub jobs: VecDeque<Job>,
    /// How far the first job has come. It reads its tables in the order of their names.
    /// Without a job, an empty one records a cancellation.
    pub cursor: Option<Cursor>,
    /// The XA mode of the stream that wrote the position. It is an extra byte of the text, which
    /// older nodes ignore. Their positions and the stored ones do not have it.
    #[serde(skip)]
    pub xa_at_commit: Option<bool>,
    /// A hash of the patterns whose tables the consumer has in full. It follows the XA mode.
    #[serde(skip)]
    pub tables_hash: Option<u32>,
}

/// The rows that one snapshot reads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    /// Table patterns; empty for all tables of the stream.
    pub tables: String,
    /// The first and the last key to read.
    pub from: Option<String>,
    pub to: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    /// Database and table.
    pub table: (String, String),
    /// Identifies the columns, types and collations that determine the order of the keys.
    pub key_order: u32,
    /// The last key that was read, as the server returned it. Empty at the start of the table.
    pub after: Vec<Vec<u8>>,
    pub rows: u64,
    pub rows_estimated: u64,
}

impl StreamPosition {
    /// Returns `None` if the text is another kind of position.
    pub fn parse(text: &str) -> Result<Option<StreamPosition>, &'static str> {
        let Some((place, progress)) = text.trim().split_once('~') else {
            return Ok(Self::without_progress(text).filter(|_| text.contains('/')));
        };
        match Self::without_progress(place).zip(Progress::decode(progress)) {
            Some((place, progress)) => Ok(Some(StreamPosition {
                progress: Some(progress),
                ..place
            })),
            None => {
                Err("the snapshot position is malformed. Give the whole `position` field of a line")
            }
        }
    }

    /// Parses a position that a node has written, in which a number is always an SCN.
    pub fn of_stream(text: &str) -> Option<StreamPosition> {
        Self::parse(text)
            .ok()?
            .or_else(|| Self::without_progress(text))
    }

    pub fn after(scn: Scn) -> StreamPosition {
        StreamPosition {
            scn,
            ..StreamPosition::default()
        }
    }

    fn without_progress(text: &str) -> Option<StreamPosition> {
        let Some((scn, lines)) = text.split_once('/') else {
            return Some(StreamPosition::after(Scn(text.trim().parse().ok()?)));
        };
        let (scn, lines) = (Scn(scn.trim().parse().ok()?), lines.trim().parse().ok()?);
        (scn.number() > 0).then(|| StreamPosition {
            scn: Scn(scn.0 - 1),
            lines,
            progress: None,
        })
    }
}

impl fmt::Display for StreamPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.lines {
            0 => write!(f, "{}", self.scn)?,
            lines => write!(f, "{}/{lines}", self.scn.0 + 1)?,
        }
        self.progress
            .as_ref()
            .map_or(Ok(()), |progress| f.write_str(&progress.suffix()))
    }
}

impl Progress {
    /// Returns the start of a snapshot of all of a stream's tables.
    pub fn initial() -> Progress {
        Progress {
            jobs: [Job::default()].into(),
            ..Progress::default()
        }
    }

    pub fn is_cancelled(&self) -> bool {
        self.jobs.is_empty() && self.cursor.is_some()
    }

    /// Returns how far the first job has come.
    pub fn job_cursor(&self) -> Option<&Cursor> {
        self.jobs.front().and(self.cursor.as_ref())
    }

    /// Decides whether a stream that resumes here delivers XA transactions at their commit.
    ///
    /// A change to that mode can repeat a transaction, but a change from it would lose those that
    /// were prepared at the position. So it is also the mode of a position that records none.
    pub fn resumed_xa_at_commit(&self, requested: Option<bool>) -> Result<bool, &'static str> {
        match (requested, self.xa_at_commit) {
            (Some(false), Some(true)) => Err(
                "xa: this position is from a stream with xa=committed, so xa=prepared would lose \
                 the transactions that were prepared there. Leave out xa (--xa)",
            ),
            (Some(requested), _) => Ok(requested),
            (None, recorded) => Ok(recorded != Some(false) || !self.jobs.is_empty()),
        }
    }

    /// Returns what follows the SCN in a position.
    pub fn suffix(&self) -> String {
        let mut bytes = postcard::to_extend(self, vec![FORMAT]).expect("it can be encoded");
        if let Some(xa_at_commit) = self.xa_at_commit {
            bytes.push(xa_at_commit.into());
            bytes.extend(self.tables_hash.into_iter().flat_map(u32::to_le_bytes));
        }
        bytes.extend(kingbus_base::checksum::crc32c(&bytes).to_le_bytes());
        format!("~{}", URL_SAFE_NO_PAD.encode(bytes))
    }

    fn decode(text: &str) -> Option<Progress> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (bytes, crc) = bytes.split_last_chunk()?;
        (kingbus_base::checksum::crc32c(bytes).to_le_bytes() == *crc).then_some(())?;
        let (progress, rest) = postcard::take_from_bytes(bytes.strip_prefix(&[FORMAT])?).ok()?;
        Some(Progress {
            xa_at_commit: rest.first().map(|mode| *mode != 0),
            tables_hash: rest
                .get(1..)
                .and_then(|rest| rest.first_chunk().copied().map(u32::from_le_bytes)),
            ..progress
        })
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.cursor {
            None if self.jobs.is_empty() => f.write_str("complete"),
            Some(_) if self.is_cancelled() => f.write_str("cancelled"),
            None => f.write_str("pending"),
            Some(Cursor {
                table: (database, table),
                rows,
                rows_estimated,
                ..
            }) => {
                write!(
                    f,
                    "{database}.{table}: {rows} of about {} rows",
                    rows_estimated.max(rows)
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_keeps_its_xa_mode() {
        for (recorded, by_default, as_prepared) in [
            (None, true, Some(false)),
            (Some(true), true, None),
            (Some(false), false, Some(false)),
        ] {
            let written = Progress {
                xa_at_commit: recorded,
                ..Progress::default()
            };
            let text = written.suffix();
            let read = Progress::decode(&text[1..]).expect("valid");
            assert_eq!(read.resumed_xa_at_commit(None), Ok(by_default));
            assert_eq!(read.resumed_xa_at_commit(Some(false)).ok(), as_prepared);
            assert_eq!(read.resumed_xa_at_commit(Some(true)), Ok(true));

            // As an older node reads it.
            let bytes = URL_SAFE_NO_PAD.decode(&text[1..]).expect("base64");
            assert_eq!(bytes[0], 1);
            assert_eq!(
                postcard::from_bytes(&bytes[1..bytes.len() - 4]),
                Ok(Progress::default())
            );
        }
    }

    #[test]
    fn position_survives_as_text_and_a_truncated_one_is_refused() {
        let cursor = Cursor {
            after: vec![b"\0\xff".to_vec()],
            ..Cursor::default()
        };
        let progress = Some(Progress {
            cursor: Some(cursor),
            ..Progress::initial()
        });
        for lines in [0, 50] {
            let position = StreamPosition {
                scn: Scn(7),
                lines,
                progress: progress.clone(),
            };
            let text = position.to_string();
            assert_eq!(
                StreamPosition::parse(&format!(" {text}\r\n")),
                Ok(Some(position))
            );
            assert!((5..text.len()).all(|len| StreamPosition::parse(&text[..len]).is_err()));
        }
        assert_eq!(StreamPosition::parse("20261228"), Ok(None));
    }
}
