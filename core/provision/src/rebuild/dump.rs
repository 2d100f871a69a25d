//! Copies a donor with the server's own dump tool and client.

use kingbus_base::sql::identifier;
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::{Action, on, require};

use super::Rebuild;
use crate::channel::on_each_channel;
use crate::dump::{Dump, series};
use crate::error::{Error, Problem};
use crate::inspection::Inspection;
use crate::marker;
use crate::plan::Plan;
use crate::world::{Task, World};

/// `SUPER` lets the dump name the definers of its routines.
const TO_LOAD: [&str; 11] = [
    "CREATE",
    "DROP",
    "ALTER",
    "INSERT",
    "LOCK TABLES",
    "CREATE VIEW",
    "CREATE ROUTINE",
    "ALTER ROUTINE",
    "TRIGGER",
    "EVENT",
    "SUPER",
];

pub(super) fn plan(
    world: &mut dyn World,
    rebuild: &Rebuild,
    recipient: &Inspection,
    donor: &Inspection,
    databases: &[String],
    plan: &mut Plan,
) -> Result<(), Error> {
    let (server, seen) = (&recipient.server, &recipient.seen);
    require(server, seen, &TO_LOAD)?;
    let (own, other) = (series(seen.release()), series(donor.seen.release()));
    if own != other {
        return Err(recipient.problem(Problem::CannotDump(format!(
            "it runs {own} and the donor {other}, whose accounts are stored differently. Rebuild it \
             with the donor's version, and upgrade it in place afterwards"
        ))));
    }
    let dump = Dump::plan(
        world,
        &donor.server,
        &donor.seen,
        &donor.cluster.stored,
        &rebuild.accepted_columns,
    )?;
    if let Some(table) = &dump.locked_table {
        let donor_name = &donor.server;
        if donor.is_source() && rebuild.donor.is_none() {
            return Err(recipient.problem(Problem::CannotDump(format!(
                "because of {table}, it would block all writes on the source until it ends. Name a replica \
                 with --donor, or accept that with --donor {donor_name}"
            ))));
        }
        plan.notes.push(format!(
            "Because of {table}, the dump blocks writes on {donor_name} until it ends."
        ));
    }
    let has_events = !on(world, &donor.server)
        .statements_to_disable_events(&donor.seen)?
        .is_empty();
    let runs_events =
        has_events && seen.is_on("event_scheduler") || marker::has_stopped_events(world, server)?;
    let mut erasure = erasure(recipient, databases);
    if runs_events {
        erasure.extend(marker::stop_events());
    }
    plan.sql(server, "ERASE ALL ITS DATA", erasure);
    let title = format!(
        "Load the output of {} {} on {}",
        dump.tools.dump,
        dump.options.join(" "),
        donor.server
    );
    let trial = Task::TryTools(dump.clone());
    plan.check(
        server,
        "Try the dump tool and the client",
        move |world, server| world.perform(server, &trial),
    );
    let checked = dump.clone();
    plan.check(
        server,
        "Check that a dump keeps all values",
        move |world, server| checked.check_values(world, server),
    );
    plan.task(server, title, Task::Load(dump));
    if has_events {
        plan.call(
            server,
            "Disable its scheduled events, as on any replica",
            disable_events,
        );
    }
    let restart = runs_events.then(|| "SET GLOBAL event_scheduler = ON".to_owned());
    plan.sql(server, "Start its event scheduler again", restart);
    plan.sql(server, "Mark the copy as complete", marker::end_dump());
    Ok(())
}

fn disable_events(world: &mut dyn World, server: &Server) -> Result<(), Error> {
    let mut session = on(world, server);
    let seen = session.identify()?;
    session.execute(marker::UNLOGGED)?;
    for statement in session.statements_to_disable_events(&seen)?.concat() {
        session.execute(&statement)?;
    }
    Ok(())
}

fn erasure(recipient: &Inspection, databases: &[String]) -> Vec<String> {
    let seen = &recipient.seen;
    let mut statements = vec![marker::UNLOGGED.to_owned()];
    statements.extend(marker::start_dump());
    statements.extend(on_each_channel(seen, |name| vec![Action::Remove(name)]));
    // Without its GTIDs, no replica or failover takes the rest for complete.
    if seen.is_on("log_bin") || !seen.is_mariadb() {
        statements.push(seen.release().reset_binlog().to_owned());
    }
    if seen.is_mariadb() {
        statements.push("SET GLOBAL gtid_slave_pos = ''".to_owned());
    }
    statements.extend(
        databases
            .iter()
            .map(|name| format!("DROP DATABASE {}", identifier(name))),
    );
    statements
}
