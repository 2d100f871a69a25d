//! Tracks the GTIDs that have been sent to a client.

use kingbus_binlog::gtid::{GtidSet, Tsid};
use serde::Serialize;

/// The GTIDs sent to a client. The next GTID usually continues the same server's sequence, so the
/// current run is stored separately, which is faster than updating a set.
#[derive(Debug, Default, Serialize)]
pub(super) struct Sent {
    before: GtidSet,
    run: Option<(Tsid, u64, u64)>,
}

impl Sent {
    pub(super) fn add(&mut self, gtids: &GtidSet) {
        let Some((tsid, first, last)) = gtids.as_range() else {
            return self.before.union(gtids);
        };
        match &mut self.run {
            Some(run) if run.0 == tsid && run.2 + 1 == first => run.2 = last,
            run => {
                if let Some((tsid, first, last)) = run.replace((tsid, first, last)) {
                    self.before.add_range(tsid, first, last);
                }
            }
        }
    }

    /// Removes the sent GTIDs from `set`.
    pub(super) fn subtract_from(&self, set: &mut GtidSet) {
        set.subtract(&self.before);
        if let Some((tsid, first, last)) = self.run {
            let mut run = GtidSet::new();
            run.add_range(tsid, first, last);
            set.subtract(&run);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_sent_in_any_order_is_taken_out() {
        let set = |text: &str| text.parse::<GtidSet>().expect("a set");
        let (a, b) = (
            "3e11fa47-71ca-11e1-9e33-c80aa9429562",
            "4e11fa47-71ca-11e1-9e33-c80aa9429562",
        );
        let mut sent = Sent::default();
        for text in ["1", "2-4", "9", "5", "6-7"] {
            sent.add(&set(&format!("{a}:{text}")));
        }
        sent.add(&set(&format!("{a}:20-21,{b}:3")));
        sent.add(&set(&format!("{b}:4")));
        sent.add(&GtidSet::new());
        let mut left = set(&format!("{a}:1-21,{b}:1-9"));
        sent.subtract_from(&mut left);
        assert_eq!(left, set(&format!("{a}:8:10-19,{b}:1-2:5-9")));
    }
}
