//! Clones a backup from a node, for a restore or a new replica.

use std::collections::BTreeMap;

use kingbus_base::sql::string_without_escapes as quoted;
use kingbus_binlog::gtid::GtidSet;
use kingbus_clone::RecordedClone;
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::{Action, Observation, SessionError, Threads, on, printable};

use super::{Copy, Plugins, plan_copy, plugin_conflict, plugins, recipient_obstacle};
use crate::channel::on_each_channel;
use crate::error::{Error, Problem};
use crate::plan::Plan;
use crate::world::{Login, World};
use crate::{marker, settings};

/// A recipient needs the built-in ones too, and some of those can be turned off.
const ALL_PLUGINS: &str = "SELECT PLUGIN_NAME, PLUGIN_LIBRARY FROM information_schema.plugins \
    WHERE PLUGIN_STATUS = 'ACTIVE' ORDER BY 1";

/// `CLONE` refuses other values of most of these. With the others, the server would no longer start.
const FIXED_SETTINGS: [&str; 5] = [
    "innodb_data_file_path",
    "innodb_page_size",
    "lower_case_table_names",
    "version_compile_machine",
    "version_compile_os",
];

/// `CLONE` compares these too, but they can be set until the restart.
const DYNAMIC_SETTINGS: [&str; 3] = [
    "character_set_filesystem",
    "character_set_server",
    "collation_server",
];

/// A restore persists these values over the restart, so that the copy does not change before it is checked.
/// Each also has the statement that undoes its effect.
const HELD: [(&str, &str, Option<&str>); 2] = [
    ("skip_replica_start", "ON", None),
    (
        "event_scheduler",
        "OFF",
        Some("SET GLOBAL event_scheduler = ON"),
    ),
];

/// A backup, and the node that sends it.
pub struct BackupDonor {
    pub name: String,
    pub server_version: String,
    /// The copy has at least these.
    pub gtids: GtidSet,
    pub plugins: BTreeMap<String, String>,
    pub settings: BTreeMap<String, String>,
    /// The node's MySQL port, as the server reaches it.
    pub node: Server,
    pub login: Login,
}

/// Returns what a manifest needs of a donor whose clone has just ended.
pub(crate) fn describe_donor(
    world: &mut dyn World,
    server: &Server,
) -> Result<RecordedClone, Error> {
    let mut seen = on(world, server).observe()?;
    seen.variables
        .retain(|name, _| FIXED_SETTINGS.contains(&&**name) || DYNAMIC_SETTINGS.contains(&&**name));
    Ok(RecordedClone {
        latest_gtids: seen.executed,
        plugins: plugins(world, server, ALL_PLUGINS)?,
        settings: seen.variables,
    })
}

impl BackupDonor {
    /// Adds the steps that replace a server's data with the backup. It fails if they would.
    pub(crate) fn plan(
        &self,
        world: &mut dyn World,
        (server, seen): (&Server, &Observation),
        marks: &str,
        plan: &mut Plan,
    ) -> Result<(), Error> {
        let own = plugins(world, server, ALL_PLUGINS)?;
        if let Some(obstacle) = self.obstacle(seen, &own) {
            return Err(Problem::CannotCloneBackup(obstacle).of(server));
        }
        // A character set resets the collation, so the order matters.
        let is_different = |name: &&str| {
            self.settings
                .get(*name)
                .is_some_and(|value| value != seen.variable(name))
        };
        if DYNAMIC_SETTINGS.iter().any(is_different) {
            let values = DYNAMIC_SETTINGS
                .iter()
                .filter_map(|name| self.settings.get_key_value(*name));
            let statements =
                values.map(|(name, value)| format!("SET GLOBAL {name} = {}", quoted(value)));
            plan.sql(
                server,
                "Give it the backup's character sets until it restarts",
                statements,
            );
        }
        let copy = Copy {
            donor: &self.node,
            plugins: &self.plugins,
            login: &self.login,
            backup: Some(&self.name),
            marks,
        };
        plan_copy(world, server, seen, &copy, plan)
    }

