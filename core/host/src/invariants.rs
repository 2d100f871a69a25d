//! Asserts what must hold for each action of a round, whichever rule has chosen it.

use kingbus_log::members::configured;

use crate::copy::{CopyId, CopyState};
use crate::reconcile::{Action, Observation};
use crate::view::View;

pub(crate) fn assert_action(view: &View, now: &Observation, action: &Action) {
    let registry = view.registry();
    let is_member = |copy: &CopyId| {
        let stream = registry.streams.get(&copy.stream);
        stream.is_some_and(|stream| stream.members().any(|member| member == copy.member))
    };
    let is_recovering = |copy: &CopyId| {
        let stream = registry.streams.get(&copy.stream);
        stream.is_some_and(|stream| stream.recovering_member() == Some(copy.member))
    };
    let is_in_use = |copy: &CopyId| {
        matches!(
            now.copies.get(copy),
            Some(CopyState::Running(_) | CopyState::Busy)
        )
    };
    match action {
        Action::Open(copy, founders) => {
            assert!(
                is_member(copy) && configured(copy.member) == view.node,
                "a node opens only the copies that the registry assigns to it: {copy}"
            );
            assert!(!is_in_use(copy), "a copy is not opened twice: {copy}");
            let founds_stream = !founders.is_empty() && !now.copies.contains_key(copy);
            assert!(
                !founds_stream || registry.streams[&copy.stream].is_new(),
                "an empty copy never founds a stream again: {copy}"
            );
        }
        Action::Close(copy) => assert!(
            !is_member(copy) || is_recovering(copy),
            "a member keeps running: {copy}"
        ),
        Action::Recover(copy, _) => assert!(
            is_recovering(copy) && matches!(now.copies.get(copy), Some(CopyState::Closed)),
            "only the closed copy that the registry names is recovered: {copy}"
        ),
        Action::Delete(copy) => {
            assert!(!is_member(copy), "a member keeps its data: {copy}");
            assert!(!is_in_use(copy), "only a closed copy is deleted: {copy}");
            assert!(
                copy.stream <= registry.last_id || registry.streams.contains_key(&copy.stream),
                "a stream that is newer than the registry keeps its data: {copy}"
            );
        }
        Action::Change(_) => assert!(
            now.default.as_ref().is_some_and(|status| status.is_current),
            "only a node that is current proposes registry changes"
        ),
        Action::Place(id, placement, _) => assert!(
            *placement == registry.streams[id].placement,
            "a stream gets only the placement in the saved registry"
        ),
        Action::AdoptVersion(..)
        | Action::OfferLeadership(..)
        | Action::Share(..)
        | Action::Report(_) => {}
    }
}
