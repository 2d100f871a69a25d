//! Injects faults on the source's side: crashes and restarts, failovers, and binlogs that are
//! purged or truncated.

use kingbus_sim::engine::trace::Note;
use kingbus_sim::models::source::loaded;
use kingbus_sim::schedule::{OldSource, Schedule, Upstream, What};
use madsim::runtime::Handle;

use crate::address::source_name;
use crate::faults::ActiveFault;
use crate::world::World;

/// Returns the maximum number of sources in a run, including a final replacement.
pub fn sources_max(schedule: &Schedule) -> u64 {
    let promotes = |what: &What| matches!(what, What::Upstream(Upstream::Promote { .. }));
    let faults = schedule.faults.iter();
    2 + faults.filter(|fault| promotes(&fault.what)).count() as u64
}

impl World {
    /// Starts a fault on the source's side and returns its recovery action, if any.
    pub fn upstream(&mut self, what: Upstream) -> Option<ActiveFault> {
        match what {
            Upstream::Promote { lag, errant, old } => {
                self.promote(lag as usize, errant as usize, old == OldSource::Dead);
                None
            }
            Upstream::Return { source } => {
                let up: Vec<bool> = (1..=self.sources.count() as u64)
                    .map(|number| self.is_up(number))
                    .collect();
                self.sources.return_to(source);
                let number = self.sources.primary().number;
                if !up[number as usize - 1] {
                    Handle::current().restart(source_name(number));
                }
                self.reconfigure_source();
                None
            }
            Upstream::CatchUp => {
                self.catch_up();
                if self.sources.primary().lost {
                    self.reconfigure_source();
                }
                None
            }
            Upstream::LoseTail { transactions } => self.lose_tail(transactions as usize),
            Upstream::LoseFile => self.lose_tail(self.sources.primary().in_last_file()),
            Upstream::Restore { transactions } => {
                let lost = (transactions as usize).min(self.losable_transactions());
                self.source_down().then(|| {
                    self.sources
                        .rewrite(|source, seed, life| source.restored(lost, seed, life));
                    self.sources.primary_mut().pass_a_second();
                    ActiveFault::SourceDown
                })
            }
            Upstream::Reset => self.source_down().then(|| {
                let world = &self.schedule.settings;
                self.sources
                    .rewrite(|source, seed, life| source.reset(seed, world, life));
                self.sources.primary_mut().up = false;
                ActiveFault::SourceDown
            }),
            Upstream::SetPurged { gtids } => {
                let source = self.sources.primary_mut();
                if source.up {
                    source.set_purged(&loaded(source.number, gtids));
                }
                None
            }
            Upstream::Purge { keep } => {
                self.purge(keep as usize);
                None
            }
            Upstream::Upgrade => self.source_down().then(|| {
                self.sources.primary_mut().upgrade();
                ActiveFault::SourceDown
            }),
            Upstream::Checksum => {
                if self.sources.primary().up {
                    self.sources.primary_mut().change_checksum();
                    self.source_news.notify_waiters();
                }
                None
            }
        }
    }

    fn is_up(&self, number: u64) -> bool {
        let history = self.sources.of_number(number);
        history.is_some_and(|history| self.sources.history(history).up)
    }

    /// Kills the primary source. Returns false if it was already down.
    pub fn source_down(&mut self) -> bool {
        let (history, source) = (self.sources.primary_history(), self.sources.primary_mut());
        if !source.up {
            return false;
        }
        source.up = false;
        let name = source_name(source.number);
        self.dumps.retain(|_, (read, _)| *read != history);
        self.note(Note::Source { up: false });
        Handle::current().kill(name);
        true
    }

    /// Restarts the primary source if it is down.
    pub fn source_up(&mut self) {
        let source = self.sources.primary_mut();
        if source.up {
            return;
        }
        source.restart();
        let name = source_name(source.number);
        self.note(Note::Source { up: true });
        Handle::current().restart(name);
    }

    /// Crashes the source's machine, which loses its last `lost` transactions.
    fn lose_tail(&mut self, lost: usize) -> Option<ActiveFault> {
        self.source_down().then(|| {
            self.sources
                .lose_tail(lost.min(self.losable_transactions()));
            self.sources.primary_mut().pass_a_second();
            ActiveFault::SourceDown
        })
    }

    /// Promotes a replica of the source, which the operator then configures as the source.
    fn promote(&mut self, lag: usize, errant: usize, dead: bool) {
        let lag = lag.min(self.losable_transactions());
        if dead {
            self.source_down();
        }
        self.sources.promote(&self.schedule.settings, lag, errant);
        self.note(Note::Source { up: true });
        self.reconfigure_source();
    }

    /// Returns how many of the primary's transactions a source is allowed to be missing.
    fn losable_transactions(&self) -> usize {
        let begin_after = self.schedule.settings.begin_after;
        let purged = self.oracles.history.purged();
        self.sources.losable_transactions(purged, begin_after)
    }

    /// Gives the source the cluster's transactions that it is missing.
    fn catch_up(&mut self) {
        if self.sources.catch_up(&self.oracles.history) {
            self.source_news.notify_waiters();
        }
    }

    /// Purges the files that no connection is reading.
    fn purge(&mut self, keep: usize) {
        let history = self.sources.primary_history();
        let dumps = self.dumps.values().filter(|(read, _)| *read == history);
        let used = dumps.map(|(_, file)| *file).min();
        let source = self.sources.primary_mut();
        source.purge(keep, used.unwrap_or(usize::MAX));
    }

    /// Settles the source after the faults end. A source that the cluster can no longer replicate
    /// from is replaced by one that has every transaction, as the cluster's alert advises.
    pub fn settle_upstream(&mut self) {
        if self.oracles.history.files.is_empty() {
            self.sources.restore_beginning(&self.schedule.settings);
            self.reconfigure_source();
        }
        let (sources, history) = (&self.sources, &self.oracles.history);
        if sources.primary().lost
            || sources.has_diverged(history)
            || sources.has_purged_too_much(history)
        {
            if self.oracles.history.files.is_empty() {
                self.promote(0, 0, false);
            } else {
                let (world, history) = (&self.schedule.settings, &self.oracles.history);
                self.sources.promote_follower(world, history);
                self.note(Note::Source { up: true });
                self.reconfigure_source();
            }
        }
        self.watch_upstream();
    }

    /// After the faults end, lets the source replicate from the cluster like any replica.
    pub fn watch_upstream(&mut self) {
        let executed = self.oracles.history.executed();
        let lacking = self.sources.primary().lacks(executed);
        if self.healed_us.is_some() && !lacking.is_empty() {
            self.catch_up();
        }
    }
}
