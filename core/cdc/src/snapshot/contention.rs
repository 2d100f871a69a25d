//! Decides when live changes must wait, because they would keep a table from ever being read.

/// Live changes wait after this many useless reads in a row, or this many restarts of a table.
const SETBACKS_MAX: u32 = 3;

/// The snapshot fails after this many useless reads in a row, or restarts or interrupted scans of a table.
const DISCARDS_MAX: u32 = 100;
const RESTARTS_MAX: u32 = 20;
const INTERRUPTIONS_MAX: u32 = 5;

/// What live changes wait for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Hold {
    #[default]
    Nothing,
    /// The first chunk of each statement. They keep pace with the query server.
    Statements,
    /// A scan of the whole table.
    Table,
}

/// The setbacks of the current table.
#[derive(Debug, Default)]
pub(super) struct Contention {
    hold: Hold,
    discards: u32,
    restarts: u32,
    interruptions: u32,
}

impl Contention {
    pub(super) fn hold(&self) -> Hold {
        self.hold
    }

    /// Lets live changes continue, because the server is unusable.
    pub(super) fn release(&mut self) {
        self.hold = Hold::Nothing;
    }

    pub(super) fn progress(&mut self) {
        self.discards = 0;
    }

    /// Counts a useless read. Returns false if there have been too many.
    pub(super) fn discard(&mut self) -> bool {
        self.discards += 1;
        if self.discards >= SETBACKS_MAX {
            self.hold = self.hold.max(Hold::Statements);
        }
        self.discards < DISCARDS_MAX
    }

    /// Counts a change that has voided the rows read so far. Returns false if there have been too many.
    pub(super) fn restart(&mut self) -> bool {
        self.restarts += 1;
        if self.restarts >= SETBACKS_MAX {
            self.hold = Hold::Table;
        }
        self.restarts < RESTARTS_MAX
    }

    /// Counts an interrupted scan. Returns false if there have been too many.
    pub(super) fn interrupt(&mut self) -> bool {
        self.interruptions += 1;
        self.interruptions < INTERRUPTIONS_MAX
    }
}
