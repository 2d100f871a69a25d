//! Lists the MySQL versions that the tests run, and translates statements and flags for them.

use std::fmt;
use std::str::FromStr;

/// A release series. Older versions compare less, and MariaDB has the replication syntax of the oldest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    Maria10_11,
    Maria11_8,

    /// Has no `SET PERSIST`, asynchronous connection failover, zstd or `caching_sha2_password`. The
    /// build from `ci/servers` has no TLS 1.2 either, so it connects to nodes without TLS.
    V5_7,
    V8_0,
    V8_4,
    /// The first version that logs cascades.
    V9_6,
    /// Only Debian sid has it, for as long as it is the latest, so no test of the gate may use it.
    V9_7,
}

/// Statements that were renamed after 8.0, as pairs of new and old name.
const RENAMED_AFTER_8_0: &[(&str, &str)] = &[
    ("SHOW BINARY LOG STATUS", "SHOW MASTER STATUS"),
    ("RESET BINARY LOGS AND GTIDS", "RESET MASTER"),
];

/// Statements, options, status columns and variables that were renamed after 5.7.
const RENAMED_AFTER_5_7: &[(&str, &str)] = &[
    // 5.7 has no authentication method that needs the key.
    (", GET_SOURCE_PUBLIC_KEY=1", ""),
    ("CHANGE REPLICATION SOURCE", "CHANGE MASTER"),
    ("START REPLICA", "START SLAVE"),
    ("STOP REPLICA", "STOP SLAVE"),
    ("RESET REPLICA", "RESET SLAVE"),
    ("SHOW REPLICA STATUS", "SHOW SLAVE STATUS"),
    ("SHOW REPLICAS", "SHOW SLAVE HOSTS"),
    ("SOURCE_", "MASTER_"),
    ("Source_", "Master_"),
    ("Replica_", "Slave_"),
    ("semi_sync_source", "semi_sync_master"),
    ("replica_", "slave_"),
];

/// MariaDB's closest equivalents of what 5.7 has.
const IN_MARIADB: &[(&str, &str)] = &[
    ("MASTER_AUTO_POSITION=1", "MASTER_USE_GTID=slave_pos"),
    (", MASTER_RETRY_COUNT=100000", ""),
    ("gtid_executed", "gtid_binlog_pos"),
    ("super_read_only", "read_only"),
];

impl Version {
    /// All MySQL versions, oldest first.
    pub const ALL: [Version; 5] = [
        Version::V5_7,
        Version::V8_0,
        Version::V8_4,
        Version::V9_6,
        Version::V9_7,
    ];

    /// The version of the tests that name none.
    pub const DEFAULT: Version = Version::V8_4;

    pub fn is_mariadb(self) -> bool {
        self < Version::V5_7
    }

    /// Returns its name for `ci/servers`.
    pub fn package(self) -> String {
        format!(
            "{}-{self}",
            if self.is_mariadb() {
                "mariadb"
            } else {
                "mysql"
            }
        )
    }

    /// Translates a replication statement, or the name of a variable or status column, from the
    /// syntax of the latest version. This is text substitution: keywords must be in upper case, and
    /// string literals are not exempt.
    pub fn translate(self, sql: &str) -> String {
        let renamed: &[&[(&str, &str)]] = match self {
            Version::Maria10_11 | Version::Maria11_8 => {
                &[RENAMED_AFTER_8_0, RENAMED_AFTER_5_7, IN_MARIADB]
            }
            Version::V5_7 => &[RENAMED_AFTER_8_0, RENAMED_AFTER_5_7],
            Version::V8_0 => &[RENAMED_AFTER_8_0],
            Version::V8_4 | Version::V9_6 | Version::V9_7 => &[],
        };
        let renamed = renamed.iter().copied().flatten();
        renamed.fold(sql.to_owned(), |sql, (new, old)| sql.replace(new, old))
    }

    /// Translates a flag of the server or of a client tool from the syntax of the latest version.
    /// Values are left alone, except for the names of the semi-sync plugins.
    pub fn translate_flag(self, flag: &str) -> String {
        if self > Version::V5_7 || !flag.starts_with("--") {
            return flag.to_owned();
        }
        if self.is_mariadb() && flag == super::SEMI_SYNC {
            return "--rpl-semi-sync-master-wait-point=AFTER_SYNC".to_owned();
        }
        let (name, value) = flag.split_at(flag.find('=').unwrap_or(flag.len()));
        let words = name.split('-').map(|word| match word {
            "source" => "master",
            "replica" => "slave",
            other => other,
        });
        let value = value
            .replace("semisync_source.so", "semisync_master.so")
            .replace("semisync_replica.so", "semisync_slave.so");
        words.collect::<Vec<_>>().join("-") + &value
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Version::Maria10_11 => "10.11",
            Version::Maria11_8 => "11.8",
            Version::V5_7 => "5.7",
            Version::V8_0 => "8.0",
            Version::V8_4 => "8.4",
            Version::V9_6 => "9.6",
            Version::V9_7 => "9.7",
        })
    }
}

impl FromStr for Version {
    type Err = String;

    fn from_str(text: &str) -> Result<Version, String> {
        let mut all = Version::ALL.into_iter();
        all.find(|version| version.to_string() == text)
            .ok_or_else(|| format!("unknown MySQL version `{text}`: use 5.7, 8.0, 8.4, 9.6 or 9.7"))
    }
}
