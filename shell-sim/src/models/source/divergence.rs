//! Derives one source history from another: a promoted replica, a source that lost its tail, or one
//! that catches up.

use kingbus_binlog::gtid::GtidSet;

use super::events::{EventContext, ends_file};
use super::transactions::{Recipe, TransactionKind};
use super::{Item, Source, mariadb};
use crate::rng::Rng;
use crate::schedule::Settings;

/// The state of a replica when it is promoted.
#[derive(Clone, Copy, Debug)]
pub struct PromotionState {
    /// The number of its source's last transactions that it is missing.
    pub lag: usize,
    /// The number of its errant transactions.
    pub errant: usize,
}

impl Source {
    /// Creates a replica of this source with its own binlog. It has the same GTIDs in different
    /// files and positions, and therefore different bytes. Its errant transactions are near the
    /// end.
    pub fn replica(
        &self,
        seed: u64,
        (number, life): (u64, u64),
        world: &Settings,
        inherits: PromotionState,
    ) -> Source {
        let rng = &mut Rng::new(seed, "promoted", number);
        let mut source = Source::empty(seed, number, world);
        source.context.life = life;
        // It received these transactions as a replica, so none of them waits for an
        // acknowledgement.
        source.semi_sync.given_up = true;
        source.context.patch = self.context.patch;
        source.context.checksum = self.context.checksum;
        source.set_purged(&self.given);
        // Its file numbers either start at 1 or, as on an older server, are higher than its
        // source's.
        let ahead = 1 + self.files.len() as u64 + rng.below(9);
        source.first_number = *rng.pick(&[1, 1, ahead]);
        source.begin_file(true);
        let keep = self.transactions.len().saturating_sub(inherits.lag);
        let own_at = keep - rng.below(4).min(keep as u64) as usize;
        let mut applied = Vec::from_iter(&self.transactions);
        mariadb::interleave(&mut applied, rng);
        for (ordinal, transaction) in applied[..keep].iter().enumerate() {
            source.context.second = source.context.second.max(transaction.written_s());
            if ordinal == own_at {
                source.append_errant(inherits.errant);
            }
            source.append(transaction.recipe);
            if rng.chance(world.rotate_ppm.max(20_000)) {
                source.rotate();
            }
        }
        source.context.second = self.context.second;
        if own_at == keep {
            source.append_errant(inherits.errant);
        }
        source.restart();
        source.semi_sync.acknowledge_all(&source.transactions);
        source
    }

    /// Appends errant transactions.
    fn append_errant(&mut self, count: usize) {
        for _ in 0..count {
            let gtid = if self.is_mariadb() {
                // Strict mode would stop replication after a write to a replicated domain.
                self.next_in_domain(100 + self.context.server_id)
            } else {
                self.next_gtid(false)
            };
            self.append(Recipe {
                gtid,
                shape: TransactionKind::Rows,
                len: 100,
                event_len: 100,
                server_id: self.context.server_id,
                life: self.context.life,
            });
        }
    }

