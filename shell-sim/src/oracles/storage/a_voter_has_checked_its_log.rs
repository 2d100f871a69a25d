//! Checks that a learner is promoted only after it has read back and verified its log
//! (docs/internals/repair.md).

use crate::oracles::Violation;

/// Checks a learner that has become a voter.
pub fn a_voter_has_checked_its_log(id: u64, has_checked: bool) -> Result<(), Violation> {
    match has_checked {
        true => Ok(()),
        false => Err(Violation::new(
            "a_voter_has_checked_its_log",
            format!("node {id} is a voter but has not verified its log"),
        )),
    }
}
