//! Handles transactions that span several chunks. Such a transaction is sent only once its last
//! part is stored.

use kingbus_log::chunk::Part;
use kingbus_log::state::index::Content;

use super::{Cursor, CursorEffect, Step, View};

impl Cursor {
    /// Looks ahead for the last part of the transaction that starts at `next`. A transaction
    /// without one was abandoned, and is skipped.
    pub(super) fn probe_step(&mut self, view: &View<'_>, effects: &mut Vec<CursorEffect>) -> Step {
        let mut at = self.probe.unwrap_or(self.next.next());
        while at <= view.visible() {
            let Some(row) = self.row(at, view) else {
                self.probe = Some(at);
                return self.ask_rows(at, view, effects);
            };
            match &row.content {
                Content::Chunk(chunk) if !chunk.void => match chunk.part {
                    Part::Middle => {}
                    Part::Last => {
                        self.complete_until = at;
                        self.probe = None;
                        return Step::Progressed;
                    }
                    Part::Whole | Part::First => break,
                },
                Content::Chunk(_) | Content::Command | Content::Members | Content::Empty => {}
            }
            at = at.next();
        }
        self.probe = None;
        self.next = at;
        Step::Progressed
    }
}
