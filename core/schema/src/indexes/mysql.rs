//! Orders a table's unique indexes as MySQL does. It sorts them after each statement, so the order
//! depends on the table's past.

use super::{Index, IndexKind, Indexes};
use crate::column::Column;

impl Indexes {
    pub(super) fn arrange_as_mysql(&mut self, columns: &[Column], were_nullable: &[bool]) {
        self.forget_hashes();
        let rank = |index: &Index, was_nullable: bool| {
            (
                was_nullable || index.is_nullable(columns),
                index.kind != IndexKind::Primary,
                index.is_partial(columns),
            )
        };
        let mut were_nullable = were_nullable.iter();
        let mut ranked = Vec::new();
        for index in self.0.drain(..) {
            let was_nullable =
                index.kind != IndexKind::Other && were_nullable.next() == Some(&true);
            ranked.push((rank(&index, was_nullable), index));
        }
        ranked.sort_by_key(|(rank, _)| *rank);

        // An index that is no longer nullable moves up in the next sort, whose time is not tracked:
        // `OPTIMIZE TABLE` sorts, for example, and `ALTER TABLE ... DISABLE KEYS` does not.
        let mut rank_max = None;
        for (_, mut index) in ranked {
            let next_rank = Some(rank(&index, false));
            if next_rank < rank_max && index.kind == IndexKind::Unique {
                index.kind = IndexKind::Doubtful;
            }
            rank_max = rank_max.max(next_rank);
            self.0.push(index);
        }
        self.0.sort_by_cached_key(|index| rank(index, false));
    }
}
