//! Tests the connection to a source and reports what the operator should know before starting the
//! node.

use kingbus_api::facts::SourceFacts;
use kingbus_log::state::catalog::SourceDefinition;
use kingbus_platform::config::Config;
use kingbus_platform::secret::Keys;
use kingbus_source::{Failure, Misconfiguration, Release, mariadb};

/// Connects as a node would and describes the source. The error names the problem and the statement
/// that fixes it.
pub async fn check(
    source: &SourceDefinition,
    keys: &Keys,
) -> Result<(String, SourceFacts), Failure> {
    let identity = crate::Identity::anonymous(keys);
    match crate::test_connection(&identity, source).await {
        Ok(facts) => Ok((found(source, &facts), facts)),
        Err(failure) => Err(with_remedy(failure, source).into()),
    }
}

/// Whether other semi-sync replicas acknowledge the commits of a source that has no node yet.
pub async fn has_standby(
    source: &SourceDefinition,
    keys: &Keys,
    config: &Config,
) -> Result<bool, Failure> {
    let seen = crate::inspect(&crate::Identity::anonymous(keys), config, source).await?;
    Ok(seen.has_standby(false))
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
            _ => {
                Some("Its commits do not wait for kingbus until `kingbus source enable-semi-sync`")
            }
        };
        let warnings = warning
            .into_iter()
            .chain(mariadb::sync_warning(&facts.variables));
        out.extend(warnings.map(|text| format!("  {text}.\n")));
    } else if !facts.semi_sync {
        out += "  Its commits do not wait for kingbus. `kingbus source prepare` installs the plugin, and \
                `kingbus source enable-semi-sync` turns it on once a node runs.\n";
    }
    out
}

/// Says how to enable GTIDs on a server of this release. Doing it on the source alone stops its replicas.
fn enable_gtids(release: Release, prepare: &str) -> String {
    if release.has_online_gtid_mode() {
        return format!("run `{prepare}`, which switches it together with its replicas");
    }
    "add log_slave_updates, gtid_mode=ON and enforce_gtid_consistency=ON to its my.cnf and that of each \
     replica, and restart them all together"
        .to_owned()
}

/// Appends the statement that fixes a connection error, if one is known.
fn with_remedy(failure: Failure, source: &SourceDefinition) -> String {
    let user = &source.user;
    let prepare = format!(
        "kingbus source prepare --host {} --account {user}",
        source.server()
    );
    let text = failure.text.replace(" with `kingbus source set`", "");
    let grant = |account: &str| format!("GRANT REPLICATION SLAVE, REFERENCES ON *.* TO {account};");
    let any_host = format!("'{user}'@'%'");
    let remedy = match failure.cause {
        Some(Misconfiguration::RegistrationRefused { account }) => {
            grant(&account.unwrap_or(any_host))
        }
        Some(Misconfiguration::GtidsOff { release }) => enable_gtids(release, &prepare),
        Some(Misconfiguration::BinlogOff) => {
            "remove skip-log-bin from its my.cnf, or add log_bin and server_id, and restart it"
                .to_owned()
        }
        Some(
            Misconfiguration::AccessDenied
            | Misconfiguration::LoginPaused
            | Misconfiguration::LoginRefused,
        ) => format!(
            "if the account is missing, run `{prepare}`, or: CREATE USER {any_host} IDENTIFIED BY '...'; {}",
            grant(&any_host)
        ),
        Some(Misconfiguration::NoCa | Misconfiguration::OtherCa) | None => return text,
    };
    format!("{text}\n  On the source: {remedy}")
}
