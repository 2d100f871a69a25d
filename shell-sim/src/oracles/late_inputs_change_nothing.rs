//! A shell may still hold inputs of a connection to the source that is over, and answers to orders of an
//! earlier lead. A node takes neither for something new (docs/internals/ingest.md).

use kingbus_core::node::port::SourceInput;

use super::{Violation, number};

/// A node had this fingerprint before an input of a connection that is over, and has that one now.
pub fn is_ignored(
    node: usize,
    input: &SourceInput,
    before: u64,
    now: u64,
) -> Result<(), Violation> {
    match before == now {
        true => Ok(()),
        false => wrong(node, format!("takes {:.200}", format!("{input:?}"))),
    }
}

/// A node gives an order. The number may be that of one which is not answered yet.
pub fn order_is_told_apart(node: usize, order: u64, is_new: bool) -> Result<(), Violation> {
    match is_new {
        true => Ok(()),
        false => wrong(node, format!("waits for two orders of number {order}")),
    }
}

fn wrong(node: usize, text: String) -> Result<(), Violation> {
    let text = format!("node {} {text}", number(node));
    Err(Violation::new("late_inputs_change_nothing", text))
}
