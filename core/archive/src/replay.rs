//! Serves a dump from archived files, sending what a `Cursor` would have sent while the nodes still
//! had them.

use std::sync::Arc;

use kingbus_api::dump::{DumpRequest, Gaps};
use kingbus_api::dump_errors::{DumpError, NO_SUCH_FILE, purged_text};
use kingbus_base::types::Coordinate;
use kingbus_binlog::event::{
    Checksum, MAGIC, dated_after, for_mid_file_start, kind, make_gap_incident, make_rotate,
    make_scn_event, mariadb, without_created,
};
use kingbus_source::number;

use super::{Gap, Inventory, Manifest, Piece, RetainedStart, Splitter};
use crate::error::FileError;

const FIRST_POSITION: u64 = MAGIC.len() as u64;

/// One client's dump from the archive.
#[derive(Debug)]
pub struct Replay {
    /// The client's request. Sent transactions are added to its executed set.
    request: DumpRequest,
    server_id: u32,
    splitter: Splitter,
    /// The file that is being read, or was read last.
    file: Option<File>,
}

/// The next step of a dump.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// Continue with this file.
    File(Arc<Manifest>),
    /// Choose again, with the files of this summary in its place.
    Summary(Arc<Manifest>),
    /// Continue from the node's log, with this request.
    Node(DumpRequest),
    /// Fail with error 1236 and this message.
    Refuse(DumpError, String),
}

/// The progress through one file.
#[derive(Debug, Default)]
struct File {
    manifest: Arc<Manifest>,
    /// The start position, if the client named this file.
    named: Option<u64>,
    checksum: Checksum,
    /// FORMAT_DESCRIPTION and PREVIOUS_GTIDS are held back until it is known how much of the file
    /// the client has.
    format: Vec<u8>,
    previous: Vec<u8>,
    is_announced: bool,
    /// Number of transactions started.
    transactions: u64,
    /// Whether the client already has the current transaction.
    is_known: bool,
    /// Whether anything was skipped since the last event sent.
    skipped: bool,
    /// Whether the client knows the SCN of the last transaction.
    knows_clock: bool,
    /// The position for a heartbeat. None while a transaction is being sent, and after the end of
    /// the file.
    resting: Option<u64>,
}

impl Replay {
    /// Returns None if the client needs nothing older than the nodes' binlog.
    pub fn new(request: DumpRequest, server_id: u32, oldest: &RetainedStart) -> Option<Replay> {
        let is_older = match &request.place {
            Some(place) => !place.file.is_empty() && oldest.starts_after(&place.file),
            None => !request.executed.contains_set(&oldest.purged),
        };
        is_older.then(|| Replay {
            request,
            server_id,
            splitter: Splitter::default(),
            file: None,
        })
    }

    /// Chooses the first step, or the step after the file that just ended.
    pub fn choose(&mut self, inventory: &Inventory, oldest: &RetainedStart) -> Next {
        self.request.skip_beyond_limit(&oldest.purged);
        let files = inventory.before(oldest);
        let last = self.file.as_ref().map(|file| &*file.manifest);
        let done = |file: &Arc<Manifest>| {
            last.is_some_and(|last| number(&file.name) <= number(&last.name))
        };
        let ahead = &files[files.partition_point(done)..];
        let next = match (&self.request.place, last) {
            (None, _) => self.by_gtids(ahead, oldest),
            (Some(_), Some(_)) if ahead.first().is_some_and(|next| next.is_summary()) => {
                Next::Summary(ahead[0].clone())
            }
            (Some(_), Some(last)) => self.behind(last, ahead.first(), oldest),
            (Some(place), None) => match ahead.iter().find(|file| file.has_file(&place.file)) {
                Some(file) if file.is_summary() => Next::Summary(file.clone()),
                Some(file) => Next::File(file.clone()),
                None => Next::Refuse(DumpError::NoSuchFile, NO_SUCH_FILE.to_owned()),
            },
        };
        if let Next::File(manifest) = &next {
            let named = self
                .request
                .place
                .as_ref()
                .filter(|_| last.is_none())
                .map(|place| place.position);
            self.file = Some(File {
                manifest: manifest.clone(),
                named,
                ..File::default()
            });
            self.splitter = Splitter::default();
        }
        next
    }

