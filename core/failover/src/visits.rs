//! Records the result of a visit, and the evidence that only two observations in a row give.

use std::collections::BTreeSet;
use std::sync::Arc;

use kingbus_log::state::failover_state::Server;
use kingbus_mysql::{Observation, Slice, Subject, VisitResult};

use crate::integrity::Mismatch;
use crate::reconciler::{Output, Reconciler};
use crate::servers::{Reach, Watch};
use crate::tables::Listing;
use crate::view::View;

impl Reconciler {
    pub(crate) fn visited(&mut self, view: &View<'_>, number: u64, mut result: VisitResult) {
        let found = self.servers.iter_mut().find_map(|(server, watch)| {
            let running = watch.running.take_if(|running| running.number == number)?;
            Some((server.clone(), running))
        });
        let Some((server, running)) = found else {
            return;
        };
        let is_source = view.is_source(&server);
        if is_source {
            self.discard_if_replaced(view, &server, &mut result);
        } else if let Ok(seen) = &result.observed {
            self.note_reset(view, &server, seen);
            self.note_hand_applied(view, &server, seen);
        }
        if let Some(slice) = running.tables {
            self.note_tables(view, slice, &server, result.observed.as_ref().ok());
        }
        let asked_at = running.at;
        let watch = self.watch_mut(&server);
        let rejected = watch.rejected.clone();
        watch.record(running, result, view.now, &view.applied.executed);
        let watch = &self.servers[&server];
        if let Some((_, error)) = &watch.rejected
            && watch.rejected != rejected
        {
            let text = format!("{server}: {error}");
            self.out.push_back(Output::Log {
                is_warning: true,
                text,
            });
        }
        if is_source {
            match &watch.reach {
                Reach::Observed => self.liveness.answered(view.now),
                // The answer may have preceded a long wait for the next one.
                Reach::Answered(_) => self.liveness.answered(asked_at),
                Reach::Unknown | Reach::Silent(_) => {}
            }
        }
    }

    /// Another server's answer is no sign of life of the source, which then counts as unreachable.
    fn discard_if_replaced(&mut self, view: &View<'_>, source: &Server, result: &mut VisitResult) {
        let Ok(seen) = &result.observed else {
            return;
        };
        let mismatch = self.topology(view).mismatch(source, seen);
        let is_replaced = mismatch == Some(Mismatch::Replaced);
        let watch = self.watch_mut(source);
        watch.mismatch = mismatch;
        watch.was_reset = is_replaced && !seen.executed.intersects(&view.applied.executed);
        if is_replaced {
            *result = VisitResult::interrupted(false, "another server has its address");
        }
    }

    fn note_reset(&mut self, view: &View<'_>, server: &Server, seen: &Observation) {
        let topology = self.topology(view);
        if topology.is_replicating(server, seen) || topology.is_in_source_group(seen) {
            self.watch_mut(server).was_reset = false;
        } else if topology.shows_reset(server, self.servers[server].seen.as_deref(), seen) {
            self.watch_mut(server).was_reset = true;
        }
    }

    fn note_tables(
        &mut self,
        view: &View<'_>,
        slice: Slice,
        server: &Server,
        seen: Option<&Observation>,
    ) {
        let listing = self.topology(view).source_listing().cloned();
        let watch = self.watch_mut(server);
        if view.is_source(server) {
            // What a binlog filter leaves out is not meant to be on the replicas.
            let names = if view.intents.source.binlog_filters.is_empty() {
                seen.and_then(|seen| seen.objects.clone())
            } else {
                Some(BTreeSet::new())
            };
            let is_cut = seen.is_some_and(|seen| {
                seen.objects.is_some() && seen.unchecked.contains_key(&Subject::Tables)
            });
            watch.tables = Default::default();
            let executed = seen.map(|seen| seen.executed.clone()).unwrap_or_default();
            watch.listing = Some(Arc::new(Listing::new(
                view.now,
                slice,
                is_cut,
                names,
                executed,
                listing.as_deref(),
            )));
        } else if let (Some(listing), Some(before)) = (listing, &watch.seen)
            && listing.slice == slice
        {
            watch.listing = None;
            watch.tables.record(&listing, &before.executed, seen);
        }
    }

    pub(crate) fn watch_mut(&mut self, server: &Server) -> &mut Watch {
        self.servers
            .get_mut(server)
            .expect("a visited server is watched")
    }
}
