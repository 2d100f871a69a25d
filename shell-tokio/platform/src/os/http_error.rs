//! Describes errors of the HTTP client.

use std::error::Error;

/// Returns the root cause. reqwest's own text only says that sending a request failed.
pub fn describe(error: &reqwest::Error) -> String {
    let causes = std::iter::successors(Some(error as &dyn Error), |error| (*error).source());
    causes.last().unwrap_or(error).to_string()
}
