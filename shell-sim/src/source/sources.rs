//! All sources that there are and were.
//!
//! A *history* is a source as long as it only grows. One that comes back without its last transactions
//! has another history from then on; the one before stays for comparing with.

use kingbus_core::binlog::gtid::GtidSet;

use super::Source;
use super::descent::Inheritance;
use super::shapes::Recipe;
use crate::oracles::OneHistory;
use crate::schedule::Settings;

/// Sources by history.
pub struct Sources {
    histories: Vec<Source>,
    /// The present history of each source.
    now: Vec<usize>,
    /// The source that clients write to, from 0.
    primary: usize,
    seed: u64,
}

/// The number of the server that can take the source's place, where there is one.
pub const STANDBY: u64 = 2;

impl Sources {
    /// One source with some history, and a standby if there is to be one.
    pub fn new(seed: u64, world: &Settings) -> Sources {
        let mut histories = vec![Source::new(seed, world)];
        if world.standby > 0 {
            let nothing = (&GtidSet::new(), std::iter::empty());
            let mut standby = Source::follower(seed, (STANDBY, 1), world, nothing);
            standby.read_only = true;
            histories.push(standby);
        }
        Sources {
            now: (0..histories.len()).collect(),
            histories,
            primary: 0,
            seed,
        }
    }

    /// A server that follows the store gets what that has, but for so many transactions. Only who is
    /// read-only and not the source does follow it.
    pub fn replica_reads(&mut self, number: u64, history: &OneHistory, lag: usize) {
        let at = self.now[number as usize - 1];
        if number as usize - 1 == self.primary || !self.histories[at].read_only {
            return;
        }
        let mut recipes = self.recipes(history.purged());
        let stored = history.transactions();
        let upto = stored.len().saturating_sub(lag);
        recipes.extend(stored[..upto].iter().map(|stored| stored.recipe));
        let standby = &mut self.histories[at];
        standby.catch_up(recipes.into_iter());
        standby.set_purged(&history.never_had());
        standby.semi_sync.all_are_told(&standby.transactions);
    }

    /// The time of day, for all servers. No clock goes back.
    pub fn clocks_say(&mut self, unix_s: u32) {
        for source in &mut self.histories {
            source.hand.second = source.hand.second.max(unix_s);
        }
    }

    /// A server lets nobody write from now on, or somebody again.
    pub fn set_read_only(&mut self, number: u64, read_only: bool) {
        let at = self.now[number as usize - 1];
        self.histories[at].read_only = read_only;
    }

    /// The source that clients write to.
    pub fn primary(&self) -> &Source {
        &self.histories[self.now[self.primary]]
    }

    /// The same, to change it.
    pub fn primary_mut(&mut self) -> &mut Source {
        &mut self.histories[self.now[self.primary]]
    }

    /// The present history of the primary.
    pub fn primary_history(&self) -> usize {
        self.now[self.primary]
    }

    /// A history, past or present.
    pub fn history(&self, history: usize) -> &Source {
        &self.histories[history]
    }

    /// The same, to change it, if it is present.
    pub fn present(&mut self, history: usize) -> Option<&mut Source> {
        self.now
            .contains(&history)
            .then(|| &mut self.histories[history])
    }

    /// The present history of the source with this number.
    pub fn of_number(&self, number: u64) -> Option<usize> {
        self.now.get(number as usize - 1).copied()
    }

    /// How many sources there are.
    pub fn count(&self) -> usize {
        self.now.len()
    }

    /// A replica of the primary takes over.
    pub fn promote(&mut self, world: &Settings, lag: usize, errant: usize) {
        let (number, life) = (self.now.len() as u64 + 1, self.histories.len() as u64);
        let inherits = Inheritance { lag, errant };
        let source = self
            .primary()
            .replica(self.seed, (number, life), world, inherits);
        self.now.push(self.histories.len());
        self.histories.push(source);
        self.primary = number as usize - 1;
    }

    /// Clients go to this source, as it stands.
    pub fn return_to(&mut self, number: u64) {
        self.primary = (number.max(1) as usize - 1) % self.now.len();
        let source = self.primary_mut();
        source.read_only = false;
        if !source.up {
            source.restart();
        }
    }

    /// How these transactions are made, as far as any source has or had them.
    pub fn recipes(&self, of: &GtidSet) -> Vec<Recipe> {
        let all = self.histories.iter().flat_map(Source::transactions);
        let wanted = all.filter(|transaction| of.contains(&transaction.gtid()));
        wanted.map(|transaction| transaction.recipe).collect()
    }

    /// How many of the primary's transactions another source, or the same one come back, may lack: all but
    /// those that the store will never have.
    pub fn beyond_floor(&self, purged: &GtidSet, begin_after: u64) -> usize {
        let mut never = self.history(0).prefix(begin_after as usize);
        never.union(purged);
        let source = self.primary();
        source
            .transactions()
            .len()
            .saturating_sub(source.upto(&never))
    }

    /// The primary gets what it lacks of the store's, as a replica of the store would that was set up with
    /// what the store never had. Whether that was something.
    pub fn catch_up(&mut self, history: &OneHistory) -> bool {
        let mut recipes = self.recipes(history.purged());
        recipes.extend(history.transactions().iter().map(|stored| stored.recipe));
        let never = history.never_had();
        let source = self.primary_mut();
        if !source.up {
            return false;
        }
        let caught_up = source.catch_up(recipes.into_iter()) > 0;
        source.set_purged(&never);
        caught_up
    }

    /// Whether the store can never follow the primary again. In the first version, at which a member stays
    /// that is silent for good, what was put into `gtid_purged` counts as purged.
    pub fn cannot_be_followed(&self, history: &OneHistory) -> bool {
        let source = self.primary();
        let purged = match history.speaks_first() {
            true => source.purged().clone(),
            false => source.purged_from_files(),
        };
        source.lost || !purged.minus(history.executed()).is_empty()
    }

    /// The primary gets what it lacks of the transactions that a store is to begin after.
    pub fn restore_beginning(&mut self, world: &Settings) {
        let first = self.history(0).transactions()[..world.begin_after as usize].to_vec();
        let recipes = first.into_iter().map(|transaction| transaction.recipe);
        self.primary_mut().catch_up(recipes);
    }

    /// A replica of the store takes over.
    pub fn promote_follower(&mut self, world: &Settings, history: &OneHistory) {
        let (number, life) = (self.now.len() as u64 + 1, self.histories.len() as u64);
        let recipes = history.transactions().iter().map(|stored| stored.recipe);
        let (never, all) = (history.never_had(), (number, life));
        let source = Source::follower(self.seed, all, world, (&never, recipes));
        self.now.push(self.histories.len());
        self.histories.push(source);
        self.primary = number as usize - 1;
    }

    /// The primary, which is down, will come back without its last transactions.
    pub fn lose_tail(&mut self, lost: usize) {
        self.rewrite(|source, seed, life| source.without_tail(lost, seed, life));
    }

    /// The primary has another history from now on, which is made of the present one with the seed and the
    /// number of the new one.
    pub fn rewrite(&mut self, make: impl FnOnce(&Source, u64, u64) -> Source) {
        let life = self.histories.len() as u64;
        let source = make(self.primary(), self.seed, life);
        self.now[self.primary] = self.histories.len();
        self.histories.push(source);
    }
}
