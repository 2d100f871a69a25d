//! Remembers which replicas use the cluster, so that one that disconnects is noticed, and finds
//! its binlog when it returns.
//!
//! Every node maintains a roster from the health reports. The leader's is authoritative: it raises
//! the alert, and sends its disconnected replicas to the other nodes, so that they survive a change
//! of leader. Each node also saves its roster, in case all of them restart.

use std::collections::BTreeMap;

use kingbus_api::report::ReplicaReport;
use kingbus_api::status::DisconnectedReplica;
use kingbus_base::types::Index;
use kingbus_binlog::gtid::Uuid;
use serde::{Deserialize, Serialize};

/// Maximum number of replicas in the roster.
pub(crate) const ROSTER_MAX: usize = 1_024;

/// A client that disconnects sooner than this is a one-shot reader, not a replica.
const ESTABLISHED_AFTER_S: u64 = 10;

/// Time for a replica to restart or to move to another node before the alert is raised.
const ALERT_AFTER_S: u64 = 60;

/// A replica that has been disconnected for this long is forgotten.
const FORGOTTEN_AFTER_S: u64 = 7 * 86_400;

/// The leader notices a disconnect at most this much later than another node.
const LEADER_DELAY_S: u64 = 5;

/// Maximum number of replicas that the alert names.
const NAMED_MAX: usize = 8;

/// The known replicas by server ID, which a replica keeps when it is rebuilt or changes nodes.
#[derive(Debug, Default, Serialize)]
pub(crate) struct ReplicaRoster {
    entries: BTreeMap<u32, RosterEntry>,
    /// Whether a replica has ever been disconnected. Until then there is nothing to send.
    has_news: bool,
}

/// A known replica. Nodes exchange this type, so its fields must not change.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RosterEntry {
    server_id: u32,
    uuid: String,
    client: String,
    /// Each node has this from the health reports.
    #[serde(skip)]
    name: Option<String>,
    /// The name and the start of the newest binlog file that this node has seen it read.
    #[serde(skip)]
    needs: Option<(String, Index)>,
    node: u64,
    connected_s: u64,
    /// Zero while it is connected.
    disconnected_s: u64,
    /// The part of `disconnected_s` during which the cluster had a leader.
    overdue_s: u64,
}

/// What a node keeps of a [`RosterEntry`] across a restart.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedReplica {
    server_id: u32,
    uuid: String,
    client: String,
    needs: Option<(String, Index)>,
    node: u64,
}

