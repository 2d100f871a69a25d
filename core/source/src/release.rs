//! Describes what each release of MySQL and MariaDB can do, and how it spells it. No other module compares
//! version numbers to decide that.

use kingbus_binlog::Flavor;
use serde::{Deserialize, Serialize};

use super::Settings;

/// Earlier sources measure the heartbeat period in whole seconds. With less than one second, they
/// send a heartbeat for every skipped event.
const SHORT_HEARTBEATS: Release = Release([8, 0, 22]);
/// Earlier sources read an acknowledgement only after an event that requests one.
const ACKNOWLEDGEMENTS_AT_ANY_TIME: Release = Release([5, 7, 0]);

/// Minimum heartbeat period for sources that measure it in seconds, in milliseconds.
const SECONDS_HEARTBEAT_MS_MIN: u64 = 1_000;
/// Minimum read timeout for such sources, in milliseconds.
pub const SECONDS_TIMEOUT_MS_MIN: u64 = 10_000;

/// The first three numbers of a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Release(pub [u32; 3]);

impl Release {
    /// Parses `VERSION()`: `5.7.44-log`, `9.7.4-2`, `26.4.1.1`. Non-numeric parts count as 0, so
    /// `8.0.mysql_aurora.3.05.2` is treated as an early 8.0.
    pub fn of(version: &str) -> Release {
        let mut numbers = version.split('.').map(|part| {
            let digits = part.bytes().take_while(u8::is_ascii_digit).count();
            part[..digits].parse().unwrap_or(0)
        });
        Release([(); 3].map(|()| numbers.next().unwrap_or(0)))
    }

    /// MySQL skipped the major versions between 9 and 26.
    pub fn flavor(self) -> Flavor {
        if (10..26).contains(&self.0[0]) {
            Flavor::MariaDb
        } else {
            Flavor::MySql
        }
    }

    /// Whether this is MySQL of at least that release.
    fn is_mysql_since(self, release: [u32; 3]) -> bool {
        !self.flavor().is_mariadb() && self.0 >= release
    }

    /// Whether replication statements accept `FOR CHANNEL`.
    pub fn has_channels(self) -> bool {
        self.0 >= [5, 7, 6]
    }

    /// Whether semi-sync has a `wait_point`.
    pub fn has_wait_point(self) -> bool {
        self.0 >= [5, 7, 2]
    }

    /// Whether `gtid_mode` can be changed without a restart.
    pub fn has_online_gtid_mode(self) -> bool {
        self.is_mysql_since([5, 7, 6])
    }

    /// Whether every build has TLS 1.2. Earlier ones from Oracle use yaSSL.
    pub fn has_modern_tls(self) -> bool {
        self.0 >= [5, 7, 28]
    }

    pub fn has_set_persist(self) -> bool {
        self.is_mysql_since([8, 0, 0])
    }

    pub fn has_dynamic_privileges(self) -> bool {
        self.is_mysql_since([8, 0, 0])
    }

    /// Whether a channel can choose between compression algorithms.
    pub fn has_compression_algorithms(self) -> bool {
        self.is_mysql_since([8, 0, 18])
    }

    /// Whether it has `CHANGE REPLICATION SOURCE TO`, `START REPLICA` and asynchronous connection failover.
    pub fn has_replica_keywords(self) -> bool {
        self.is_mysql_since([8, 0, 23])
    }

    /// Whether variables and plugins can be named with `source` and `replica`.
    pub fn has_replica_variables(self) -> bool {
        self.is_mysql_since([8, 0, 26])
    }

    pub fn has_clone(self) -> bool {
        self.is_mysql_since([8, 0, 17])
    }

    /// Whether CLONE accepts a donor of that release. Before 8.0.37, even the patch versions must match.
    pub fn can_clone_from(self, donor: Release) -> bool {
        self == donor || self.0[..2] == donor.0[..2] && self.min(donor).is_mysql_since([8, 0, 37])
    }

