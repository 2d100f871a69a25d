//! Copies a donor with the server's own dump tool and client.

use kingbus_base::sql::identifier;
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::{Action, is_user_database, on, printable, require};
use kingbus_source::Release;

use super::safety;
use crate::channel::on_each_channel;
use crate::error::{Error, Problem};
use crate::inspection::Inspection;
use crate::marker;
use crate::plan::Plan;
use crate::tools::{Dump, Tools};
use crate::world::{Task, World};

pub(crate) const TO_DUMP: [&str; 6] = [
    "SELECT",
    "SHOW VIEW",
    "TRIGGER",
    "EVENT",
    "LOCK TABLES",
    "RELOAD",
];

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

const ENABLED_EVENTS: &str = "SELECT EVENT_SCHEMA, EVENT_NAME, DEFINER FROM information_schema.events \
    WHERE STATUS = 'ENABLED'";

/// A column with a fixed number of decimals is dumped exactly.
const FLOAT_COLUMNS: &str = "SELECT TABLE_SCHEMA, TABLE_NAME, COLUMN_NAME FROM information_schema.columns \
    JOIN information_schema.tables USING (TABLE_SCHEMA, TABLE_NAME) WHERE DATA_TYPE = 'float' AND \
    NUMERIC_SCALE IS NULL AND EXTRA NOT LIKE '%GENERATED' AND TABLE_TYPE <> 'VIEW'";

