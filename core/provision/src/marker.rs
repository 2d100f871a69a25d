//! Records on a server how far its copy has got.
//!
//! A dump is loaded beside a database that gets a table when the load has ended. A clone replaces all
//! databases but keeps the persisted variables, so it is marked in the list of donors. That mark names the
//! server's previous clone, whose status could otherwise be mistaken for the new one's.

use kingbus_base::sql::string_without_escapes as quoted;
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::{Observation, on};

use crate::error::Error;
use crate::inspection::Inspection;
use crate::plan::Plan;
use crate::settings;
use crate::world::World;

pub(crate) const DATABASE: &str = "kingbus_rebuild";

pub(crate) const UNLOGGED: &str = "SET SESSION sql_log_bin = 0, foreign_key_checks = 0";

const DONORS: &str = "clone_valid_donor_list";
const CLONE_MARK: &str = "kingbus-rebuild-after-";

const CLONE_STATUS: &str = "SELECT ROUND(UNIX_TIMESTAMP(BEGIN_TIME) * 1000), STATE, ERROR_MESSAGE \
    FROM performance_schema.clone_status";

/// A server's latest clone. All fields are empty if it has had none.
#[derive(Default)]
pub(crate) struct CloneStatus {
    pub(crate) id: String,
    pub(crate) state: String,
    pub(crate) error: String,
}

impl CloneStatus {
    pub(crate) fn is_completed(&self) -> bool {
        self.state == "Completed"
    }
}

/// Whether a copy has finished, and the server has yet to be attached.
pub(crate) fn is_copied(world: &mut dyn World, target: &Inspection) -> Result<bool, Error> {
    if let Some(is_loaded) = of_dump(world, &target.server)? {
        return Ok(is_loaded);
    }
    is_cloned(world, &target.server, &target.seen)
}

pub(crate) fn is_cloned(
    world: &mut dyn World,
    server: &Server,
    seen: &Observation,
) -> Result<bool, Error> {
    let Some(previous) = previous_clone(seen) else {
        return Ok(false);
    };
    let last = last_clone(world, server)?;
    Ok(last.is_completed() && last.id != previous)
}

pub(crate) fn is_present(world: &mut dyn World, target: &Inspection) -> Result<bool, Error> {
    Ok(previous_clone(&target.seen).is_some() || of_dump(world, &target.server)?.is_some())
}

/// Returns whether a dump has been loaded completely, or `None` if there is no marker.
pub(crate) fn of_dump(world: &mut dyn World, server: &Server) -> Result<Option<bool>, Error> {
    let query = format!(
        "SELECT (SELECT COUNT(*) FROM information_schema.tables WHERE TABLE_SCHEMA = '{DATABASE}' \
         AND TABLE_NAME = 'loaded') FROM information_schema.schemata WHERE SCHEMA_NAME = '{DATABASE}'"
    );
    Ok(on(world, server).value(&query)?.map(|tables| tables != "0"))
}

pub(crate) fn start_dump() -> [String; 2] {
    [
        format!("CREATE DATABASE IF NOT EXISTS {DATABASE}"),
        format!("DROP TABLE IF EXISTS {DATABASE}.loaded"),
    ]
}

/// Stops the event scheduler, so that a later run knows to start it again.
pub(crate) fn stop_events() -> [String; 2] {
    [
        format!("CREATE TABLE IF NOT EXISTS {DATABASE}.events_stopped (id INT PRIMARY KEY)"),
        "SET GLOBAL event_scheduler = OFF".to_owned(),
    ]
}

pub(crate) fn has_stopped_events(world: &mut dyn World, server: &Server) -> Result<bool, Error> {
    let query = format!(
        "SELECT 1 FROM information_schema.tables WHERE TABLE_SCHEMA = '{DATABASE}' \
         AND TABLE_NAME = 'events_stopped'"
    );
    Ok(on(world, server).value(&query)?.is_some())
}

pub(crate) fn end_dump() -> [String; 2] {
    [
        UNLOGGED.to_owned(),
        format!("CREATE TABLE {DATABASE}.loaded (id INT PRIMARY KEY)"),
    ]
}

/// Returns the statement that allows a donor, and sets the mark after any further `marks`.
pub(crate) fn start_clone(
    seen: &Observation,
    donor: &Server,
    marks: &str,
    previous: &str,
) -> String {
    let donors = format!("{donor}{marks},{CLONE_MARK}{previous}:1");
    settings::set(seen, DONORS, &quoted(&donors))
}

pub(crate) fn is_clone_persisted(world: &mut dyn World, server: &Server) -> Result<bool, Error> {
    let query = format!(
        "SELECT VARIABLE_VALUE FROM performance_schema.persisted_variables WHERE VARIABLE_NAME = '{DONORS}'"
    );
    Ok(on(world, server)
        .value(&query)?
        .is_some_and(|donors| donors.contains(CLONE_MARK)))
}

pub(crate) fn end_clone() -> [String; 2] {
    [
        format!("RESET PERSIST IF EXISTS {DONORS}"),
        format!("SET GLOBAL {DONORS} = DEFAULT"),
    ]
}

/// Returns the mark which says that kingbus has persisted a variable.
pub(crate) fn clone_mark(variable: &str) -> String {
    format!(",kingbus-set-{variable}:1")
}

pub(crate) fn has_clone_mark(seen: &Observation, variable: &str) -> bool {
    seen.variable(DONORS).contains(&clone_mark(variable))
}

fn previous_clone(seen: &Observation) -> Option<&str> {
    let (_, rest) = seen.variable(DONORS).split_once(CLONE_MARK)?;
    rest.strip_suffix(":1")
}

/// Adds the steps that remove either marker, and leave the server read-only.
pub(crate) fn remove(
    world: &mut dyn World,
    target: &Inspection,
    plan: &mut Plan,
) -> Result<(), Error> {
    let (server, title) = (&target.server, "Mark the rebuild as finished");
    if previous_clone(&target.seen).is_some() {
        plan.sql(server, title, end_clone());
    }
    if of_dump(world, server)?.is_some() {
        let statements = vec![UNLOGGED.to_owned(), format!("DROP DATABASE {DATABASE}")];
        plan.sql_past_fence(
            server,
            target.seen.dialect().has_super_read_only,
            title,
            statements,
        );
    }
    Ok(())
}

pub(crate) fn last_clone(world: &mut dyn World, server: &Server) -> Result<CloneStatus, Error> {
    let row = on(world, server).rows(CLONE_STATUS)?.concat();
    Ok(match <[String; 3]>::try_from(row) {
        Ok([id, state, error]) => CloneStatus { id, state, error },
        Err(_) => CloneStatus::default(),
    })
}
