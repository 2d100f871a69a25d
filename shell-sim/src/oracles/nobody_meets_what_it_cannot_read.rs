//! No node is sent, or finds in its own log, what its program cannot read
//! (docs/internals/state.md, "Versions").

use kingbus_core::base::version::{Unreadable, Version};
use kingbus_core::log::state::meta::Meta;
use kingbus_core::node::peer::Envelope;

use super::{Violation, number};

/// A message arrives at a node whose program knows so many versions.
pub fn nobody_is_sent_what_it_cannot_read(
    node: usize,
    knows: Version,
    envelope: &Envelope,
) -> Result<(), Violation> {
    for entry in &envelope.message.entries {
        if let Err(what @ Unreadable::Later(_)) = Meta::check(entry, knows) {
            return cannot_read(node, &format!("is sent entry {}, {what}", entry.index));
        }
    }
    Ok(())
}

/// Whether a node may run a program that knows so many versions, in the place of one that `knows` others,
/// while the other voters know `others`. Any program opens what an older one has written; going back is
/// possible while another voter still runs the older one, as long as no node speaks more.
pub fn may_run(
    version: Version,
    knows: Version,
    mut others: impl Iterator<Item = Version>,
) -> bool {
    version > knows || others.any(|other| other <= version)
}

/// A node meets something of a later version.
pub fn cannot_read<T>(node: usize, what: &str) -> Result<T, Violation> {
    let text = format!("node {} {what}", number(node));
    Err(Violation::new("nobody_meets_what_it_cannot_read", text))
}
