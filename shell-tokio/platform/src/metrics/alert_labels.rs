//! Keeps the `text` label of `kingbus_finding` steady while only the numbers in it change.
//!
//! To Prometheus, a changed label is a new series. A text with a moving position in it would create
//! one on every scrape, and a rule that groups by `text` would never get past its `for` clause.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use kingbus_api::alert::AlertStatus;
use tokio::time::Instant;

/// The numbers in a text are refreshed after this long.
const REFRESH_AFTER: Duration = Duration::from_secs(600);

/// The alerts of the previous scrape, each with the time of its text.
#[derive(Debug, Default)]
pub struct AlertLabels(Mutex<Vec<(AlertStatus, Instant)>>);

impl AlertLabels {
    /// Returns the alerts with the texts to export.
    pub fn steady(&self, alerts: &[AlertStatus], now: Instant) -> Vec<AlertStatus> {
        let mut exported = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut previous = std::mem::take(&mut *exported);
        // Unchanged alerts go first, so that a similar one cannot take their text.
        let mut changed = Vec::new();
        for alert in alerts {
            let is_same =
                |(old, _): &(AlertStatus, _)| is_similar(old, alert) && old.text == alert.text;
            match previous.iter().position(is_same) {
                Some(at) => exported.push(previous.swap_remove(at)),
                None => changed.push(alert),
            }
        }
        for alert in changed {
            let is_kept = |(old, at): &(AlertStatus, Instant)| {
                is_similar(old, alert) && now < *at + REFRESH_AFTER
            };
            let kept = previous.iter().position(is_kept);
            exported.push(kept.map_or_else(|| (alert.clone(), now), |at| previous.swap_remove(at)));
        }
        exported.iter().map(|(alert, _)| alert.clone()).collect()
    }
}

/// Whether two alerts differ at most in the numbers of their texts.
fn is_similar(a: &AlertStatus, b: &AlertStatus) -> bool {
    let is_kept = |c: &char| !c.is_ascii_digit();
    (&a.name, a.node) == (&b.name, b.node)
        && (a.text.chars().filter(is_kept)).eq(b.text.chars().filter(is_kept))
}

#[cfg(test)]
mod tests {
    use kingbus_api::alert::{Alert, Kind};

    use super::*;

    #[test]
    fn text_changes_with_its_words_and_only_slowly_with_its_numbers() {
        let (labels, start) = (AlertLabels::default(), Instant::now());
        let exported = |texts: &[&str], after: Duration| {
            let alert = |text: &&str| {
                AlertStatus::from(Alert {
                    kind: Kind::PurgeBlocked,
                    node: 1,
                    for_ms: 0,
                    text: (*text).to_owned(),
                })
            };
            let alerts: Vec<_> = texts.iter().map(alert).collect();
            let steady = labels.steady(&alerts, start + after).into_iter();
            steady.map(|alert| alert.text).collect::<Vec<_>>()
        };
        let soon = REFRESH_AFTER / 2;
        assert_eq!(exported(&["a at 9"], Duration::ZERO), ["a at 9"]);
        assert_eq!(exported(&["a at 10"], soon), ["a at 9"]);
        assert_eq!(exported(&["a at 11"], REFRESH_AFTER), ["a at 11"]);
        assert_eq!(exported(&["b at 11"], REFRESH_AFTER), ["b at 11"]);
        let both = exported(&["b at 2", "b at 11"], REFRESH_AFTER);
        assert_eq!(both, ["b at 11", "b at 2"]);
        assert!(exported(&[], REFRESH_AFTER).is_empty());
        assert_eq!(exported(&["b at 3"], REFRESH_AFTER), ["b at 3"]);
    }
}
