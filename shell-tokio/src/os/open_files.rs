//! Checks the process's open file limit against the configured number of connections.

/// File descriptors that a node needs besides client connections: segments, the index, peers and
/// admin connections.
const OPEN_FILES_OWN: u64 = 600;

/// Checks that the clients leave enough descriptors for the node, which cannot read its disk
/// without them.
pub fn check(connections_max: usize, open_files_max: u64) -> Result<(), String> {
    let needed = connections_max as u64 + OPEN_FILES_OWN;
    if needed <= open_files_max {
        return Ok(());
    }
    Err(format!(
        "replicas.connections_max = {connections_max}: that needs {needed} open files, and this process may \
         have {open_files_max}. Raise its limit (LimitNOFILE= of the unit, ulimit -n), or have fewer \
         connections"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_leave_files_for_the_node_itself() {
        assert_eq!(check(1000, 1600), Ok(()));
        let error = check(1000, 1024).expect_err("too few");
        for part in [
            "connections_max = 1000",
            "1600 open files",
            "have 1024",
            "LimitNOFILE",
        ] {
            assert!(error.contains(part), "{error}");
        }
    }
}
