//! Defines the warnings that a command reports besides its result.
//!
//! There is no warning for a result that is known beforehand to be wrong, or to lose or leak data. That is
//! a [`Refusal`](crate::refusal::Refusal), and only an option that names the risk overrides it.

use std::fmt;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Warning {
    /// The result is right. The text describes a side effect, or a step that remains.
    Advice(String),
    /// The result is incomplete or uncertain, so the command must not report success.
    Incomplete(String),
}

impl Warning {
    pub fn is_result_right(&self) -> bool {
        matches!(self, Warning::Advice(_))
    }

    /// Rewrites the text.
    #[must_use]
    pub fn map(self, rewrite: impl FnOnce(&str) -> String) -> Warning {
        match self {
            Warning::Advice(text) => Warning::Advice(rewrite(&text)),
            Warning::Incomplete(text) => Warning::Incomplete(rewrite(&text)),
        }
    }
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Warning::Advice(text) | Warning::Incomplete(text)) = self;
        write!(f, "warning: {text}")
    }
}
