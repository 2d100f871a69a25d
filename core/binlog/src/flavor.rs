//! Tells MySQL from MariaDB.

use std::fmt;

use kingbus_base::invalid::InvalidValue;

/// A server family. The two have different GTIDs and events, and a stream never mixes them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Flavor {
    #[default]
    MySql,
    MariaDb,
}

impl Flavor {
    /// Returns the flavor of a version string.
    pub fn of(version: &str) -> Flavor {
        if version.contains("MariaDB") {
            Flavor::MariaDb
        } else {
            Flavor::MySql
        }
    }

    /// Returns the variable that [identifies](crate::gtid::Uuid::of_identity) a server.
    pub fn identity_variable(self) -> &'static str {
        match self {
            Flavor::MySql => "@@server_uuid",
            Flavor::MariaDb => "@@server_id",
        }
    }

    pub fn is_mariadb(self) -> bool {
        self == Flavor::MariaDb
    }

    /// Fails unless a server of this flavor can continue the binlog, whose flavor is `stored`.
    pub fn check_stored(self, stored: Option<Flavor>) -> Result<(), InvalidValue> {
        match stored {
            Some(stored) if stored != self => Err(InvalidValue::new(format!(
                "the server is {self}, but the stored binlog is from {stored}. Use a {stored} server, or \
                 run `kingbus streams add` for this one"
            ))),
            Some(_) | None => Ok(()),
        }
    }
}

impl fmt::Display for Flavor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Flavor::MySql => "MySQL",
            Flavor::MariaDb => "MariaDB",
        })
    }
}
