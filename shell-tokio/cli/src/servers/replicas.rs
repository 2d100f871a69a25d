//! Implements `kingbus replicas attach`, `detach` and `rebuild`.

use std::path::PathBuf;

use anyhow::{Context as _, Result, bail, ensure};
use clap::{Args, ValueEnum};
use kingbus_admin_api::endpoints;
use kingbus_log::state::failover_state::Server;
use kingbus_platform::config::new_source::NewSource;
use kingbus_platform::config::user_input;
use kingbus_platform::secret::Secret;
use kingbus_provision::{
    Attach, Ca, ChannelSettings, Detach, Login, Method, Procedure, Rebuild, World as _,
    candidate_address,
};
use serde_json::json;

use super::compare::{self, LimitArgs};
use super::login_args::{LoginArgs, backup_donor, node_login, source_login};
use super::provision_world::ProvisionWorld;
use super::{run, server};
use crate::client::Client;
use crate::client::node_args::NodeArgs;
use crate::client::operation::run_operation;
use crate::servers::replica_sql::check_replication_password;
use crate::terminal::confirm::ConfirmArgs;
use crate::terminal::output::{detail, done, message};
use crate::terminal::warning::{Warning, warn};

const NODE_PORT: u16 = 3307;

/// The options of every command that changes a replica.
#[derive(Debug, Args)]
pub(crate) struct ReplicaArgs {
    /// The MySQL server
    #[arg(value_name = "HOST[:PORT]", value_parser = server)]
    server: Server,
    #[command(flatten)]
    replication: ReplicationArgs,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    login: LoginArgs,
    #[command(flatten)]
    node: NodeArgs,
}

/// How a server logs in to its new source.
#[derive(Debug, Args)]
pub(super) struct ReplicationArgs {
    /// The account with which it replicates [default: replicas.user; for `detach`, kingbus's on the source]
    #[arg(long, value_name = "NAME")]
    replication_user: Option<String>,
    /// File with that account's password [default: KINGBUS_REPLICAS_PASSWORD, or for `detach`
    /// KINGBUS_SOURCE_PASSWORD; else the local configuration's, or a prompt]
    #[arg(long, value_name = "FILE")]
    replication_password_file: Option<PathBuf>,
    /// Path of a CA certificate on the server's own host, with which it verifies its new source, or
    /// `none` [default: the one that it uses for the nodes]
    #[arg(long, value_name = "PATH")]
    replication_ca: Option<String>,
}

#[derive(Debug, Args)]
struct PlacementArgs {
    /// Also make it a failover candidate. kingbus logs in to it as it does to the source, with the password
    /// in KINGBUS_SOURCE_PASSWORD or the local configuration
    #[arg(long)]
    candidate: bool,
    /// A node's MySQL port or a proxy, as the server reaches it. Can be repeated [default: all nodes]
    #[arg(long = "node", value_name = "HOST[:PORT]", value_parser = node_address)]
    nodes: Vec<Server>,
}

