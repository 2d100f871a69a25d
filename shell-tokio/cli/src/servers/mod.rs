//! Implements the commands that log in to MySQL servers with an operator's account, to prepare, attach,
//! rebuild or compare them.

pub(crate) mod accept_loss;
pub(crate) mod catch_up;
pub(crate) mod compare;
pub(crate) mod compare_world;
pub(crate) mod connections;
pub(crate) mod dump;
pub(crate) mod login_args;
pub(crate) mod mariadb_backup;
pub(crate) mod prepare;
pub(crate) mod programs;
pub(crate) mod provision_world;
pub(crate) mod replica_sql;
pub(crate) mod replicas;
mod salvage;
pub(crate) mod tls_args;

use std::fmt::Write as _;

use anyhow::{Context as _, Result, bail};
use kingbus_base::text::printable;
use kingbus_log::state::failover_state::Server;
use kingbus_platform::config::user_input;
use kingbus_provision::{Plan, Procedure, Step};

use self::provision_world::ProvisionWorld;
use crate::terminal::confirm::ConfirmArgs;
use crate::terminal::interrupt::say_on_interrupt;
use crate::terminal::output::{detail, in_own_stream};
use crate::terminal::progress;
use crate::terminal::warning::{Warning, warn};

const MYSQL_PORT: u16 = 3306;

fn server(text: &str) -> Result<Server> {
    let (host, port) = user_input::server(text, MYSQL_PORT)?;
    Ok(Server { host, port })
}

/// Returns the server of `--host` and `--port`.
pub(crate) fn server_at(host: &str, port: Option<u16>) -> Result<Server> {
    let (host, given) = user_input::host(host).context("--host")?;
    if let Some((given, port)) = given.zip(port).filter(|(given, port)| given != port) {
        bail!("--host has the port {given}, but --port is {port}");
    }
    let port = given.or(port).unwrap_or(MYSQL_PORT);
    Ok(Server { host, port })
}

/// Shows the plan, asks, and executes it. Returns `false` after a dry run.
fn run(procedure: &Procedure, world: &mut ProvisionWorld, confirm: &ConfirmArgs) -> Result<bool> {
    let plan = procedure.plan(world)?;
    let text = in_own_stream(&describe(&plan, confirm.is_dry_run()));
    let is_agreed = match procedure {
        Procedure::Rebuild(_) => confirm.insist("Erase and rebuild it?", &text)?,
        Procedure::Prepare(_)
        | Procedure::SemiSync(_)
        | Procedure::Attach(_)
        | Procedure::Detach(_) => {
            if plan.steps.is_empty() && !confirm.is_dry_run() {
                return detail(&text).map(|()| true);
            }
            confirm.proceed("Proceed?", || Ok(text))?
        }
    };
    if is_agreed {
        say_on_interrupt(
            "Interrupted. Run the same command again to resume, unless only the comparison was left.",
        );
        let result = procedure.execute(world, &plan);
        progress::show("");
        result.context("Stopped")?;
        plan.omission
            .map(Warning::Incomplete)
            .into_iter()
            .for_each(warn);
    }
    Ok(is_agreed)
}

fn describe(plan: &Plan, with_sql: bool) -> String {
    let mut out = String::new();
    let steps: Vec<&Step> = plan.outline().collect();
    let only = steps.first().map(|step| &step.server);
    let only = only.filter(|server| steps.iter().all(|step| step.server == **server));
    if let Some(server) = only {
        let _ = writeln!(out, "On {server}:");
    }
    let is_same = |one: &&Step, other: &&Step| {
        one.title == other.title && one.statements() == other.statements()
    };
    for (number, same) in (1..).zip(steps.chunk_by(is_same)) {
        let servers: Vec<String> = same.iter().map(|step| step.server.to_string()).collect();
        let place = only.map_or_else(|| format!("{}: ", servers.join(", ")), |_| String::new());
        let _ = writeln!(out, "{number:>4}. {place}{}", printable(&same[0].title));
        for statement in same[0].statements().iter().filter(|_| with_sql) {
            let _ = writeln!(out, "        {};", printable(statement));
        }
    }
    for note in &plan.notes {
        let _ = writeln!(out, "note: {note}");
    }
    out
}
