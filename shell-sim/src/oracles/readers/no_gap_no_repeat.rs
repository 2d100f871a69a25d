//! Promise 4 (and 3): checks that a replica receives exactly the transactions that it is missing,
//! in order, each complete and only once, byte for byte as the source wrote them.

use bytes::{Buf, BytesMut};
use kingbus_base::types::{Coordinate, Index};
use kingbus_binlog::event::boundary::{Boundary, Step};
use kingbus_binlog::event::{
    Checksum, HEADER_LEN, Header, Heartbeat, Rotate, checksum_ok, flags, for_mid_file_start, kind,
    without_created,
};
use kingbus_binlog::gtid::{Gtid, GtidSet};

use crate::oracles::ingest::file_names_never_go_back::check_rotate;
use crate::oracles::ingest::one_history::Stored;
use crate::oracles::{OneHistory, Violation};

/// The transactions that a replica has.
#[derive(Clone, Debug, Default)]
pub struct ReplicaProgress {
    /// Its executed GTID set.
    pub executed: GtidSet,
    next: usize,
}

impl ReplicaProgress {
    /// Returns the index of the first stored transaction that the replica is missing.
    pub fn next(&mut self, history: &OneHistory) -> usize {
        let stored = history.transactions();
        let has = |at: usize| {
            let stored = stored.get(at);
            stored.is_some_and(|stored| self.executed.contains(&stored.recipe.gtid))
        };
        while has(self.next) {
            self.next += 1;
        }
        self.next
    }

    /// Whether the replica has the first transaction of a file.
    fn first_of(&self, name: &str, history: &OneHistory) -> bool {
        let file = history
            .files
            .ordinal_of(name)
            .expect("its header was found");
        let stored = history.transactions();
        let first = stored.get(stored.partition_point(|stored| stored.file < file));
        first.is_some_and(|first| first.file == file && self.executed.contains(&first.recipe.gtid))
    }
}

/// One connection's stream of events, as the replica reads it.
#[derive(Debug, Default)]
pub struct ReplicaStream {
    buffer: BytesMut,
    boundary: Boundary,
    file: Option<String>,
    /// The position after the last transaction in the file, or the position of the last heartbeat.
    position: u64,
    /// The next file, once the current one has ended.
    next: Option<String>,
    /// The checksum algorithm of the last format description.
    format: Option<Checksum>,
    /// The file whose PREVIOUS_GTIDS followed that format description.
    previous: Option<String>,
    /// The open transaction, and how many of its bytes have arrived.
    open: Option<(usize, usize)>,
    /// Whether artificial events have checksums before the first format description, which decides
    /// from then on.
    checksum: bool,
    /// The requested position, until the header of its file has arrived.
    resumes_at: Option<Coordinate>,
    /// The position of a replica without auto-positioning, which adds up event lengths.
    counted: Option<u64>,
    /// Whether a file has continued after its end was sent.
    pub was_rotated_back: bool,
}

impl ReplicaStream {
    /// Creates the stream of a new connection.
    pub fn new(checksum: bool) -> ReplicaStream {
        ReplicaStream {
            checksum,
            ..ReplicaStream::default()
        }
    }

    /// Expects the stream to start at this position.
    pub fn resume_at(&mut self, place: Coordinate) {
        self.counted = Some(place.position);
        self.resumes_at = Some(place).filter(|place| place.position > 4);
    }

    /// Whether a transaction is in progress.
    pub fn inside(&self) -> bool {
        self.open.is_some() || !self.buffer.is_empty()
    }

    /// Returns the binlog position that the replica believes it is at.
    pub fn place(&self) -> Coordinate {
        Coordinate {
            file: self.file.clone().unwrap_or_default(),
            position: self.position,
        }
    }

    /// Checks the next bytes of the stream and calls `got` for each complete transaction.
    pub fn feed(
        &mut self,
        piece: &[u8],
        history: &OneHistory,
        have: &mut ReplicaProgress,
        got: &mut dyn FnMut(usize),
    ) -> Result<(), Violation> {
        self.buffer.extend_from_slice(piece);
        while self.buffer.len() >= HEADER_LEN {
            let Some(head) = Header::parse(&self.buffer) else {
                return wrong("an event with an impossible length".to_owned());
            };
            if self.buffer.len() < head.len as usize {
                break;
            }
            let event = self.buffer.split_to(head.len as usize);
            if let Some(whole) = self.event(&head, &event, history, have)? {
                have.executed.add(history.transactions()[whole].recipe.gtid);
                self.position = history.transactions()[whole].end();
                got(whole);
            }
        }
        if (1..HEADER_LEN).contains(&self.buffer.remaining()) {
            return wrong("a piece ends inside an event header".to_owned());
        }
        Ok(())
    }

