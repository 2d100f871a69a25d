//! The error for a flag, key or parameter whose value is refused.

use std::fmt::Display;

/// A value that the user has to correct.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}{reason}", setting.as_ref().map(|name| format!("{name}: ")).unwrap_or_default())]
pub struct InvalidValue {
    /// `None` if only the caller knows where the value is from.
    setting: Option<String>,
    reason: String,
}

impl InvalidValue {
    pub fn new(reason: impl Display) -> InvalidValue {
        InvalidValue {
            setting: None,
            reason: reason.to_string(),
        }
    }

    pub fn of(setting: &str, reason: impl Display) -> InvalidValue {
        InvalidValue {
            setting: Some(setting.to_owned()),
            reason: reason.to_string(),
        }
    }

    pub fn setting(&self) -> Option<&str> {
        self.setting.as_deref()
    }
}
