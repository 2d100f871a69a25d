//! Checks the privileges of kingbus's account, and writes the GRANT for those that are missing.

use kingbus_base::sql;
use kingbus_source::Release;

use crate::observation::Observation;

/// A global privilege that failover uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Privilege {
    /// To read the binlog.
    ReplicationSlave,
    /// To see replication channels and binlog filters.
    ReplicationClient,
    /// To remove a channel.
    Reload,
    /// To start, stop and change a channel.
    ReplicationSlaveAdmin,
    /// To change `read_only` and semi-sync.
    SystemVariablesAdmin,
    /// To log in to a full server, and to disconnect the clients of a former source.
    ConnectionAdmin,
    /// To see the clients' sessions.
    Process,
    /// To see scheduled events.
    Event,
    /// To see which tables exist.
    References,
    /// To elect the primary of a group.
    GroupReplicationAdmin,
}

impl Privilege {
    /// What replication, the schema history and failover use outside of a replication group.
    pub const USUAL: [Privilege; 9] = [
        Privilege::ReplicationSlave,
        Privilege::ReplicationClient,
        Privilege::Reload,
        Privilege::Process,
        Privilege::Event,
        Privilege::References,
        Privilege::ReplicationSlaveAdmin,
        Privilege::SystemVariablesAdmin,
        Privilege::ConnectionAdmin,
    ];

    /// Returns the name in MySQL 8, and whether `SUPER` includes the privilege.
    fn names(self) -> (&'static str, bool) {
        match self {
            Privilege::ReplicationSlave => ("REPLICATION SLAVE", false),
            Privilege::ReplicationClient => ("REPLICATION CLIENT", true),
            Privilege::Reload => ("RELOAD", false),
            Privilege::ReplicationSlaveAdmin => ("REPLICATION_SLAVE_ADMIN", true),
            Privilege::SystemVariablesAdmin => ("SYSTEM_VARIABLES_ADMIN", true),
            Privilege::ConnectionAdmin => ("CONNECTION_ADMIN", true),
            Privilege::Process => ("PROCESS", false),
            Privilege::Event => ("EVENT", false),
            Privilege::References => ("REFERENCES", false),
            Privilege::GroupReplicationAdmin => ("GROUP_REPLICATION_ADMIN", true),
        }
    }

    fn names_in_mariadb(self) -> &'static str {
        match self {
            Privilege::ReplicationClient => "BINLOG MONITOR, SLAVE MONITOR",
            Privilege::ReplicationSlaveAdmin => "REPLICATION SLAVE ADMIN",
            Privilege::SystemVariablesAdmin => "READ_ONLY ADMIN, REPLICATION MASTER ADMIN",
            Privilege::ConnectionAdmin => "CONNECTION ADMIN",
            _ => self.names().0,
        }
    }

    fn name_in(self, release: Release) -> &'static str {
        match self.names() {
            _ if release.flavor().is_mariadb() => self.names_in_mariadb(),
            (_, true)
                if !release.has_dynamic_privileges() && self != Privilege::ReplicationClient =>
            {
                "SUPER"
            }
            (name, _) => name,
        }
    }
}

impl Observation {
    pub fn has(&self, privilege: Privilege) -> bool {
        let (name, is_in_super) = privilege.names();
        let has = |name| self.privileges.contains(name);
        has("ALL PRIVILEGES")
            || privilege == Privilege::References && has("SELECT")
            || match self.is_mariadb() {
                true => privilege.names_in_mariadb().split(", ").all(has),
                false => has(name) || is_in_super && has("SUPER"),
            }
    }

    /// Whether kingbus can keep clients out. Without the privilege, `offline_mode` is denied or locks kingbus
    /// out too. MariaDB has no such mode.
    pub fn can_go_offline(&self) -> bool {
        self.has(Privilege::ConnectionAdmin) && !self.is_mariadb()
    }

    /// Returns the statement that grants those of `needed` that the account is missing.
    pub fn missing_grant(&self, needed: &[Privilege]) -> Option<String> {
        self.missing_grant_via(self.release(), needed)
    }

    /// Returns the names of the missing privileges, as a source of this release knows them.
    pub fn missing_privileges(&self, source: Release, needed: &[Privilege]) -> Vec<&'static str> {
        let mut names = Vec::new();
        for privilege in needed.iter().filter(|one| !self.has(**one)) {
            let name = privilege.name_in(self.release().min(source));
            if !names.contains(&name) {
                names.push(name);
            }
        }
        names
    }

    /// Like [`missing_grant`](Self::missing_grant), for a statement that is run on a source of this
    /// release, and then replicated.
    pub fn missing_grant_via(&self, source: Release, needed: &[Privilege]) -> Option<String> {
        let names = self.missing_privileges(source, needed);
        let (user, host) = self
            .account
            .rsplit_once('@')
            .unwrap_or((&self.account, "%"));
        let account = sql::account(user, host);
        (!names.is_empty()).then(|| format!("GRANT {} ON *.* TO {account}", names.join(", ")))
    }
}

/// Returns the global privileges in a row of `SHOW GRANTS`.
pub(crate) fn parse_grant(row: &str) -> impl Iterator<Item = &str> {
    let granted = row
        .strip_prefix("GRANT ")
        .and_then(|rest| rest.split_once(" ON "));
    let global = granted.filter(|(_, target)| target.starts_with("*.* "));
    global
        .into_iter()
        .flat_map(|(names, _)| names.split(','))
        .map(str::trim)
}

#[cfg(test)]
mod tests {
    use super::Privilege::*;
    use super::*;

    fn server(version: &str, grants: &[&str]) -> Observation {
        Observation {
            version: version.to_owned(),
            account: "o'brien@10.%".to_owned(),
            privileges: grants
                .iter()
                .flat_map(|row| parse_grant(row))
                .map(str::to_owned)
                .collect(),
            ..Observation::default()
        }
    }

    #[test]
    fn grant_names_only_what_is_missing_in_the_terms_of_the_release() {
        let needed = [
            Reload,
            ReplicationClient,
            ReplicationSlaveAdmin,
            SystemVariablesAdmin,
        ];
        let grants = [
            "GRANT RELOAD, REPLICATION SLAVE ON *.* TO `a`@`%`",
            "GRANT SUPER ON `d`.* TO `a`@`%`",
        ];
        let grant = |version| server(version, &grants).missing_grant(&needed).unwrap();
        assert_eq!(
            grant("5.7.44-log"),
            "GRANT REPLICATION CLIENT, SUPER ON *.* TO 'o''brien'@'10.%'"
        );
        assert_eq!(
            grant("8.4.2"),
            "GRANT REPLICATION CLIENT, REPLICATION_SLAVE_ADMIN, SYSTEM_VARIABLES_ADMIN ON *.* TO \
             'o''brien'@'10.%'"
        );
        for all in [
            "GRANT ALL PRIVILEGES ON *.* TO 'a'@'%'",
            "GRANT RELOAD, SUPER ON *.* TO 'a'@'%'",
        ] {
            assert_eq!(server("8.0.33", &[all]).missing_grant(&needed), None);
        }
    }
}
