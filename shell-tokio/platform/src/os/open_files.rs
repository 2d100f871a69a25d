//! Checks the process's open file limit against the configured number of connections.

use kingbus_base::invalid::InvalidValue;

/// File descriptors that a node needs besides client connections: segments, the index, peers and
/// admin connections.
const OPEN_FILES_OWN: u64 = 600;

/// Those of each further stream: segments, the index, and connections to its source.
const OPEN_FILES_STREAM: u64 = 12;

/// Those of each further shard: its two threads, and six connections with each of up to 15 nodes.
const OPEN_FILES_SHARD: u64 = 100;

/// Returns how many shards the limit allows. They may take a quarter of what the streams can use.
pub fn shards_max(connections_max: usize, open_files_max: u64) -> usize {
    let spare = open_files_max.saturating_sub(connections_max as u64 + OPEN_FILES_OWN);
    1 + (spare / 4 / OPEN_FILES_SHARD) as usize
}

/// Checks that one more stream leaves enough descriptors for those that are running.
pub fn check_streams(
    streams: usize,
    connections_max: usize,
    open_files_max: u64,
) -> Result<(), InvalidValue> {
    let needed = streams as u64 * OPEN_FILES_STREAM + connections_max as u64 + OPEN_FILES_OWN;
    if needed <= open_files_max {
        return Ok(());
    }
    Err(InvalidValue::new(format!(
        "{streams} streams need {needed} open files, but the limit is {open_files_max}. \
         Raise it (LimitNOFILE= in the systemd unit, or ulimit -n)"
    )))
}

/// Checks that the clients leave enough descriptors for the node, which cannot read its disk
/// without them.
pub fn check(connections_max: usize, open_files_max: u64) -> Result<(), InvalidValue> {
    let needed = connections_max as u64 + OPEN_FILES_OWN;
    if needed <= open_files_max {
        return Ok(());
    }
    Err(InvalidValue::new(format!(
        "replicas.connections_max = {connections_max} needs {needed} open files, but the limit is \
         {open_files_max}. Raise it (LimitNOFILE= in the systemd unit, or ulimit -n), or allow fewer \
         connections"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tight_limit_allows_fewer_shards() {
        let shards = [1_600, 4_096, 65_536].map(|limit| shards_max(1_000, limit));
        assert_eq!(shards, [1, 7, 160]);
    }

    #[test]
    fn clients_leave_files_for_the_node_itself() {
        assert_eq!(check(1000, 1600), Ok(()));
        let error = check(1000, 1024).expect_err("too few");
        for part in [
            "connections_max = 1000",
            "1600 open files",
            "limit is 1024",
            "LimitNOFILE",
        ] {
            assert!(error.to_string().contains(part), "{error}");
        }
    }
}
