//! Models the online switch to GTIDs.
//!
//! A transaction without a GTID gets one with the UUID [`ANONYMOUS`], which no query shows.

use kingbus_binlog::gtid::{Gtid, GtidSet, Uuid};
use kingbus_source::Reply;

use super::{Server, error};

/// No model of a server or a source has this UUID.
pub const ANONYMOUS: Uuid = Uuid([0xfe; 16]);

const MODES: [&str; 4] = ["OFF", "OFF_PERMISSIVE", "ON_PERMISSIVE", "ON"];

impl Server {
    pub(super) fn logs_anonymously(&self) -> bool {
        self.variable("gtid_mode").starts_with("OFF")
    }

    pub(super) fn check_gtid_mode(&self, new: &str) -> Result<(), Reply> {
        let rank = |mode: &str| MODES.iter().position(|one| *one == mode).unwrap_or(0);
        if rank(new).abs_diff(rank(self.variable("gtid_mode"))) > 1 {
            return Err(error(
                1788,
                "GTID_MODE can only be changed one step at a time",
            ));
        }
        if new == "ON" && !self.is_on("enforce_gtid_consistency") {
            return Err(error(3111, "ENFORCE_GTID_CONSISTENCY is not ON"));
        }
        Ok(())
    }

    /// Returns the error with which the applier rejects a transaction that its `gtid_mode` does not allow.
    pub(super) fn gtid_mode_error(&self, gtid: Gtid) -> Option<u16> {
        match (self.variable("gtid_mode"), gtid.tsid.uuid == ANONYMOUS) {
            ("OFF", false) => Some(1781),
            ("ON", true) => Some(1782),
            _ => None,
        }
    }
}

/// Returns a set as a query shows it.
pub(super) fn shown(gtids: &GtidSet) -> String {
    gtids.minus(&gtids.of_uuid(ANONYMOUS)).to_string()
}
