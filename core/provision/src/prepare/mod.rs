//! Plans what a source and its replicas need before kingbus can replicate.

mod account;
mod delayed;
mod switch;
mod topology;

use kingbus_log::state::failover_state::Server;
use kingbus_mysql::{Observation, Privilege};

pub use self::account::Account;
use self::topology::{Member, Topology};
use crate::error::{Error, Problem};
use crate::plan::Plan;
use crate::settings;
use crate::world::World;

/// Enables GTIDs on a source and its replicas, creates kingbus's account, and installs the plugins.
pub struct Prepare {
    pub source: Server,
    /// The only other servers that it logs in to.
    pub replicas: Vec<Server>,
    pub account: Account,
    /// How long to look for statements that GTIDs do not allow.
    pub watch_ms: u64,
    /// Whether to switch to GTIDs although readers are unknown.
    pub ignores_readers: bool,
    /// Whether to leave `binlog_row_metadata` as it is.
    pub keeps_row_metadata: bool,
}

impl Prepare {
    pub(crate) fn plan(&self, world: &mut dyn World) -> Result<Plan, Error> {
        let topology = Topology::discover(world, &self.source, &self.replicas)?;
        let source = &topology.members[0];
        if !source.seen.is_on("log_bin") {
            let remedy = "remove skip-log-bin from its option file, or add log_bin and server_id";
            return Err(Problem::NeedsRestart(remedy).of(&source.server));
        }
        let mut plan = Plan::default();
        switch::plan(
            world,
            &topology,
            self.watch_ms,
            self.ignores_readers,
            &mut plan,
        )?;
        for Member { server, seen, .. } in &topology.members {
            if seen.has(Privilege::SystemVariablesAdmin) {
                settings::enable_strict_mode(&mut plan, server, seen);
                settings::install_plugins(&mut plan, server, seen);
            } else if seen.is_mariadb() && !seen.is_on("gtid_strict_mode") {
                return Err(Problem::NeedsConsole("set gtid_strict_mode = ON").of(server));
            } else if !seen.has_semi_sync_plugin() {
                plan.notes.push(format!(
                    "{server} does not let this account install the semi-sync plugin. Without it, commits do \
                     not wait for kingbus."
                ));
            }
            plan.notes.extend(restart_note(server, seen));
        }
        if !self.keeps_row_metadata {
            let steps = plan.steps.len();
            for Member { server, seen, .. } in &topology.members {
                settings::set_row_metadata(&mut plan, server, seen, true);
            }
            if plan.steps.len() > steps {
                let text = "Maxwell 1.22 cannot read a binlog with binlog_row_metadata = FULL. If you use \
                            it, add --keep-row-metadata.";
                plan.notes.push(text.to_owned());
            }
        }
        if let Some(text) = topology.unnamed_replicas(world)? {
            let advice = "To prepare a MySQL replica too, name it with --replica.";
            plan.notes.push(format!("{text} {advice}"));
        }
        self.account.plan(world, &topology, &mut plan)?;
        Ok(plan)
    }
}

/// Names the settings that are optional, and that only the option file should change.
fn restart_note(server: &Server, seen: &Observation) -> Option<String> {
    let updates = format!("log_{}_updates", seen.dialect().replica().to_lowercase());
    let mut lines = Vec::new();
    if !seen.is_on("log_bin") {
        lines.push("log_bin");
    }
    if !seen.is_on("log_replica_updates") {
        lines.push(&updates);
    }
    if seen.variable("binlog_format") != "ROW" {
        lines.push("binlog_format = ROW");
    }
    (!lines.is_empty()).then(|| {
        format!(
            "For failover and change streams, add this to the option file of {server} and restart it: {}",
            lines.join(", ")
        )
    })
}
