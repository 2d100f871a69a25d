//! Checks that a recovery continues every stream of which a complete copy has survived, and from such a
//! copy (docs/internals/streams.md).

use kingbus_host::recovery::{Outcome, RecoveryPlan};

use crate::engine::{SimulatedStream, node_index};
use crate::oracles::{Verdict, Violation};

pub(crate) fn check_plan(plan: &RecoveryPlan, stream: &SimulatedStream) -> Verdict {
    let id = stream.facts.id;
    let planned = plan.streams.iter().find(|planned| planned.id == id);
    let problem = match planned.map(|planned| planned.outcome) {
        None => "is forgotten".to_owned(),
        // If it has none after all, the run does not converge.
        Some(Outcome::HasQuorum) => return Ok(()),
        Some(Outcome::Recover(member)) => {
            if stream.oracles.has_all_committed(node_index(member)) {
                return Ok(());
            }
            format!(
                "continues from member {member}, which lacks committed entries that a survivor has"
            )
        }
        Some(outcome @ (Outcome::Undecided | Outcome::Diverged | Outcome::NoCopy)) => {
            format!("is given up as {outcome:?}")
        }
    };
    Err(Violation::new(
        "recovery_keeps_the_streams",
        format!("stream {id} {problem}"),
    ))
}
