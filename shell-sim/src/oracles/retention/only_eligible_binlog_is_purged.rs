//! Checks that a purge removes only what an operator requested or what exceeds a retention limit,
//! and spares what a consumer has needed all along, even on an impaired leader (docs/internals/purge.md).

use std::collections::BTreeSet;

use kingbus_api::retention::Limits;
use kingbus_binlog::event::Header;
use kingbus_log::state::base::Base;
use kingbus_node::io::AdminInput;

use crate::oracles::{OperatorSettings, Oracles, ServedFile, Violation, recent_binlog_is_retained};

/// The purges that operators have requested so far.
#[derive(Debug, Default)]
pub struct PurgeRequests {
    files: BTreeSet<String>,
    /// The latest requested cutoff, in seconds since the Unix epoch.
    unix_s: u64,
}

impl PurgeRequests {
    /// Records a request to a node.
    pub fn asked(&mut self, request: &AdminInput) {
        match request {
            AdminInput::Purge { to, .. } => drop(self.files.insert(to.clone())),
            AdminInput::PurgeBefore { unix_s, .. } => self.unix_s = self.unix_s.max(*unix_s),
            _ => {}
        }
    }

    /// Checks an operator-requested purge, in the log's last entry, of everything before the file
    /// `first`.
    pub fn granted(&self, first: &ServedFile, base: &Base, all: &Oracles) -> Result<(), Violation> {
        let head = Header::parse(&first.format).expect("a file begins with an event");
        let is_named = self.files.contains(&first.name);
        judge(
            (is_named || u64::from(head.timestamp) <= self.unix_s) && !is_held(base, all),
            base,
        )?;
        match is_named {
            true => Ok(()),
            false => recent_binlog_is_retained(base.first(), self.unix_s, &all.history),
        }
    }
}

/// Checks an automatic purge, in the log's last entry, of everything before `base`. `configured`
/// holds the limits from the nodes' configuration.
pub fn is_beyond_limits(
    base: &Base,
    configured: Limits,
    was_short_of_space: bool,
    all: &Oracles,
) -> Result<(), Violation> {
    let kept = all.bytes_after(base.applied.index);
    let has_space = !was_short_of_space && !known(base, all).any(|set| set.is_over_quota);
    let held = |limits: &Limits| limits.held_bytes * u64::from(has_space && is_held(base, all));
    let mut limits = known(base, all).map(|set| set.limits.unwrap_or(configured));
    let is_due = limits.any(|limits| {
        // Age limits have their own oracle.
        limits.seconds.is_some()
            || limits.free_bytes.is_some() && was_short_of_space
            || limits
                .bytes
                .is_some_and(|bytes| kept >= bytes + held(&limits))
    });
    judge(is_due, base)
}

/// Returns the settings that the leader may have used, given that it had the first retained file.
fn known<'a>(base: &Base, all: &'a Oracles) -> impl Iterator<Item = &'a OperatorSettings> {
    let later = all.commands.since(base.first()).iter();
    let first = all.commands.behind(base.first());
    [first].into_iter().chain(later.map(|(.., set)| set))
}

fn is_held(base: &Base, all: &Oracles) -> bool {
    known(base, all).all(|set| {
        set.consumers_need()
            .is_some_and(|needs| needs < base.first())
    })
}

fn judge(is_due: bool, base: &Base) -> Result<(), Violation> {
    if is_due {
        return Ok(());
    }
    let text = format!("everything before entry {} is purged", base.first());
    Err(Violation::new("only_eligible_binlog_is_purged", text))
}
