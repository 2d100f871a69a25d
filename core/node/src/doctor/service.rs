//! Recognizes a managed service from what an account without privileges can see.

use std::fmt;

use kingbus_mysql::{Observation, RDS_RETENTION};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Service {
    /// For MySQL or for MariaDB.
    Rds,
    Aurora,
    CloudSql,
    Azure,
}

impl Service {
    pub(super) fn of(seen: &Observation) -> Option<Service> {
        let has = |name| seen.variables.contains_key(name);
        let basedir = seen.variable("basedir");
        if has("aurora_version")
            || seen.version.contains("mysql_aurora")
            || basedir.contains("/rdsdbbin/oscar")
        {
            Some(Service::Aurora)
        } else if basedir.contains("/rdsdbbin/") || has(RDS_RETENTION) {
            Some(Service::Rds)
        } else if seen.version.contains("-google") || has("cloudsql_iam_authentication") {
            Some(Service::CloudSql)
        } else if seen.version.contains("-azure") || has("aad_auth_only") {
            Some(Service::Azure)
        } else {
            None
        }
    }

    /// Returns where its variables are changed. No service allows `SET PERSIST`.
    pub(super) fn settings(self) -> &'static str {
        match self {
            Service::Rds => "DB parameter group",
            Service::Aurora => "DB cluster parameter group",
            Service::CloudSql => "database flags",
            Service::Azure => "server parameters",
        }
    }
}

impl fmt::Display for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Service::Rds => "Amazon RDS",
            Service::Aurora => "Amazon Aurora",
            Service::CloudSql => "Google Cloud SQL",
            Service::Azure => "Azure Database for MySQL",
        })
    }
}
