//! Writes replication statements in the syntax of a MySQL version.

use anyhow::{Result, anyhow, ensure};
use clap::Args;
use kingbus_platform::secret::Secret;
use kingbus_source::Release;

/// The longest password that `CHANGE REPLICATION SOURCE TO` accepts.
const PASSWORD_BYTES_MAX: usize = 32;

pub(crate) fn check_replication_password(password: &Secret) -> Result<()> {
    ensure!(
        password.reveal().len() <= PASSWORD_BYTES_MAX,
        "MySQL cannot replicate with a password of over {PASSWORD_BYTES_MAX} bytes. Pass another account \
         with --replication-user. `kingbus users add` creates one on the nodes."
    );
    ensure!(
        password.reveal().chars().all(|c| c.len_utf8() <= 3),
        "MySQL cannot store an emoji, or any other character of four bytes, in a replication password. Pass \
         another account with --replication-user."
    );
    Ok(())
}

/// Selects the version for which statements are printed.
#[derive(Debug, Default, Args)]
pub(crate) struct DialectArgs {
    /// Print the statements for a replica of this version, such as 5.7, 8.4 or 11.8 [default: the source's]
    #[arg(long, value_name = "VERSION", value_parser = release)]
    replica_version: Option<Release>,
}

impl DialectArgs {
    /// Returns the requested dialect, or else that of the source's `VERSION()`, or else the newest.
    pub(crate) fn or_source(&self, version: Option<&str>) -> Dialect {
        let release = self.replica_version.or(version.map(Release::of));
        Dialect(release.unwrap_or(Release([u32::MAX; 3])))
    }
}

/// Parses a version. A series such as `8.0` stands for its last release.
fn release(text: &str) -> Result<Release> {
    match Release::of(&format!("{}.99", text.trim())) {
        release if release >= Release([5, 6, 0]) && text.contains('.') => Ok(release),
        _ => Err(anyhow!("not a MySQL version, such as 5.7, 8.0.21 or 8.4")),
    }
}

/// The replication syntax of a MySQL release.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Dialect(Release);

impl Dialect {
    pub(crate) fn release(self) -> Release {
        self.0
    }

    /// Whether the release has `CHANGE REPLICATION SOURCE TO` and asynchronous connection failover.
    pub(crate) fn is_current(self) -> bool {
        self.0.has_replica_keywords()
    }

    /// Returns `REPLICA` or `SLAVE`.
    pub(crate) fn replica(self) -> &'static str {
        self.0.replica_keyword()
    }

    /// Returns the name of the variable `replica_net_timeout`.
    pub(crate) fn net_timeout(self) -> &'static str {
        match self.0.has_replica_variables() {
            true => "replica_net_timeout",
            false => "slave_net_timeout",
        }
    }

    /// Returns the statement that points a replica at a node, after any comments on it. `host`, `user` and
    /// `password` are SQL literals. `more` holds further lines of options, without their prefix.
    pub(crate) fn change_source(
        self,
        (host, port): (&str, u16),
        user: &str,
        password: &str,
        more: &[&[&str]],
    ) -> String {
        if self.0.flavor().is_mariadb() {
            return format!(
                "CHANGE MASTER TO MASTER_HOST={host}, MASTER_PORT={port}, MASTER_USER={user},\n  \
                 MASTER_PASSWORD={password}, MASTER_USE_GTID=slave_pos,\n  \
                 MASTER_SSL=1, MASTER_CONNECT_RETRY=1;\n"
            );
        }
        let (has_tls, (verb, prefix)) = (self.0.has_modern_tls(), self.0.change_source());
        let mut text = String::new();
        if !self.is_current() {
            text += "-- For MySQL before 8.0.23. For a newer replica, use --replica-version.\n";
        }
        if !has_tls {
            text += "-- Not encrypted: most builds before 5.7.28 have no TLS 1.2. If yours has, \
                     use MASTER_SSL=1.\n";
        }
        text += &format!(
            "{verb} {prefix}_HOST={host}, {prefix}_PORT={port}, {prefix}_USER={user},\n  \
             {prefix}_PASSWORD={password}, {prefix}_AUTO_POSITION=1, {prefix}_SSL={}",
            u8::from(has_tls)
        );
        for line in more {
            let options: Vec<String> = line
                .iter()
                .map(|option| format!("{prefix}_{option}"))
                .collect();
            text += &format!(",\n  {}", options.join(", "));
        }
        text + ";\n"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flag_overrides_the_version_of_the_source() {
        let is_current = |flag: Option<&str>, source| {
            let replica_version = flag.map(|text| release(text).expect("a version"));
            DialectArgs { replica_version }
                .or_source(source)
                .is_current()
        };
        assert!(is_current(None, None) && !is_current(None, Some("5.7.44-log")));
        assert!(is_current(Some("8.0"), Some("5.7.44-log")) && !is_current(Some("8.0.22"), None));
        assert!(release("latest").is_err() && release("57").is_err());
    }
}
