//! Translates administrative statements into requests for the shell.

use kingbus_api::states::Commits;

use super::{SessionState, StatementContext};
use crate::errors;
use crate::node_request::{NewSource, NodeRequest, Secret};
use crate::result::SqlError;
use crate::sql::{Expression, Operation};

/// Options of CHANGE REPLICATION SOURCE TO that are accepted and ignored, because kingbus already
/// behaves that way.
const IGNORED_OPTIONS: &str =
    "SOURCE_AUTO_POSITION SOURCE_CONNECT_RETRY SOURCE_RETRY_COUNT SOURCE_HEARTBEAT_PERIOD";

const GTID_MODES: [&str; 3] = ["slave_pos", "replica_pos", "current_pos"];

const COMMITS_BLOCKED: &str = "The source uses semi-sync. Its commits are blocked until kingbus replicates \
    from it again, or semi-sync is disabled there.";
const FUTURE_PURGE: &str = "The time is in the future, so only the current binlog file is kept.";

impl SessionState {
    /// Builds the request for an administrative statement. Fails if privileges are missing or the
    /// statement is invalid.
    pub(super) fn operation(
        &self,
        operation: &Operation,
        unix_time: u64,
    ) -> Result<NodeRequest, SqlError> {
        let (question, privilege, instead) = match operation {
            Operation::Kill { id, query_only } => {
                let id = id.unwrap_or(self.connection_id);
                if *query_only && id == self.connection_id {
                    // As in MySQL, the statement interrupts itself.
                    return Err(errors::interrupted());
                }
                return Ok(NodeRequest::Kill {
                    id,
                    any_user: self.rights.admin,
                    query_only: *query_only,
                });
            }
            Operation::PurgeTo(file) => {
                let question = NodeRequest::PurgeTo(file.clone());
                (question, "BINLOG_ADMIN", "kingbus purge")
            }
            Operation::PurgeBefore(time) => {
                let known = StatementContext {
                    unix_time,
                    told: None,
                };
                let question = NodeRequest::PurgeBefore(self.instant(time, known)?);
                (question, "BINLOG_ADMIN", "kingbus purge")
            }
            Operation::Follow(follow) => {
                let instead = if *follow {
                    "kingbus source resume"
                } else {
                    "kingbus source pause"
                };
                (
                    NodeRequest::Follow(*follow),
                    "REPLICATION_SLAVE_ADMIN",
                    instead,
                )
            }
            Operation::Forget => {
                let question = NodeRequest::SetSource(None);
                (question, "REPLICATION_SLAVE_ADMIN", "kingbus source unset")
            }
            Operation::Change(options) => {
                let question = NodeRequest::SetSource(Some(self.new_source(options, unix_time)?));
                (question, "REPLICATION_SLAVE_ADMIN", "kingbus source set")
            }
        };
        if self.rights.admin {
            return Ok(question);
        }
        let text = format!(
            "Access denied; you need (at least one of) the SUPER or {privilege} privilege(s) for this \
             operation; use `{instead}`, or an account that has it"
        );
        Err(SqlError::new(1227, "42000", text))
    }

    /// Returns the warning for an operation that has succeeded.
    pub(super) fn warning_of(
        &self,
        operation: &Operation,
        known: StatementContext<'_>,
    ) -> Option<&'static str> {
        match operation {
            Operation::Follow(false) | Operation::Forget => {
                (known.status()?.source.commits == Commits::Quorum).then_some(COMMITS_BLOCKED)
            }
            Operation::PurgeBefore(time) => {
                (self.instant(time, known).ok()? > known.unix_time).then_some(FUTURE_PURGE)
            }
            Operation::Follow(true)
            | Operation::PurgeTo(_)
            | Operation::Change(_)
            | Operation::Kill { .. } => None,
        }
    }

    fn new_source(
        &self,
        options: &[(String, Expression)],
        unix_time: u64,
    ) -> Result<NewSource, SqlError> {
        let known = StatementContext {
            unix_time,
            told: None,
        };
        let mut new = NewSource::default();
        for (name, value) in options {
            let value = self.evaluate(value, known)?.0.text().unwrap_or_default();
            match name.as_str() {
                "SOURCE_HOST" => new.host = Some(value),
                "SOURCE_USER" => new.user = Some(value),
                "SOURCE_PASSWORD" => new.password = Some(Secret(value)),
                "SOURCE_PORT" => {
                    let port = value.parse().map_err(|_| {
                        SqlError::new(1210, "HY000", "SOURCE_PORT must be 1 to 65535")
                    })?;
                    new.port = Some(port);
                }
                "SOURCE_COMPRESSION_ALGORITHMS" => new.compression_algorithms = Some(value),
                "SOURCE_ZSTD_COMPRESSION_LEVEL" => {
                    // An invalid level becomes 0, which is later rejected with the valid range.
                    new.zstd_compression_level = Some(value.parse().unwrap_or(0));
                }
                "SOURCE_SSL" => new.ssl = Some(value != "0"),
                "SOURCE_SSL_VERIFY_SERVER_CERT" => new.verifies_identity = Some(value != "0"),
                "SOURCE_USE_GTID" if GTID_MODES.contains(&&*value.to_ascii_lowercase()) => {}
                "SOURCE_USE_GTID" => {
                    let text = "kingbus always replicates by GTID. Use MASTER_USE_GTID = slave_pos";
                    return Err(SqlError::new(1235, "42000", text));
                }
                "GET_SOURCE_PUBLIC_KEY" => new.get_public_key = Some(value != "0"),
                name if IGNORED_OPTIONS.split(' ').any(|harmless| harmless == name) => {}
                name => {
                    let text = format!(
                        "kingbus does not support {name}. It always replicates by GTID, and certificates \
                         and keys can only be set with `kingbus source set`"
                    );
                    return Err(SqlError::new(1235, "42000", text));
                }
            }
        }
        Ok(new)
    }
}
