//! How far the store is behind its source, and whether the source waits for it.
//!
//! No clock is compared: the source is asked now and then what it has, and the store is behind until it has
//! that, too.

use kingbus_api::finding::Kind;
use kingbus_api::status::SuccessionStatus;
use kingbus_base::types::Tick;

use crate::Node;

/// What takes longer to get here is told.
const BEHIND_MS_MAX: u64 = 30_000;

/// A store that is behind for so long is not current.
const CURRENT_MS_MAX: u64 = 5_000;

/// A source that the store has caught up with for so long should wait for it.
const SETTLED_MS: u64 = 10_000;

impl Node {
    /// Looks whether the store has what the source had when it was asked.
    pub(crate) fn compare_with_source(&mut self) {
        let Some((asked, has)) = &self.ingest.behind else {
            return;
        };
        if self.applied.executed.contains_set(has) {
            self.ingest.behind = None;
            self.ingest.current.get_or_insert(self.now);
        } else if asked.after_ms(CURRENT_MS_MAX) <= self.now {
            self.ingest.current = None;
        }
    }

    /// A transaction comes from the source: it should wait for us, unless we are catching up.
    pub(crate) fn note_waiting(&mut self) {
        let settled = |since: Tick| since.after_ms(SETTLED_MS) <= self.now;
        let ingest = &mut self.ingest;
        match ingest.waits {
            Some(false) if ingest.current.is_some_and(settled) => {
                ingest.unawaited.get_or_insert(self.now);
            }
            Some(_) | None => ingest.unawaited = None,
        }
    }

    /// For how long the store lacks something that the source has; None: not known.
    pub(crate) fn behind_source(&self) -> Option<u64> {
        match &self.ingest.behind {
            Some((asked, _)) => Some(self.ms_since(*asked)),
            None => self.ingest.current.map(|_| 0),
        }
    }

    /// What another leader said last of the source that is to be replaced.
    fn told_of_source(&self) -> Option<&SuccessionStatus> {
        let others = self.health.heard.values();
        let said = others.filter_map(|(at, report)| Some((*at, report.as_ref()?.source.as_ref()?)));
        let last = said.max_by_key(|(at, _)| *at);
        last.and_then(|(_, source)| source.succession.as_ref())
    }

    /// Whether the commits of the source could wait for the store, when it was followed last.
    pub(crate) fn had_semi_sync_source(&self) -> bool {
        let told = || Some(self.told_of_source()?.had_semi_sync);
        self.ingest.was_semi_sync.or_else(told).unwrap_or(false)
    }

    /// Whether the store had all that the source had when it was heard of last, by this node or another
    /// leader.
    pub(crate) fn had_all_of_source(&self) -> bool {
        let now = self.behind_source().map(|_| self.ingest.current.is_some());
        let told = || Some(self.told_of_source()?.had_all);
        let known = now.or(self.ingest.was_current).or_else(told);
        known.unwrap_or(false)
    }

    /// What is wrong with a source that streams.
    pub(super) fn wrong_with_stream(&self, place: &str) -> Vec<(Kind, String)> {
        let mut all = Vec::new();
        if self.behind_source().is_some_and(|ms| ms > BEHIND_MS_MAX) {
            let text = format!("the store is behind the source {place}");
            all.push((Kind::SourceBehind, text));
        }
        if self.ingest.unawaited.is_some() {
            let text = format!("the source {place} commits without waiting for the store");
            all.push((Kind::SourceDoesNotWait, text));
        }
        all
    }
}
