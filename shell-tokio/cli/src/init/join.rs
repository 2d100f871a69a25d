//! Implements `kingbus init --join`, which derives the configuration of new nodes from a running node's.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use kingbus_admin_api::endpoints;
use kingbus_admin_api::source::ReplicaSettings;
use kingbus_api::input::bare_host;
use kingbus_base::types::NodeId;
use kingbus_log::members::{REJOIN_STEP, configured};
use kingbus_platform::config::{Config, user_input};
use kingbus_platform::secret::Secret;
use serde_json::json;
use toml::{Table, Value};

use super::cluster::{self, is_here, plus, with_number};
use super::outcome::copy_command;
use super::paths::{self, Owner};
use crate::client::node_args::ClusterArgs;
use crate::terminal::output::done;

/// A node and its peer address.
struct Member {
    id: u64,
    host: String,
    port: u16,
}

/// The node on this host.
struct Template {
    config: Config,
    table: Table,
    secret: Secret,
    identity: ReplicaSettings,
}

/// `own` is the address that a standalone node is to have in the cluster.
pub(super) fn run(
    file: &Path,
    owner: Option<&Owner>,
    hosts: &str,
    own: Option<&str>,
) -> Result<()> {
    let config = Config::load(file)
        .context("--join runs on the host of a node, and needs its configuration")?;
    let client = ClusterArgs::of_config(file).client()?;
    let status = client.call(&endpoints::STATUS)?.parse()?.status;
    let template = Template {
        table: user_input::read(file)?.parse()?,
        secret: secret(&config)?,
        identity: client.call(&endpoints::REPLICA_SETTINGS)?.parse()?,
        config,
    };
    let mut files = Vec::new();
    let mut text = String::new();
    let mut members = Vec::new();
    if template.config.cluster.is_some() {
        ensure!(
            own.is_none(),
            "--nodes: this node is in a cluster already. Give only --join"
        );
        for member in &status.members {
            let (host, port) = user_input::host(&member.address)?;
            let port = port.context("a member has no port")?;
            members.push(Member {
                id: member.node,
                host,
                port,
            });
        }
    } else {
        let own = own.context(
            "This node is standalone. Add --nodes with the address at which the others reach it",
        )?;
        let [(host, port)] = <[_; 1]>::try_from(cluster::parse(own)?)
            .ok()
            .context("--nodes: give one address")?;
        members.push(Member { id: 1, host, port });
        let new = with_number(file, 1);
        files.push((new.clone(), template.of_first(&members[0]).to_string()));
        let _ = writeln!(
            text,
            "Give this node its [cluster] section, and restart it:\n\n  mv {} {}\n",
            new.display(),
            file.display()
        );
    }
    let in_file = template
        .config
        .cluster
        .iter()
        .flat_map(|cluster| cluster.nodes.keys().copied());
    let ids = unused_ids(members.iter().map(|member| member.id).chain(in_file));
    let new = cluster::parse(hosts)?;
    ensure!(!new.is_empty(), "--join: name the host of the new node");
    let mut additions = String::new();
    for (id, (host, mut port)) in ids.into_iter().zip(new) {
        let neighbors: Vec<u16> = members
            .iter()
            .filter(|one| one.host == host)
            .map(|one| one.port)
            .collect();
        while neighbors.contains(&port) {
            port = port.checked_add(1).context("--join: no free port")?;
        }
        let member = Member { id, host, port };
        let new = with_number(file, id as usize);
        let table = template.of_new(&member, !neighbors.is_empty());
        Config::parse(&new, &table.to_string(), &|name| std::env::var(name).ok())?;
        files.push((new.clone(), table.to_string()));
        let _ = if is_here(&member.host) {
            writeln!(
                text,
                "Start node {id}:\n\n  kingbus serve --config {}\n",
                new.display()
            )
        } else {
            let copy = copy_command(owner, &member.host, &new, file);
            writeln!(
                text,
                "Copy the file of node {id} to its host, and start kingbus there:\n\n  {copy}\n"
            )
        };
        let _ = writeln!(
            additions,
            "  kingbus members add {id} {}:{port} --voter",
            member.host
        );
        members.push(member);
    }
    paths::write(&files, owner)?;
    let needed = template.files();
    if !needed.is_empty() {
        let _ = writeln!(
            text,
            "Each host also needs the files for {}. An archive key must be the same on all of them.\n",
            needed.join(", ")
        );
    }
    let names: Vec<&PathBuf> = files.iter().map(|(name, _)| name).collect();
    done(
        &format!("{text}Then run:\n\n{additions}"),
        json!({ "files": names }),
    )
}

/// Lists the IDs for new nodes, starting after the highest in use. Node 1002 occupies ID 2, under which
/// it is configured, and only a node with an ID below [`REJOIN_STEP`] can rejoin.
fn unused_ids(used: impl Iterator<Item = u64>) -> Vec<u64> {
    let used: BTreeSet<u64> = used.map(|id| configured(NodeId(id)).0).collect();
    let last = used.last().copied().unwrap_or(0);
    (last + 1..REJOIN_STEP)
        .chain(1..last)
        .filter(|id| !used.contains(id))
        .collect()
}

