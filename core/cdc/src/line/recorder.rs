//! Collects a sink's events while their values are written to the stream's output.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use kingbus_api::stream_position::Progress;
use kingbus_binlog::scn::Scn;
use kingbus_schema::Name;

use crate::event::Event;
use crate::snapshot::Milestone;

#[derive(Debug, Default)]
pub(crate) struct Recorder {
    /// Each with the range of its line, in `carried` followed by the output.
    events: Vec<(Event, Range<usize>)>,
    /// The event whose line is open.
    open: Option<usize>,
    /// The part of that line that was written before the last drain.
    carried: Vec<u8>,
    /// Set if it has changed since the last boundary.
    progress: Option<Box<Progress>>,
    last_table: Arc<Name>,
}

/// A point to which the recorder can be reset, until it is drained.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Mark {
    len: usize,
    open: Option<usize>,
}

impl Recorder {
    /// Adds an event that has no line.
    pub(crate) fn push(&mut self, event: Event) {
        self.events.push((event, 0..0));
    }

    /// Adds an event whose line starts at this offset in the output.
    pub(super) fn open(&mut self, event: Event, offset: usize) {
        assert!(self.open.is_none(), "the previous line has been closed");
        let start = self.carried.len() + offset;
        self.open = Some(self.events.len());
        self.events.push((event, start..start));
    }

    pub(super) fn close(&mut self, offset: usize) {
        let open = self.open.take().expect("a line is open");
        self.events[open].1.end = self.carried.len() + offset;
    }

    pub(super) fn set_progress(&mut self, progress: &Progress) {
        self.progress = Some(Box::new(progress.clone()));
    }

    /// Adds a boundary, or merges it with one that directly precedes it.
    pub(super) fn boundary(&mut self, after: Scn, reached: Vec<Milestone>) {
        assert!(self.open.is_none(), "no line is open between transactions");
        let changed = self.progress.take();
        if let Some((
            Event::Boundary {
                scn,
                progress,
                milestones,
            },
            _,
        )) = self.events.last_mut()
        {
            *scn = after;
            *progress = changed.or(progress.take());
            milestones.extend(reached);
        } else {
            self.push(Event::Boundary {
                scn: after,
                progress: changed,
                milestones: reached,
            });
        }
    }

    /// Adds an event before the boundary that was just added, whose progress and milestones stay together.
    pub(crate) fn push_before_boundary(&mut self, event: Event) {
        let boundary = self.events.pop();
        assert!(matches!(boundary, Some((Event::Boundary { .. }, _))));
        self.push(event);
        self.events.extend(boundary);
    }

    /// Returns a table's name, which consecutive rows share.
    pub(super) fn name(&mut self, database: &str, table: &str) -> Arc<Name> {
        if self.last_table.1 != table || self.last_table.0 != database {
            self.last_table = Arc::new((database.to_owned(), table.to_owned()));
        }
        self.last_table.clone()
    }

    pub(super) fn mark(&self) -> Mark {
        Mark {
            len: self.events.len(),
            open: self.open,
        }
    }

    pub(super) fn undo(&mut self, mark: Mark) {
        self.events.truncate(mark.len);
        self.open = mark.open;
    }

    /// Takes the output, and returns the events before the open line.
    pub(crate) fn drain(&mut self, mut out: Vec<u8>) -> Vec<Event> {
        if self.open == Some(0) && !self.carried.is_empty() {
            self.carried.append(&mut out);
            return Vec::new();
        }
        let mut first = std::mem::take(&mut self.carried);
        let carried_len = first.len();
        let complete = self.open.unwrap_or(self.events.len());
        if let Some((_, line)) = self.events.get_mut(complete) {
            self.carried = out.split_off(line.start - carried_len);
            *line = 0..0;
            self.open = Some(0);
        }
        // Each value keeps the whole buffer alive.
        out.shrink_to_fit();
        let out = Bytes::from(out);
        let events = self.events.drain(..complete).map(|(mut event, line)| {
            if let Event::Change(change) = &mut event {
                let end = line.end - carried_len;
                change.value = match line.start.checked_sub(carried_len) {
                    Some(start) => out.slice(start..end),
                    // Only the line that was carried over is copied, instead of all that follow it.
                    None => {
                        first.extend_from_slice(&out[..end]);
                        first.shrink_to_fit();
                        std::mem::take(&mut first).into()
                    }
                };
            }
            event
        });
        events.collect()
    }
}
