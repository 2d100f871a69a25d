//! Builds the Kafka headers of a sink's changes. Most records share theirs.

use std::collections::BTreeMap;
use std::sync::Arc;

use kingbus_api::stream_position::StreamPosition;
use kingbus_base::fingerprint::Fingerprint;
use kingbus_binlog::gtid::Uuid;
use kingbus_rows::row;

use crate::Config;
use crate::comparison::{SINK_HEADER, sink_header};
use crate::record::Header;
use crate::worker::Assignment;

/// The cache is emptied at this size.
const SHARED_MAX: usize = 4_096;

#[derive(Debug)]
pub(crate) struct Headers {
    context: Vec<Header>,
    /// Set if the records name their sink.
    sink_id: Option<u64>,
    /// By the fingerprint of the column rules.
    shared: BTreeMap<Option<u64>, Arc<[Header]>>,
}

impl Headers {
    pub(crate) fn new(config: &Config, claimed: &Assignment) -> Headers {
        Headers {
            context: context_headers(config, &claimed.position),
            sink_id: config.policy.names_sink.then(|| claimed.sink_id()),
            shared: BTreeMap::new(),
        }
    }

    /// Returns a record's own headers, followed by those that every change has.
    pub(crate) fn of_record(
        &mut self,
        own: Vec<row::Header>,
        rules_fingerprint: Option<u64>,
    ) -> Option<Arc<[Header]>> {
        if self.shared.len() >= SHARED_MAX {
            self.shared.clear();
        }
        let shared = self.shared.entry(rules_fingerprint).or_insert_with(|| {
            let sink = self
                .sink_id
                .map(|id| (SINK_HEADER.into(), sink_header(id, rules_fingerprint)));
            self.context.iter().cloned().chain(sink).collect()
        });
        if own.is_empty() {
            return (!shared.is_empty()).then(|| shared.clone());
        }
        let own = own
            .into_iter()
            .map(|(name, value)| (name.into(), value.into()));
        Some(own.chain(shared.iter().cloned()).collect())
    }
}

/// Returns the headers with which Debezium identifies its task. A run is identified by where it starts.
fn context_headers(config: &Config, position: &StreamPosition) -> Vec<Header> {
    if config.settings.debezium_compatible != Some(true) {
        return Vec::new();
    }
    let run = u128::from(Fingerprint::of(&config.name)) << 64 | u128::from(position.scn.0);
    let name = config.stream.server_name().to_owned();
    let headers = [
        ("__debezium.context.connectorLogicalName", name.into()),
        ("__debezium.context.taskId", "0".into()),
        ("__debezium.context.connectorName", "mysql".into()),
        (
            "__debezium.context.runId",
            Uuid(run.to_be_bytes()).to_string().into(),
        ),
    ];
    Vec::from(headers.map(|(name, value)| (name.into(), value)))
}
