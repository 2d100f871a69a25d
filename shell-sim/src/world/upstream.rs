//! Applies events on the source's side (promotion of another server, binlog purges, lost tails and
//! upgrades) and checks what the store reports about them.

use kingbus_api::facts::SourceFacts;
use kingbus_api::status::Status;
use kingbus_log::state::catalog::SourceDefinition;
use kingbus_node::io::StoredFile;

use super::{Event, World};
use crate::engine::trace::Note;
use crate::models::source::{Sources, loaded};
use crate::oracles::{
    Excuse, PURGED, SOURCE_MISSING_GTIDS, SOURCE_REFUSED_PERMANENTLY, SourceAssessment, Violation,
    a_refused_source_is_reported,
};
use crate::schedule::Upstream;

/// See [`World::rewritten`].
const SAME_SECOND_US: u64 = 100_000;

/// Returns the number of the source that an operator configured.
pub(super) fn source_number(definition: &SourceDefinition) -> u64 {
    definition
        .host
        .parse()
        .expect("sources go by their numbers")
}

impl World {
    pub(super) fn upstream(&mut self, what: Upstream, lasts_us: u64) -> Result<(), Violation> {
        match what {
            Upstream::Promote { lag, errant, dead } => self.promote(lag, errant, dead)?,
            Upstream::Return { source } => {
                self.sources.return_to(source);
                self.reconfigure_source()?;
            }
            Upstream::CatchUp => {
                self.catch_up();
                if self.sources.primary().lost {
                    self.reconfigure_source()?;
                }
            }
            Upstream::LoseTail { transactions } => self.lose_tail(transactions as usize, lasts_us),
            Upstream::LoseFile => {
                let lost = self.sources.primary().in_last_file();
                self.lose_tail(lost, lasts_us);
            }
            Upstream::Restore { transactions } => {
                if self.sources.primary().up {
                    self.source_down();
                    let lost = (transactions as usize).min(self.losable_transactions());
                    self.sources
                        .rewrite(|source, seed, life| source.restored(lost, seed, life));
                    self.probes.hit("source_restored_from_a_copy");
                    self.rewritten(lasts_us);
                }
            }
            Upstream::Reset => {
                if self.sources.primary().up {
                    self.source_down();
                    let world = &self.schedule.settings;
                    self.sources
                        .rewrite(|source, seed, life| source.reset(seed, world, life));
                    self.probes.hit("source_reset");
                    self.note(Note::Source { up: true });
                }
            }
            Upstream::SetPurged { gtids } => {
                let source = self.sources.primary_mut();
                if source.up {
                    source.set_purged(&loaded(source.number, gtids));
                    self.probes.hit("source_purged_set");
                }
            }
            Upstream::Purge { keep } => self.purge(keep as usize),
            Upstream::Upgrade => {
                if self.sources.primary().up {
                    self.source_down();
                    self.sources.primary_mut().upgrade();
                    self.after(lasts_us, Event::SourceUp);
                }
            }
            Upstream::Checksum => {
                if self.sources.primary().up {
                    self.sources.primary_mut().change_checksum();
                    (0..self.hosts.len()).for_each(|node| self.read_soon(node));
                }
            }
        }
        Ok(())
    }

    /// Crashes the source's host and loses its last `lost` transactions.
    fn lose_tail(&mut self, lost: usize, lasts_us: u64) {
        if self.sources.primary().up {
            self.source_down();
            let lost = lost.min(self.losable_transactions());
            self.sources.lose_tail(lost);
            self.rewritten(lasts_us);
        }
    }

    /// Restarts the source after `lasts_us`. After a very short outage, its new files have the same
    /// creation second as the lost ones.
    fn rewritten(&mut self, lasts_us: u64) {
        if lasts_us >= SAME_SECOND_US {
            self.sources.primary_mut().pass_a_second();
        }
        self.after(lasts_us, Event::SourceUp);
    }

