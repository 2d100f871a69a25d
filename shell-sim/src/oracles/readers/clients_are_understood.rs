//! Promise 3, at the protocol level: checks that a node and MySQL clients can parse each other's
//! packets.

use crate::oracles::Violation;

/// Reports a protocol error on either side.
pub fn clients_are_understood(text: String) -> Violation {
    Violation::new("clients_are_understood", text)
}
