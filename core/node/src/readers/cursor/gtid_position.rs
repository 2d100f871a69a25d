//! Starts a dump at a MariaDB GTID position. The position is translated only once this node has it, since the
//! client would otherwise be sent the transactions in between again.

use kingbus_api::dump_errors::{DumpError, purged_text};
use kingbus_api::gtid_position::{Unresolved, resolve};
use kingbus_base::types::Tick;
use kingbus_binlog::gtid::Gtid;

use super::{Cursor, CursorEffect, Start, Step, View};
use crate::config::POSITION_WAIT_MS;

impl Cursor {
    pub(super) fn gtid_position_step(
        &mut self,
        view: &View<'_>,
        effects: &mut Vec<CursorEffect>,
    ) -> Step {
        let (stored, purged) = (&view.applied.executed, &view.applied.purged);
        let end = match resolve(&self.request.executed, stored) {
            Ok(executed) => {
                self.foreign_domains = executed.minus(stored).domain_ends().into_keys().collect();
                self.request.executed = executed;
                self.request.skip_beyond_limit(stored);
                let missing = purged.minus(&self.request.executed);
                if missing.is_empty() {
                    self.begin(view);
                    return Step::Progressed;
                }
                CursorEffect::Refuse(
                    DumpError::Purged,
                    purged_text(&self.request.executed, &missing),
                )
            }
            Err(Unresolved::Ahead(gtid)) if self.may_arrive(gtid, view) => {
                if view.is_leader || view.now < self.requested_at.after_ms(POSITION_WAIT_MS) {
                    self.start = Start::Ahead {
                        again: Tick(view.now.0 + 1),
                    };
                    return Step::Wait;
                }
                // Only the leader can query the source.
                CursorEffect::Close
            }
            Err(error) => CursorEffect::Refuse(DumpError::ErrantGtids, error.to_string()),
        };
        self.ended = true;
        effects.push(end);
        Step::Wait
    }

    /// Ends the dump if a domain has appeared in which the client's position could not be checked. It is
    /// checked when the client reconnects.
    #[cold]
    pub(super) fn check_foreign_domains(
        &mut self,
        view: &View<'_>,
        effects: &mut Vec<CursorEffect>,
    ) {
        let mut stored = view
            .applied
            .executed
            .tsids()
            .filter_map(|tsid| tsid.domain());
        if !self.ended && stored.any(|domain| self.foreign_domains.contains(&domain)) {
            self.ended = true;
            effects.push(CursorEffect::Close);
        }
    }

    fn may_arrive(&self, gtid: Gtid, view: &View<'_>) -> bool {
        let is_gone = view.source_gtids.is_some_and(|(has, probed_at)| {
            probed_at > self.requested_at
                && !has
                    .ranges()
                    .any(|(tsid, _, last)| tsid == gtid.tsid && last >= gtid.gno)
        });
        !is_gone && !self.request.non_block
    }
}
