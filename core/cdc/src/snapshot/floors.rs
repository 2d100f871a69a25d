//! Records when each table last changed, so that a read waits for a lagging server only if it must.

use std::collections::BTreeMap;

use kingbus_base::checksum::crc32c;
use kingbus_binlog::gtid::GtidSet;

/// Beyond this size, all tables count as changed.
const BYTES_MAX: usize = 4 << 20;
const ENTRY_BYTES: usize = 64;

/// The transactions that had been delivered at each table's last change.
#[derive(Debug, Default)]
pub(super) struct Floors {
    /// For the tables without an entry.
    common: GtidSet,
    /// By a hash of the name, which needs no allocation. A collision only causes a wait.
    tables: BTreeMap<[u32; 2], GtidSet>,
    bytes: usize,
}

impl Floors {
    pub(super) fn of(&self, database: &str, table: &str) -> &GtidSet {
        self.tables
            .get(&hash(database, table))
            .unwrap_or(&self.common)
    }

    pub(super) fn raise(&mut self, database: &str, table: &str, delivered: &GtidSet) {
        if self.of(database, table) == delivered {
            return;
        }
        let floor = delivered.clone();
        self.bytes += ENTRY_BYTES + floor.memory_bytes();
        if let Some(former) = self.tables.insert(hash(database, table), floor) {
            self.bytes -= ENTRY_BYTES + former.memory_bytes();
        }
        if self.bytes > BYTES_MAX {
            self.raise_all(delivered);
        }
    }

    pub(super) fn raise_all(&mut self, delivered: &GtidSet) {
        self.common.clone_from(delivered);
        self.tables.clear();
        self.bytes = 0;
    }
}

fn hash(database: &str, table: &str) -> [u32; 2] {
    [database, table].map(|part| crc32c(part.as_bytes()))
}
