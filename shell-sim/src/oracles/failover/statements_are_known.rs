//! Checks that the core builds the right SQL for each MySQL version (docs/internals/failover.md).

use kingbus_source::Reply;

use crate::models::fleet::ServerId;
use crate::models::server::UnknownStatement;
use crate::oracles::Violation;

pub(crate) fn statements_are_known(
    server: ServerId,
    sql: &str,
    result: Result<Option<Reply>, UnknownStatement>,
) -> Result<Option<Reply>, Violation> {
    let text = match result {
        Err(_) => format!("the model does not know {sql}"),
        Ok(Some(Reply::Error { code: 1064, .. })) => format!("{server} cannot parse {sql}"),
        Ok(reply) => return Ok(reply),
    };
    Err(Violation::new("statements_are_known", text))
}