pub(super) fn plan(
    world: &mut dyn World,
    recipient: &Inspection,
    donor: &Inspection,
    is_donor_named: bool,
    databases: &[String],
    plan: &mut Plan,
) -> Result<(), Error> {
    let (server, seen) = (&recipient.server, &recipient.seen);
    require(server, seen, &TO_LOAD)?;
    require(&donor.server, &donor.seen, &TO_DUMP)?;
    refuse_partial_revokes(world, &donor.server)?;
    let tools = world.tools(seen.release().flavor())?;
    let locked_table = other_engine_table(world, &donor.server)?;
    if let Some(obstacle) = obstacle(world, recipient, donor, &tools)? {
        return Err(recipient.problem(Problem::CannotDump(obstacle)));
    }
    if let Some(table) = &locked_table {
        let donor_name = &donor.server;
        if donor.is_source() && !is_donor_named {
            return Err(recipient.problem(Problem::CannotDump(format!(
                "because of {table}, it would block all writes on the source until it ends. Name a replica \
                 with --donor, or accept that with --donor {donor_name}"
            ))));
        }
        plan.notes.push(format!(
            "Because of {table}, the dump blocks writes on {donor_name} until it ends."
        ));
    }
    let has_events = on(world, &donor.server).value(ENABLED_EVENTS)?.is_some();
    let runs_events =
        has_events && seen.is_on("event_scheduler") || marker::has_stopped_events(world, server)?;
    let mut erasure = erasure(recipient, databases);
    if runs_events {
        erasure.extend(marker::stop_events());
    }
    plan.sql(server, "ERASE ALL ITS DATA", erasure);
    let mut dump_options = options(&tools, locked_table.is_some());
    dump_options.push("--flush-privileges");
    dump_options.extend(seen.is_mariadb().then_some("--master-data=1"));
    let dump = Dump {
        donor: donor.server.clone(),
        dump_options,
        tools,
    };
    let title = format!(
        "Load the output of {} {} on {}",
        dump.tools.dump,
        dump.dump_options.join(" "),
        donor.server
    );
    let trial = Task::TryTools(dump.clone());
    plan.check(
        server,
        "Try the dump tool and the client",
        move |world, server| world.perform(server, &trial),
    );
    let donor = donor.server.clone();
    plan.check(
        server,
        "Check that a dump keeps all FLOAT values",
        move |world, server| match rounded_float(world, &donor)? {
            Some(column) => Err(Problem::RoundedFloats(column).of(server)),
            None => Ok(()),
        },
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

/// A dump silently leaves out what its account cannot see.
pub(crate) fn refuse_partial_revokes(world: &mut dyn World, donor: &Server) -> Result<(), Error> {
    let grants = on(world, donor).rows("SHOW GRANTS")?.concat();
    match grants.iter().find(|line| hides_from_dump(line)) {
        Some(line) => Err(Problem::PartialRevoke(printable(line)).of(donor)),
        None => Ok(()),
    }
}

fn hides_from_dump(grant: &str) -> bool {
    let Some((list, object)) = grant
        .strip_prefix("REVOKE ")
        .and_then(|rest| rest.split_once(" ON "))
    else {
        return false;
    };
    // Managed services revoke much on these. A dump skips sys, and only reads the rows of mysql.
    let needed: &[&str] = match object.split_once(".* ") {
        Some(("`sys`", _)) => &[],
        Some(("`mysql`", _)) => &["SELECT"],
        _ => &TO_DUMP,
    };
    list.split(", ").any(|name| needed.contains(&name))
}

/// Returns a column that a dump would change. The tools print a FLOAT with six digits, and that text can be
/// closer to another FLOAT.
pub(crate) fn rounded_float(
    world: &mut dyn World,
    donor: &Server,
) -> Result<Option<String>, Error> {
    let query = format!("{FLOAT_COLUMNS} AND {}", is_user_database("TABLE_SCHEMA"));
    for row in on(world, donor).rows(&query)? {
        let [database, table, column] = &row[..] else {
            continue;
        };
        let [database, table, column] = [database, table, column].map(|name| identifier(name));
        let query = format!(
            "SELECT 1 FROM {database}.{table} WHERE {column} <> 0 AND ABS({column} - CONCAT({column})) > \
             POW(2, FLOOR(LOG2(GREATEST(ABS({column}), 1e-38))) - 24) LIMIT 1"
        );
        if on(world, donor).value(&query)?.is_some() {
            return Ok(Some(printable(&format!("{database}.{table}.{column}"))));
        }
    }
    Ok(None)
}

/// A dump of the source has them enabled, and each run would be an errant transaction.
fn disable_events(world: &mut dyn World, server: &Server) -> Result<(), Error> {
    let mut session = on(world, server);
    let keyword = session.identify()?.release().event_replica_keyword();
    session.execute(marker::UNLOGGED)?;
    for row in session.rows(ENABLED_EVENTS)? {
        let [database, name, definer] = &row[..] else {
            continue;
        };
        // The event would otherwise get this account as its definer. A role has no host.
        let definer = match definer.rsplit_once('@').unwrap_or((definer, "")) {
            (role, "") => identifier(role),
            (user, host) => format!("{}@{}", identifier(user), identifier(host)),
        };
        let [database, name] = [database, name].map(|name| identifier(name));
        session.execute(&format!(
            "ALTER DEFINER = {definer} EVENT {database}.{name} DISABLE ON {keyword}"
        ))?;
    }
    Ok(())
}

fn obstacle(
    world: &mut dyn World,
    recipient: &Inspection,
    donor: &Inspection,
    tools: &Tools,
) -> Result<Option<String>, Error> {
    let series = |Release([major, minor, _])| format!("{major}.{minor}");
    let (own, other) = (
        series(recipient.seen.release()),
        series(donor.seen.release()),
    );
    let packet_bytes = |target: &Inspection| {
        target
            .seen
            .variable("max_allowed_packet")
            .parse::<u64>()
            .ok()
    };
    Ok(if own != other {
        Some(format!(
            "it runs {own} and the donor {other}, whose accounts are stored differently"
        ))
    } else if series(tools.release) != other {
        Some(format!(
            "{} is of version {}. Put that of {other} first on the PATH",
            tools.dump,
            series(tools.release)
        ))
    } else if packet_bytes(recipient) < packet_bytes(donor) {
        Some(
            "its max_allowed_packet is lower than the donor's, so a large row would not fit"
                .to_owned(),
        )
    } else if !safety::prepared_transactions(world, &donor.server, &donor.seen)?.is_empty() {
        Some(
            "the donor has prepared XA transactions, which a dump leaves out. Wait until they end"
                .to_owned(),
        )
    } else {
        None
    })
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

/// Without a position option, the GTIDs of older tools do not match the rows, and 8.0 logs a `FLUSH TABLES`.
/// MariaDB's `--master-data` is left to the caller.
pub(crate) fn options(tools: &Tools, locks_tables: bool) -> Vec<&'static str> {
    let mut options = vec![
        "--all-databases",
        if locks_tables {
            "--lock-all-tables"
        } else {
            "--single-transaction"
        },
        "--routines",
        "--events",
        "--triggers",
        "--hex-blob",
        // These list what the donor has loaded, which the recipient has not.
        "--ignore-table=mysql.plugin",
        "--ignore-table=mysql.component",
        "--default-character-set=utf8mb4",
        "--max-allowed-packet=1G",
    ];
    options.extend(if tools.release.flavor().is_mariadb() {
        &["--gtid", "--ignore-table=mysql.gtid_slave_pos"][..]
    } else if tools.release.has_replica_variables() {
        &["--set-gtid-purged=ON", "--source-data=2"]
    } else {
        &["--set-gtid-purged=ON", "--master-data=2"]
    });
    options
}

/// Returns one table whose engine is not InnoDB. Neither CLONE nor a consistent snapshot covers it.
pub(crate) fn other_engine_table(
    world: &mut dyn World,
    server: &Server,
) -> Result<Option<String>, Error> {
    let query = format!(
        "SELECT CONCAT(TABLE_SCHEMA, '.', TABLE_NAME, ' (', ENGINE, ')') FROM information_schema.tables \
         WHERE ENGINE <> 'InnoDB' AND {} ORDER BY 1 LIMIT 1",
        is_user_database("TABLE_SCHEMA")
    );
    let name = on(world, server).value(&query)?;
    Ok(name.map(|name| printable(&name)))
}

#[test]
fn only_a_revoke_that_hides_something_is_refused() {
    for (grant, hides) in [
        ("GRANT SELECT ON *.* TO `a`@`%`", false),
        ("REVOKE INSERT, TRIGGER ON `shop`.* FROM `a`@`%`", true),
        ("REVOKE INSERT ON `shop`.* FROM `a`@`%`", false),
        (
            "REVOKE INSERT, EVENT, TRIGGER ON `mysql`.* FROM `a`@`%`",
            false,
        ),
        ("REVOKE SELECT ON `mysql`.* FROM `a`@`%`", true),
    ] {
        assert_eq!(hides_from_dump(grant), hides, "{grant}");
    }
}