    /// Returns how many of the primary's transactions another source may be missing.
    fn losable_transactions(&self) -> usize {
        let begin_after = self.schedule.settings.begin_after;
        let purged = self.oracles.history.purged();
        self.sources.losable_transactions(purged, begin_after)
    }

    /// Promotes a replica of the source and configures it as the new source.
    fn promote(&mut self, lag: u64, errant: u64, dead: bool) -> Result<(), Violation> {
        let lag = (lag as usize).min(self.losable_transactions());
        if dead {
            self.source_down();
        }
        self.sources
            .promote(&self.schedule.settings, lag, errant as usize);
        let ahead = self
            .sources
            .primary()
            .lacks(self.oracles.history.executed());
        self.probes.hit("source_promoted");
        self.probes
            .hit_if(!ahead.is_empty(), "promoted_source_lags_behind_the_store");
        self.note(Note::Source { up: true });
        self.reconfigure_source()
    }

    /// Configures the source immediately, and retries until that succeeds.
    fn reconfigure_source(&mut self) -> Result<(), Violation> {
        self.mark_source_unconfigured();
        self.configure_source()
    }

    /// Gives the source the stored transactions that it is missing.
    fn catch_up(&mut self) {
        if self.sources.catch_up(&self.oracles.history) {
            self.probes.hit("source_caught_up");
            (0..self.hosts.len()).for_each(|node| self.read_soon(node));
        }
    }

    /// Purges the source's files that no connection is reading.
    fn purge(&mut self, keep: usize) {
        let history = self.sources.primary_history();
        let links = self.hosts.iter().filter_map(|host| host.link.as_ref());
        let reads = links.filter(|link| link.history == history && !link.broken);
        let used = reads.filter_map(|link| link.needs_file()).min();
        let source = self.sources.primary_mut();
        let purged = source.purged().count();
        source.purge(keep, used.unwrap_or(usize::MAX));
        let more = source.purged().count() > purged;
        let needed = source
            .purged_from_files()
            .minus(self.oracles.history.executed());
        self.probes.hit_if(more, "source_purged");
        self.probes
            .hit_if(more && !needed.is_empty(), "source_purged_what_is_needed");
    }

    /// Repairs the source side once all faults have ended.
    pub(super) fn settle_upstream(&mut self) {
        if self.oracles.history.files.is_empty() {
            self.sources.restore_beginning(&self.schedule.settings);
            self.mark_source_unconfigured();
        }
        self.watch_upstream();
    }

    /// After healing, does what the manual advises for a source that cannot be replicated from. The source
    /// gets its data from other servers, so that the store still has to fetch everything. Only
    /// transactions that no server has any more come from a replica of the store.
    pub(super) fn watch_upstream(&mut self) {
        if !self.timeline.is_healed() {
            return;
        }
        let (settings, history) = (&self.schedule.settings, &self.oracles.history);
        let lags = |sources: &Sources| !sources.primary().lacks(history.executed()).is_empty();
        let has_caught_up = lags(&self.sources) && self.sources.recover_from_other_servers();
        self.probes.hit_if(has_caught_up, "source_caught_up");
        if history.files.is_empty() {
            // The starting point may still move, unless the operator has fixed it.
            if settings.begin_after == 0 || !self.sources.has_purged_too_much(history) {
                return self.wake_readers(has_caught_up);
            }
            self.sources.promote(settings, 0, 0);
        } else if lags(&self.sources) || self.sources.has_diverged(history) {
            self.sources.promote_follower(settings, history);
            self.probes.hit("excused_source_rebuilt_from_a_replica");
        } else if self.sources.has_purged_too_much(history) {
            self.sources.promote(settings, 0, 0);
        } else {
            return self.wake_readers(has_caught_up);
        }
        self.probes.hit("source_replaced");
        self.mark_source_unconfigured();
    }

