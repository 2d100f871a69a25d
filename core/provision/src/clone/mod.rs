//! Copies a live donor, or a backup from a node, with MySQL's clone plugin.

mod backup;

use std::collections::BTreeMap;

use kingbus_api::input::bare_host;
use kingbus_base::sql::{identifier, string_without_escapes as quoted};
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::{Observation, SessionError, on, printable, require};
use kingbus_source::{Release, Reply};

pub use self::backup::BackupDonor;
pub(crate) use self::backup::describe_donor;
use crate::dump::other_engine_table;
use crate::error::{Error, Problem};
use crate::inspection::Inspection;
use crate::marker::{self, last_clone};
use crate::plan::{Plan, Statement};
use crate::settings;
use crate::world::{Login, World};

/// `ER_RESTART_SERVER_FAILED`: the copy is complete, but the server has no supervisor, and shuts down.
const NOT_RESTARTED: u16 = 3707;

/// Includes InnoDB's recovery, and the time that an operator needs to start the server.
const RESTART_S_MAX: u64 = 900;
const RESTART_POLL_MS: u64 = 100;

const PLUGINS: &str = "SELECT PLUGIN_NAME, PLUGIN_LIBRARY FROM information_schema.plugins \
    WHERE PLUGIN_STATUS = 'ACTIVE' AND PLUGIN_LIBRARY IS NOT NULL ORDER BY 1";

const PROGRESS: &str = "SELECT CONCAT(ROUND(SUM(DATA) / 1e6), ' of about ', ROUND(SUM(ESTIMATE) / 1e6), \
    ' MB copied') FROM performance_schema.clone_progress";

/// The library of each plugin, by its name.
type Plugins = BTreeMap<String, String>;

/// Explains why a clone would fail, or would leave something out.
pub(crate) fn obstacle(
    world: &mut dyn World,
    recipient: &Inspection,
    donor: &Inspection,
) -> Result<Option<String>, Error> {
    if recipient.seen.release().has_clone()
        && let Some(table) = other_engine_table(world, &donor.server)?
    {
        return Ok(Some(format!("a clone would leave {table} empty")));
    }
    if let Some(obstacle) = recipient_obstacle(&recipient.seen, &donor.seen.version, &donor.server)
    {
        return Ok(Some(obstacle));
    }
    let own = plugins(world, &recipient.server, PLUGINS)?;
    Ok(plugin_conflict(
        &own,
        &plugins(world, &donor.server, PLUGINS)?,
    ))
}

fn recipient_obstacle(seen: &Observation, donor_version: &str, donor: &Server) -> Option<String> {
    Some(if !seen.release().has_clone() {
        "this version has no clone plugin".to_owned()
    } else if !seen.release().can_clone_from(Release::of(donor_version)) {
        format!(
            "{} cannot clone the donor's version {donor_version}",
            seen.version
        )
    } else if bare_host(&donor.host).contains(':') {
        "CLONE does not take an IPv6 address".to_owned()
    } else if !seen.is_on("performance_schema") {
        "without performance_schema, the result of a clone is unknown".to_owned()
    } else {
        return None;
    })
}

fn plugins(world: &mut dyn World, server: &Server, query: &str) -> Result<Plugins, Error> {
    let rows = on(world, server).rows(query)?.into_iter();
    Ok(rows
        .filter_map(|row| <[String; 2]>::try_from(row).ok())
        .map(Into::into)
        .collect())
}

/// A recipient needs all of the donor's plugins, and cannot load semi-sync under both of its names.
fn plugin_conflict(recipient: &Plugins, donor: &Plugins) -> Option<String> {
    let has =
        |plugins: &Plugins, role: &str| plugins.contains_key(&format!("rpl_semi_sync_{role}"));
    let roles = [["source", "master"], ["replica", "slave"]];
    let mut pairs = roles
        .into_iter()
        .flat_map(|[new, old]| [(new, old), (old, new)]);
    let (own, other) = pairs.find(|(own, other)| has(recipient, own) && has(donor, other))?;
    Some(format!(
        "it has the plugin rpl_semi_sync_{own}, and so cannot load the donor's rpl_semi_sync_{other}"
    ))
}

pub(crate) fn plan(
    world: &mut dyn World,
    recipient: &Inspection,
    donor: &Inspection,
    login: &Login,
    plan: &mut Plan,
) -> Result<(), Error> {
    require(&donor.server, &donor.seen, &["BACKUP_ADMIN"])?;
    if settings::lacks_clone_plugin(&donor.seen) {
        let is_fenced = donor.seen.is_on("super_read_only");
        let statements = vec![settings::INSTALL_CLONE.to_owned()];
        plan.sql_past_fence(
            &donor.server,
            is_fenced,
            "Install the clone plugin",
            statements,
        );
    }
    let copy = Copy {
        plugins: &plugins(world, &donor.server, PLUGINS)?,
        donor: &donor.server,
        login,
        backup: None,
        marks: "",
    };
    plan_copy(world, &recipient.server, &recipient.seen, &copy, plan)
}

