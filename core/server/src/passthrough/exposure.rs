//! Finds out whether the query server's account can read too much, or nothing.

/// The tables in `mysql` with passwords or their hashes, and the column that has them.
const SECRETS: [(&str, &str); 5] = [
    ("slave_master_info", "User_password"),
    ("servers", "Password"),
    ("user", "authentication_string"),
    ("global_priv", "Priv"),
    ("password_history", "Password"),
];

/// Returns queries that read no rows, each with the warning to give if it succeeds.
pub fn password_probes() -> impl Iterator<Item = (String, String)> {
    SECRETS.into_iter().map(|(table, column)| {
        let warning = format!(
            "The query server's account can read passwords in mysql.{table}, and so can every \
             kingbus account with the query privilege. Revoke its SELECT on *.* and on the mysql \
             database, and grant SELECT only on your own databases."
        );
        (
            format!("SELECT `{column}` FROM mysql.`{table}` LIMIT 0"),
            warning,
        )
    })
}

/// Whether the result of `SHOW GRANTS`, which includes the active roles, lets the account read any table.
pub fn grants_select(grants: &[String]) -> bool {
    grants.iter().any(|grant| {
        let privileges = grant
            .strip_prefix("GRANT ")
            .and_then(|rest| rest.split_once(" ON "));
        privileges
            .is_some_and(|(list, _)| list.contains("SELECT") || list.contains("ALL PRIVILEGES"))
    })
}

#[test]
fn account_needs_select_on_something() {
    for (grant, can_read) in [
        ("GRANT REPLICATION CLIENT ON *.* TO `SELECT`@`%`", false),
        ("GRANT `role`@`%` TO `reader`@`%`", false),
        (
            "GRANT INSERT, SELECT (`id`) ON `d`.`t` TO `reader`@`%`",
            true,
        ),
        ("GRANT ALL PRIVILEGES ON `d`.* TO `reader`@`%`", true),
    ] {
        assert_eq!(grants_select(&[grant.to_owned()]), can_read, "{grant}");
    }
}