    fn wake_readers(&mut self, has_news: bool) {
        if has_news {
            (0..self.hosts.len()).for_each(|node| self.read_soon(node));
        }
    }

    /// Handles an explicit or implicit acknowledgement that arrives at the source.
    pub(super) fn source_acknowledged(
        &mut self,
        history: usize,
        before: usize,
        by_itself: bool,
    ) -> Result<(), Violation> {
        let Some(source) = self.sources.present(history) else {
            return Ok(());
        };
        let known = source.semi_sync.acknowledged;
        if !source.up || !source.semi_sync.is_there() || before <= known {
            return Ok(());
        }
        let told = &source.transactions()[known..before];
        let to_itself = self.oracles.source_acknowledges(told, by_itself)?;
        let is_ahead = !self.oracles.has_applied_the_acknowledged();
        self.probes
            .hit_if(is_ahead, "acknowledged_before_it_was_applied");
        self.probes
            .hit_if(to_itself, "source_acknowledged_to_itself");
        let files = source.files().len();
        let again = source.acknowledge(before);
        if source.files().len() > files {
            (0..self.hosts.len()).for_each(|node| self.read_soon(node));
        }
        self.probes.hit_if(again, "semi_sync_again");
        self.note(Note::Acknowledged {
            before: before as u64,
        });
        Ok(())
    }

    /// Records the facts that a source reported to a node. The node is judged only against the
    /// GTIDs that it has itself reported.
    pub(super) fn record_source_facts(&mut self, node: usize, facts: &SourceFacts) {
        let host = &mut self.hosts[node];
        let begun = !self.oracles.history.files.is_empty() && !host.executed.is_empty();
        let number = host.link.as_ref().map_or(1, |link| link.number);
        let source = self.sources.of_number(number);
        let purged = source.map(|source| self.sources.history(source).purged_from_files());
        host.told = begun.then(|| {
            SourceAssessment::new(
                (&host.executed, host.cluster_version),
                facts,
                purged.unwrap_or_default(),
            )
        });
    }

    /// Checks that a node that does not replicate from its source reports why.
    pub(super) fn check_source_error(
        &mut self,
        node: usize,
        status: &Status,
    ) -> Result<(), Violation> {
        let error = status.source.error.as_deref().unwrap_or_default();
        let probes = &mut self.probes;
        probes.hit_if(
            error.contains(SOURCE_MISSING_GTIDS),
            "source_refused_for_what_it_lacks",
        );
        probes.hit_if(error.contains(PURGED), "source_refused_for_what_it_purged");
        for (_, excuse) in &self.oracles.history.excused {
            probes.hit_if(
                *excuse == Excuse::Trusted,
                "excused_divergence_that_the_operator_accepted",
            );
            probes.hit_if(
                *excuse == Excuse::Undetectable,
                "excused_undetectable_divergence",
            );
        }
        let refused = error.contains(SOURCE_REFUSED_PERMANENTLY);
        probes.hit_if(refused, "source_refused_for_good");
        self.hosts[node].refused |= refused;
        if self.hosts[node].said != error {
            let (node, why) = (status.node, error.to_owned());
            self.note(Note::SourceRefused { node, why });
            self.hosts[node as usize - 1].said = error.to_owned();
        }
        let stored = self.oracles.history.executed();
        match &self.hosts[node].told {
            Some(told) => a_refused_source_is_reported(status, told, stored),
            None => Ok(()),
        }
    }

    /// Hits the probes for a dump that starts after a file from another source.
    pub(super) fn probe_switch(&mut self, stored: Option<&StoredFile>, history: usize) {
        let Some(stored) = stored.filter(|stored| !stored.of_source) else {
            return;
        };
        let files = self.sources.history(history).files();
        let behind = files.iter().any(|file| file.name <= stored.name);
        self.probes.hit("source_switched");
        self.probes
            .hit_if(behind, "source_switched_to_lower_file_numbers");
    }
}