/// What a recipient clones.
struct Copy<'a> {
    donor: &'a Server,
    plugins: &'a Plugins,
    login: &'a Login,
    /// The name of the backup, if the donor is a node.
    backup: Option<&'a str>,
    /// See [`marker::start_clone`].
    marks: &'a str,
}

fn plan_copy(
    world: &mut dyn World,
    server: &Server,
    seen: &Observation,
    copy: &Copy<'_>,
    plan: &mut Plan,
) -> Result<(), Error> {
    let Copy { donor, login, .. } = *copy;
    require(server, seen, &["CLONE_ADMIN"])?;
    // The server refuses a donor with a plugin that it does not have.
    let own = plugins(world, server, PLUGINS)?;
    let mut statements = Vec::new();
    for (name, library) in copy.plugins {
        if !own.contains_key(name) && name != "clone" && !library.is_empty() {
            statements.push(format!(
                "INSTALL PLUGIN {} SONAME {}",
                identifier(name),
                quoted(library)
            ));
        }
    }
    let mut previous_clone = String::new();
    if settings::lacks_clone_plugin(seen) {
        statements.push(settings::INSTALL_CLONE.to_owned());
    } else {
        previous_clone = last_clone(world, server)?.id;
    }
    plan.sql(server, "Install the donor's plugins", statements);
    let allow = marker::start_clone(seen, donor, copy.marks, &previous_clone);
    let is_compressed = copy.backup.is_some() && seen.is_on("clone_enable_compression");
    let uncompress = is_compressed.then(|| "SET GLOBAL clone_enable_compression = OFF".to_owned());
    plan.sql(
        server,
        "Set clone_valid_donor_list",
        [allow].into_iter().chain(uncompress),
    );
    let statement = Statement::with_password(&login.password, |password| {
        format!(
            "CLONE INSTANCE FROM {}@{}:{} IDENTIFIED BY {}{}",
            quoted(&login.user),
            quoted(bare_host(&donor.host)),
            donor.port,
            quoted(password),
            if copy.backup.is_some() {
                " REQUIRE SSL"
            } else {
                ""
            }
        )
    });
    let backup = copy
        .backup
        .map(|name| format!("{name} from "))
        .unwrap_or_default();
    let title = format!("ERASE ALL ITS DATA, and clone {backup}{donor}");
    let Statement { sql, shown } = statement;
    plan.call_sql(server, title, vec![shown], move |world, server| {
        run(world, server, &sql)
    });
    let boot = seen.boot;
    plan.call(
        server,
        "Wait until it has restarted",
        move |world, server| await_restart(world, server, boot, &previous_clone),
    );
    Ok(())
}

/// The server can restart before it replies, so only its status tells whether the clone succeeded.
fn run(world: &mut dyn World, server: &Server, statement: &str) -> Result<(), Error> {
    match world.query_long(server, statement, PROGRESS) {
        Ok(Reply::Error {
            code: NOT_RESTARTED,
            ..
        }) => {
            world.announce(&format!(
                "{server} has no supervisor, and is shutting down. Start it again."
            ));
            Ok(())
        }
        Ok(Reply::Error { code, message }) => {
            world.announce(&format!(
                "A failed clone can leave empty database directories in the data directory of {server}. \
                 Remove them before the next attempt, or CREATE DATABASE fails there with error 3678."
            ));
            Err(SessionError::rejected(server, statement, code, &message).into())
        }
        Ok(Reply::Done | Reply::Rows { .. }) | Err(_) => Ok(()),
    }
}

/// The data looks complete just before the restart, so this also waits for another boot.
fn await_restart(
    world: &mut dyn World,
    server: &Server,
    boot: i64,
    previous: &str,
) -> Result<(), Error> {
    let mut waited_ms = 0;
    while waited_ms < 1_000 * RESTART_S_MAX {
        world.sleep(RESTART_POLL_MS);
        waited_ms += RESTART_POLL_MS;
        let Ok(seen) = on(world, server).observe() else {
            if world.is_denied(server) {
                return Err(Problem::AccountReplaced.of(server));
            }
            world.progress("it is not running");
            continue;
        };
        if settings::lacks_clone_plugin(&seen) {
            // The donor's list of installed plugins has replaced its own.
            let mut plan = Plan::default();
            settings::install_plugins(&mut plan, server, &seen);
            plan.run(world)?;
        }
        let Ok(status) = last_clone(world, server) else {
            continue;
        };
        if status.id == previous {
            return Err(Problem::CloneFailed("the clone did not start".to_owned()).of(server));
        }
        if status.is_completed() && seen.boot != boot {
            return Ok(());
        }
        if status.state == "In Progress" {
            // The connection was lost, and the clone continues without it.
            waited_ms = 0;
        } else if status.state == "Failed"
            && (seen.boot != boot || waited_ms > 1_000 * SHUTDOWN_S_MAX)
        {
            return Err(Problem::CloneFailed(printable(&status.error)).of(server));
        }
    }
    Err(Problem::NotRestarted(RESTART_S_MAX).of(server))
}

/// A server that cannot restart itself shows a failure until it has shut down.
const SHUTDOWN_S_MAX: u64 = 10;
