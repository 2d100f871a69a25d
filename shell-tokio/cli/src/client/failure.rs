//! Reports why a command has failed: as text on standard error and, with `--json`, as a document with a code.

use anyhow::Error;
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_base::invalid::InvalidValue;
use serde_json::json;

use super::{ClientError, note};
use crate::terminal::output::{self, Incomplete};

/// Prints the error, and returns the usual exit code for it.
pub(crate) fn report(error: &Error) -> u8 {
    let text = output::in_own_stream(&format!("{error:#}"));
    note(&format!("kingbus: {text}"));
    if error.is::<Incomplete>() {
        report_as_json("incomplete", &text);
        return Incomplete::EXIT_CODE;
    }
    report_as_json(code(error).as_str(), &text);
    1
}

/// Does nothing if standard output already has the command's document or data.
pub(crate) fn report_as_json(code: &str, text: &str) {
    if output::is_json() && !output::is_claimed() {
        // The exit code and standard error remain.
        let _ = output::say(&output::pretty(&json!({ "code": code, "error": text })));
    }
}

/// Returns the node's code, or the closest one for a failure on this side.
pub(crate) fn code(error: &Error) -> ErrorCode {
    let known = error.chain().find_map(|cause| {
        let of_client = cause.downcast_ref().map(ClientError::code);
        let of_node = cause.downcast_ref().map(|refusal: &Refusal| refusal.code);
        let of_input = cause
            .is::<InvalidValue>()
            .then_some(ErrorCode::InvalidRequest);
        of_client.or(of_node).or(of_input)
    });
    known.unwrap_or(ErrorCode::Rejected)
}
