//! Lists the names of a server's databases and tables.

use serde::Serialize;

use crate::session::is_user_database;

/// One observation lists at most this many names.
pub(crate) const OBJECTS_MAX: usize = 20_000;

/// Enough for 2 million tables.
const SLICE_BITS_MAX: u32 = 7;

/// The names whose checksum ends with these bits, which are the same on each server. The default is all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Slice {
    bits: u32,
    index: u32,
}

impl Slice {
    /// How many slices of this size there are.
    pub fn count(self) -> u32 {
        1 << self.bits
    }

    #[must_use]
    pub fn next(self) -> Slice {
        let index = (self.index + 1) % self.count();
        Slice { index, ..self }
    }

    /// Returns its first half, unless it is as small as it gets.
    pub fn halved(self) -> Option<Slice> {
        let bits = self.bits + 1;
        (bits <= SLICE_BITS_MAX).then_some(Slice { bits, ..self })
    }

    /// Lists the users' databases, and then their tables. Reading only names opens no table. A name that
    /// starts with `#` is a stray directory or belongs to a running `ALTER TABLE`.
    pub(crate) fn query(self) -> String {
        format!(
            "SELECT SCHEMA_NAME, '' FROM information_schema.schemata WHERE SCHEMA_NAME NOT LIKE '#%' AND \
             {}{} UNION ALL SELECT TABLE_SCHEMA, TABLE_NAME FROM information_schema.tables \
             WHERE TABLE_NAME NOT LIKE '#%' AND {}{}",
            is_user_database("SCHEMA_NAME"),
            self.condition("SCHEMA_NAME"),
            is_user_database("TABLE_SCHEMA"),
            self.condition("CONCAT(TABLE_SCHEMA, '.', TABLE_NAME)"),
        )
    }

    fn condition(self, name: &str) -> String {
        if self.bits == 0 {
            return String::new();
        }
        let (count, index) = (self.count(), self.index);
        format!(" AND CRC32(LOWER({name})) % {count} = {index}")
    }
}
