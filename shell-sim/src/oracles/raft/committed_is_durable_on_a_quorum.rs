//! Checks that committed entries are durable on a quorum (Raft, sections 5.3 and 5.4.2), and in a
//! joint configuration on quorums of both the old and the new voters (section 6).

use kingbus_base::types::Index;

use crate::oracles::Violation;
use crate::oracles::configurations::{Configurations, text};
use crate::oracles::logs::Logs;

/// The highest index that is known to be committed.
#[derive(Debug, Default)]
pub(crate) struct Committed {
    pub(crate) last: u64,
}

impl Committed {
    /// Records that a node considers entry `index` committed, before the node acts on it. If a
    /// quorum of the current members has the entry, it is committed for good, even if the
    /// membership changes before the node announces it. Otherwise it may be committed by a
    /// configuration that takes effect in this same step, so it is checked when the node acts on
    /// it.
    pub(crate) fn supported_version(
        &mut self,
        node: usize,
        index: Index,
        (logs, members): (&Logs, &Configurations),
    ) {
        if index.0 <= self.last {
            return;
        }
        let Some(term) = logs.of(node).written.term_at(index.0) else {
            return;
        };
        let copies = logs.durable_copies(index, term);
        if members.of(node).is_quorum(&copies) {
            self.last = index.0;
        }
    }

    /// Checks that the leader of `term` may announce entry `index` as committed.
    pub(crate) fn leader_commits(
        &mut self,
        node: usize,
        (index, term): (Index, u64),
        (logs, members): (&Logs, &Configurations),
    ) -> Result<(), Violation> {
        if index.0 <= self.last {
            return Ok(());
        }
        // An entry that the leader has not written yet is from its own term and is waiting for the
        // next segment.
        let term = logs.of(node).written.term_at(index.0).unwrap_or(term);
        let until = members.applied_by(node);
        self.commits(node, (index, term), until, (logs, members))
    }

    /// Checks an entry when the first node applies it.
    pub(crate) fn first_applied(
        &mut self,
        node: usize,
        (index, term): (Index, u64),
        known: (&Logs, &Configurations),
    ) -> Result<(), Violation> {
        if index.0 <= self.last {
            return Ok(());
        }
        self.commits(node, (index, term), index.0 - 1, known)
    }

    fn commits(
        &mut self,
        node: usize,
        (index, term): (Index, u64),
        until: u64,
        (logs, members): (&Logs, &Configurations),
    ) -> Result<(), Violation> {
        let copies = logs.durable_copies(index, term);
        if !members.in_step(node, until).any(|m| m.is_quorum(&copies)) {
            let text = format!(
                "entry {index} of term {term} is committed, durable on {copies:?} of {}",
                text(members.after(node, until))
            );
            return Err(Violation::new("committed_is_durable_on_a_quorum", text));
        }
        self.last = index.0;
        Ok(())
    }
}
