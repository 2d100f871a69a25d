//! Tests the connection to a source and reports what the operator should know before starting the
//! node.

use kingbus_core::api::facts::SourceFacts;
use kingbus_core::log::state::catalog::SourceDefinition;
use kingbus_core::source::{Failure, Misconfiguration, Release, mariadb};

use crate::secret::Keys;
use crate::source;

/// Connects as a node would and describes the source. The error names the problem and the statement
/// that fixes it.
pub async fn check(
    source: &SourceDefinition,
    keys: &Keys,
) -> Result<(String, SourceFacts), String> {
    let identity = source::Identity::anonymous(keys);
    match source::test_connection(&identity, source).await {
        Ok(facts) => Ok((found(source, &facts), facts)),
        Err(failure) => Err(with_remedy(failure, &source.user)),
    }
}

fn found(source: &SourceDefinition, facts: &SourceFacts) -> String {
    let SourceDefinition { host, port, .. } = source;
    let encrypted = match facts.encrypted {
        true => "over TLS",
        false => "without TLS",
    };
    let mut out = format!(
        "Source {host}:{port} is usable: {} {}, {encrypted}\n",
        facts.flavor(),
        facts.version
    );
    if facts.flavor().is_mariadb() {
        let warning = match facts.semi_sync_enabled {
            Some(true) => mariadb::wait_point_warning(&facts.variables),
            _ => Some("Its commits do not wait for kingbus. See docs/guides/mariadb.md"),
        };
        out.extend(warning.map(|text| format!("  {text}.\n")));
    } else if !facts.semi_sync {
        let word = match has_new_names(&facts.version) {
            true => "source",
            false => "master",
        };
        out += &format!(
            "  Its commits do not wait for kingbus. To change that, run INSTALL PLUGIN \
             rpl_semi_sync_{word} SONAME 'semisync_{word}.so'; and then enable semi-sync as in \
             docs/guides/sources.md.\n"
        );
    }
    if !facts.purged.is_empty() {
        out += "  It no longer has its first transactions: a new replica needs a copy of the data, see \
                docs/guides/replicas.md\n";
    }
    out
}

/// Whether the semi-sync plugin uses "source" rather than "master" in its names, as it does since
/// 8.0.26.
fn has_new_names(version: &str) -> bool {
    Release::of(version) >= Release([8, 0, 26])
}

/// Says how to enable GTIDs on a server of this release.
fn enable_gtids(release: Release) -> String {
    let statements = |scope: &str| {
        format!(
            "SET {scope} enforce_gtid_consistency = ON; SET {scope} gtid_mode = OFF_PERMISSIVE; \
             SET {scope} gtid_mode = ON_PERMISSIVE; SET {scope} gtid_mode = ON;"
        )
    };
    let settings = "gtid_mode=ON and enforce_gtid_consistency=ON";
    match release {
        Release([major, ..]) if major >= 8 => statements("PERSIST"),
        _ if release >= Release([5, 7, 6]) => {
            format!(
                "{}\n  Then add {settings} to its my.cnf, or a restart turns them off",
                statements("GLOBAL")
            )
        }
        _ => format!("add log_slave_updates, {settings} to its my.cnf, and restart it"),
    }
}

/// Appends the statement that fixes a connection error, if one is known.
fn with_remedy(failure: Failure, user: &str) -> String {
    let text = failure.text.replace(" with `kingbus source set`", "");
    let grant = |account: &str| format!("GRANT REPLICATION SLAVE, REFERENCES ON *.* TO {account};");
    let any_host = format!("'{user}'@'%'");
    let remedy = match failure.cause {
        Some(Misconfiguration::RegistrationRefused { account }) => {
            grant(&account.unwrap_or(any_host))
        }
        Some(Misconfiguration::GtidsOff { release }) => enable_gtids(release),
        Some(Misconfiguration::BinlogOff) => {
            "remove skip-log-bin from its my.cnf, or add log_bin and server_id, and restart it"
                .to_owned()
        }
        Some(Misconfiguration::LoginRefused) => format!(
            "if the account is missing: CREATE USER {any_host} IDENTIFIED BY '...'; {}",
            grant(&any_host)
        ),
        None => return text,
    };
    format!("{text}\n  On the source: {remedy}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gtids_are_enabled_in_the_syntax_of_the_source() {
        let remedy = |version| enable_gtids(Release::of(version));
        assert!(remedy("8.0.11").starts_with("SET PERSIST"));
        let old = remedy("5.7.20-log");
        assert!(
            old.starts_with("SET GLOBAL") && old.contains("my.cnf") && !old.contains("PERSIST")
        );
        assert!(!remedy("5.6.51").contains("SET "));
    }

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
}
