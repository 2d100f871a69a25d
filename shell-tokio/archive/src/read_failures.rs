//! Remembers the objects in which a download found corruption, since a listing cannot show that.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use kingbus_archive::{Object, ObjectName, Objects};
use kingbus_store::node::subscriptions::Subscription;

use super::locked;

#[derive(Default)]
pub(crate) struct ReadFailures(Mutex<State>);

#[derive(Default)]
struct State {
    /// Each corrupt object, as the first listing after the download showed it.
    corrupt: BTreeMap<ObjectName, Option<Object>>,
    /// Whether a download has contradicted the latest listing.
    is_listing_stale: bool,
    lister: Option<Subscription>,
}

impl ReadFailures {
    /// Wakes this subscriber when the storage should be listed again.
    pub(crate) fn wake_on_change(&self, lister: Subscription) {
        locked(&self.0).lister = Some(lister);
    }

    pub(crate) fn is_listing_stale(&self) -> bool {
        locked(&self.0).is_listing_stale
    }

    /// Records that an object was not found.
    pub(crate) fn missing(&self) {
        locked(&self.0).request_listing();
    }

    pub(crate) fn corrupt(&self, object: &ObjectName) {
        let mut state = locked(&self.0);
        if !state.corrupt.contains_key(object) {
            state.corrupt.insert(object.clone(), None);
            state.request_listing();
        }
    }

    /// Records that an object matched its SHA-256.
    pub(crate) fn intact(&self, object: &ObjectName) {
        locked(&self.0).corrupt.remove(object);
    }

    pub(crate) fn corrupt_objects(&self) -> BTreeSet<ObjectName> {
        locked(&self.0).corrupt.keys().cloned().collect()
    }

    /// Returns the corrupt objects that have not been replaced or deleted since.
    pub(crate) fn among(&self, objects: &Objects, is_full_listing: bool) -> BTreeSet<ObjectName> {
        let mut state = locked(&self.0);
        state.is_listing_stale &= !is_full_listing;
        state.corrupt.retain(|name, then| {
            let now = objects.get(name);
            now.is_some_and(|now| then.get_or_insert_with(|| now.clone()) == now)
        });
        state.corrupt.keys().cloned().collect()
    }
}

impl State {
    fn request_listing(&mut self) {
        self.is_listing_stale = true;
        self.lister.iter().for_each(Subscription::wake);
    }
}