    fn by_gtids(&self, ahead: &[Arc<Manifest>], oldest: &RetainedStart) -> Next {
        let has = &self.request.executed;
        let is_wanted = |file: &&Arc<Manifest>| {
            let may_be_empty = file.gtids.is_empty() || file.is_summary();
            !has.contains_set(&file.gtids) || may_be_empty && self.file.is_some()
        };
        let mut missing = oldest.purged.minus(has);
        match ahead.iter().find(is_wanted) {
            Some(file) if file.is_summary() => Next::Summary(file.clone()),
            Some(file) if has.contains_set(&file.before.to_set()) => Next::File(file.clone()),
            _ if missing.is_empty() => Next::Node(self.request.clone()),
            Some(_) | None => {
                ahead.iter().for_each(|file| missing.subtract(&file.gtids));
                Next::Refuse(DumpError::Purged, purged_text(has, &missing))
            }
        }
    }

    fn behind(
        &self,
        last: &Manifest,
        next: Option<&Arc<Manifest>>,
        oldest: &RetainedStart,
    ) -> Next {
        let missing = next.map_or_else(
            || oldest.missing_after(last),
            |next| last.missing_before(next),
        );
        match next {
            _ if !missing.is_empty() => Next::Refuse(
                DumpError::DataLost,
                Gap {
                    after: last.name.clone(),
                    missing,
                }
                .to_string(),
            ),
            Some(next) => Next::File(next.clone()),
            None => Next::Node(DumpRequest {
                place: oldest.file.clone().map(|file| Coordinate {
                    file,
                    position: FIRST_POSITION,
                }),
                gaps: self.request.gaps.in_later_file(),
                ..self.request.clone()
            }),
        }
    }

    /// Consumes the next bytes of the file and appends the client's events to `out`. The error is
    /// the message for error 1236.
    pub fn take(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> Result<(), Box<FileError>> {
        let file = self.file.as_mut().expect("a file was chosen");
        self.splitter.take(bytes, |piece| {
            file.take(piece, &self.request, self.server_id, out)
        })
    }

    /// Ends the file. The error is the message for error 1236.
    pub fn end(&mut self, out: &mut Vec<u8>) -> Result<(), Box<FileError>> {
        let file = self.file.as_mut().expect("a file was chosen");
        if self.splitter.finish().is_err() || file.transactions != file.manifest.gtids.count() {
            return Err(file.is_other());
        }
        if file.named > Some(self.splitter.position()) {
            return Err(Box::new(FileError::PastEnd));
        }
        file.announce(&self.request, self.server_id, out);
        if self.request.place.is_none() {
            self.request.executed.union(&file.manifest.gtids);
        }
        // The client parses the ROTATE before the next file with this file's checksum setting.
        self.request.checksum = file.checksum == Checksum::Crc32;
        Ok(())
    }

    /// Appends a heartbeat, if one is allowed here.
    pub fn heartbeat(&self, out: &mut Vec<u8>) {
        if let Some(file) = &self.file {
            file.heartbeat(&self.request, self.server_id, out);
        }
    }
}

impl File {
    fn take(
        &mut self,
        piece: &Piece<'_>,
        request: &DumpRequest,
        server_id: u32,
        out: &mut Vec<u8>,
    ) -> Result<(), Box<FileError>> {
        let begins = piece.begins();
        let is_foreign = begins.is_some_and(|new| !self.manifest.gtids.contains(&new.gtid));
        if is_foreign || piece.follows_hole && self.manifest.whole {
            return Err(self.is_other());
        }
        if let Some(new) = begins {
            self.transactions += 1;
            self.is_known = request.executed.contains(&new.gtid);
        }
        if piece.head.kind == kind::FORMAT_DESCRIPTION {
            (self.format, self.checksum) = (piece.bytes.to_vec(), piece.checksum);
        }
        if !self.has_reached(piece, request)? || piece.head.kind == kind::FORMAT_DESCRIPTION {
            return Ok(());
        }
        if piece.is_file_head() && self.previous.is_empty() && !self.is_announced {
            self.previous = piece.bytes.to_vec();
            return Ok(());
        }
        self.announce(request, server_id, out);
        if piece.follows_hole && self.named != Some(piece.position) {
            self.cross_gap(piece, request, server_id, out);
        }
        if self.is_known && piece.transaction.is_some() {
            (self.skipped, self.knows_clock) = (true, false);
            self.resting = piece.commits.then(|| piece.end()).or(self.resting);
            return Ok(());
        }
        if std::mem::take(&mut self.skipped) {
            match request.is_by_gtid_position() {
                true => out.extend(mariadb::make_gtid_list(
                    server_id,
                    &request.executed,
                    piece.position,
                    self.checksum == Checksum::Crc32,
                )),
                false => self.heartbeat(request, server_id, out),
            }
        }
        if request.clock && begins.is_some() && !std::mem::replace(&mut self.knows_clock, true) {
            out.extend(make_scn_event(
                self.manifest.scn_of(self.transactions - 1).0,
            ));
        }
        out.extend_from_slice(piece.bytes);
        self.resting = piece.commits.then(|| piece.end());
        Ok(())
    }

