//! Plans kingbus's account. It is created on the source, and reaches the replicas by replication.

use kingbus_base::sql;
use kingbus_mysql::{Observation, Privilege, Question, SessionError, on, printable};
use kingbus_protocol::auth::{Password, Verifier};

use super::topology::{Member, Topology};
use crate::error::{Error, Problem};
use crate::plan::{Plan, Statement};
use crate::world::World;

/// A replica reads the logged password hash in the SQL mode of this session, and the source has written it
/// with backslash escapes.
const DEFAULT_MODE: &str = "SET SESSION sql_mode = ''";
const USUAL_MODE: &str = "SET SESSION sql_mode = 'NO_BACKSLASH_ESCAPES'";

/// The account with which kingbus logs in to the source and the candidates.
pub struct Account {
    pub user: String,
    /// By default, the existing accounts of that name, or else any host.
    pub host: Option<String>,
    /// It is used only for a new account.
    pub password: Option<String>,
}

impl Account {
    pub(super) fn plan(
        &self,
        world: &mut dyn World,
        topology: &Topology,
        plan: &mut Plan,
    ) -> Result<(), Error> {
        let Member { server, seen } = &topology.members[0];
        let user = sql::string_without_escapes(&self.user);
        let query = format!("SELECT Host FROM mysql.user WHERE User = {user} ORDER BY Host");
        let mut hosts = on(world, server).rows(&query)?.concat();
        hosts.retain(|host| self.host.as_ref().is_none_or(|wanted| wanted == host));
        let mut statements = Vec::new();
        let mut accounts = Vec::new();
        for host in &hosts {
            let query = format!("SHOW GRANTS FOR {}", sql::account(&self.user, host));
            let grants = on(world, server).execute(&query)?;
            let mut account = self.without_privileges(seen, host);
            Question::Grants
                .record(&mut account, grants)
                .map_err(|error| SessionError::unreadable(server, error))?;
            accounts.push(account);
        }
        if hosts.is_empty() {
            let host = self.host.as_deref().unwrap_or("%");
            statements.push(self.create(seen, host)?);
            accounts.push(self.without_privileges(seen, host));
        }
        let (grantable, others): (Vec<Privilege>, Vec<Privilege>) = Privilege::USUAL
            .into_iter()
            .partition(|privilege| seen.has(*privilege));
        for account in &accounts {
            statements.extend(account.missing_grant(&grantable).map(Statement::from));
            if let Some(grant) = account.missing_grant(&others) {
                plan.notes.push(format!(
                    "Failover needs privileges that this account cannot grant: {grant}"
                ));
            }
        }
        if statements.is_empty() {
            return Ok(());
        }
        if let Some(channel) = seen.channels.iter().flatten().next() {
            let upstream = printable(&format!("{}:{}", channel.host, channel.port));
            if !seen.is_writable() {
                return Err(Problem::IsReplica(upstream).of(server));
            }
            plan.notes.push(format!(
                "{server} has a channel from {upstream}. If that is its source, prepare that one instead, or \
                 the account becomes an errant transaction."
            ));
        }
        let verb = if hosts.is_empty() {
            "Create"
        } else {
            "Grant privileges to"
        };
        statements.insert(0, DEFAULT_MODE.to_owned().into());
        statements.push(USUAL_MODE.to_owned().into());
        plan.sql(
            server,
            format!("{verb} the account '{}'", self.user),
            statements,
        );
        Ok(())
    }

    fn without_privileges(&self, source: &Observation, host: &str) -> Observation {
        Observation {
            version: source.version.clone(),
            account: format!("{}@{host}", self.user),
            ..Observation::default()
        }
    }

    fn create(&self, source: &Observation, host: &str) -> Result<Statement, Error> {
        let password = self
            .password
            .as_deref()
            .filter(|password| !password.is_empty());
        let password = password.ok_or_else(|| Error::PasswordNeeded(self.user.clone()))?;
        let account = sql::account(&self.user, host);
        // MariaDB writes the statement to the binlog as it is.
        let (keyword, secret) = if source.is_mariadb() {
            (
                " PASSWORD",
                Verifier::new(&Password::new(password)).native_text(),
            )
        } else {
            ("", password.to_owned())
        };
        Ok(Statement::with_password(&secret, |secret| {
            format!(
                "CREATE USER {account} IDENTIFIED BY{keyword} {}",
                sql::string(secret)
            )
        }))
    }
}