#[derive(Debug, Args)]
pub(crate) struct AttachArgs {
    #[command(flatten)]
    placement: PlacementArgs,
    /// Attach it although it has errant GTIDs, or is a MariaDB replica of an unknown address
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    replica: ReplicaArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RebuildArgs {
    #[command(flatten)]
    placement: PlacementArgs,
    /// The server to copy [default: a healthy candidate, or else the source]
    #[arg(long, value_name = "HOST[:PORT]", value_parser = server)]
    donor: Option<Server>,
    /// Clone the newest good backup from a node, instead of a server. The rows are then not compared
    #[arg(long, conflicts_with_all = ["donor", "method", "accept_inexact"])]
    from_backup: bool,
    /// How to copy it [default: clone, where that is possible and copies every table]
    #[arg(long)]
    method: Option<MethodArg>,
    /// A database that may be erased although the source does not have it. Can be repeated
    #[arg(long = "erase-database", value_name = "NAME")]
    erased: Vec<String>,
    /// Let a dump change the values of these columns. Any part of a name may be *
    #[arg(long, value_name = "DB.TABLE.COLUMN,...", value_delimiter = ',')]
    accept_inexact: Vec<String>,
    /// Accept a server whose system time zone or lower_case_table_names is not the source's
    #[arg(long)]
    ignore_settings: bool,
    #[command(flatten)]
    limits: LimitArgs,
    #[command(flatten)]
    replica: ReplicaArgs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum MethodArg {
    Clone,
    Dump,
}

pub(super) fn node_address(text: &str) -> Result<Server> {
    let (host, port) = user_input::host(text)?;
    let port = port.unwrap_or(NODE_PORT);
    Ok(Server { host, port })
}

impl AttachArgs {
    pub(crate) fn run(self) -> Result<()> {
        let replica = &self.replica;
        let client = replica.node.client()?;
        let mut world =
            ProvisionWorld::new(replica.login.connections(&client)?, Some(client.clone()));
        let attach = Attach {
            is_forced: self.force,
            ..replica.attachment(&client, &mut world, self.placement)?
        };
        if !run(&Procedure::Attach(attach), &mut world, &replica.confirm)? {
            return Ok(());
        }
        message(&format!(
            "{0} replicates from kingbus. To check its rows, run `kingbus replicas compare {0}`.",
            replica.server
        ))
    }
}

impl RebuildArgs {
    pub(crate) fn run(self) -> Result<()> {
        let replica = &self.replica;
        let comparison = self.limits.comparison(String::new())?;
        let client = replica.node.client()?;
        let mut world =
            ProvisionWorld::new(replica.login.connections(&client)?, Some(client.clone()));
        let attach = replica.attachment(&client, &mut world, self.placement)?;
        let mut backup = None;
        if self.from_backup {
            let node = match attach.nodes.first() {
                Some(named) => named.clone(),
                None => world.reachable_node()?,
            };
            backup = Some(Box::new(backup_donor(&client, "latest", node)?));
        }
        let rebuild = Rebuild {
            attach,
            backup,
            donor: self.donor,
            method: self.method.map(|method| match method {
                MethodArg::Clone => Method::Clone,
                MethodArg::Dump => Method::Dump,
            }),
            erased: self.erased,
            accepted_columns: self.accept_inexact,
            ignores_settings: self.ignore_settings,
            login: world.connections.login(),
        };
        if !run(&Procedure::Rebuild(rebuild), &mut world, &replica.confirm)? {
            return Ok(());
        }
        let server = &replica.server;
        if self.from_backup {
            let text = format!(
                "{server} is rebuilt, and replicates. To check its rows, which reads all of the source's, \
                 run `kingbus replicas compare {server}`."
            );
            return done(&text, json!({ "errant_files": world.saved }));
        }
        detail(&format!(
            "{server} is rebuilt, and replicates. Comparing its rows.\n"
        ))?;
        let fields = json!({ "errant_files": world.saved });
        compare::run(&comparison, server, &mut world, &client, fields)
    }
}

impl ReplicaArgs {
    pub(crate) fn detach(self) -> Result<()> {
        let client = self.node.client()?;
        let mut world = ProvisionWorld::new(self.login.connections(&client)?, Some(client.clone()));
        let user = match &self.replication.replication_user {
            Some(user) => user.clone(),
            None => source_user(&client)?,
        };
        let file = self.replication.replication_password_file.as_ref();
        let login = source_login(&self.node, user, file)?;
        try_on_source(&client, &mut world, &login)?;
        let detach = Detach {
            server: self.server.clone(),
            channel: self.replication.channel(login)?,
        };
        if !run(&Procedure::Detach(detach), &mut world, &self.confirm)? {
            return Ok(());
        }
        message(&format!("{} replicates from the source.", self.server))
    }

    fn attachment(
        &self,
        client: &Client,
        world: &mut ProvisionWorld,
        placement: PlacementArgs,
    ) -> Result<Attach> {
        let channel = self.replication.node_channel(&self.node, client)?;
        let login = &channel.login;
        let cluster = world.cluster()?;
        if let Some(node) = cluster.nodes.first() {
            ensure!(
                !world.connections.as_user(login.clone()).is_denied(node),
                "The node {node} refuses the password of '{}'. Check --replication-password-file or \
                 KINGBUS_REPLICAS_PASSWORD.",
                login.user
            );
        }
        // A node never sends the password that it has stored to another server.
        if placement.candidate && candidate_address(world, &self.server)?.is_none() {
            let own = source_login(&self.node, source_user(client)?, None)?;
            try_on_source(client, world, &own)?;
            world.candidate_login = Some(own);
        }
        Ok(Attach {
            server: self.server.clone(),
            channel,
            nodes: placement.nodes,
            as_candidate: placement.candidate,
            is_forced: false,
        })
    }
}

impl ReplicationArgs {
    /// Returns the settings of a channel to the nodes.
    pub(super) fn node_channel(&self, node: &NodeArgs, client: &Client) -> Result<ChannelSettings> {
        let settings = client.call(&endpoints::REPLICA_SETTINGS)?.parse()?;
        let user = self.replication_user.as_deref();
        let file = self.replication_password_file.as_ref();
        let login = node_login(node, &settings.user, user, file)?;
        Ok(ChannelSettings {
            compression: settings.compression_algorithms,
            ..self.channel(login)?
        })
    }

    fn channel(&self, login: Login) -> Result<ChannelSettings> {
        check_replication_password(&Secret::new(&*login.password))?;
        let ca = match self.replication_ca.as_deref() {
            None => Ca::Unchanged,
            Some("") => bail!("--replication-ca is empty. To verify nothing, give `none`."),
            Some("none") => Ca::None,
            Some(path) => Ca::Path(path.to_owned()),
        };
        Ok(ChannelSettings {
            login,
            ca,
            compression: None,
        })
    }
}

/// Fails if the source refuses a password of kingbus's own account. An account can be valid only from some
/// hosts, so a node tries it too, and the refusal of any other account proves nothing.
fn try_on_source(client: &Client, world: &mut ProvisionWorld, login: &Login) -> Result<()> {
    let source = world.cluster()?.source;
    if !world.connections.as_user(login.clone()).is_denied(&source) {
        return Ok(());
    }
    let user = &login.user;
    if *user != source_user(client)? {
        warn(Warning::Advice(format!(
            "the source refuses the login of '{user}' from this host."
        )));
        return Ok(());
    }
    let test = endpoints::TEST_SOURCE.body(&NewSource {
        password: Some(login.password.clone()),
        ..NewSource::default()
    });
    run_operation(client, &test).map(drop).with_context(|| {
        format!(
            "The source refuses this password of '{user}', so nothing was changed. Set \
             KINGBUS_SOURCE_PASSWORD to the current one. `kingbus source set` does not update the one in \
             kingbus.toml"
        )
    })
}

/// Returns the name of kingbus's own account on the source.
fn source_user(client: &Client) -> Result<String> {
    Ok(client.call(&endpoints::SOURCE_SETTINGS)?.parse()?.user)
}