    /// Returns this source after a host crash that lost its unsynced last transactions and any
    /// files started after them. Their file names and GTID numbers will be reused.
    pub fn without_tail(&self, lost: usize, seed: u64, life: u64) -> Source {
        let purged = self
            .transactions
            .iter()
            .take_while(|t| t.file < self.files_from);
        let keep = self.transactions.len().saturating_sub(lost);
        let keep = keep.max(purged.count());
        let transactions = self.transactions[..keep].to_vec();
        let last_file = transactions
            .last()
            .map_or(0, |t| t.file)
            .max(self.files_from);
        let mut files = self.files[..=last_file].to_vec();
        let file = files.last_mut().expect("the first file stays");
        let gone = |item: &Item| matches!(item, Item::Transaction(ordinal) if *ordinal >= keep);
        if let Some(at) = file.items.iter().position(gone) {
            file.len = self.transactions[keep].start;
            file.items.truncate(at);
        }
        let mut executed = self.files[self.files_from].previous.clone();
        executed.union(&self.given);
        for transaction in &transactions {
            executed.add(transaction.gtid());
        }
        let mut semi_sync = self.semi_sync.clone();
        semi_sync.lost(&transactions);
        let mut source = Source {
            number: self.number,
            context: EventContext {
                life,
                ..self.context
            },
            variables: self.variables.clone(),
            first_number: self.first_number,
            files,
            files_from: self.files_from,
            transactions,
            executed,
            purged: self.purged.clone(),
            given: self.given.clone(),
            last: [0; 2],
            numbers_to_skip: 0,
            rng: self.rng.clone(),
            shapes: Rng::new(seed, "shapes of another life", life),
            due: None,
            up: false,
            lost: self.lost || keep < self.transactions.len() || last_file + 1 < self.files.len(),
            lost_transactions: self.lost_from(keep),
            semi_sync,
        };
        source.close_file();
        source
    }

    /// Returns this source restored from a backup that predates its last `lost` transactions. The
    /// backup still has the files that were purged since.
    pub fn restored(&self, lost: usize, seed: u64, life: u64) -> Source {
        let mut source = self.without_tail(lost, seed, life);
        source.files_from = 0;
        source.purged = source.files[0].previous.clone();
        source.purged.union(&source.given);
        source
    }

    /// Returns this source after `RESET BINARY LOGS AND GTIDS`. Its existing data is no longer in
    /// any binlog.
    pub fn reset(&self, seed: u64, world: &Settings, life: u64) -> Source {
        let mut source = Source::empty(seed, self.number, world);
        source.context = self.context;
        source.context.life = life;
        source.pass_a_second();
        source.rng = self.rng.clone();
        source.shapes = Rng::new(seed, "shapes of another life", life);
        source.context.life = life;
        source.lost = self.lost || !self.executed.is_empty();
        source.lost_transactions = self.lost_from(0);
        source.begin_file(false);
        source
    }

    /// Returns what this server has lost once it keeps only its first `keep` transactions.
    fn lost_from(&self, keep: usize) -> Vec<Recipe> {
        let lost = self.transactions[keep..].iter().map(|one| one.recipe);
        self.lost_transactions.iter().copied().chain(lost).collect()
    }

    /// Creates a promoted replica of the store. It has all stored transactions, and obtained those
    /// that the store never had elsewhere.
    pub fn follower(
        seed: u64,
        (number, life): (u64, u64),
        world: &Settings,
        (never, recipes): (&GtidSet, impl Iterator<Item = Recipe>),
    ) -> Source {
        let mut source = Source::empty(seed, number, world);
        source.semi_sync.given_up = true;
        source.context.life = life;
        source.set_purged(never);
        source.begin_file(true);
        recipes.for_each(|recipe| {
            source.append(recipe);
        });
        source.restart();
        source.semi_sync.acknowledge_all(&source.transactions);
        source
    }

    /// Removes a trailing ROTATE or STOP, which is lost together with the following file.
    fn close_file(&mut self) {
        let last = self.files.last_mut().expect("there is a file");
        if let Some(Item::Control(event)) = last.items.last()
            && ends_file(event)
        {
            last.len -= event.len() as u64;
            last.items.pop();
        }
    }

    /// Applies transactions from another server as a replica does, skipping those that it already
    /// has.
    pub fn catch_up(&mut self, recipes: impl Iterator<Item = Recipe>) -> usize {
        if self.is_mariadb() {
            return self.catch_up_by_position(recipes);
        }
        let mut count = 0;
        for recipe in recipes {
            if !self.executed.contains(&recipe.gtid) {
                self.append(recipe);
                count += 1;
            }
        }
        count
    }

    /// Returns the GTIDs in `executed` that this source is missing.
    pub fn lacks(&self, executed: &GtidSet) -> GtidSet {
        executed.minus(&self.executed)
    }
}
