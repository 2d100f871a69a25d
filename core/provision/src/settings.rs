//! Plans the settings and plugins that several procedures give a server.

use kingbus_log::state::failover_state::Server;
use kingbus_log::state::intents::Persisted;
use kingbus_mysql::{Action, Observation, Privilege};

use crate::plan::{Plan, statements_of};

/// The values of `gtid_mode`, which changes only by one step at a time.
pub(crate) const GTID_MODES: [&str; 4] = ["OFF", "OFF_PERMISSIVE", "ON_PERMISSIVE", "ON"];

/// Returns the statement that sets a global variable, and persists it if the server can.
pub(crate) fn set(seen: &Observation, name: &str, value: &str) -> String {
    let scope = if seen.dialect().can_persist {
        "PERSIST"
    } else {
        "GLOBAL"
    };
    format!("SET {scope} {name} = {value}")
}

/// Asks for these lines in the option file, if the server cannot persist them.
pub(crate) fn note_option_file(plan: &mut Plan, server: &Server, seen: &Observation, lines: &str) {
    if !seen.dialect().can_persist {
        plan.notes.push(format!(
            "{server} cannot persist settings. Add this to its option file, or a restart undoes it: {lines}"
        ));
    }
}

/// Whether a MySQL server has yet to reach this `gtid_mode`.
pub(crate) fn is_before(seen: &Observation, mode: &str) -> bool {
    let rank = |mode: &str| GTID_MODES.iter().position(|known| *known == mode);
    !seen.is_mariadb() && rank(seen.variable("gtid_mode")) < rank(mode)
}

pub(crate) fn enable_strict_mode(plan: &mut Plan, server: &Server, seen: &Observation) {
    if seen.is_mariadb() && !seen.is_on("gtid_strict_mode") {
        let statement = set(seen, "gtid_strict_mode", "ON");
        plan.sql(server, "Enable gtid_strict_mode", [statement]);
        note_option_file(plan, server, seen, "gtid_strict_mode = ON");
    }
}

/// Has the binlog name the columns or not, where the server has that choice. Without the names, DDL that
/// bypasses the binlog can put a hidden value under another column's name.
pub(crate) fn set_row_metadata(
    plan: &mut Plan,
    server: &Server,
    seen: &Observation,
    is_full: bool,
) {
    const NAME: &str = "binlog_row_metadata";
    if seen
        .variables
        .get(NAME)
        .is_none_or(|value| (value == "FULL") == is_full)
    {
        return;
    }
    let value = if is_full { "FULL" } else { "MINIMAL" };
    if seen.has(Privilege::SystemVariablesAdmin) {
        plan.sql(
            server,
            format!("Set {NAME} to {value}"),
            [set(seen, NAME, value)],
        );
        note_option_file(plan, server, seen, &format!("{NAME} = {value}"));
    } else {
        plan.notes.push(format!(
            "{server} does not let this account set {NAME} = {value}. Set it in the provider's console."
        ));
    }
}

/// The plugins come first, because that step depends on `super_read_only` being as it was observed.
pub(crate) fn prepare_candidate(plan: &mut Plan, server: &Server, seen: &Observation) {
    install_plugins(plan, server, seen);
    make_read_only(plan, server, seen);
}

/// Installs the semi-sync plugin, which stays disabled, and the clone plugin.
pub(crate) fn install_plugins(plan: &mut Plan, server: &Server, seen: &Observation) {
    let role = seen.release().semi_sync_role();
    let mut statements = Vec::new();
    if !seen.has_semi_sync_plugin() {
        statements.push(format!(
            "INSTALL PLUGIN rpl_semi_sync_{role} SONAME 'semisync_{role}.so'"
        ));
    }
    if lacks_clone_plugin(seen) {
        statements.push(INSTALL_CLONE.to_owned());
    }
    plan.sql_past_fence(
        server,
        seen.is_on("super_read_only"),
        "Install plugins",
        statements,
    );
}

pub(crate) const INSTALL_CLONE: &str = "INSTALL PLUGIN clone SONAME 'mysql_clone.so'";

pub(crate) fn lacks_clone_plugin(seen: &Observation) -> bool {
    seen.release().has_clone() && !seen.variables.contains_key("clone_valid_donor_list")
}

pub(crate) fn make_read_only(plan: &mut Plan, server: &Server, seen: &Observation) {
    let dialect = seen.dialect();
    let actions = [Action::Fence, Action::Persist(Persisted::both(true))];
    plan.sql(
        server,
        "Make it read-only",
        statements_of(&actions, dialect),
    );
}

/// On a replica, semi-sync would make the applier wait for acknowledgements that nobody sends.
pub(crate) fn disable_semi_sync(plan: &mut Plan, server: &Server, seen: &Observation) {
    let persisted = seen.persisted.as_ref();
    let returns = persisted.and_then(|all| all.get("rpl_semi_sync_source_enabled"));
    if seen.semi_sync().is_some() || returns.is_some_and(|value| value == "ON") {
        let actions = [Action::DisableSemiSync { persist: true }];
        plan.sql(
            server,
            "Disable semi-sync",
            statements_of(&actions, seen.dialect()),
        );
    }
}

#[test]
fn candidate_gets_its_plugins_while_super_read_only_is_off() {
    let server = Server {
        host: "db2".to_owned(),
        port: 3306,
    };
    for initial in ["OFF", "ON"] {
        let seen = Observation {
            version: "8.4.2".to_owned(),
            variables: [("super_read_only".to_owned(), initial.to_owned())].into(),
            ..Observation::default()
        };
        let mut plan = Plan::default();
        prepare_candidate(&mut plan, &server, &seen);
        let mut is_fenced = initial == "ON";
        let mut installed = 0;
        for statement in plan.steps.iter().flat_map(|step| step.statements()) {
            if let Some(value) = statement.strip_prefix("SET GLOBAL super_read_only = ") {
                is_fenced = value == "ON";
            } else if statement.starts_with("INSTALL PLUGIN") {
                assert!(!is_fenced, "{statement}");
                installed += 1;
            }
        }
        assert_eq!((installed, is_fenced), (2, true));
    }
}

#[test]
fn row_metadata_is_set_only_where_it_exists_and_differs() {
    let server = Server {
        host: "db2".to_owned(),
        port: 3306,
    };
    for (value, is_full, expected) in [
        (Some("MINIMAL"), true, Some("FULL")),
        (Some("FULL"), false, Some("MINIMAL")),
        (Some("FULL"), true, None),
        (Some("NO_LOG"), false, None),
        (None, true, None),
    ] {
        let variable = value.map(|value| ("binlog_row_metadata".to_owned(), value.to_owned()));
        let seen = Observation {
            version: "8.4.2".to_owned(),
            variables: variable.into_iter().collect(),
            ..Observation::default()
        };
        let mut plan = Plan::default();
        set_row_metadata(&mut plan, &server, &seen, is_full);
        let statements = plan.steps.iter().flat_map(|step| step.statements());
        let text = String::from_iter(statements.chain(plan.notes.clone()));
        match expected {
            Some(value) => assert!(
                text.contains(&format!("binlog_row_metadata = {value}")),
                "{text}"
            ),
            None => assert_eq!(text, ""),
        }
    }
}
