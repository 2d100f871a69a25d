//! Checks that kingbus can log in to a source whose commits wait for it. After a restart of all nodes,
//! there is no spare connection.

use kingbus_mysql::{Observation, Privilege};
use kingbus_source::spare::CONNECTION_LIMIT_MIN;

use super::Report;
use super::servers::set;

const CHECK: &str = "lockout";

/// Checks the source, or a candidate that would inherit its semi-sync settings. kingbus connects to `port`,
/// which `command` changes.
pub(super) fn check_server(report: &mut Report, port: u16, seen: &Observation, command: &str) {
    if seen.variable("extra_port").parse() == Ok(port) {
        check_extra_connections(report, seen);
    } else if seen.variable("thread_handling") == "pool-of-threads" {
        check_extra_connections(report, seen);
        warn_of_thread_pool(report, seen, command);
    } else if let Some(grant) = seen.missing_grant(&[Privilege::ConnectionAdmin]) {
        let text = "If waiting commits fill max_connections while all nodes are down, kingbus cannot log \
                    in to acknowledge them.";
        report.warn(CHECK, text, &format!("Run `{grant}`."));
    }
    let mut text = "kingbus can log in if waiting commits fill max_connections.".to_owned();
    if !seen.is_mariadb() && !seen.version.starts_with("5.") {
        text += " Run no GRANT while all nodes are down, because it would block every login.";
    }
    report.otherwise_ok(CHECK, text);
}

fn check_extra_connections(report: &mut Report, seen: &Observation) {
    const LIMIT: &str = "extra_max_connections";
    if let Ok(limit @ ..CONNECTION_LIMIT_MIN) = seen.variable(LIMIT).parse() {
        let text = format!("{LIMIT} is {limit}, which is too few for kingbus.");
        report.warn(
            CHECK,
            text,
            &set(seen, LIMIT, &CONNECTION_LIMIT_MIN.to_string()),
        );
    }
}

fn warn_of_thread_pool(report: &mut Report, seen: &Observation, command: &str) {
    let text = "Waiting commits can occupy the thread pool, and keep a new leader out for a minute or more.";
    let fix = match seen.variable("extra_port") {
        "" => "Set thread_handling = one-thread-per-connection in my.cnf, and restart the server."
            .to_owned(),
        "0" => format!(
            "Set extra_port in my.cnf and restart the server. Then run `{command} --port` with that port, \
             which checks of /writer must name too."
        ),
        port => format!(
            "Connect to its extra_port: `{command} --port {port}`. Checks of /writer must then \
             name that port too."
        ),
    };
    report.warn(CHECK, text, &fix);
}
