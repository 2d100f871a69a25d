//! Explains why an account management statement was not accepted. The errors never quote the
//! statement, which may contain a password.

use kingbus_protocol::account_name::host_refusal;

use super::Parser;
use super::token::Kind;
use crate::result::SqlError;

/// The first keywords of each statement, and what kingbus supports of it.
const LIMITS: [(&[&str], &str); 15] = [
    (
        &["create", "user"],
        "kingbus accepts only this form, for one account at a time: CREATE USER [IF NOT EXISTS] name \
         IDENTIFIED [WITH {caching_sha2_password | mysql_native_password}] {BY 'password' | AS 'hash'} \
         [REQUIRE {NONE | SSL | X509}]. It has no password expiry, account locking or resource limits.",
    ),
    (
        &["alter", "user"],
        "kingbus accepts only this form, for one account at a time: ALTER USER name [IDENTIFIED [WITH \
         {caching_sha2_password | mysql_native_password}] {BY 'password' | AS 'hash'} [RETAIN CURRENT \
         PASSWORD] | DISCARD OLD PASSWORD] [REQUIRE {NONE | SSL | X509}]. It has no password expiry, \
         account locking or resource limits.",
    ),
    (
        &["drop", "user"],
        "kingbus accepts only this form, for one account at a time: DROP USER [IF EXISTS] name.",
    ),
    (
        &["set", "password"],
        "kingbus accepts only this form: SET PASSWORD [FOR name] = 'password' [RETAIN CURRENT PASSWORD].",
    ),
    (
        &["grant"],
        "kingbus has only global privileges and no roles. Use this form, for one existing account at a \
         time: GRANT privileges ON *.* TO name.",
    ),
    (
        &["revoke"],
        "kingbus has only global privileges and no roles. Use this form, for one account at a time: \
         REVOKE privileges ON *.* FROM name.",
    ),
    (
        &["show", "grants"],
        "kingbus accepts only this form: SHOW GRANTS [FOR name].",
    ),
    (
        &["show", "create", "user"],
        "kingbus accepts only this form: SHOW CREATE USER [name].",
    ),
    (
        &["rename", "user"],
        "kingbus cannot rename an account. Copy it with SHOW CREATE USER and SHOW GRANTS, then drop it.",
    ),
    (
        &["create", "or", "replace", "user"],
        "kingbus cannot replace an account. Use ALTER USER, or DROP USER and CREATE USER.",
    ),
    (&["create", "role"], NO_ROLES),
    (&["drop", "role"], NO_ROLES),
    (&["set", "role"], NO_ROLES),
    (&["set", "default", "role"], NO_ROLES),
    (
        &["show", "privileges"],
        "kingbus has three privileges: REPLICATION SLAVE, REPLICATION CLIENT and SUPER.",
    ),
];

const NO_ROLES: &str = "kingbus has no roles. Grant privileges to each account.";

impl Parser<'_> {
    /// Returns the error for a statement that was not accepted, if it concerns accounts.
    pub(super) fn account_error(&mut self) -> Option<SqlError> {
        self.at = 0;
        let (_, limit) = LIMITS.iter().find(|(words, _)| self.words(words))?;
        // The lexer reads the `@host` of an account as a user variable.
        let host = self.tokens.windows(2).find_map(|pair| match &pair[1].kind {
            Kind::UserVariable(host) if pair[0].end == pair[1].start => {
                Some(host).filter(|host| !["%", ""].contains(&host.as_str()))
            }
            _ => None,
        });
        let text = host.map_or_else(|| (*limit).to_owned(), |host| host_refusal(host));
        Some(SqlError::new(1235, "42000", text))
    }
}
