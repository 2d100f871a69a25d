//! Decides which changes of a node's state appear in the timeline. What every node sees is recorded by
//! the leader, if there is one.

use std::collections::BTreeMap;

use kingbus_api::alert::{AlertStatus, Severity};
use kingbus_api::states::{NodeRole, SourceState};
use kingbus_api::status::Status;
use kingbus_api::timeline::{EventKind, NewEvent};

use crate::events::Event;

/// Turns a node's events and alerts into entries of the timeline.
#[derive(Debug, Default)]
pub struct Observer {
    is_leader: bool,
    /// The active alerts by name and node, and whether this node recorded them. Only then does it
    /// record that they have cleared.
    alerts: BTreeMap<(String, Option<u64>), bool>,
}

impl Observer {
    /// Returns the entry for an event, if it deserves one.
    pub fn event(&mut self, event: &Event) -> Option<NewEvent> {
        let notice = |kind, text| Some(NewEvent::new(kind, Severity::Notice, text));
        let warning = |kind, text| Some(NewEvent::new(kind, Severity::Warning, text));
        match event {
            Event::RoleChanged {
                node, role, term, ..
            } => {
                self.is_leader = *role == NodeRole::Leader;
                let text = format!("Node {node} was elected leader in term {term}.");
                notice(EventKind::Cluster, text).filter(|_| self.is_leader)
            }
            Event::SourceChanged {
                state: SourceState::Streaming,
                address: Some(address),
                ..
            } => notice(EventKind::Source, format!("Replicating from {address}.")),
            Event::SourceError(error) => {
                warning(EventKind::Source, format!("Replication failed: {error}"))
            }
            Event::Failover { is_warning, text } => match is_warning {
                true => warning(EventKind::Failover, text.clone()),
                false => notice(EventKind::Failover, text.clone()),
            },
            Event::FailoverSummary {
                is_warning: true,
                text,
            } => warning(EventKind::Summary, text.clone()),
            Event::FailoverSummary { text, .. } => notice(EventKind::Summary, text.clone()),
            Event::Purged(file) if self.is_leader => notice(
                EventKind::Binlog,
                format!("The binlog before {file} was purged."),
            ),
            Event::Repaired(range) => warning(EventKind::Binlog, format!("Repaired {range}")),
            // These are routine, or raise an alert.
            Event::SourceChanged { .. }
            | Event::Purged(_)
            | Event::CaughtUp
            | Event::Applied(_)
            | Event::Serving
            | Event::NotServing(_)
            | Event::ClusterMismatch(_)
            | Event::IdentityMismatch(_)
            | Event::FileStarted(_)
            | Event::ArchivePosition(_)
            | Event::SchemaHistoryChanged
            | Event::CdcChanged
            | Event::ServerConfigured
            | Event::GapAnnounced { .. }
            | Event::StreamsChanged
            | Event::SchemaHistoryDue
            | Event::ReadersPaced(_)
            | Event::DiskChanged { .. }
            | Event::PurgeBlocked(_)
            | Event::Corrupt(_)
            | Event::Timeline { .. } => None,
        }
    }

    /// Returns the entries for the alerts that were raised or have cleared since the last status.
    pub fn status(&mut self, status: &Status) -> Vec<NewEvent> {
        // Without a leader, a node cannot know that another one is there to record them.
        let records = status.leader.is_none_or(|leader| leader == status.node);
        self.alerts(&status.alerts, records)
    }

    fn alerts(&mut self, active: &[AlertStatus], records: bool) -> Vec<NewEvent> {
        let mut before = std::mem::take(&mut self.alerts);
        let mut events = Vec::new();
        for alert in active {
            let key = (alert.name.clone(), alert.node);
            let known = before.remove(&key).or(self.alerts.get(&key).copied());
            if known.is_none() && records {
                let text = format!("{}: {}", alert.name, alert.text);
                events.push(NewEvent {
                    age_us: alert.for_s * 1_000_000,
                    ..NewEvent::new(EventKind::Alert, alert.severity, text)
                });
            }
            self.alerts.insert(key, known.unwrap_or(records));
        }
        for ((name, node), _) in before.into_iter().filter(|(_, recorded)| *recorded) {
            let text = match node {
                Some(node) => format!("{name} has cleared for node {node}."),
                None => format!("{name} has cleared."),
            };
            events.push(NewEvent::new(EventKind::Alert, Severity::Notice, text));
        }
        events
    }
}

#[cfg(test)]
mod tests {
    use kingbus_api::alert::{Alert, Kind};

    use super::*;

    #[test]
    fn node_that_recorded_an_alert_records_its_end() {
        let active = [AlertStatus::from(Alert {
            kind: Kind::NoLeader,
            node: 0,
            for_ms: 3_000,
            text: "No quorum.".to_owned(),
        })];
        let (mut recorder, mut other) = (Observer::default(), Observer::default());
        let raised = recorder.alerts(&active, true);
        assert_eq!(
            (&*raised[0].text, raised[0].age_us),
            ("no-leader: No quorum.", 3_000_000)
        );
        assert_eq!(other.alerts(&active, false), []);
        // The other node becomes the leader.
        assert_eq!(recorder.alerts(&active, false), []);
        assert_eq!(other.alerts(&active, true), []);
        assert_eq!(
            recorder.alerts(&[], false)[0].text,
            "no-leader has cleared."
        );
        assert_eq!(other.alerts(&[], true), []);
    }

    #[test]
    fn only_the_leader_records_elections_and_purges() {
        let mut observer = Observer::default();
        for (role, expected) in [(NodeRole::Leader, true), (NodeRole::Follower, false)] {
            let elected = Event::RoleChanged {
                node: 1,
                role,
                term: 2,
                leader: Some(1),
            };
            for event in [elected, Event::Purged("binlog.000002".to_owned())] {
                assert_eq!(observer.event(&event).is_some(), expected, "{event:?}");
            }
        }
    }
}
