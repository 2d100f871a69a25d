//! Generates the SQL that points a replica at the new node or cluster.

use std::fmt::Write as _;

/// Placeholder for a password that is not shown.
pub const PLACEHOLDER: &str = "PASSWORD";

/// Returns the statements to run on each replica. `nodes` are the addresses as replicas reach them.
pub fn statements(nodes: &[(String, u16)], user: &str, password: &str) -> String {
    let (host, port) = &nodes[0];
    let host = quoted(bare(host));
    let (user, password) = (quoted(user), quoted(password));
    let mut out = format!(
        "CHANGE REPLICATION SOURCE TO SOURCE_HOST={host}, SOURCE_PORT={port}, SOURCE_USER={user},\n  \
         SOURCE_PASSWORD={password}, SOURCE_AUTO_POSITION=1, SOURCE_SSL=1,\n"
    );
    if nodes.len() == 1 {
        out.push_str("  SOURCE_CONNECT_RETRY=10, SOURCE_RETRY_COUNT=86400;\n");
    } else {
        out.push_str(
            "  SOURCE_CONNECT_RETRY=1, SOURCE_RETRY_COUNT=1, SOURCE_HEARTBEAT_PERIOD=0.5,\n  \
             SOURCE_CONNECTION_AUTO_FAILOVER=1;\n\
             SET PERSIST replica_net_timeout = 2;\n",
        );
        for (host, port) in nodes {
            let host = quoted(bare(host));
            let _ = writeln!(
                out,
                "SELECT asynchronous_connection_failover_add_source('', {host}, {port}, '', 50);"
            );
        }
    }
    out.push_str("START REPLICA;\n");
    out
}

/// Strips the brackets from an IPv6 address.
fn bare(host: &str) -> &str {
    host.trim_matches(['[', ']'])
}

/// Quotes a MySQL string literal.
fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_of_a_cluster_know_all_its_nodes() {
        let node = |host: &str| (host.to_owned(), 3307);
        let one = statements(&[node("[fe80::1]")], "o'neil", "a\\b");
        assert!(
            one.contains("'fe80::1'") && one.contains("'o''neil'"),
            "{one}"
        );
        assert!(one.contains(r"'a\\b'") && !one.contains("failover"));
        let three = statements(&["a", "b", "c"].map(node), "repl", "p");
        assert_eq!(three.matches("failover_add_source").count(), 3);
    }
}
