//! Checks that no node receives, or finds in its own log, anything that its binary cannot read
//! (docs/internals/state.md, "Versions").

use kingbus_base::version::{Unreadable, Version};
use kingbus_log::state::meta::Meta;
use kingbus_node::envelope::Envelope;

use crate::oracles::{Violation, number};

/// Checks a message to a node whose binary supports versions up to `supported_version`.
pub fn nobody_is_sent_what_it_cannot_read(
    node: usize,
    supported_version: Version,
    envelope: &Envelope,
) -> Result<(), Violation> {
    for entry in &envelope.message.entries {
        if let Err(what @ Unreadable::Later(_)) = Meta::check(entry, supported_version) {
            return cannot_read(node, &format!("is sent entry {}, {what}", entry.index));
        }
    }
    Ok(())
}

/// Reports that a node encountered data from a later version.
pub fn cannot_read<T>(node: usize, what: &str) -> Result<T, Violation> {
    let text = format!("node {} {what}", number(node));
    Err(Violation::new("no_node_gets_unsupported_data", text))
}