    /// Checks a heartbeat. A replica fails on a heartbeat that names an unexpected file or an
    /// earlier position. It also adopts the position, so no transaction that it is missing may come
    /// before it.
    fn beat(
        &mut self,
        head: &Header,
        beat: &Heartbeat,
        history: &OneHistory,
        have: &mut ReplicaProgress,
    ) -> Result<(), Violation> {
        let told = self.next.as_ref().or(self.file.as_ref());
        if told != Some(&beat.file) {
            return wrong(format!(
                "a heartbeat from {}, but {told:?} was announced",
                beat.file
            ));
        }
        let position = match head.kind {
            kind::HEARTBEAT | kind::GTID_LIST if beat.position <= u32::MAX.into() => {
                self.position + u64::from(head.next_position.wrapping_sub(self.position as u32))
            }
            _ => beat.position,
        };
        let file = history.files.ordinal_of(&beat.file);
        let due = history
            .transactions()
            .get(have.next(history))
            .filter(|due| Some(due.file) == file);
        let may = self.position.max(4)..=due.map_or(u64::MAX, |due| due.start);
        self.position = position;
        match may.contains(&position) || head.kind == kind::HEARTBEAT && position < 4 {
            true => Ok(()),
            false => wrong(format!(
                "a heartbeat from {}:{position}, and not from {may:?}",
                beat.file
            )),
        }
    }

    /// Checks an event. Returns the transaction that it completes, if any.
    fn event(
        &mut self,
        head: &Header,
        event: &[u8],
        history: &OneHistory,
        have: &mut ReplicaProgress,
    ) -> Result<Option<usize>, Violation> {
        let artificial = head.flags & flags::ARTIFICIAL != 0;
        let beat = matches!(head.kind, kind::HEARTBEAT | kind::HEARTBEAT_V2);
        let checksum = self.checksum_of(head, artificial || beat);
        if checksum == Checksum::Crc32 && !checksum_ok(event) {
            return wrong(format!(
                "an event of kind {} with a wrong checksum",
                head.kind
            ));
        }
        if let Some(counted) = &mut self.counted
            && !artificial
            && !beat
            && self.resumes_at.is_none()
        {
            *counted += u64::from(head.len);
        }
        match head.kind {
            kind::ROTATE if artificial => {
                let Rotate { file, position } =
                    Rotate::parse(event, checksum).map_err(|e| violation(e.to_string()))?;
                if let Some(counted) = &mut self.counted {
                    // After a gap, the dump starts again further on in the same file.
                    if self.file.as_ref() == Some(&file)
                        && self.next.is_none()
                        && *counted < position
                    {
                        self.resumes_at = Some(Coordinate {
                            file: file.clone(),
                            position,
                        });
                    }
                    *counted = position;
                }
                // A position at the end of its file continues in the next one.
                self.resumes_at.take_if(|place| place.file != file);
                let requested = self.resumes_at.as_ref().map(|place| place.position);
                if requested.is_some_and(|requested| requested != position) {
                    return wrong(format!(
                        "a ROTATE to {file}:{position}, and not to {requested:?}"
                    ));
                }
                self.was_rotated_back |= self.next.is_some() && self.file.as_ref() == Some(&file);
                if self.file.replace(file) != self.file {
                    self.position = requested.unwrap_or(0);
                }
                self.next = None;
            }
            _ if self.file.is_none() => return wrong("no ROTATE at the beginning".to_owned()),
            // MariaDB's marker after skipped transactions moves a replica as a heartbeat does.
            kind::GTID_LIST if artificial => {
                let marker = Heartbeat {
                    file: self.place().file,
                    position: head.next_position.into(),
                };
                self.beat(head, &marker, history, have)?;
            }
            kind::FORMAT_DESCRIPTION | kind::PREVIOUS_GTIDS | kind::GTID_LIST => {
                self.header(head, event, history, have)?
            }
            _ if beat => {
                let beat =
                    Heartbeat::parse(event, checksum).map_err(|e| violation(e.to_string()))?;
                self.beat(head, &beat, history, have)?;
            }
            _ if self.format.is_none() => {
                return wrong("no FORMAT_DESCRIPTION before events".to_owned());
            }
            kind::ROTATE => {
                let file = history
                    .files
                    .named(self.file.as_deref().unwrap_or_default());
                let file = file.expect("its header was found");
                let next = file_of(event, checksum)?;
                check_rotate(file, &next)?;
                self.next = Some(next);
            }
            _ => {}
        }
        if self.open.is_some() && beat {
            return wrong("a heartbeat inside a transaction".to_owned());
        }
        let step = match artificial || beat {
            true => Step::Control,
            false => {
                let step = self.boundary.event(head, event, checksum);
                step.map_err(|e| violation(e.to_string()))?
            }
        };
        match step {
            Step::Control => Ok(None),
            Step::Begin { gtid, .. } => self.begin(gtid, event, history, have).map(|()| None),
            Step::Inside => self.match_event(event, history).map(|_| None),
            Step::End => self.end(event, history).map(Some),
        }
    }

    fn checksum_of(&self, head: &Header, made_up: bool) -> Checksum {
        let asked = match self.checksum {
            true => Checksum::Crc32,
            false => Checksum::None,
        };
        match (head.kind, self.format) {
            (kind::FORMAT_DESCRIPTION, _) => Checksum::Crc32,
            (_, Some(format)) => format,
            (_, None) if made_up => asked,
            (_, None) => Checksum::Crc32,
        }
    }

