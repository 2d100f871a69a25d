//! Finds out whether pass-through clients could read passwords on the query server.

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