    fn gaps(&self, request: &DumpRequest) -> Gaps {
        match self.named {
            Some(from) => request.gaps.starting_at(from, self.format.len() as u32),
            None if request.place.is_some() => request.gaps.in_later_file(),
            None => Gaps::Ignore,
        }
    }

    fn cross_gap(
        &self,
        next: &Piece<'_>,
        request: &DumpRequest,
        server_id: u32,
        out: &mut Vec<u8>,
    ) {
        let checksum = self.checksum == Checksum::Crc32;
        match self.gaps(request) {
            Gaps::Refuse | Gaps::Ignore => {}
            Gaps::Announce => {
                out.extend(make_gap_incident(
                    server_id,
                    next.head.timestamp,
                    next.position,
                    checksum,
                ));
            }
            Gaps::Skip if request.by_gtid => {}
            Gaps::Skip => {
                out.extend(make_rotate(
                    server_id,
                    &self.manifest.name,
                    next.position,
                    checksum,
                ));
                out.extend(for_mid_file_start(&self.format));
            }
        }
    }

    /// Whether the event is at or after the client's start position. Fails if that position is
    /// invalid.
    fn has_reached(
        &self,
        piece: &Piece<'_>,
        request: &DumpRequest,
    ) -> Result<bool, Box<FileError>> {
        let name = &self.manifest.name;
        match self.named {
            Some(from)
                if from < piece.position
                    && piece.follows_hole
                    && self.gaps(request) == Gaps::Refuse =>
            {
                Err(Box::new(FileError::StartInHole {
                    name: name.clone(),
                    next: piece.position,
                }))
            }
            Some(from) if piece.position < from && from < piece.end() => {
                Err(Box::new(FileError::StartInEvent {
                    name: name.clone(),
                    from,
                    next: piece.end(),
                }))
            }
            named => Ok(named <= Some(piece.position)),
        }
    }

    /// Sends the file's ROTATE and header events, once.
    fn announce(&mut self, request: &DumpRequest, server_id: u32, out: &mut Vec<u8>) {
        if std::mem::replace(&mut self.is_announced, true) {
            return;
        }
        let from = self.named.unwrap_or(FIRST_POSITION);
        out.extend(make_rotate(
            server_id,
            &self.manifest.name,
            from,
            request.checksum,
        ));
        match self.named {
            Some(_) if from > FIRST_POSITION && !request.by_gtid => {
                out.extend(for_mid_file_start(&self.format))
            }
            // The client has already seen this source restart, and would drop its temporary tables
            // again.
            None if self.is_known => out.extend(without_created(&self.format)),
            Some(_)
                if !self.manifest.whole
                    && !request.non_block
                    && self.gaps(request) == Gaps::Announce =>
            {
                let first_s = self.manifest.first_commit_us.map(|us| us / 1_000_000);
                out.extend(dated_after(
                    &self.format,
                    first_s.unwrap_or(self.manifest.archived_s),
                ));
            }
            Some(_) | None => out.extend(&self.format),
        }
        out.append(&mut self.previous);
    }

    fn heartbeat(&self, request: &DumpRequest, server_id: u32, out: &mut Vec<u8>) {
        if let Some(position) = self.resting {
            out.extend(request.heartbeat(
                self.manifest.gtids.flavor().unwrap_or_default(),
                server_id,
                (&self.manifest.name, position),
                self.checksum == Checksum::Crc32,
            ));
        }
    }

    fn is_other(&self) -> Box<FileError> {
        Box::new(FileError::ManifestMismatch {
            name: self.manifest.name.clone(),
        })
    }
}
