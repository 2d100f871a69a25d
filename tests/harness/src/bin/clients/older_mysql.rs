//! Lists the replicas and command-line clients of older MySQL versions. Each is checked against a
//! source of its own version.

use kingbus_harness::mysqld::Version;

use crate::{Client, mysql_tools, replicas};

/// Newest first, as in the table.
pub(crate) const VERSIONS: [Version; 3] = [Version::V8_4, Version::V8_0, Version::V5_7];

pub(crate) fn clients(version: Version) -> Vec<Client> {
    let mut clients = vec![replicas::mysql(version)];
    clients.extend(mysql_tools::clients(version));
    clients
}
