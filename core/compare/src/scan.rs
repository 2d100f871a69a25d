//! Finds the rows that the two servers do not return alike.
//!
//! Only a server can order keys, so rows that do not pair up at once wait for their counterpart. If too many
//! do, the scan keeps only a part of the row IDs, and leaves the others to later scans.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use crate::cursor::Cursor;
use crate::definition::Definition;
use crate::error::Error;
use crate::servers::Servers;
use crate::values::{Digest, RowId, Selected, digest};
use crate::world::Side;

const SUSPECT_BYTES_MAX: usize = if cfg!(test) { 32 << 10 } else { 24 << 20 };

/// What an entry costs in addition to its texts.
const ENTRY_BYTES: usize = 200;

/// A row that may differ.
pub(crate) struct Suspect {
    pub(crate) label: String,
    /// The SQL that finds it. It is empty without a key.
    pub(crate) condition: String,
    /// How many more copies the source has returned.
    surplus: i64,
    /// The source's digests minus the replica's.
    balance: Digest,
}

pub(crate) struct Scan {
    pub(crate) suspects: BTreeMap<RowId, Suspect>,
    /// The rows that it covers.
    pub(crate) ids: RangeInclusive<RowId>,
    /// All rows that the source has returned.
    pub(crate) rows: u64,
    bytes: usize,
}

impl Scan {
    /// Covers row IDs from `first` on, as far as memory allows.
    pub(crate) fn run(
        servers: &mut Servers<'_>,
        definitions: &[Definition; 2],
        first: RowId,
    ) -> Result<Scan, Error> {
        let mut scan = Scan {
            suspects: BTreeMap::new(),
            ids: first..=RowId::MAX,
            rows: 0,
            bytes: 0,
        };
        let definition = &definitions[0];
        let mut source = Cursor::new(Side::Source, definition);
        let mut replica = Cursor::new(Side::Replica, &definitions[1]);
        let mut unpaced = 0;
        loop {
            if source.needs_rows() || replica.needs_rows() {
                source.request(servers)?;
                replica.request(servers)?;
                let rows = source.receive(servers)?;
                scan.rows += rows;
                unpaced += rows.max(replica.receive(servers)?);
                // An open statement holds off DDL, so it is not kept waiting.
                if !source.is_open() && !replica.is_open() {
                    servers.throttle(std::mem::take(&mut unpaced));
                }
                let (database, table) = definition.name();
                let rows = scan.rows;
                let total = rows.max(definition.layout.rows_estimated());
                let text = format!("{database}.{table}  {rows} of about {total} rows");
                servers.world.progress(&text);
                continue;
            }
            let taken = match [source.row(), replica.row()] {
                [None, None] => return Ok(scan),
                [own, other] if own == other => [true; 2],
                rows => scan.take(definition, rows)?,
            };
            for (cursor, is_taken) in [&mut source, &mut replica].into_iter().zip(taken) {
                if is_taken {
                    cursor.advance();
                }
            }
        }
    }

    /// Records one or both of two unequal rows, and returns which. If just one is awaited, its server is the
    /// one behind, so taking only that row brings them into step again.
    fn take(
        &mut self,
        definition: &Definition,
        rows: [Option<&[u8]>; 2],
    ) -> Result<[bool; 2], Error> {
        let mut parsed = Vec::new();
        for (side, bytes) in Side::BOTH.into_iter().zip(rows) {
            if let Some(bytes) = bytes {
                let row = Selected::parse(definition, bytes)?;
                parsed.push((side, row.id()?, row, bytes));
            }
        }
        if parsed.iter().any(|(side, id, ..)| self.awaits(*side, *id)) {
            parsed.retain(|(side, id, ..)| self.awaits(*side, *id));
        }
        let mut taken = [false; 2];
        for (side, id, row, bytes) in parsed {
            taken[side as usize] = true;
            if self.ids.contains(&id) {
                if !self.suspects.contains_key(&id) {
                    self.admit(id, definition, &row)?;
                }
                self.count(side, id, digest(bytes));
            }
        }
        Ok(taken)
    }

    fn awaits(&self, side: Side, id: RowId) -> bool {
        let surplus = self.suspects.get(&id).map_or(0, |suspect| suspect.surplus);
        match surplus.cmp(&0) {
            Ordering::Less => side == Side::Source,
            Ordering::Equal => false,
            Ordering::Greater => side == Side::Replica,
        }
    }

    fn admit(
        &mut self,
        id: RowId,
        definition: &Definition,
        row: &Selected<'_>,
    ) -> Result<(), Error> {
        let suspect = Suspect {
            label: row.label()?,
            condition: definition.layout.key_condition(&row.key()?)?,
            surplus: 0,
            balance: 0,
        };
        self.bytes += suspect.bytes();
        self.suspects.insert(id, suspect);
        while self.bytes > SUSPECT_BYTES_MAX
            && self.suspects.len() > 1
            && let Some((last, dropped)) = self.suspects.pop_last()
        {
            self.bytes -= dropped.bytes();
            self.ids = *self.ids.start()..=last - 1;
        }
        Ok(())
    }

    fn count(&mut self, side: Side, id: RowId, digest: Digest) {
        let Some(suspect) = self.suspects.get_mut(&id) else {
            return;
        };
        let sign = match side {
            Side::Source => 1,
            Side::Replica => -1,
        };
        suspect.surplus += sign;
        suspect.balance = suspect
            .balance
            .wrapping_add(digest.wrapping_mul(sign.cast_unsigned()));
        if suspect.surplus == 0 && suspect.balance == 0 {
            self.bytes -= suspect.bytes();
            self.suspects.remove(&id);
        }
    }
}

impl Suspect {
    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.label.len() + self.condition.len()
    }
}
