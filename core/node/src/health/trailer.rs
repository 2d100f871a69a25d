//! Encodes what follows a health report, whose own layout cannot change.
//!
//! ```text
//! SourceTrailer | the replicas' names | the candidates | fields, each with its length
//! ```
//!
//! Version 6 omits empty parts at the end, and ignores the fields. Anything new becomes a [`Field`].

use kingbus_api::alert::Alert;
use kingbus_api::failover::FailoverStatus;
use kingbus_api::report::Report;
use kingbus_api::states::Commits;
use kingbus_api::status::SourceStatus;
use serde::{Deserialize, Serialize};

/// A variant's position is its tag, so new ones go at the end. A node skips those that it cannot decode.
#[derive(Serialize, Deserialize)]
enum Field {
    /// An alert that version 6 does not know, for which it would drop the whole report.
    Alert(Alert),
    AllowsDataLoss,
}

/// Returns the trailer of a report, and removes from the report what must travel only there.
pub(super) fn take(report: &mut Report) -> Vec<u8> {
    let newer = report.alerts.extract_if(.., |alert| alert.kind.is_tagged());
    let mut fields: Vec<_> = newer.map(|alert| encode(&Field::Alert(alert))).collect();
    if failover(report).is_some_and(|status| status.allows_data_loss) {
        fields.push(encode(&Field::AllowsDataLoss));
    }
    let source = report.source.as_ref().map(SourceTrailer::of);
    let names: Vec<_> = report.replicas.iter().map(|one| &one.name).collect();
    encode(&(
        source.unwrap_or_default(),
        names,
        &report.candidates,
        fields,
    ))
}

/// Completes a received report with its trailer.
pub(crate) fn apply(report: &mut Report, trailer: &[u8]) {
    let Ok((of_source, rest)) = postcard::take_from_bytes::<SourceTrailer>(trailer) else {
        return;
    };
    if let Some(source) = &mut report.source {
        of_source.complete(source);
    }
    let (names, rest): (Vec<Option<String>>, _) =
        postcard::take_from_bytes(rest).unwrap_or_default();
    for (replica, name) in report.replicas.iter_mut().zip(names) {
        replica.name = name;
    }
    let (candidates, rest) = postcard::take_from_bytes(rest).unwrap_or_default();
    report.candidates = candidates;
    let fields: Vec<&[u8]> = postcard::from_bytes(rest).unwrap_or_default();
    for field in fields.into_iter().flat_map(postcard::from_bytes) {
        match field {
            Field::Alert(alert) => report.alerts.push(alert),
            Field::AllowsDataLoss => {
                if let Some(status) = failover(report) {
                    status.allows_data_loss = true;
                }
            }
        }
    }
}

fn failover(report: &mut Report) -> Option<&mut FailoverStatus> {
    report.source.as_mut()?.failover_state.as_mut()
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_stdvec(value).expect("a report can be encoded")
}

/// The fields of the source's status that the report's own layout does not have.
#[derive(Default, Serialize, Deserialize)]
struct SourceTrailer {
    failover: Option<FailoverStatus>,
    commits: Commits,
    semi_sync_enabled: Option<bool>,
    confirmed_ms: Option<u64>,
}

impl SourceTrailer {
    fn of(source: &SourceStatus) -> SourceTrailer {
        SourceTrailer {
            failover: source
                .failover_state
                .clone()
                .filter(FailoverStatus::needs_trailer),
            commits: source.commits,
            semi_sync_enabled: source.semi_sync_enabled,
            confirmed_ms: source.confirmed_ms,
        }
    }

    fn complete(self, source: &mut SourceStatus) {
        source.failover_state = self.failover.or(source.failover_state.take());
        (source.commits, source.semi_sync_enabled) = (self.commits, self.semi_sync_enabled);
        source.confirmed_ms = self.confirmed_ms;
    }
}

#[cfg(test)]
mod tests {
    use kingbus_api::report::ReplicaReport;
    use kingbus_api::states::ReplicaState;
    use kingbus_base::types::NodeId;

    use super::*;

    #[test]
    fn names_of_replicas_travel_in_the_trailer() {
        let mut sent = Report::for_corrupt_node(NodeId(1), "");
        let names = [None, Some("db2:3306".to_owned())];
        sent.replicas.extend(names.map(|name| ReplicaReport {
            client: String::new(),
            server_id: 2,
            uuid: None,
            state: ReplicaState::Waiting,
            behind_ms: 0,
            sent: None,
            acknowledged: None,
            lacks: None,
            name,
        }));
        let bytes = postcard::to_stdvec(&sent).expect("encoded");
        let mut received: Report = postcard::from_bytes(&bytes).expect("decoded");
        assert_eq!(received.replicas[1].name, None);
        apply(&mut received, &take(&mut sent.clone()));
        assert_eq!(received, sent);
    }

    #[test]
    fn newer_alert_leaves_the_report_and_unknown_fields_are_skipped() {
        let mut sent = Report::for_corrupt_node(NodeId(1), "");
        let mut newer = sent.alerts[0].clone();
        newer.kind = kingbus_api::alert::Kind::UpgradePending;
        sent.alerts.push(newer.clone());
        let mut received = sent.clone();
        let trailer = take(&mut received);
        assert_eq!(received.alerts.len(), 1);
        apply(&mut received, &trailer);
        assert_eq!(received, sent);

        let fields = vec![vec![99, 1, 2, 3], encode(&Field::Alert(newer))];
        let empty: [u8; 0] = [];
        received.alerts.truncate(1);
        let trailer = encode(&(SourceTrailer::default(), &empty[..], &empty[..], fields));
        apply(&mut received, &trailer);
        assert_eq!(received, sent);
    }
}
