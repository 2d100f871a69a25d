//! Describes the differences between MySQL releases that matter to a replica.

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
const SECONDS_TIMEOUT_MS_MIN: u64 = 10_000;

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
