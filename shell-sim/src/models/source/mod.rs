//! Models the source: a MySQL or MariaDB server with GTIDs and semi-synchronous replication.
//!
//! A crash drops its connections, and loses binlog only if the fault specifies that. It restarts
//! with a new binlog file. Histories that diverge, through a lost tail or a promoted replica, are
//! derived in a separate submodule.

mod divergence;
pub mod events;
mod link;
mod locks;
pub mod mariadb;
mod semi_sync;
mod sources;
mod stream;
pub mod transactions;
mod wire;

use bytes::Bytes;
use kingbus_api::facts::{SourceFacts, SourceVariables};
use kingbus_binlog::event::Header;
use kingbus_binlog::gtid::{Gtid, GtidSet, Tsid, Uuid};

use self::events::EventContext;
pub use self::link::Link;
pub use self::locks::{Execution, Locks};
use self::semi_sync::SemiSync;
pub use self::sources::Sources;
pub use self::stream::{Piece, Stream};
use self::transactions::{Recipe, TransactionKind};
pub use self::wire::Wire;
use crate::rng::Rng;
use crate::schedule::Settings;
use crate::workloads::mariadb::DOMAINS;

/// Returns the UUID of a source from its one-based number.
pub fn source_uuid(number: u64) -> Uuid {
    Uuid([0xa6 + number as u8; 16])
}

/// Returns another server's GTIDs, as added by loading a dump on source `number`.
pub fn loaded(number: u64, gtids: u64) -> GtidSet {
    let mut set = GtidSet::new();
    let uuid = Uuid([0xd0 + number as u8; 16]);
    set.add_range(Tsid::untagged(uuid), 1, gtids.max(1));
    set
}

/// A simulated source.
pub struct Source {
    /// Its one-based number, which determines its address, server ID and UUID.
    pub number: u64,
    context: EventContext,
    variables: SourceVariables,
    /// Number of its first binlog file.
    first_number: u64,
    files: Vec<File>,
    /// The files before this one were purged.
    files_from: usize,
    transactions: Vec<Transaction>,
    executed: GtidSet,
    /// GTIDs of purged files, and `given`.
    purged: GtidSet,
    /// GTIDs that were added to `gtid_purged` and were never in a file.
    given: GtidSet,
    /// The last GTID numbers assigned to untagged and tagged transactions.
    last: [u64; 2],
    /// How many sequence numbers MariaDB's next transaction skips.
    numbers_to_skip: u64,
    rng: Rng,
    shapes: Rng,
    /// A rotation that is deferred until the waiting transactions have committed.
    due: Option<NewFile>,
    /// Whether the server is running.
    pub up: bool,
    /// Whether it has ever lost data.
    pub lost: bool,
    /// The transactions that this server has lost, in this history or an earlier one.
    pub lost_transactions: Vec<Recipe>,
    /// The semi-sync state of its clients.
    pub semi_sync: SemiSync,
}

/// Why a file ends with ROTATE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NewFile {
    /// The file is full, or a rotation was requested.
    Usual,
    /// `SET GLOBAL binlog_checksum`.
    OtherChecksum,
}

/// A binlog file.
#[derive(Clone)]
pub struct File {
    pub name: String,
    /// Whether its events have checksums.
    pub checksum: bool,
    /// Its contents, in order.
    items: Vec<Item>,
    /// The GTIDs of all files before it.
    pub previous: GtidSet,
    pub len: u64,
}

#[derive(Clone)]
enum Item {
    /// An event that belongs to no transaction.
    Control(Bytes),
    /// A transaction, by its index in the history.
    Transaction(usize),
    /// A stretch of this many bytes that no dump sends. Makes a file large at no cost.
    Gap(u64),
}

/// A transaction of the source.
#[derive(Clone)]
pub struct Transaction {
    /// The recipe that generated it.
    pub recipe: Recipe,
    pub bytes: Bytes,
    /// The zero-based index of its file.
    pub file: usize,
    /// Its start position in the file.
    pub start: u64,
    ends: Vec<usize>,
}

impl Transaction {
    pub fn gtid(&self) -> Gtid {
        self.recipe.gtid
    }

    /// Returns when this server logged it, in seconds since the Unix epoch.
    fn written_s(&self) -> u32 {
        Header::parse(&self.bytes)
            .expect("it starts with an event")
            .timestamp
    }
}

impl Source {
    /// Creates the first source, with its initial history.
    pub fn new(seed: u64, world: &Settings) -> Source {
        let mut source = Source::empty(seed, 1, world);
        source.semi_sync.given_up = true;
        source.begin_file(true);
        for _ in 0..world.history {
            source.commit(world, None);
        }
        source.semi_sync.acknowledge_all(&source.transactions);
        source
    }

