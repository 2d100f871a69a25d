//! Plans pointing a server's replication channel at the nodes or at the source.

use kingbus_api::input::bare_host;
use kingbus_base::sql::string_without_escapes as quoted;
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::{Action, Channel, Observation, StoreAccount, Threads, on};

use crate::error::{Error, Problem};
use crate::plan::{Plan, Statement, statements_of};
use crate::settings;
use crate::world::{Login, World};

/// With these, a replica leaves a dead or hung node within seconds.
const QUICK_FAILOVER: [&str; 3] = [
    "RETRY_COUNT = 1",
    "HEARTBEAT_PERIOD = 0.5",
    "CONNECTION_AUTO_FAILOVER = 1",
];
const NET_TIMEOUT_S: &str = "2";

/// How a server logs in to its new source.
#[derive(Clone)]
pub struct ChannelSettings {
    pub login: Login,
    pub ca: Ca,
    /// The compression algorithms that the nodes accept, if they require one.
    pub compression: Option<String>,
}

/// What a server verifies its new source's certificate with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ca {
    /// The channel's CA, if that is right for the new source.
    Unchanged,
    None,
    /// A file on the server's own host.
    Path(String),
}

/// The new state of one channel.
pub(crate) struct Redirect<'a> {
    pub(crate) server: &'a Server,
    pub(crate) seen: &'a Observation,
    pub(crate) name: &'a str,
    /// The channel of that name, if it exists.
    pub(crate) current: Option<&'a Channel>,
    pub(crate) settings: &'a ChannelSettings,
    /// At least one.
    pub(crate) upstreams: &'a [Server],
    /// Whether the channel's CA is right for them.
    pub(crate) keeps_ca: bool,
    /// Whether the server must not ask for the transactions that it wrote itself.
    pub(crate) was_source: bool,
}

