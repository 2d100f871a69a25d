//! Promise 12: checks that a pass-through statement sees all binlog that was served before it, and that
//! its wait is bounded.

use kingbus_binlog::gtid::GtidSet;

use crate::oracles::{Verdict, Violation, number};

/// `served` is from when the statement arrived, and `seen` is the state that answered it.
pub fn check_answer_is_current(node: usize, served: &GtidSet, seen: &GtidSet) -> Verdict {
    let missing = served.minus(seen);
    if missing.is_empty() {
        return Ok(());
    }
    fail(node, format!("answers from a state without {missing}"))
}

/// Checks a statement that has waited this long, and continues to wait.
pub fn check_may_wait(node: usize, is_held: bool, waited_ms: u64) -> Verdict {
    if is_held {
        return fail(
            node,
            "delays a session that holds a snapshot or a lock".to_owned(),
        );
    }
    if waited_ms > 30_000 {
        return fail(
            node,
            format!("still delays a statement after {waited_ms} ms"),
        );
    }
    Ok(())
}

fn fail(node: usize, text: String) -> Verdict {
    let text = format!("node {} {text}", number(node));
    Err(Violation::new("pass_through_is_current", text))
}