    /// Returns the statement that deletes the binlog and the GTIDs.
    pub fn reset_binlog(self) -> &'static str {
        if self.is_mysql_since([8, 2, 0]) {
            "RESET BINARY LOGS AND GTIDS"
        } else {
            "RESET MASTER"
        }
    }

    /// Returns the last word of `ALTER EVENT ... DISABLE ON REPLICA`.
    pub fn event_replica_keyword(self) -> &'static str {
        if self.is_mysql_since([8, 2, 0]) {
            "REPLICA"
        } else {
            "SLAVE"
        }
    }

    /// Returns `REPLICA` or `SLAVE`.
    pub fn replica_keyword(self) -> &'static str {
        if self.has_replica_keywords() {
            "REPLICA"
        } else {
            "SLAVE"
        }
    }

    /// Returns the statement that configures a channel, and the prefix of its options.
    pub fn change_source(self) -> (&'static str, &'static str) {
        match self.has_replica_keywords() {
            true => ("CHANGE REPLICATION SOURCE TO", "SOURCE"),
            false => ("CHANGE MASTER TO", "MASTER"),
        }
    }

    /// Returns the statement that shows the binlog's position and filters.
    pub fn show_binlog_status(self) -> &'static str {
        match self.is_mysql_since([8, 2, 0]) {
            true => "SHOW BINARY LOG STATUS",
            false => "SHOW MASTER STATUS",
        }
    }

    /// Returns the word in the name of the source's semi-sync plugin.
    pub fn semi_sync_role(self) -> &'static str {
        if self.has_replica_variables() {
            "source"
        } else {
            "master"
        }
    }

    /// Returns the heartbeat interval to request, in milliseconds.
    pub(super) fn heartbeat_ms(self, settings: &Settings) -> u64 {
        match self < SHORT_HEARTBEATS {
            true => settings.heartbeat_ms.max(SECONDS_HEARTBEAT_MS_MIN),
            false => settings.heartbeat_ms,
        }
    }

    /// Returns the read timeout, in milliseconds.
    pub(super) fn timeout_ms(self, settings: &Settings) -> u64 {
        match self < SHORT_HEARTBEATS {
            true => settings.timeout_ms.max(SECONDS_TIMEOUT_MS_MIN),
            false => settings.timeout_ms,
        }
    }

    /// Whether the source accepts acknowledgements that it did not request.
    pub(super) fn reads_any_acknowledgement(self) -> bool {
        self >= ACKNOWLEDGEMENTS_AT_ANY_TIME
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn versions_are_read_as_all_kinds_of_servers_write_them() {
        for (version, release) in [
            ("5.6.24", [5, 6, 24]),
            ("5.7.44-48-log", [5, 7, 44]),
            ("8.0.21-0ubuntu0.20.04.4", [8, 0, 21]),
            ("8.0.36-google", [8, 0, 36]),
            ("8.0.mysql_aurora.3.05.2", [8, 0, 0]),
            ("8.4.3-azure", [8, 4, 3]),
            ("26.4.1.1", [26, 4, 1]),
            ("9", [9, 0, 0]),
            ("", [0, 0, 0]),
            ("8.99999999999.1", [8, 0, 1]),
        ] {
            assert_eq!(Release::of(version), Release(release), "{version}");
        }
    }

    #[test]
    fn mariadb_keeps_the_old_terms_despite_its_higher_numbers() {
        for (version, keyword, role) in [
            ("5.7.44-log", "SLAVE", "master"),
            ("8.0.25", "REPLICA", "master"),
            ("8.0.26", "REPLICA", "source"),
            ("11.8.3-MariaDB", "SLAVE", "master"),
            ("26.4.1", "REPLICA", "source"),
        ] {
            let release = Release::of(version);
            assert_eq!(
                (release.replica_keyword(), release.semi_sync_role()),
                (keyword, role)
            );
        }
    }

    proptest! {
        #[test]
        fn any_text_has_a_release(text in ".*", numbers: [u16; 3]) {
            Release::of(&text);
            let numbers = numbers.map(u32::from);
            let [a, b, c] = numbers;
            prop_assert_eq!(Release::of(&format!("{a}.{b}.{c}-log")), Release(numbers));
        }
    }
}
