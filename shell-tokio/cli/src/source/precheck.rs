//! Stores connection settings once the leader has tested them.

use anyhow::Result;
use kingbus_admin_api::Done;
use kingbus_admin_api::request::Request;
use kingbus_admin_api::source::Precheck;
use kingbus_api::refusal::ErrorCode;

use crate::client::Client;
use crate::terminal::confirm::ask;
use crate::terminal::warning::{Warning, warn};

/// Stores a server's connection settings. If they do not work yet, it asks first or warns.
///
/// Returns whether the settings passed their test.
pub(super) fn store_settings(
    client: &Client,
    force: bool,
    request: impl Fn(&Precheck) -> Request<Done>,
) -> Result<bool> {
    let send = |force: bool| {
        client.call(&request(&Precheck {
            force,
            strict: !force,
        }))
    };
    match send(force) {
        Err(error) if error.code() == ErrorCode::Unavailable && !force => {
            warn(Warning::Advice(format!(
                "these settings do not work yet: {error}\n"
            )));
            ask("Store them anyway?")?;
            send(true)?;
            Ok(false)
        }
        sent => {
            sent?;
            Ok(!force)
        }
    }
}
