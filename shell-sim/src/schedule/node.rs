//! Builds the configuration that a simulated node starts with.

use kingbus_api::retention::Limits;
use kingbus_base::types::NodeId;
use kingbus_base::version::Version;
use kingbus_binlog::gtid::Uuid;
use kingbus_failover::HookOptions;
use kingbus_log::members::Members;
use kingbus_node::Config;
use kingbus_node::config::{NodeOptions, SCRUB_S_DEFAULT};

use super::{BadReads, Hardware, Schedule, Settings, What};
use crate::rng::Rng;
use crate::workloads::failover::{FENCE_HOOK, PROMOTE_HOOK};

/// The cluster's UUID.
pub const CLUSTER: Uuid = Uuid([0x0c; 16]);
/// The `server_id` of every node.
pub const STORE_SERVER_ID: u32 = 33_070;

impl Schedule {
    /// Returns the configuration for one start of a node (zero-based). A spare starts with no
    /// members.
    pub fn config(&self, node: usize, start: u64) -> Config {
        self.config_with(self.seed, &self.settings, node, start)
    }

    /// Returns the configuration for a stream with its own seed and settings.
    pub fn config_with(&self, seed: u64, settings: &Settings, node: usize, start: u64) -> Config {
        let opening = &mut Rng::new(seed, "opening", (node as u64) << 32 | start);
        let id = NodeId(node as u64 + 1);
        let founders = self.members();
        let members = match founders.get(id) {
            Some(_) => founders,
            None => Members::default(),
        };
        Config {
            id,
            members,
            cluster: CLUSTER,
            server_id: STORE_SERVER_ID,
            seed,
            opening: opening.draw() as u32,
            segment_bytes: settings.segment_bytes,
            long_body_bytes: settings.long_body_bytes as usize,
            checkpoint_bytes: settings.checkpoint_bytes,
            recent_rows_max: settings.recent_rows_max as usize,
            limits: settings.limits(),
            options: NodeOptions {
                learner_bytes_s: settings.learner_kib_s << 10,
                scrub_s: if self.faults.iter().any(|fault| corrupts_data(&fault.what)) {
                    settings.scrub_s
                } else {
                    SCRUB_S_DEFAULT
                },
                serves_alone: settings.serves_alone > 0,
                requires_archive: settings.requires_archive > 0,
                rejoins: settings.rejoins > 0,

                has_archive: settings.archiver_ms > 0,
                hooks: HookOptions {
                    promotes: PROMOTE_HOOK.get(settings) > 0,
                    fences: FENCE_HOOK.get(settings) > 0,
                },
                ..NodeOptions::default()
            },
            supported_version: Version::LAST,
            is_named_stream: false,
            upgraded_unix_s: None,
        }
    }
}

impl Settings {
    /// Returns the retention limits in each node's configuration.
    pub fn limits(&self) -> Limits {
        Limits {
            bytes: Some(self.retain_bytes).filter(|bytes| *bytes > 0),
            free_bytes: Some(self.retain_free_bytes).filter(|bytes| *bytes > 0),
            held_bytes: self.retain_slack_bytes,
            ..Limits::default()
        }
    }
}

fn corrupts_data(what: &What) -> bool {
    matches!(
        what,
        What::Hardware(
            Hardware::Rot { .. }
                | Hardware::Corrupt { .. }
                | Hardware::LoseWrite { .. }
                | Hardware::BadReads {
                    how: BadReads::Failing,
                    ..
                }
        )
    )
}