fn secret(config: &Config) -> Result<Secret> {
    match (&config.cluster, &config.identity.secret) {
        (Some(cluster), _) => Ok(cluster.secret.clone()),
        (None, Some(secret)) => Ok(secret.clone()),
        (None, None) => bail!(
            "This node has generated its secret. Name that file in identity.secret_file first; see \
             docs/operations/security.md"
        ),
    }
}

impl Template {
    /// Returns the configuration of a standalone node as the first member of a cluster.
    fn of_first(&self, member: &Member) -> Table {
        let mut table = self.table.clone();
        let identity = section(&mut table, "identity");
        identity.retain(|key, _| !key.starts_with("secret"));
        identity.insert(
            "server_uuid".to_owned(),
            self.identity.server_uuid.clone().into(),
        );
        identity.insert("server_id".to_owned(), self.identity.server_id.into());
        let address = format!("{}:{}", member.host, member.port);
        let entry = Table::from_iter([
            ("id".to_owned(), Value::Integer(member.id.cast_signed())),
            ("address".to_owned(), address.into()),
        ]);
        let cluster = section(&mut table, "cluster");
        cluster.retain(|key, _| !matches!(key, "listen" | "zone"));
        cluster.insert("id".to_owned(), member.id.cast_signed().into());
        cluster.insert("nodes".to_owned(), vec![entry].into());
        // On its own machine, a host name often resolves to an address that others cannot reach.
        if bare_host(&member.host).parse::<IpAddr>().is_err() {
            cluster.insert(
                "listen".to_owned(),
                format!("0.0.0.0:{}", member.port).into(),
            );
        }
        inline(cluster, "secret", Some(&self.secret));
        table
    }

    fn of_new(&self, member: &Member, shares_host: bool) -> Table {
        let Config {
            admin, replicas, ..
        } = &self.config;
        let mut table = self.of_first(member);
        section(&mut table, "cluster").insert("join".to_owned(), true.into());
        // The cluster has the current source.
        table.remove("source");
        let offset = if shares_host {
            member.id.abs_diff(self.config.node()) as u16
        } else {
            0
        };
        if shares_host {
            let data = with_number(&self.config.data, member.id as usize);
            table.insert(
                "data".to_owned(),
                data.to_string_lossy().into_owned().into(),
            );
        }
        let own = section(&mut table, "replicas");
        own.retain(|key, _| !key.starts_with("report_"));
        own.insert(
            "listen".to_owned(),
            moved(&replicas.listen, member, offset).into(),
        );
        inline(own, "password", Some(&replicas.password));
        let own = section(&mut table, "admin");
        own.insert(
            "listen".to_owned(),
            moved(&admin.listen.to_string(), member, offset).into(),
        );
        inline(own, "token", admin.token.as_ref());
        inline(own, "monitor_token", admin.monitor_token.as_ref());
        table
    }

    /// Lists the keys that still name files of this host.
    fn files(&self) -> Vec<String> {
        let is_inlined = |key: &str| {
            [
                "secret_file",
                "password_file",
                "token_file",
                "monitor_token_file",
            ]
            .contains(&key)
        };
        let sections = self.table.iter().filter(|(name, _)| *name != "source");
        let sections = sections.filter_map(|(name, value)| Some((name, value.as_table()?)));
        let keys = sections.flat_map(|(name, keys)| keys.keys().map(move |key| (name, key)));
        keys.filter(|(_, key)| {
            (key.ends_with("_file") || key.starts_with("ssl_")) && !is_inlined(key)
        })
        .map(|(name, key)| format!("{name}.{key}"))
        .collect()
    }
}

fn section<'a>(table: &'a mut Table, name: &str) -> &'a mut Table {
    let value = table.entry(name).or_insert_with(|| Table::new().into());
    value.as_table_mut().expect("the configuration was valid")
}

/// Writes a secret into the file, wherever this node has it from.
fn inline(section: &mut Table, key: &str, secret: Option<&Secret>) {
    if let Some(secret) = secret {
        section.remove(&format!("{key}_file"));
        section.insert(key.to_owned(), secret.reveal().into());
    }
}

/// Returns a listen address for another node. One that names this host would not work there.
fn moved(listen: &str, member: &Member, offset: u16) -> String {
    let listen = plus(listen, offset);
    let (host, port) = listen
        .rsplit_once(':')
        .expect("the configuration was valid");
    let ip = bare_host(host).parse::<IpAddr>();
    if ip.is_ok_and(|ip| ip.is_unspecified() || ip.is_loopback()) {
        return listen;
    }
    format!("{}:{port}", member.host)
}

#[test]
fn new_node_gets_an_unused_id_that_can_rejoin() {
    for (used, expected) in [
        ([1, 2, 3], [4, 5]),
        ([1, 1002, 3], [4, 5]),
        ([1, 2, 2003], [4, 5]),
        ([1, 1002, 998], [999, 3]),
    ] {
        assert_eq!(unused_ids(used.into_iter())[..2], expected, "{used:?}");
    }
}
