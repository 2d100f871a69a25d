//! Promise 3, in packets: a node understands what MySQL's clients say, and they understand its answers.

use super::Violation;

/// One of them does not.
pub fn clients_are_understood(text: String) -> Violation {
    Violation::new("clients_are_understood", text)
}
