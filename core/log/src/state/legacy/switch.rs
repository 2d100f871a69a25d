//! Converts the failover or switchover that a cluster of version 2 left unfinished.

use kingbus_api::failover::Fence;

use crate::state::failover_state::{Server, Switch};
use crate::state::intents::{Cause, Intents, Operation, Persisted, Phase, Promotion, Stage};

/// Returns the intents that continue the switch.
pub(super) fn to_intents(switch: &Switch, source: &Server) -> Intents {
    let (cause, phase) = match (switch.left, switch.fences) {
        // The candidate may be writable already, so there is no way back.
        (true, _) => (Cause::Unusable, Phase::Detached),
        (false, true) => (Cause::Switchover, Phase::Fencing),
        (false, false) => (Cause::Switchover, Phase::Preparing),
    };
    let mut intents = Intents {
        last_id: 1,
        operation: Some(Operation {
            id: 1,
            cause,
            phase,
            origin: source.clone(),
            to: switch.to.clone(),
            promotes: switch.promotes,
            force: false,
            attaches: false,
            fence: Fence::None,
            fence_hook_done: false,
            unfence: switch.fences.then(|| Persisted::both(false)),
            channel: None,
        }),
        ..Intents::default()
    };
    if switch.stays {
        intents.abandon("");
        intents.failure = None;
        intents.promotion.get_or_insert_with(|| Promotion {
            id: 1,
            stage: Stage::Promoting,
            origin: Some(switch.to.clone()),
            force: false,
            persist: Some(Persisted::both(false)),
        });
    }
    intents
}