/// What a node knows about the cluster's clients at one health check.
pub(crate) struct Census<'a> {
    /// The clients that read binlog, each with its node.
    pub(crate) clients: Vec<(u64, &'a ReplicaReport)>,
    /// False if a report was truncated, so that a replica may be connected but not listed.
    pub(crate) is_complete: bool,
    pub(crate) has_leader: bool,
    pub(crate) is_mariadb: bool,
    /// The source's server UUID. A replica that was promoted is not expected back.
    pub(crate) source_uuid: Option<String>,
    /// The name and the first entry of the binlog file that is being written.
    pub(crate) current_file: Option<(&'a str, Index)>,
}

impl ReplicaRoster {
    /// Updates the roster. Call it once per second.
    pub(crate) fn update(&mut self, census: &Census<'_>) {
        let mut before = std::mem::take(&mut self.entries);
        for (node, client) in &census.clients {
            // mysqlbinlog and most CDC clients have no server UUID, but neither has a MariaDB replica.
            let server_id = client.server_id;
            let uuid = if census.is_mariadb {
                Some(Uuid::of_mariadb_server(server_id).to_string())
            } else {
                client.uuid.clone()
            };
            let Some(uuid) = uuid.filter(|_| server_id != 0) else {
                continue;
            };
            if self.entries.len() < ROSTER_MAX && !self.entries.contains_key(&server_id) {
                let known = before.remove(&server_id);
                let sent = client.sent.as_ref().map(|sent| sent.file.as_str());
                let needs = match census.current_file {
                    Some((name, first)) if sent == Some(name) => Some((name.to_owned(), first)),
                    Some(_) | None => known.as_ref().and_then(|known| known.needs.clone()),
                };
                let entry = RosterEntry {
                    server_id,
                    uuid,
                    client: client.client.clone(),
                    name: client.name.clone(),
                    needs,
                    node: *node,
                    connected_s: known.map_or(0, |known| known.connected_s.saturating_add(1)),
                    disconnected_s: 0,
                    overdue_s: 0,
                };
                self.entries.insert(server_id, entry);
            }
        }
        for mut entry in before.into_values() {
            if census.is_complete {
                entry.disconnected_s = entry.disconnected_s.saturating_add(1);
                entry.overdue_s = entry.overdue_s.saturating_add(census.has_leader.into());
            }
            let is_expected = entry.connected_s >= ESTABLISHED_AFTER_S
                && entry.disconnected_s < FORGOTTEN_AFTER_S
                && census.source_uuid.as_ref() != Some(&entry.uuid);
            if is_expected {
                self.insert(entry);
            }
        }
    }

    /// Returns the disconnected replicas for the other nodes, or `None` if there has never been one.
    pub(crate) fn announcement(&self) -> Option<Vec<RosterEntry>> {
        self.has_news.then(|| self.absent().cloned().collect())
    }

    /// Replaces the disconnected replicas with those that the leader announced.
    pub(crate) fn adopt(&mut self, mut announced: Vec<RosterEntry>) {
        for entry in &mut announced {
            let known = self.entries.get(&entry.server_id);
            entry.name = known.and_then(|known| known.name.clone());
            entry.needs = known.and_then(|known| known.needs.clone());
        }
        self.entries
            .retain(|_, entry| entry.disconnected_s <= LEADER_DELAY_S);
        announced.into_iter().for_each(|entry| self.insert(entry));
    }

    pub(crate) fn saved(&self) -> Vec<SavedReplica> {
        let entries = self.entries.values();
        let established = entries.filter(|entry| entry.connected_s >= ESTABLISHED_AFTER_S);
        let saved = established.map(|entry| SavedReplica {
            server_id: entry.server_id,
            uuid: entry.uuid.clone(),
            client: entry.client.clone(),
            needs: entry.needs.clone(),
            node: entry.node,
        });
        saved.collect()
    }

    /// Adds the replicas from before a restart. They count as disconnected until they are seen.
    pub(crate) fn restore(&mut self, saved: Vec<SavedReplica>) {
        for replica in saved {
            self.insert(RosterEntry {
                server_id: replica.server_id,
                uuid: replica.uuid,
                client: replica.client,
                name: None,
                needs: replica.needs,
                node: replica.node,
                connected_s: ESTABLISHED_AFTER_S,
                disconnected_s: 1,
                overdue_s: 0,
            });
        }
    }

    /// Removes a disconnected replica. Returns false if there is none with this server ID.
    pub(crate) fn forget(&mut self, server_id: u32) -> bool {
        let is_absent = self.absent().any(|entry| entry.server_id == server_id);
        is_absent && self.entries.remove(&server_id).is_some()
    }

    pub(crate) fn disconnected(&self) -> Vec<DisconnectedReplica> {
        let status = self.absent().map(|entry| DisconnectedReplica {
            server_id: entry.server_id,
            uuid: entry.uuid.clone(),
            client: entry.client.clone(),
            name: entry.name.clone(),
            node: entry.node,
            disconnected_s: entry.disconnected_s,
            pinned_file: entry.needs.as_ref().map(|(name, _)| name.clone()),
        });
        status.collect()
    }

    /// Returns the first entry that each disconnected replica may need, and a description of that pin.
    pub(crate) fn pins(&self) -> impl Iterator<Item = (Index, String)> {
        self.absent().map(|entry| {
            let text = format!(
                "the disconnected replica {} may still need it; if it is gone for good, run `kingbus \
                 replicas forget {}`",
                entry.client, entry.server_id
            );
            (entry.needs.as_ref().map_or(Index(0), |(_, first)| *first), text)
        })
    }

    /// Returns the text of the alert, if any replica has been disconnected for too long.
    pub(crate) fn alert_text(&self) -> Option<String> {
        let overdue = self
            .absent()
            .filter(|entry| entry.overdue_s >= ALERT_AFTER_S);
        let names =
            overdue.map(|entry| format!("{} (server ID {})", entry.client, entry.server_id));
        let names: Vec<String> = names.collect();
        match names.len() {
            0 => None,
            1 => Some(format!("Replica {} is disconnected", names[0])),
            count => Some(format!(
                "{count} replicas are disconnected: {}{}",
                names[..count.min(NAMED_MAX)].join(", "),
                if count > NAMED_MAX { ", ..." } else { "" }
            )),
        }
    }

    /// Returns the number of known replicas.
    pub(crate) fn count(&self) -> usize {
        self.entries.len()
    }

    fn absent(&self) -> impl Iterator<Item = &RosterEntry> {
        let entries = self.entries.values();
        entries.filter(|entry| entry.disconnected_s > 0)
    }

    fn insert(&mut self, entry: RosterEntry) {
        if self.entries.len() < ROSTER_MAX {
            self.has_news |= entry.disconnected_s > 0;
            self.entries.insert(entry.server_id, entry);
        }
    }
}

#[cfg(test)]
mod tests {
    use kingbus_api::states::ReplicaState;
    use kingbus_base::types::Coordinate;

    use super::*;

    fn replica(server_id: u32) -> ReplicaReport {
        ReplicaReport {
            client: "repl@10.0.0.9:4000".to_owned(),
            server_id,
            uuid: Some(format!("uuid-{server_id}")),
            state: ReplicaState::Waiting,
            behind_ms: 0,
            sent: None,
            acknowledged: None,
            lacks: None,
            name: None,
        }
    }

    fn census(clients: &[ReplicaReport]) -> Census<'_> {
        Census {
            clients: clients.iter().map(|client| (1, client)).collect(),
            is_complete: true,
            has_leader: true,
            is_mariadb: false,
            source_uuid: None,
            current_file: None,
        }
    }

    fn pass(roster: &mut ReplicaRoster, seconds: u64, census: &Census<'_>) {
        (0..seconds).for_each(|_| roster.update(census));
    }

    /// Returns a roster that has known these replicas for long enough.
    fn knowing(replicas: &[ReplicaReport]) -> ReplicaRoster {
        let mut roster = ReplicaRoster::default();
        pass(&mut roster, ESTABLISHED_AFTER_S + 1, &census(replicas));
        roster
    }

    #[test]
    fn one_shot_readers_are_not_missed() {
        let mysqlbinlog = ReplicaReport {
            uuid: None,
            ..replica(1)
        };
        let mut roster = knowing(&[mysqlbinlog]);
        pass(&mut roster, ESTABLISHED_AFTER_S, &census(&[replica(2)]));
        pass(&mut roster, 1, &census(&[]));
        assert_eq!(roster.count(), 0);
        assert!(roster.announcement().is_none());
    }

    #[test]
    fn disconnected_replica_pins_the_file_that_it_was_reading() {
        let reading = [ReplicaReport {
            sent: Some(Coordinate {
                file: "b.2".to_owned(),
                position: 4,
            }),
            ..replica(1)
        }];
        let mut roster = knowing(&reading);
        for file in [("b.2", Index(20)), ("b.3", Index(30))] {
            roster.update(&Census {
                current_file: Some(file),
                ..census(&reading)
            });
        }
        let pins = |roster: &ReplicaRoster| Vec::from_iter(roster.pins().map(|(needs, _)| needs));
        assert_eq!(pins(&roster), []);
        pass(&mut roster, 1, &census(&[]));
        roster.adopt(roster.announcement().expect("news"));
        assert_eq!(pins(&roster), [Index(20)]);
        assert_eq!(roster.disconnected()[0].pinned_file.as_deref(), Some("b.2"));

        let mut restarted = ReplicaRoster::default();
        restarted.restore(roster.saved());
        pass(&mut restarted, 1, &census(&[]));
        assert_eq!(pins(&restarted), [Index(20)]);
        restarted.forget(1);
        assert_eq!((pins(&restarted), restarted.saved()), (vec![], vec![]));
    }

    #[test]
    fn mariadb_replica_pins_binlog_unless_it_was_promoted() {
        let replicas = [1, 2].map(|server_id| ReplicaReport {
            uuid: None,
            ..replica(server_id)
        });
        let of_mariadb = |clients| Census {
            is_mariadb: true,
            source_uuid: Some(Uuid::of_mariadb_server(2).to_string()),
            ..census(clients)
        };
        let mut roster = ReplicaRoster::default();
        pass(&mut roster, ESTABLISHED_AFTER_S + 1, &of_mariadb(&replicas));
        pass(&mut roster, 1, &of_mariadb(&[]));
        assert_eq!(roster.pins().count(), 1);
        assert_eq!(roster.disconnected()[0].server_id, 1);
    }

    #[test]
    fn promoted_replica_is_not_missed() {
        let mut roster = knowing(&[replica(1), replica(2)]);
        let mut promoted = census(&[]);
        promoted.source_uuid = replica(1).uuid;
        pass(&mut roster, ALERT_AFTER_S, &promoted);
        let text = "Replica repl@10.0.0.9:4000 (server ID 2) is disconnected";
        assert_eq!(roster.alert_text().as_deref(), Some(text));
    }

    #[test]
    fn outage_and_truncated_reports_raise_no_alert() {
        for (has_leader, is_complete, listed) in [(false, true, 1), (true, false, 0)] {
            let mut roster = knowing(&[replica(1)]);
            let mut blind = census(&[]);
            (blind.has_leader, blind.is_complete) = (has_leader, is_complete);
            pass(&mut roster, 2 * ALERT_AFTER_S, &blind);
            assert_eq!(roster.disconnected().len(), listed);
            pass(&mut roster, ALERT_AFTER_S - 1, &census(&[]));
            assert_eq!(roster.alert_text(), None);
            pass(&mut roster, 1, &census(&[]));
            assert!(roster.alert_text().is_some());
        }
    }

    #[test]
    fn roster_and_alert_are_bounded() {
        let many: Vec<_> = (1..=2 * ROSTER_MAX as u32).map(replica).collect();
        let mut roster = knowing(&many);
        pass(&mut roster, ALERT_AFTER_S, &census(&[]));
        let text = roster.alert_text().expect("an alert");
        assert!(text.starts_with("1024 replicas") && text.ends_with("(server ID 8), ..."));

        let mut roster = knowing(&[replica(1)]);
        pass(&mut roster, FORGOTTEN_AFTER_S, &census(&[]));
        assert_eq!(roster.count(), 0);
    }

    #[test]
    fn name_survives_an_announcement() {
        let mut roster = ReplicaRoster::default();
        let name = Some("db2:3306".to_owned());
        let named = [ReplicaReport {
            name: name.clone(),
            ..replica(2)
        }];
        (0..=ESTABLISHED_AFTER_S).for_each(|_| roster.update(&census(&named)));
        roster.update(&census(&[]));
        let sent = postcard::to_stdvec(&roster.announcement().expect("news")).expect("encoded");
        roster.adopt(postcard::from_bytes(&sent).expect("decoded"));
        assert_eq!(roster.disconnected()[0].name, name);
    }
}