    fn empty(seed: u64, number: u64, world: &Settings) -> Source {
        let variable = (world.wire > 0).then(|| ("binlog_format".to_owned(), "ROW".to_owned()));
        Source {
            number,
            variables: SourceVariables::new(variable.into_iter().collect()),
            context: EventContext {
                is_mariadb: DOMAINS.get(world) > 0,
                ..EventContext::new(number as u32)
            },
            first_number: 1,
            files: Vec::new(),
            files_from: 0,
            transactions: Vec::new(),
            executed: GtidSet::new(),
            purged: GtidSet::new(),
            given: GtidSet::new(),
            last: [0; 2],
            numbers_to_skip: 0,
            rng: Rng::new(seed, "source", number - 1),
            shapes: Rng::new(seed, "shapes", number),
            due: None,
            up: true,
            lost: false,
            lost_transactions: Vec::new(),
            semi_sync: SemiSync::new(world),
        }
    }

    pub fn uuid(&self) -> Uuid {
        if self.is_mariadb() {
            return Uuid::of_mariadb_server(self.context.server_id);
        }
        source_uuid(self.number)
    }

    /// Returns the index of this source history.
    pub fn life(&self) -> u64 {
        self.context.life
    }

    /// Returns all transactions in commit order.
    pub fn transactions(&self) -> &[Transaction] {
        &self.transactions
    }

    /// Returns the binlog files, oldest first, including purged ones.
    pub fn files(&self) -> &[File] {
        &self.files
    }

    /// Returns all GTIDs that are in its binlog or were purged from it.
    pub fn executed(&self) -> &GtidSet {
        &self.executed
    }

    /// Returns `gtid_purged`.
    pub fn purged(&self) -> &GtidSet {
        &self.purged
    }

    /// Returns the purged GTIDs that were never in a file.
    pub fn given(&self) -> &GtidSet {
        &self.given
    }

    /// Returns the purged GTIDs that were once in a file.
    pub fn purged_from_files(&self) -> GtidSet {
        self.purged.minus(&self.given)
    }

    /// `VERSION()` and `@@binlog_checksum`.
    pub fn version_and_checksum(&self) -> (String, &'static str) {
        let checksum = if self.context.checksum {
            "CRC32"
        } else {
            "NONE"
        };
        (self.context.version(), checksum)
    }

    /// Returns the zero-based index of the latest file with this name.
    pub fn file_named(&self, name: &str) -> Option<usize> {
        self.files.iter().rposition(|file| file.name == name)
    }

    /// Whether a ROTATE or STOP event leads to the file with this number.
    pub fn is_linked(&self, number: u64) -> bool {
        let before = number.checked_sub(self.first_number + 1);
        let before = before.and_then(|at| self.files.get(at as usize));
        let last = before.and_then(|file| file.items.last());
        matches!(last, Some(Item::Control(event)) if events::ends_file(event))
    }

    /// FORMAT_DESCRIPTION and PREVIOUS_GTIDS of a binlog file.
    pub fn file_header(&self, file: usize) -> (&Bytes, &Bytes) {
        match &self.files[file].items[..] {
            [Item::Control(format), Item::Control(previous), ..] => (format, previous),
            _ => unreachable!("every file begins with both"),
        }
    }

    /// Returns the GTIDs of the first `count` transactions.
    pub fn prefix(&self, count: usize) -> GtidSet {
        let mut set = GtidSet::new();
        for transaction in &self.transactions[..count] {
            set.add(transaction.gtid());
        }
        set
    }

    /// Returns the number of transactions in its last file.
    pub fn in_last_file(&self) -> usize {
        let last = self.files.len() - 1;
        let of_it = self.transactions.iter().rev();
        of_it
            .take_while(|transaction| transaction.file == last)
            .count()
    }

    /// Returns the number of transactions up to and including the last one in `set`.
    pub fn upto(&self, set: &GtidSet) -> usize {
        let mut all = self.transactions.iter();
        let last = all.rposition(|transaction| set.contains(&transaction.gtid()));
        last.map_or(0, |at| at + 1)
    }

    /// Returns what a connecting node asks for, with exact GTID sets.
    pub fn facts(&self) -> SourceFacts {
        let (version, checksum) = self.version_and_checksum();
        let in_files = self.executed.minus(&self.given);
        let (mut executed, owned) = if self.is_mariadb() {
            (in_files, GtidSet::new())
        } else {
            self.semi_sync.executed_and_owned(&in_files)
        };
        executed.union(&self.given);
        SourceFacts {
            semi_sync_enabled: None,
            version,
            encrypted: false,
            has_spare_acknowledgements: false,
            server_id: self.context.server_id,
            server_uuid: self.uuid(),
            binlog_checksum: checksum.to_owned(),
            executed,
            owned,
            purged: self.purged.clone(),
            semi_sync: self.semi_sync.is_there(),
            variables: self.variables.clone(),
            read_only: false,
        }
    }

