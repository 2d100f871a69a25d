//! Builds the JSON error responses, which carry a message in `error` and a stable code in `code`.

use std::fmt::Display;

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use kingbus_admin_api::ErrorBody;
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_base::invalid::InvalidValue;
use kingbus_cdc_runtime::sinks::error::SinkError;

/// A failed request. Text becomes status 400, and a refusal gets the status of its code.
pub(crate) struct Failure(StatusCode, Refusal);

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Failure {
        let status = match refusal.code {
            ErrorCode::InvalidRequest => StatusCode::BAD_REQUEST,
            ErrorCode::Forbidden => StatusCode::FORBIDDEN,
            ErrorCode::NotFound => StatusCode::NOT_FOUND,
            ErrorCode::Rejected | ErrorCode::NotReceived | ErrorCode::Diverged => {
                StatusCode::CONFLICT
            }
            ErrorCode::Purged => StatusCode::GONE,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        Failure(status, refusal)
    }
}

impl From<(StatusCode, Refusal)> for Failure {
    fn from((status, refusal): (StatusCode, Refusal)) -> Failure {
        Failure(status, refusal)
    }
}

impl From<String> for Failure {
    fn from(text: String) -> Failure {
        Refusal::new(ErrorCode::InvalidRequest, text).into()
    }
}

impl From<&str> for Failure {
    fn from(text: &str) -> Failure {
        text.to_owned().into()
    }
}

impl From<QueryRejection> for Failure {
    fn from(rejection: QueryRejection) -> Failure {
        rejection.body_text().into()
    }
}

impl From<Failure> for Response {
    fn from(failure: Failure) -> Response {
        failure.into_response()
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        refused(self.0, self.1)
    }
}

/// Responds with status 400.
pub(crate) fn bad_request(text: impl Display) -> Response {
    error(StatusCode::BAD_REQUEST, &text.to_string())
}

/// Responds with a refusal of the node, which has status 503.
pub(crate) fn node_refusal(refusal: Refusal) -> Response {
    refused(StatusCode::SERVICE_UNAVAILABLE, refusal)
}

/// Responds with an error that has no more specific code than its HTTP status implies.
pub(crate) fn error(status: StatusCode, text: &str) -> Response {
    refused(status, Refusal::new(implied_code(status), text))
}

/// Responds with a refusal. The HTTP status belongs to the route and does not depend on the code.
pub(crate) fn refused(status: StatusCode, refusal: Refusal) -> Response {
    let body = ErrorBody {
        code: refusal.code,
        error: refusal.text,
    };
    (status, Json(body)).into_response()
}

/// Returns the error code that an HTTP status implies.
pub(crate) fn implied_code(status: StatusCode) -> ErrorCode {
    match status {
        StatusCode::BAD_REQUEST => ErrorCode::InvalidRequest,
        StatusCode::UNAUTHORIZED => ErrorCode::Unauthorized,
        StatusCode::FORBIDDEN => ErrorCode::Forbidden,
        StatusCode::NOT_FOUND => ErrorCode::NotFound,
        StatusCode::GONE => ErrorCode::Purged,
        StatusCode::UPGRADE_REQUIRED => ErrorCode::TlsRequired,
        StatusCode::TOO_MANY_REQUESTS => ErrorCode::TooManyRequests,
        StatusCode::NOT_IMPLEMENTED => ErrorCode::NotImplemented,
        StatusCode::SERVICE_UNAVAILABLE => ErrorCode::Unavailable,
        _ => ErrorCode::Rejected,
    }
}

impl From<InvalidValue> for Failure {
    fn from(error: InvalidValue) -> Failure {
        error.to_string().into()
    }
}

impl From<SinkError> for Failure {
    fn from(error: SinkError) -> Failure {
        error.to_string().into()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    async fn parts(response: Response) -> (u16, Value) {
        let status = response.status().as_u16();
        let body = axum::body::to_bytes(response.into_body(), usize::MAX).await;
        let body = serde_json::from_slice(&body.expect("a body"));
        (status, body.expect("JSON"))
    }

    #[tokio::test]
    async fn error_response_has_a_code_beside_its_message() {
        assert_eq!(
            parts(error(StatusCode::BAD_REQUEST, "bad")).await,
            (400, json!({ "error": "bad", "code": "invalid_request" }))
        );
        let refusal = Refusal::new(ErrorCode::NotCaughtUp, "wait");
        assert_eq!(
            parts(refused(StatusCode::SERVICE_UNAVAILABLE, refusal)).await,
            (503, json!({ "error": "wait", "code": "not_caught_up" }))
        );
    }

    #[test]
    fn manual_lists_every_error_code() {
        let manual = include_str!("../../../../docs/reference/api.md");
        let (_, section) = manual.split_once("## Errors").expect("the section");
        let section = section.split("\n## ").next().expect("its text");
        let rows = section.lines().filter_map(|line| line.strip_prefix("| `"));
        let listed: Vec<&str> = rows.filter_map(|row| row.split('`').next()).collect();
        let codes: Vec<&str> = ErrorCode::ALL.iter().map(|code| code.as_str()).collect();
        assert_eq!(listed, codes);
    }
}
