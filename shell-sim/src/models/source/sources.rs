//! Tracks all current and former sources.
//!
//! A *history* is the lifetime of a source during which its binlog only grows. A source that
//! restarts without its last transactions starts a new history. The old one is kept for comparison.

use kingbus_binlog::gtid::{GtidSet, Uuid};

use super::Source;
use super::divergence::PromotionState;
use super::transactions::Recipe;
use crate::oracles::OneHistory;
use crate::schedule::Settings;

/// All source histories.
pub struct Sources {
    histories: Vec<Source>,
    /// The current history of each source.
    now: Vec<usize>,
    /// The zero-based index of the source that clients write to.
    primary: usize,
    seed: u64,
}

impl Sources {
    /// Creates one source with its initial history.
    pub fn new(seed: u64, world: &Settings) -> Sources {
        Sources {
            now: vec![0],
            histories: vec![Source::new(seed, world)],
            primary: 0,
            seed,
        }
    }

    /// Creates an empty binlog without semi-sync for a server of each version.
    pub fn of_versions(seed: u64, versions: impl Iterator<Item = &'static str>) -> Sources {
        let settings = Settings {
            clients: 0,
            ..Settings::default()
        };
        let mut histories = Vec::new();
        for (number, version) in (1..).zip(versions) {
            let mut source = Source::empty(seed, number, &settings);
            let (series, patch) = version.rsplit_once('.').expect("it has three parts");
            source.context.series = series;
            source.context.is_mariadb = patch.contains("MariaDB");
            let patch = patch.trim_end_matches("-log").trim_end_matches("-MariaDB");
            source.context.patch = patch.parse().expect("a number");
            source.context.life = number - 1;
            source.begin_file(true);
            histories.push(source);
        }
        Sources {
            now: (0..histories.len()).collect(),
            histories,
            primary: 0,
            seed,
        }
    }

    /// Sets the wall clock of all servers. Clocks never go backwards.
    pub fn set_clocks(&mut self, unix_s: u32) {
        for source in &mut self.histories {
            source.context.second = source.context.second.max(unix_s);
        }
    }

    /// Returns the source that clients write to.
    pub fn primary(&self) -> &Source {
        &self.histories[self.now[self.primary]]
    }

    pub fn primary_mut(&mut self) -> &mut Source {
        &mut self.histories[self.now[self.primary]]
    }

    /// Returns the current history of the primary.
    pub fn primary_history(&self) -> usize {
        self.now[self.primary]
    }

    /// Returns a current or former history.
    pub fn history(&self, history: usize) -> &Source {
        &self.histories[history]
    }

    /// Returns a history for modification, if it is current.
    pub fn present(&mut self, history: usize) -> Option<&mut Source> {
        self.now
            .contains(&history)
            .then(|| &mut self.histories[history])
    }

    /// Returns the current history of the source with this number.
    pub fn of_number(&self, number: u64) -> Option<usize> {
        self.now.get(number as usize - 1).copied()
    }

    /// Returns the current history of the source with this UUID.
    pub fn of_uuid(&self, uuid: Uuid) -> Option<&Source> {
        let mut current = self.now.iter().map(|at| &self.histories[*at]);
        current.find(|source| source.uuid() == uuid)
    }

    /// Returns the GTIDs that were added to any server's `gtid_purged` without being in its binlog.
    pub fn never_logged(&self) -> GtidSet {
        let mut all = GtidSet::new();
        self.histories
            .iter()
            .for_each(|source| all.union(source.given()));
        all
    }

    /// Returns the GTIDs of the transactions that any server has lost.
    pub fn lost(&self) -> GtidSet {
        let lost = self
            .histories
            .iter()
            .flat_map(|source| &source.lost_transactions);
        lost.map(|recipe| recipe.gtid).collect()
    }