    /// Checks that a file header belongs to the announced file. A replica that already has the
    /// first transaction of its starting file must not be notified of a source restart.
    fn header(
        &mut self,
        head: &Header,
        event: &[u8],
        history: &OneHistory,
        have: &ReplicaProgress,
    ) -> Result<(), Violation> {
        let name = self.file.as_deref().unwrap_or_default();
        let Some(file) = history.files.named(name) else {
            return wrong(format!("the store has no file {name}"));
        };
        let is_mid_file = self.resumes_at.take().is_some();
        let is_right = match head.kind {
            _ if is_mid_file => [&file.format[..], &without_created(&file.format)]
                .iter()
                .any(|format| for_mid_file_start(format) == event),
            kind::PREVIOUS_GTIDS | kind::GTID_LIST => file.previous[..] == *event,
            // A store that resumed in the middle of this file was not notified of a restart either.
            _ if without_created(&file.format)[..] == *event => true,
            _ => {
                let goes_on = self.format.is_none() && have.first_of(name, history);
                file.format[..] == *event && !goes_on
            }
        };
        if !is_right {
            return wrong(format!(
                "an event of kind {} that is not {name}'s",
                head.kind
            ));
        }
        if head.kind == kind::FORMAT_DESCRIPTION {
            self.format = Some(match file.checksum {
                true => Checksum::Crc32,
                false => Checksum::None,
            });
        }
        self.previous =
            (kind::is_previous_gtids(head.kind) || is_mid_file).then(|| name.to_owned());
        Ok(())
    }

    fn begin(
        &mut self,
        gtid: Gtid,
        event: &[u8],
        history: &OneHistory,
        have: &mut ReplicaProgress,
    ) -> Result<(), Violation> {
        if self.previous != self.file {
            return wrong(format!("{gtid} in a file without PREVIOUS_GTIDS"));
        }
        let at = have.next(history);
        let due = match history.transactions().get(at) {
            Some(due) if due.recipe.gtid == gtid => due,
            Some(due) => return wrong(format!("got {gtid}, expected {}", due.recipe.gtid)),
            None => return wrong(format!("got {gtid}, expected nothing")),
        };
        let file = history.files.by_ordinal(due.file).map(|file| &file.name);
        if self.file.as_ref() != file {
            return wrong(format!(
                "{gtid} is reported in {:?}, but is in {file:?}",
                self.file
            ));
        }
        // A replica advances from its own position, so a heartbeat must cover any skipped
        // transactions.
        let before = history.transactions()[..at].last();
        let adjoins =
            before.is_some_and(|before| (before.file, before.end()) == (due.file, due.start));
        if adjoins && self.position as u32 != due.start as u32 {
            return wrong(format!(
                "{gtid} starts at {}, but the replica is at {}",
                due.start, self.position
            ));
        }
        if let Some(counted) = self.counted.map(|end| end - event.len() as u64)
            && counted != due.start
        {
            return wrong(format!(
                "{gtid} starts at {}, but the replica has counted {counted}",
                due.start
            ));
        }
        self.open = Some((at, 0));
        self.match_event(event, history).map(|_| ())
    }

    /// Compares the event with the stored one. Returns whether the transaction is complete.
    fn match_event(&mut self, event: &[u8], history: &OneHistory) -> Result<bool, Violation> {
        let Some((at, from)) = self.open else {
            return wrong("an event of a transaction that has not started".to_owned());
        };
        let due = &history.transactions()[at];
        let to = from + event.len();
        if due.bytes.get(from..to) != Some(event) {
            return wrong(format!(
                "bytes {from}..{to} of {} are not the source's",
                due.recipe.gtid
            ));
        }
        self.open = Some((at, to));
        Ok(to == due.bytes.len())
    }

    fn end(&mut self, event: &[u8], history: &OneHistory) -> Result<usize, Violation> {
        let complete = self.match_event(event, history)?;
        let Some((at, _)) = self.open.take() else {
            return wrong("the end of a transaction that has not started".to_owned());
        };
        if !complete {
            let gtid = history.transactions()[at].recipe.gtid;
            return wrong(format!("{gtid} ends too early"));
        }
        Ok(at)
    }
}

/// Checks a dump that has ended without an error. It must be non-blocking, and its client must not be
/// `missing` a transaction from before entry `ends_at`.
pub fn check_dump_is_complete(
    ends_at: Option<Index>,
    missing: Option<&Stored>,
) -> Result<(), Violation> {
    match (ends_at, missing) {
        (None, _) => wrong("a blocking dump ends".to_owned()),
        (Some(end), Some(missing)) if missing.index < end => wrong(format!(
            "a non-blocking dump ends before {}",
            missing.recipe.gtid
        )),
        (Some(_), _) => Ok(()),
    }
}

fn file_of(event: &[u8], checksum: Checksum) -> Result<String, Violation> {
    let rotate = Rotate::parse(event, checksum);
    rotate
        .map(|rotate| rotate.file)
        .map_err(|e| violation(e.to_string()))
}

fn violation(text: String) -> Violation {
    Violation::new("no_gap_no_repeat", text)
}

fn wrong<T>(text: String) -> Result<T, Violation> {
    Err(violation(text))
}