    /// Returns the error with which it refuses a dump request for `executed`, if any.
    pub fn refuses(&self, executed: &GtidSet) -> Option<&'static str> {
        if self.is_mariadb() {
            return self.refuses_position(executed);
        }
        let mut own = GtidSet::new();
        for (tsid, first, last) in executed.ranges() {
            if tsid.uuid == self.uuid() {
                own.add_range(tsid, first, last);
            }
        }
        if !self.executed.contains_set(&own) {
            return Some("1236: Replica has more GTIDs than the source has");
        }
        if !executed.contains_set(&self.purged) {
            return Some("1236: the source purged required binary logs");
        }
        None
    }

    /// Whether the server is running and a client can commit.
    pub fn may_commit(&self) -> bool {
        self.up && self.due.is_none() && self.semi_sync.lets_commit(self.transactions.len())
    }

    /// Checks the semi-sync timeout. Returns whether it expires now.
    pub fn gives_up_waiting(&mut self, now_us: u64) -> bool {
        let gives_up = self.semi_sync.check_timeout(&self.transactions, now_us);
        self.new_file_if_due();
        gives_up
    }

    /// Handles an acknowledgement of all transactions before `before`. Returns whether it
    /// re-enables semi-sync.
    pub fn acknowledge(&mut self, before: usize) -> bool {
        let again = self.semi_sync.acknowledge(&self.transactions, before);
        self.new_file_if_due();
        again
    }

    /// Commits a transaction, of about `len` bytes if given, and occasionally rotates the binlog.
    pub fn commit(&mut self, world: &Settings, len: Option<usize>) -> usize {
        let rng = &mut self.rng;
        let tagged = rng.chance(world.tagged_ppm);
        let huge = rng.chance(world.huge_ppm);
        let rare = self.shapes.chance(world.rare_ppm);
        let rarest = *self.shapes.pick(&TransactionKind::RARE);
        let (len, event_len, mut shape) = match len {
            Some(len) => (len, world.event_bytes_max as usize, TransactionKind::Rows),
            None if world.uniform > 0 => {
                let len = world.transaction_bytes_max as usize;
                (len, len, TransactionKind::Rows)
            }
            None if huge => {
                let event_len = *rng.pick(&[150_000, 400_000, 1_500_000]);
                let shape = if rare {
                    TransactionKind::Payload
                } else {
                    TransactionKind::Rows
                };
                (rng.range(1_100_000, 2_500_000) as usize, event_len, shape)
            }
            None => {
                let shape = match rng.chance(world.ddl_ppm) {
                    _ if rare => rarest,
                    true => *rng.pick(&[TransactionKind::Definition, TransactionKind::Statement]),
                    false => TransactionKind::Rows,
                };
                let len = rng.range(1, world.transaction_bytes_max) as usize;
                (len, rng.range(100, 20_000) as usize, shape)
            }
        };
        if world.gap_ppm > 0 && self.rng.chance(world.gap_ppm) {
            self.leave_gap();
        }
        let last = self.last;
        let mut gtid = if self.is_mariadb() {
            shape = shape.in_mariadb();
            let weights = &mariadb::DOMAIN_WEIGHTS[..DOMAINS.get(world) as usize];
            let domain = self.rng.weighted(weights);
            self.next_in_domain(domain as u32)
        } else {
            self.next_gtid(tagged)
        };
        if world.overtake_ppm > 0 && self.rng.chance(world.overtake_ppm) {
            // The first free number is committed later.
            gtid = self.next_gtid(tagged);
            self.last = last;
        }
        let ordinal = self.append(Recipe {
            gtid,
            shape,
            len,
            event_len,
            server_id: self.context.server_id,
            life: self.context.life,
        });
        if self.rng.chance(world.rotate_ppm) {
            self.rotate();
        }
        ordinal
    }

    /// Skips ahead to just before the next 32-bit position overflow.
    fn leave_gap(&mut self) {
        let file = self
            .files
            .last_mut()
            .expect("there is a file from the start on");
        let end = file.len.next_multiple_of(1 << 32) - self.rng.below(1_000);
        if end > file.len {
            file.items.push(Item::Gap(end - file.len));
            file.len = end;
        }
    }

    fn next_gtid(&mut self, tagged: bool) -> Gtid {
        let tag = if tagged {
            "batch".parse().expect("a tag")
        } else {
            Default::default()
        };
        let uuid = self.uuid();
        let tsid = Tsid { uuid, tag };
        let last = &mut self.last[usize::from(tagged)];
        *last += 1;
        // Like MySQL, use the first free number.
        while self.executed.contains(&Gtid { tsid, gno: *last }) {
            *last += 1;
        }
        Gtid { tsid, gno: *last }
    }

    /// Appends a transaction that is either its own or replicated from another server.
    pub fn append(&mut self, recipe: Recipe) -> usize {
        let ordinal = self.transactions.len();
        let file = self.files.len() - 1;
        let start = self.files[file].len;
        let made = transactions::transaction(recipe, self.context, start);
        self.files[file].len += made.bytes.len() as u64;
        self.files[file].items.push(Item::Transaction(ordinal));
        self.executed.add(recipe.gtid);
        self.transactions.push(Transaction {
            recipe,
            bytes: made.bytes.into(),
            file,
            start,
            ends: made.ends,
        });
        self.semi_sync.committed(&self.transactions);
        ordinal
    }

    /// Ends the binlog file with a ROTATE and starts the next.
    pub fn rotate(&mut self) {
        self.due = self.due.or(Some(NewFile::Usual));
        self.new_file_if_due();
    }

    /// Simulates `SET GLOBAL binlog_checksum`, which rotates the binlog and takes effect in the new
    /// file.
    pub fn change_checksum(&mut self) {
        self.due = Some(NewFile::OtherChecksum);
        self.new_file_if_due();
    }

    /// Performs a pending rotation once everything in the file has committed. New commits are
    /// blocked until then.
    fn new_file_if_due(&mut self) {
        let settled = !self.up || self.semi_sync.nothing_prepared(self.transactions.len());
        let Some(why) = self.due.take_if(|_| settled) else {
            return;
        };
        let next = self.next_name();
        let start = self.file().len;
        self.control(events::rotate(self.context, start, &next));
        match why {
            NewFile::Usual => {}
            NewFile::OtherChecksum => self.context.checksum = !self.context.checksum,
        }
        self.begin_file(false);
    }

    /// Advances the clock so that later files have a different creation time.
    pub fn pass_a_second(&mut self) {
        self.context.second += 1;
    }

    /// Makes the server run a later version after its next restart.
    pub fn upgrade(&mut self) {
        self.context.patch += 1;
    }

    /// Restarts after a crash, or after a clean shutdown, which writes a STOP event.
    pub fn restart(&mut self) {
        if self.rng.chance(300_000) {
            // Use the file's checksum setting, which may predate a change that was lost.
            let mut context = self.context;
            context.checksum = self.file().checksum;
            let start = self.file().len;
            self.control(events::stop(context, start));
        }
        self.up = true;
        // Crash recovery commits the transactions that were waiting in the binlog.
        self.semi_sync.restarted(&self.transactions);
        self.due = None;
        self.begin_file(true);
    }

    /// Purges all but the last `keep` files, but never file `used` or later ones.
    pub fn purge(&mut self, keep: usize, used: usize) {
        let to = (self.files.len() - keep.clamp(1, self.files.len())).min(used);
        if to > self.files_from {
            self.files_from = to;
            self.purged = self.files[to].previous.clone();
            self.purged.union(&self.given);
        }
    }

    /// Simulates `SET GLOBAL gtid_purged`: the GTIDs count as executed but appear in no file.
    pub fn set_purged(&mut self, gtids: &GtidSet) {
        // MariaDB can set `gtid_binlog_state` only while it has no binlog.
        if self.is_mariadb() && !self.files.is_empty() {
            return;
        }
        let new = gtids.minus(&self.executed);
        for set in [&mut self.given, &mut self.purged, &mut self.executed] {
            set.union(&new);
        }
    }

    fn begin_file(&mut self, started: bool) {
        let file = File {
            name: self.next_name(),
            checksum: self.context.checksum,
            items: Vec::new(),
            previous: if self.is_mariadb() {
                self.executed.clone()
            } else {
                self.executed.minus(&self.given)
            },
            len: 4,
        };
        self.files.push(file);
        let created = if started { self.context.second } else { 0 };
        self.control(events::format_description(self.context, created));
        let start = self.file().len;
        let previous = self.file().previous.clone();
        self.control(events::previous_gtids(self.context, start, &previous));
        if self.is_mariadb() {
            let file = self.file();
            self.control(events::checkpoint(self.context, file.len, &file.name));
        }
    }

    fn next_name(&self) -> String {
        let number = self.first_number + self.files.len() as u64;
        format!("binlog.{number:06}")
    }

    fn control(&mut self, event: Vec<u8>) {
        let file = self.files.last_mut();
        let file = file.expect("there is a file from the start on");
        file.len += event.len() as u64;
        file.items.push(Item::Control(event.into()));
    }

    fn file(&self) -> &File {
        self.files
            .last()
            .expect("there is a file from the start on")
    }
}
