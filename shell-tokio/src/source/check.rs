//! Tests the connection to a source and reports what the operator should know before starting the
//! node.

use kingbus_core::api::facts::SourceFacts;
use kingbus_core::binlog::gtid::Uuid;
use kingbus_core::log::state::catalog::SourceDefinition;

use crate::secret::Keys;
use crate::{os, source};

/// Statements that enable `gtid_mode` without a restart, since MySQL 5.7.6.
const GTIDS_ON: &str = "SET PERSIST enforce_gtid_consistency = ON; SET PERSIST gtid_mode = OFF_PERMISSIVE; \
                        SET PERSIST gtid_mode = ON_PERMISSIVE; SET PERSIST gtid_mode = ON;";

/// Connects as a node would and describes the source. The error names the problem and the statement
/// that fixes it.
pub async fn check(
    source: &SourceDefinition,
    keys: &Keys,
) -> Result<(String, SourceFacts), String> {
    let identity = source::Identity {
        // A high ID is unlikely to collide with another replica's, which the source would then
        // disconnect.
        server_id: os::random::<u32>() | 1 << 31,
        server_uuid: Uuid(os::random()),
        port: 0,
        keys: keys.clone(),
        means: Default::default(),
    };
    match source::test_connection(&identity, source).await {
        Ok(facts) => Ok((found(source, &facts), facts)),
        Err(text) => Err(with_remedy(&text, &source.user)),
    }
}

fn found(source: &SourceDefinition, facts: &SourceFacts) -> String {
    let SourceDefinition { host, port, .. } = source;
    let encrypted = match facts.encrypted {
        true => "over TLS",
        false => "without TLS",
    };
    let mut out = format!(
        "source {host}:{port} can be followed: MySQL {}, {encrypted}\n",
        facts.version
    );
    if !facts.semi_sync {
        let word = match has_new_names(&facts.version) {
            true => "source",
            false => "master",
        };
        out += &format!(
            "  Its commits do not wait for kingbus. For that: INSTALL PLUGIN rpl_semi_sync_{word} SONAME \
             'semisync_{word}.so'; and see docs/sources.md\n"
        );
    }
    if !facts.purged.is_empty() {
        out += "  It no longer has its first transactions: a new replica needs a copy of the data, see \
                docs/replicas.md\n";
    }
    out
}

/// Whether the semi-sync plugin uses "source" rather than "master" in its names, as it does since
/// 8.0.26.
fn has_new_names(version: &str) -> bool {
    let numbers = version.split(|c: char| !c.is_ascii_digit());
    let numbers: Vec<u32> = numbers.take(3).flat_map(str::parse).collect();
    numbers >= vec![8, 0, 26]
}

/// Appends the statement that fixes a connection error, if one is known.
fn with_remedy(text: &str, user: &str) -> String {
    let text = text.replace(" with `kingbus source set`", "");
    let grant = |account: &str| format!("GRANT REPLICATION SLAVE ON *.* TO {account};");
    let remedy = if text.contains("refused the registration as a replica") {
        grant(account(&text).unwrap_or(&format!("'{user}'@'%'")))
    } else if text.contains("gtid_mode=") {
        GTIDS_ON.to_owned()
    } else if text.contains("Binary log is not open") {
        "remove skip-log-bin from its my.cnf, or add log_bin, and restart it".to_owned()
    } else if text.contains("refused the login") || text.contains("sha256_password") {
        let new = format!("'{user}'@'%'");
        format!(
            "if the account is missing: CREATE USER {new} IDENTIFIED BY '...'; {}",
            grant(&new)
        )
    } else {
        return text;
    };
    format!("{text}\n  On the source: {remedy}")
}

/// Extracts the account from a MySQL error such as `Access denied for user 'kb'@'%' (using
/// password: YES)`.
fn account(text: &str) -> Option<&str> {
    let (_, rest) = text.split_once("denied for user ")?;
    let (account, _) = rest.split_once(" (")?;
    Some(account)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_semi_sync_changed_with_8_0_26() {
        for (version, new) in [
            ("5.7.44-log", false),
            ("8.0.25", false),
            ("8.0.26-commercial", true),
            ("8.4.0", true),
            ("9.7.1", true),
        ] {
            assert_eq!(has_new_names(version), new, "{version}");
        }
    }

    #[test]
    fn account_is_the_one_that_the_source_found() {
        let text =
            "error 1045 (28000): Access denied for user 'kb'@'10.%' (using password: YES); GRANT";
        assert_eq!(account(text), Some("'kb'@'10.%'"));
    }
}
