//! Copies a donor with MySQL's clone plugin.

use kingbus_api::input::bare_host;
use kingbus_base::sql::{identifier, string_without_escapes as quoted};
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::{SessionError, on, printable, require};
use kingbus_source::Reply;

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

const PLUGINS: &str = "SELECT PLUGIN_NAME, PLUGIN_LIBRARY FROM information_schema.plugins \
    WHERE PLUGIN_STATUS = 'ACTIVE' AND PLUGIN_LIBRARY IS NOT NULL ORDER BY 1";

const PROGRESS: &str = "SELECT CONCAT(ROUND(SUM(DATA) / 1e6), ' of about ', ROUND(SUM(ESTIMATE) / 1e6), \
    ' MB copied') FROM performance_schema.clone_progress";

/// Explains why a clone would fail, or would leave something out.
pub(super) fn obstacle(
    world: &mut dyn World,
    recipient: &Inspection,
    donor: &Inspection,
) -> Result<Option<String>, Error> {
    let (own, other) = (recipient.seen.release(), donor.seen.release());
    if !own.has_clone() {
        return Ok(Some("this version has no clone plugin".to_owned()));
    }
    if !own.can_clone_from(other) {
        let (own, other) = (&recipient.seen.version, &donor.seen.version);
        return Ok(Some(format!(
            "{own} cannot clone the donor's version {other}"
        )));
    }
    if let Some(table) = other_engine_table(world, &donor.server)? {
        return Ok(Some(format!("a clone would leave {table} empty")));
    }
    if bare_host(&donor.server.host).contains(':') {
        return Ok(Some("CLONE does not take an IPv6 address".to_owned()));
    }
    let of_recipient = on(world, &recipient.server).rows(PLUGINS)?;
    if let Some(obstacle) = plugin_conflict(&of_recipient, &on(world, &donor.server).rows(PLUGINS)?)
    {
        return Ok(Some(obstacle));
    }
    let is_blind = !recipient.seen.is_on("performance_schema");
    Ok(is_blind.then(|| "without performance_schema, the result of a clone is unknown".to_owned()))
}

/// A recipient needs all of the donor's plugins, and cannot load semi-sync under both of its names.
fn plugin_conflict(recipient: &[Vec<String>], donor: &[Vec<String>]) -> Option<String> {
    let has = |plugins: &[Vec<String>], role: &str| {
        plugins
            .iter()
            .any(|one| one.first() == Some(&format!("rpl_semi_sync_{role}")))
    };
    let roles = [["source", "master"], ["replica", "slave"]];
    let mut pairs = roles
        .into_iter()
        .flat_map(|[new, old]| [(new, old), (old, new)]);
    let (own, other) = pairs.find(|(own, other)| has(recipient, own) && has(donor, other))?;
    Some(format!(
        "it has the plugin rpl_semi_sync_{own}, and so cannot load the donor's rpl_semi_sync_{other}"
    ))
}

pub(super) fn plan(
    world: &mut dyn World,
    recipient: &Inspection,
    donor: &Inspection,
    login: &Login,
    plan: &mut Plan,
) -> Result<(), Error> {
    let server = &recipient.server;
    require(server, &recipient.seen, &["CLONE_ADMIN"])?;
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
    // The server refuses a donor with a plugin that it does not have.
    let own = on(world, server).rows(PLUGINS)?;
    let mut missing = on(world, &donor.server).rows(PLUGINS)?;
    missing.retain(|plugin| {
        !own.contains(plugin) && plugin.first().is_some_and(|name| name != "clone")
    });
    let mut statements: Vec<String> = missing
        .iter()
        .filter_map(|plugin| Some((identifier(plugin.first()?), quoted(plugin.get(1)?))))
        .map(|(name, library)| format!("INSTALL PLUGIN {name} SONAME {library}"))
        .collect();
    let mut previous_clone = String::new();
    if settings::lacks_clone_plugin(&recipient.seen) {
        statements.push(settings::INSTALL_CLONE.to_owned());
    } else {
        previous_clone = last_clone(world, server)?.id;
    }
    plan.sql(server, "Install the donor's plugins", statements);
    let allow = marker::start_clone(recipient, &donor.server, &previous_clone);
    plan.sql(server, "Set clone_valid_donor_list", [allow]);
    let statement = Statement::with_password(&login.password, |password| {
        format!(
            "CLONE INSTANCE FROM {}@{}:{} IDENTIFIED BY {}",
            quoted(&login.user),
            quoted(bare_host(&donor.server.host)),
            donor.server.port,
            quoted(password)
        )
    });
    let title = format!("ERASE ALL ITS DATA, and clone {}", donor.server);
    let Statement { sql, shown } = statement;
    plan.call_sql(server, title, vec![shown], move |world, server| {
        run(world, server, &sql)
    });
    let boot = recipient.seen.boot;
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
    let mut waited_s = 0;
    while waited_s < RESTART_S_MAX {
        world.sleep(1_000);
        waited_s += 1;
        let Ok(seen) = on(world, server).observe() else {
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
            waited_s = 0;
        } else if status.state == "Failed" && (seen.boot != boot || waited_s > SHUTDOWN_S_MAX) {
            return Err(Problem::CloneFailed(printable(&status.error)).of(server));
        }
    }
    Err(Problem::NotRestarted(RESTART_S_MAX).of(server))
}

/// A server that cannot restart itself shows a failure until it has shut down.
const SHUTDOWN_S_MAX: u64 = 10;