    fn obstacle(&self, seen: &Observation, own: &Plugins) -> Option<String> {
        let setting = FIXED_SETTINGS.into_iter().find_map(|name| {
            let (needed, value) = (self.settings.get(name)?, seen.variable(name));
            (needed != value).then(|| {
                printable(&format!(
                    "it has {name} = {value}, and the backup needs {needed}"
                ))
            })
        });
        let mut built_in = self
            .plugins
            .iter()
            .filter(|(_, library)| library.is_empty());
        let disabled = built_in.find(|(name, _)| !own.contains_key(*name));
        let disabled =
            disabled.map(|(name, _)| format!("the backup needs the plugin {}", printable(name)));
        recipient_obstacle(seen, &self.server_version, &self.node)
            .or(setting)
            .or(disabled)
            .or_else(|| plugin_conflict(own, &self.plugins))
    }

    /// Plans the first half of a restore. The server then has the backup, and neither replicates nor runs
    /// events.
    pub fn plan_restore(&self, world: &mut dyn World, server: &Server) -> Result<Plan, Error> {
        let seen = on(world, server).observe()?;
        if !seen.is_on("persisted_globals_load") && seen.release().has_clone() {
            let reason = "with persisted_globals_load = OFF, it would replicate and run events after its \
                restart";
            return Err(Problem::CannotCloneBackup(reason.to_owned()).of(server));
        }
        // After a failed attempt, the values are still held, and marked.
        let held = HELD.iter().filter(|(name, value, _)| {
            let now = seen.variable(name);
            now != *value && now != "DISABLED" || marker::has_clone_mark(&seen, name)
        });
        let marks = String::from_iter(held.clone().map(|(name, ..)| marker::clone_mark(name)));
        let mut plan = Plan::default();
        let statements = held.map(|(name, value, _)| format!("SET PERSIST_ONLY {name} = {value}"));
        plan.sql(
            server,
            "Keep it from replicating and from running events after its restart",
            statements,
        );
        self.plan(world, (server, &seen), &marks, &mut plan)?;
        Ok(plan)
    }

    /// Runs that plan.
    pub fn restore(&self, world: &mut dyn World, server: &Server) -> Result<(), Error> {
        on(world, server).lock()?;
        let result = self.plan_restore(world, server)?.run(world);
        if let Err(Error::Session(SessionError::Rejected { .. })) = result
            && BackupDonor::is_restored(world, server) == Ok(false)
        {
            // There is no copy to hold. The clone's error is the one to report.
            let _ = BackupDonor::release(world, server);
        }
        result
    }

    /// Whether an earlier attempt has cloned a backup, and has stopped before [`release`](Self::release).
    pub fn is_restored(world: &mut dyn World, server: &Server) -> Result<bool, Error> {
        let mut seen = on(world, server).observe()?;
        // The copy's list of installed plugins has replaced the server's, and the mark is the plugin's
        // variable.
        if settings::lacks_clone_plugin(&seen) && marker::is_clone_persisted(world, server)? {
            on(world, server).execute(settings::INSTALL_CLONE)?;
            seen = on(world, server).observe()?;
        }
        marker::is_cloned(world, server, &seen)
    }

    /// Removes the channels of the server that was backed up, disables the events, and gives the server its
    /// settings back. Returns the number of events.
    pub fn release(world: &mut dyn World, server: &Server) -> Result<usize, Error> {
        let mut session = on(world, server);
        session.lock()?;
        let seen = session.observe()?;
        let events = session.statements_to_disable_events(&seen)?;
        let count = events.len();
        let mut statements = vec![marker::UNLOGGED.to_owned()];
        statements.extend(on_each_channel(&seen, |name| {
            vec![
                Action::Stop(name.clone(), Threads::Both),
                Action::Remove(name),
            ]
        }));
        statements.extend(events.concat());
        for (name, _, undo) in HELD
            .iter()
            .filter(|(name, ..)| marker::has_clone_mark(&seen, name))
        {
            statements.push(format!("RESET PERSIST IF EXISTS {name}"));
            statements.extend(undo.map(str::to_owned));
        }
        for statement in statements.into_iter().chain(marker::end_clone()) {
            session.execute(&statement)?;
        }
        Ok(count)
    }
}
