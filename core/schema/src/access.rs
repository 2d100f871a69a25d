//! Determines which table definitions the account on the source may read.

use kingbus_api::schema::SYSTEM_DATABASES;
use kingbus_base::sql;
use kingbus_binlog::Flavor;
use kingbus_binlog::gtid::Uuid;

use super::snapshot::{Reply, SnapshotError};

/// Any of these privileges allows `SHOW CREATE TABLE`.
const TABLE_PRIVILEGES: [&str; 11] = [
    "ALL PRIVILEGES",
    "ALTER",
    "CREATE",
    "DELETE",
    "DROP",
    "INDEX",
    "INSERT",
    "REFERENCES",
    "SELECT",
    "TRIGGER",
    "UPDATE",
];

/// Whether a database belongs to MySQL itself.
pub fn is_system_database(name: &str) -> bool {
    SYSTEM_DATABASES.contains(&name)
}

/// A server, and the privileges of the account that is logged in to it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Access {
    pub server_uuid: Uuid,
    pub(crate) folds_case: bool,
    is_kingbus: bool,
    /// `user@host`, as the server matched it.
    account: String,
    /// `None` if the server does not show them, as with `--skip-grant-tables`.
    grants: Option<Vec<String>>,
}

impl Access {
    /// Returns the statements whose replies [`parse`](Self::parse) takes.
    pub fn statements(flavor: Flavor) -> [String; 2] {
        let identity = flavor.identity_variable();
        [
            format!(
                "SELECT {identity}, @@lower_case_table_names, @@version_comment, CURRENT_USER()"
            ),
            "SHOW GRANTS".to_owned(),
        ]
    }

    pub fn parse([server, grants]: [Reply; 2]) -> Result<Access, SnapshotError> {
        let [server_uuid, case, comment, account] =
            <[String; 4]>::try_from(server?.concat()).map_err(|_| SnapshotError::Malformed)?;
        Ok(Access {
            server_uuid: Uuid::of_identity(&server_uuid).unwrap_or_default(),
            folds_case: case != "0",
            is_kingbus: comment.starts_with("kingbus"),
            account,
            grants: grants.ok().map(|rows| rows.concat()),
        })
    }

    /// Fails if no definition outside the system databases can be read.
    pub fn check(&self) -> Result<(), SnapshotError> {
        if self.is_kingbus {
            Err(SnapshotError::Relay)
        } else if self.grants.is_some() && self.databases().all(is_system_database) {
            Err(SnapshotError::Denied)
        } else {
            Ok(())
        }
    }

    /// Returns the statement that lets the account see all tables, if it needs one.
    pub fn missing_grant(&self) -> Option<String> {
        let (user, host) = self.account.rsplit_once('@')?;
        (!self.is_kingbus && !self.sees_all())
            .then(|| format!("GRANT REFERENCES ON *.* TO {}", sql::account(user, host)))
    }

    pub(crate) fn flavor(&self) -> Flavor {
        match self.server_uuid.as_mariadb() {
            Some(_) => Flavor::MariaDb,
            None => Flavor::MySql,
        }
    }

    pub(crate) fn sees_all(&self) -> bool {
        self.grants.as_ref().is_none_or(|lines| {
            self.databases().any(|name| name == "*")
                && !lines.iter().any(|line| line.starts_with("REVOKE "))
        })
    }

    /// Whether the account sees all tables, or has a table privilege on this whole database by its name.
    pub(crate) fn sees_all_of(&self, database: &str) -> bool {
        let is_granted =
            |(name, is_whole): (&str, bool)| is_whole && name.replace("\\_", "_") == database;
        self.sees_all() || self.objects().any(is_granted)
    }

    /// Returns the databases in which the account has a table privilege; `*` stands for all.
    fn databases(&self) -> impl Iterator<Item = &str> {
        self.objects().map(|(database, _)| database)
    }

    /// Returns the database of each such privilege, and whether it covers all tables there.
    fn objects(&self) -> impl Iterator<Item = (&str, bool)> {
        self.grants.iter().flatten().filter_map(|line| {
            let (privileges, object) = line.strip_prefix("GRANT ")?.split_once(" ON ")?;
            let (database, table) = object.split_once('.')?;
            let shows = privileges
                .split(", ")
                .any(|one| TABLE_PRIVILEGES.contains(&one));
            shows.then(|| {
                (
                    database.trim_matches(['`', '"']),
                    table.starts_with("* TO "),
                )
            })
        })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn access(grants: &[&str]) -> Access {
        let rows = |texts: &[&str]| Ok(vec![texts.iter().map(|&text| text.to_owned()).collect()]);
        Access::parse([rows(&["uuid", "0", "MySQL", "o'k@b@10.%"]), rows(grants)]).expect("valid")
    }

    #[test]
    fn only_table_privileges_give_access() {
        let all = "GRANT RELOAD, REFERENCES ON *.* TO a";
        for (grants, some, every) in [
            (
                &["GRANT REPLICATION SLAVE, CREATE USER, EVENT ON *.* TO a"][..],
                false,
                false,
            ),
            (
                &[
                    "GRANT SELECT ON `mysql`.`user` TO a",
                    "GRANT `role`@`%` TO a",
                ],
                false,
                false,
            ),
            (&["GRANT REFERENCES ON `shop`.* TO a"], true, false),
            (&[all, "REVOKE REFERENCES ON `hr`.* FROM a"], true, false),
            (&[all], true, true),
        ] {
            let access = access(grants);
            assert_eq!(
                (access.check().is_ok(), access.sees_all()),
                (some, every),
                "{grants:?}"
            );
            let grant = (!every).then_some("GRANT REFERENCES ON *.* TO 'o''k@b'@'10.%'");
            assert_eq!(access.missing_grant().as_deref(), grant);
        }
    }
}