    /// Applies the binlogs of all other servers to the primary. Returns whether it was missing anything.
    pub fn recover_from_other_servers(&mut self) -> bool {
        let before = self.primary().executed().count();
        for other in self.now.clone() {
            let other = &self.histories[other];
            let recipes: Vec<Recipe> = other.transactions().iter().map(|one| one.recipe).collect();
            let given = other.given().clone();
            self.primary_mut().catch_up(recipes.into_iter());
            self.primary_mut().set_purged(&given);
        }
        self.primary().executed().count() > before
    }

    /// Returns the number of sources.
    pub fn count(&self) -> usize {
        self.now.len()
    }

    /// Promotes a replica of the primary.
    pub fn promote(&mut self, world: &Settings, lag: usize, errant: usize) {
        let (number, life) = (self.now.len() as u64 + 1, self.histories.len() as u64);
        let inherits = PromotionState { lag, errant };
        let source = self
            .primary()
            .replica(self.seed, (number, life), world, inherits);
        self.now.push(self.histories.len());
        self.histories.push(source);
        self.primary = number as usize - 1;
    }

    /// Makes this source the primary, in its current state.
    pub fn return_to(&mut self, number: u64) {
        self.primary = (number.max(1) as usize - 1) % self.now.len();
        let source = self.primary_mut();
        if !source.up {
            source.restart();
        }
    }

    /// Returns the recipes of these transactions, from any history that has them.
    pub fn recipes(&self, of: &GtidSet) -> Vec<Recipe> {
        let all = self.histories.iter().flat_map(Source::transactions);
        let wanted = all.filter(|transaction| of.contains(&transaction.gtid()));
        wanted.map(|transaction| transaction.recipe).collect()
    }

    /// Returns how many of the primary's last transactions a promoted or restarted source may be
    /// missing: all except those that the store will never have.
    pub fn losable_transactions(&self, purged: &GtidSet, begin_after: u64) -> usize {
        let mut never = self.history(0).prefix(begin_after as usize);
        never.union(purged);
        let source = self.primary();
        source
            .transactions()
            .len()
            .saturating_sub(source.upto(&never))
    }

    /// Gives the primary the stored transactions that it is missing, as if it were a replica of the
    /// store that was provisioned with everything the store never had. Returns whether it was
    /// missing any.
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

    /// Whether only a replica of the store can continue its history, because the primary has lost stored
    /// transactions.
    pub fn has_diverged(&self, history: &OneHistory) -> bool {
        let source = self.primary();
        history.is_ahead_of(source) || history.hidden.intersects(source.executed())
    }

    /// Whether the primary has purged transactions that the store is missing.
    pub fn has_purged_too_much(&self, history: &OneHistory) -> bool {
        !history
            .executed()
            .contains_set(&self.primary().purged_from_files())
    }

    /// Gives the primary any missing transactions from before the store's starting point.
    pub fn restore_beginning(&mut self, world: &Settings) {
        let first = self.history(0).transactions()[..world.begin_after as usize].to_vec();
        let recipes = first.into_iter().map(|transaction| transaction.recipe);
        self.primary_mut().catch_up(recipes);
    }

    /// Promotes a replica of the store.
    pub fn promote_follower(&mut self, world: &Settings, history: &OneHistory) {
        let (number, life) = (self.now.len() as u64 + 1, self.histories.len() as u64);
        let recipes = history.transactions().iter().map(|stored| stored.recipe);
        let (never, all) = (history.never_had(), (number, life));
        let mut source = Source::follower(self.seed, all, world, (&never, recipes));
        source.context.second = self.primary().context.second;
        self.now.push(self.histories.len());
        self.histories.push(source);
        self.primary = number as usize - 1;
    }

    /// Replaces the primary's history. `make` derives the new one from the current history, the
    /// seed and the new history's index.
    pub fn rewrite(&mut self, make: impl FnOnce(&Source, u64, u64) -> Source) {
        let life = self.histories.len() as u64;
        let source = make(self.primary(), self.seed, life);
        self.now[self.primary] = self.histories.len();
        self.histories.push(source);
    }
}