impl Redirect<'_> {
    pub(crate) fn stop(&self, plan: &mut Plan) {
        let stop = self
            .current
            .map(|_| Action::Stop(self.name.to_owned(), Threads::Both));
        let statements = statements_of(stop.as_slice(), self.seen.dialect());
        plan.sql(self.server, "Stop replication", statements);
    }

    /// Configures the stopped channel, and starts it.
    pub(crate) fn connect(&self, world: &mut dyn World, plan: &mut Plan) -> Result<(), Error> {
        let mut statements: Vec<Statement> =
            self.net_timeout().into_iter().map(Into::into).collect();
        statements.push(self.login());
        let rest = [self.tls(plan)?, self.failover(world, plan)?].concat();
        statements.extend(rest.into_iter().map(Statement::from));
        self.start(plan, "Point it at", statements);
        Ok(())
    }

    /// Like [`connect`](Self::connect), without failover between upstreams and without global variables.
    pub(crate) fn connect_briefly(&self, plan: &mut Plan) -> Result<(), Error> {
        let mut statements = vec![self.login()];
        statements.extend(self.tls(plan)?.into_iter().map(Statement::from));
        self.start(plan, "Add a temporary channel from", statements);
        Ok(())
    }

    fn start(&self, plan: &mut Plan, title: &str, statements: Vec<Statement>) {
        let upstreams: Vec<String> = self.upstreams.iter().map(Server::to_string).collect();
        plan.sql(
            self.server,
            format!("{title} {}", upstreams.join(", ")),
            statements,
        );
        let start = [Action::Start(self.name.to_owned(), Threads::Both)];
        plan.sql(
            self.server,
            "Start replication",
            statements_of(&start, self.seen.dialect()),
        );
    }

    fn login(&self) -> Statement {
        let name = self.name.to_owned();
        let action = if self.was_source {
            Action::Attach(name)
        } else {
            Action::Connect(name)
        };
        Statement::with_password(&self.settings.login.password, |password| {
            let account = StoreAccount {
                host: bare_host(&self.upstreams[0].host).to_owned(),
                port: self.upstreams[0].port,
                user: self.settings.login.user.clone(),
                password: password.to_owned(),
                compression: self.settings.compression.clone(),
            };
            action.statements(self.seen.dialect(), &account).concat()
        })
    }

    fn tls(&self, plan: &mut Plan) -> Result<Vec<String>, Error> {
        let server = self.server;
        let verifies = self.current.is_some_and(|channel| channel.verifies_source);
        let verify = "SSL_VERIFY_SERVER_CERT = 1";
        if let Ca::Path(ca) = &self.settings.ca {
            return Ok(vec![self.change(&[
                "SSL = 1",
                &format!("SSL_CA = {}", quoted(ca)),
                verify,
            ])]);
        }
        if verifies && self.keeps_ca && self.settings.ca == Ca::Unchanged {
            // On MariaDB, the login's options turn it off.
            return Ok(Vec::from_iter(
                self.seen.is_mariadb().then(|| self.change(&[verify])),
            ));
        }
        // MariaDB's default verification needs no CA, and works only between MariaDB servers.
        let is_default = self.seen.is_mariadb() && !self.current.is_some_and(|one| one.has_ca);
        if verifies && !is_default && self.settings.ca == Ca::Unchanged {
            return Err(Problem::OtherCaNeeded.of(server));
        }
        plan.notes.push(if self.seen.dialect().has_modern_tls {
            format!(
                "{server} will encrypt its connection, but not verify the certificate. For that, give \
                 --replication-ca the path of the CA on that host."
            )
        } else {
            format!("{server} has no TLS 1.2, so its connection will not be encrypted.")
        });
        // MariaDB keeps the CA of a channel that has been removed.
        let clear = (verifies || self.settings.ca == Ca::None).then(|| Action::ClearTls {
            channel: self.name.to_owned(),
            keeps_certificate: true,
        });
        Ok(statements_of(clear.as_slice(), self.seen.dialect()))
    }

    fn fails_over(&self) -> bool {
        self.upstreams.len() > 1 && self.seen.release().has_replica_keywords()
    }

    /// The timeout is global, and another channel's heartbeats may be too rare for a short one.
    fn net_timeout(&self) -> Vec<String> {
        let seen = self.seen;
        let name = if seen.release().has_replica_variables() {
            "replica_net_timeout"
        } else {
            "slave_net_timeout"
        };
        let is_alone = seen
            .channels
            .iter()
            .flatten()
            .all(|channel| channel.name == self.name);
        let is_short = seen.variable("replica_net_timeout") == NET_TIMEOUT_S;
        if self.fails_over() && is_alone {
            vec![settings::set(seen, name, NET_TIMEOUT_S)]
        } else if is_short && seen.dialect().can_persist {
            vec![
                format!("RESET PERSIST IF EXISTS {name}"),
                format!("SET GLOBAL {name} = DEFAULT"),
            ]
        } else {
            Vec::new()
        }
    }

    /// Makes the channel's failover list equal to the upstreams, or empties it if there is only one.
    fn failover(&self, world: &mut dyn World, plan: &mut Plan) -> Result<Vec<String>, Error> {
        if !self.seen.release().has_replica_keywords() {
            if let [first, _, ..] = self.upstreams {
                plan.notes.push(format!(
                    "{} cannot fail over between nodes, so it depends on {first}. To use a proxy in front of \
                     the nodes, name that with --node.",
                    self.server
                ));
            }
            return Ok(Vec::new());
        }
        let channel = quoted(self.name);
        let listed = on(world, self.server).rows(&format!(
            "SELECT Host, Port FROM mysql.replication_asynchronous_connection_failover \
             WHERE Channel_name = {channel}"
        ))?;
        let wanted = self.upstreams.iter().filter(|_| self.fails_over());
        let wanted: Vec<Vec<String>> = wanted
            .map(|node| vec![bare_host(&node.host).to_owned(), node.port.to_string()])
            .collect();
        let call = |verb: &str, entry: &Vec<String>, weight: &str| {
            let [host, port] = entry.as_slice() else {
                return None;
            };
            let (host, port) = (quoted(host), port.parse::<u16>().ok()?);
            Some(format!(
                "SELECT asynchronous_connection_failover_{verb}_source({channel}, {host}, {port}, ''{weight})"
            ))
        };
        let stale = listed.iter().filter(|entry| !wanted.contains(entry));
        let new = wanted.iter().filter(|entry| !listed.contains(entry));
        let mut statements: Vec<String> = stale
            .filter_map(|entry| call("delete", entry, ""))
            .collect();
        statements.extend(new.filter_map(|entry| call("add", entry, ", 50")));
        statements.push(if self.fails_over() {
            self.change(&QUICK_FAILOVER)
        } else {
            self.change(&["CONNECTION_AUTO_FAILOVER = 0"])
        });
        Ok(statements)
    }

    /// Returns the statement that sets options, which are given without their prefix.
    fn change(&self, options: &[&str]) -> String {
        let (verb, prefix) = self.seen.release().change_source();
        let options: Vec<String> = options
            .iter()
            .map(|option| format!("{prefix}_{option}"))
            .collect();
        format!(
            "{verb} {}{}",
            options.join(", "),
            self.seen.dialect().channel(self.name)
        )
    }
}

/// Returns the statements of the same actions for each of a server's channels.
pub(crate) fn on_each_channel(
    seen: &Observation,
    actions: impl Fn(String) -> Vec<Action>,
) -> Vec<String> {
    let channels = seen.channels.iter().flatten();
    let actions: Vec<Action> = channels
        .flat_map(|channel| actions(channel.name.clone()))
        .collect();
    statements_of(&actions, seen.dialect())
}
