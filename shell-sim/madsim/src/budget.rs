//! Limits permanent data loss in a schedule, because this simulation does not judge faults when they strike.

use std::collections::BTreeSet;

use kingbus_sim::schedule::{Hardware, Schedule, Target, What};

/// Drops the faults that could destroy durable data on half of the voters.
pub fn keep_quorum(mut schedule: Schedule) -> Schedule {
    let has = |is: fn(&What) -> bool| schedule.faults.iter().any(|fault| is(&fault.what));
    // A wiped disk cannot be repaired, so nothing else may change the quorum.
    let is_unsafe = has(|what| matches!(what, What::Members { .. }))
        && has(|what| matches!(what, What::Hardware(Hardware::Wipe { .. })));
    let mut left = if is_unsafe {
        0
    } else {
        (schedule.members().voters().count() - 1) / 2
    };
    let mut named = BTreeSet::new();
    schedule.faults.retain(|fault| {
        let What::Hardware(
            Hardware::Corrupt { target, .. }
            | Hardware::LoseWrite { target, .. }
            | Hardware::Wipe { target },
        ) = fault.what
        else {
            return true;
        };
        match target {
            Target::Node(id) if named.contains(&id) => return true,
            _ if left == 0 => return false,
            Target::Node(id) => {
                named.insert(id);
            }
            _ => {}
        }
        left -= 1;
        true
    });
    schedule
}
