//! Compares the settings that must be the same on all nodes, because the leader's apply.
//!
//! Every node is a member of the default stream, so the comparison there covers the leaders of all streams.

use std::collections::BTreeMap;

use kingbus_base::types::{NodeId, TICK_MS, Tick};
use serde::Serialize;

use super::Health;
use crate::consensus::Consensus;
use crate::peers::Peers;
use crate::peers::control_message::ControlMessage;
use crate::state::{Effects, NodeState};

const EXCHANGE_TICKS: u64 = 5_000 / TICK_MS;

/// The time that an operator has to reload one node after another.
const GRACE_MS: u64 = 30_000;

/// For each configuration key, its value or a checksum of it. `None` if it is not set. A key that is
/// missing is not compared, so later versions can add some.
pub(crate) type Settings = BTreeMap<String, Option<u64>>;

#[derive(Debug, Default, Serialize)]
pub(super) struct SettingsCheck {
    /// Has only the reachable members after each exchange.
    by_node: BTreeMap<NodeId, Settings>,
    /// Since when the nodes have disagreed, and on what.
    mismatch: Option<(Tick, String)>,
}

impl Health {
    /// Sends this node's settings to the other members if that is due, and compares them with theirs.
    pub(crate) fn exchange_settings(
        &mut self,
        node: &NodeState,
        consensus: &Consensus,
        peers: &Peers,
        out: &mut Effects,
    ) {
        if !node.now.0.is_multiple_of(EXCHANGE_TICKS) {
            return;
        }
        let Some(own) = own_settings(node) else {
            return;
        };
        let mut by_node = std::mem::take(&mut self.settings.by_node);
        by_node.retain(|id, _| self.is_reachable(node, *id));
        by_node.insert(node.config.id, own.clone());
        let differences = Vec::from_iter(own.keys().filter_map(|key| difference(&by_node, key)));
        let since = self
            .settings
            .mismatch
            .as_ref()
            .map_or(node.now, |(since, _)| *since);
        let mismatch = (!differences.is_empty()).then(|| (since, differences.join("; ")));
        self.settings = SettingsCheck { by_node, mismatch };
        let message = ControlMessage::Settings(own);
        peers.send_control(node, consensus, out, &message, self.reports.keys().copied());
    }

    pub(crate) fn record_settings(&mut self, member: NodeId, settings: Settings) {
        self.settings.by_node.insert(member, settings);
    }

    pub(crate) fn settings_mismatch(&self, node: &NodeState) -> Option<String> {
        let (since, text) = self.settings.mismatch.as_ref()?;
        (node.ms_since(*since) >= GRACE_MS)
            .then(|| format!("The nodes' configurations differ: {text}"))
    }
}

fn own_settings(node: &NodeState) -> Option<Settings> {
    let options = &node.config.options;
    let shared = options.shared?;
    let flag = |is_set: bool| is_set.then_some(1);
    let mut all = vec![
        ("archive.url", shared.archive_url_crc.map(u64::from)),
        ("archive.key_file", shared.archive_key_crc.map(u64::from)),
        ("archive.keep_for", shared.archive_keep_s),
        ("archive.required", flag(options.requires_archive)),
        ("hooks.command", flag(shared.has_hook_command)),
        ("hooks.url", flag(shared.has_hook_url)),
        ("hooks.promote", flag(options.hooks.promotes)),
        ("hooks.fence", flag(options.hooks.fences)),
    ];
    let catalog = &node.applied.catalog;
    // Stored limits override the configuration, but only for their own stream.
    if catalog.limits.is_none() || !catalog.registry.streams.is_empty() {
        all.push(("retain_bytes", node.config.limits.bytes));
        all.push(("retain_for", node.config.limits.seconds));
        all.push(("retain_free_bytes", node.config.limits.free_bytes));
    }
    Some(
        all.into_iter()
            .map(|(key, value)| (key.to_owned(), value))
            .collect(),
    )
}

fn difference(by_node: &BTreeMap<NodeId, Settings>, key: &str) -> Option<String> {
    let mut by_value = BTreeMap::<_, Vec<String>>::new();
    for (id, settings) in by_node {
        if let Some(value) = settings.get(key) {
            by_value.entry(*value).or_default().push(id.to_string());
        }
    }
    if by_value.len() < 2 {
        return None;
    }
    let nodes = |ids: &Vec<String>| match &ids[..] {
        [id] => format!("node {id}"),
        _ => format!("nodes {}", ids.join(", ")),
    };
    if let Some(unset) = by_value.get(&None) {
        return Some(format!("{key} is not set on {}", nodes(unset)));
    }
    let groups = Vec::from_iter(by_value.values().map(nodes));
    Some(format!(
        "{key} has one value on {}",
        groups.join(" and another on ")
    ))
}
