//! Describes a source as it reports itself when kingbus connects.

use std::collections::BTreeMap;
use std::sync::Arc;

use kingbus_binlog::Flavor;
use kingbus_binlog::gtid::{GtidSet, Uuid};
use serde::{Deserialize, Serialize};

/// The state that a source reports when it is queried.
///
/// MariaDB reports `gtid_slave_pos` as `owned`, its binlog state as `executed` and a position as `purged`,
/// until they are [resolved](Self::resolve).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceFacts {
    /// `VERSION()`.
    pub version: String,
    /// `@@server_id`.
    pub server_id: u32,
    /// `@@server_uuid`.
    pub server_uuid: Uuid,
    /// `@@binlog_checksum`: `CRC32` or `NONE`.
    pub binlog_checksum: String,
    /// `@@gtid_owned`: transactions being committed. A transaction that is waiting for a semi-sync
    /// acknowledgement is in this set and in the binlog, but not yet in `executed`.
    pub owned: GtidSet,
    /// `@@gtid_executed`.
    pub executed: GtidSet,
    /// `@@gtid_purged`.
    pub purged: GtidSet,
    /// Whether the source accepted this connection as a semi-synchronous replica.
    pub semi_sync: bool,
    /// Whether semi-sync is enabled on the source, or `None` if the plugin is not loaded.
    pub semi_sync_enabled: Option<bool>,
    /// Whether the connection is encrypted.
    pub encrypted: bool,
    /// Whether its semi-sync replicas other than kingbus are enough for a commit. Only a probe asks, and a
    /// connection that is to defer to a standby.
    pub has_spare_acknowledgements: bool,
    /// The source's binlog settings.
    pub variables: SourceVariables,
    /// Whether the source is read-only.
    pub read_only: bool,
}

impl SourceFacts {
    pub fn flavor(&self) -> Flavor {
        Flavor::of(&self.version)
    }

    /// Translates MariaDB's GTIDs into sets that can be compared with the stored one.
    pub fn resolve(&mut self, stored: &GtidSet) {
        if self.flavor().is_mariadb() {
            self.executed =
                stored.executed_by_replica(&self.executed, &std::mem::take(&mut self.owned));
            self.purged = stored.through(&self.purged);
        }
    }
}

/// The source's system variables that describe its binlog format, by name. The map is shared
/// because it is compared after every step of a node and passed to every client.
pub type SourceVariables = Arc<BTreeMap<String, String>>;

/// Exists since MySQL 9.6. Unless it is `OFF`, InnoDB executes cascades, which bypasses the binlog.
pub const NATIVE_FOREIGN_KEYS: &str = "innodb_native_foreign_keys";

/// The variables of MySQL 8.0.14 and of MariaDB. They encrypt only the files: replicas receive clear text.
pub const ENCRYPTS_BINLOG: [&str; 2] = ["binlog_encryption", "encrypt_binlog"];

/// A server names its system time zone only by an abbreviation, which several zones can share. Its offsets
/// in January and July are therefore kept among its variables, under this name.
pub const ZONE_OFFSETS: &str = "system time zone offsets";

/// Returns the query for a row with [`ZONE_OFFSETS`], unless the abbreviation says it all.
pub fn zone_offsets_query(variables: &BTreeMap<String, String>) -> Option<String> {
    variables
        .get("system_time_zone")
        .filter(|zone| *zone != "UTC")?;
    let [winter, summer] = ["2025-01-15", "2025-07-15"].map(|day| {
        format!(
            "TIME_FORMAT(TIMEDIFF(CONVERT_TZ('{day}', '+00:00', 'SYSTEM'), '{day} 00:00'), '%H:%i')"
        )
    });
    Some(format!(
        "SELECT '{ZONE_OFFSETS}', CONCAT({winter}, '/', {summer}) LIMIT 1"
    ))
}

/// The system variables that are read from the source and reported to clients as the store's own.
pub const MIRRORED_VARIABLES: &[&str] = &[
    "binlog_format",
    "binlog_row_image",
    "binlog_row_metadata",
    "binlog_row_value_options",
    "binlog_rows_query_log_events",
    "binlog_transaction_compression",
    "character_set_database",
    "character_set_filesystem",
    "character_set_server",
    "character_set_system",
    "collation_database",
    "collation_server",
    "default_collation_for_utf8mb4",
    "default_storage_engine",
    "explicit_defaults_for_timestamp",
    "log_bin_use_v1_row_events",
    "lower_case_file_system",
    "lower_case_table_names",
    "sql_mode",
    "system_time_zone",
    "time_zone",
    "transaction_isolation",
    "tx_isolation",
    "version_compile_machine",
    "version_compile_os",
];
