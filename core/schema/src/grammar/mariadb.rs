//! Parses the clauses that only MariaDB has.

use kingbus_base::sql::Token::{self, Number, Symbol, Word};

use super::Alteration;
use crate::cursor::Cursor;
use crate::indexes::{IndexKind, KeyPart};
use crate::statement::Statement;

/// The table in which a sequence keeps its state.
pub(crate) const SEQUENCE: &str = "(next_not_cached_value BIGINT NOT NULL, minimum_value BIGINT NOT NULL, \
    maximum_value BIGINT NOT NULL, start_value BIGINT NOT NULL, increment BIGINT NOT NULL, \
    cache_size BIGINT UNSIGNED NOT NULL, cycle_option TINYINT UNSIGNED NOT NULL, \
    cycle_count BIGINT NOT NULL)";
pub(crate) const ROW_END: &str = "row_end";
/// The definition of an implicit column of a system-versioned table.
static PERIOD_COLUMN: [Token<'static>; 7] = [
    Word("TIMESTAMP"),
    Symbol('('),
    Number("6"),
    Symbol(')'),
    Word("NOT"),
    Word("NULL"),
    Word("INVISIBLE"),
];

impl<'a> Alteration<'a> {
    /// Adds what `WITH SYSTEM VERSIONING` implies: two columns, the last of which ends each unique key.
    pub(super) fn add_versioning(&mut self, statement: &Statement<'_>) -> Option<()> {
        if self.row_end.is_none() {
            for name in ["row_start", ROW_END] {
                self.column(None, name, &mut Cursor(&PERIOD_COLUMN), statement)?;
            }
        }
        let end = Some(KeyPart::whole(self.row_end.unwrap_or(ROW_END)));
        for index in &mut self.indexes {
            if index.kind != IndexKind::Other && !index.parts.contains(&end) {
                index.parts.push(end.clone());
            }
        }
        Some(())
    }

    /// Consumes `PERIOD FOR SYSTEM_TIME (start, end)`.
    pub(super) fn system_period(&mut self, at: &mut Cursor<'a>) -> Option<()> {
        at.require(&["PERIOD FOR SYSTEM_TIME"])?;
        self.row_end = Some(at.group()?.list().nth(1)?.name()?);
        Some(())
    }

    /// Consumes the `name (start, end)` after `PERIOD FOR`.
    pub(super) fn application_period(&mut self, at: &mut Cursor<'a>) -> Option<()> {
        at.name()?;
        let mut columns = at.group()?.list();
        self.period = Some([columns.next()?.name()?, columns.next()?.name()?]);
        Some(())
    }

    /// Appends the period's end and then its start to each key `WITHOUT OVERLAPS`. Fails if an earlier
    /// statement declared the period, because a definition does not store it.
    pub(super) fn complete_period_keys(&mut self) -> Option<()> {
        for at in &self.period_keys {
            let [start, end] = self.period?.map(KeyPart::whole);
            self.indexes[*at].parts.extend([Some(end), Some(start)]);
        }
        Some(())
    }
}

/// Whether a clause defines a column with `IF [NOT] EXISTS`.
pub(super) fn is_conditional_column(mut clause: Cursor<'_>) -> bool {
    clause.take_any(&["ADD", "MODIFY", "CHANGE"]);
    clause.take("COLUMN");
    clause.sees(&["IF EXISTS", "IF NOT EXISTS"])
}

/// Whether a key part is `name WITHOUT OVERLAPS`.
pub(super) fn is_period(mut part: Cursor<'_>) -> bool {
    part.name().is_some() && part.take("WITHOUT OVERLAPS") && part.end().is_some()
}

/// Consumes the `IF NOT EXISTS` of a new index, and returns the kind to record.
pub(super) fn refine_kind(kind: IndexKind, at: &mut Cursor<'_>) -> Option<IndexKind> {
    let mut clause = at.list().next()?;
    let mut is_hashed = false;
    // The last algorithm applies.
    loop {
        if clause.take_any(&["USING HASH", "TYPE HASH"]) {
            is_hashed = true;
        } else if clause.take_any(&["USING BTREE", "TYPE BTREE"]) {
            is_hashed = false;
        } else if !clause.pass() {
            break;
        }
    }
    match (at.take("IF NOT EXISTS"), kind) {
        (true, IndexKind::Primary) => None,
        (true, IndexKind::Unique) if is_hashed => None,
        (true, IndexKind::Unique) => Some(IndexKind::Doubtful),
        (false, IndexKind::Unique) if is_hashed => Some(IndexKind::Hashed),
        _ => Some(kind),
    }
}

/// Consumes a whole ALTER TABLE clause if its `IF [NOT] EXISTS` on a column makes it do nothing.
pub(super) fn skip_ineffective(
    at: &mut Cursor<'_>,
    has_column: &dyn Fn(&str) -> bool,
) -> Option<bool> {
    let mut rest = *at;
    if !rest.take_any(&["ADD", "DROP", "MODIFY", "CHANGE", "RENAME", "ALTER"]) {
        return Some(false);
    }
    rest.take("COLUMN");
    let must_exist = rest.sees(&["IF EXISTS"]);
    if !rest.take_any(&["IF EXISTS", "IF NOT EXISTS"])
        || has_column(rest.unqualified()?) == must_exist
    {
        return Some(false);
    }
    // A later `ADD IF NOT EXISTS` takes the column of a skipped clause for an existing one.
    if at.sees(&["CHANGE", "MODIFY"]) && rest.contains(&["IF NOT EXISTS"]) {
        return None;
    }
    // The server may still create the key of a skipped column.
    let clause = at
        .list()
        .next()
        .filter(|clause| !clause.contains(&["KEY", "UNIQUE", "SERIAL"]))?;
    at.0 = &at.0[clause.0.len()..];
    Some(true)
}

#[cfg(test)]
mod tests {
    use kingbus_binlog::Flavor;

    use crate::merge::tests::{name, tracked};
    use crate::{Definition, Statement};

    #[test]
    fn key_is_unknown_if_the_server_may_have_skipped_it() {
        for (clauses, key) in [
            ("ADD UNIQUE USING HASH (b) USING BTREE", Some(vec![1])),
            ("ADD UNIQUE USING BTREE (b) TYPE HASH", Some(vec![])),
            ("DROP a, ADD UNIQUE IF NOT EXISTS k (b)", None),
            ("ADD IF NOT EXISTS k INT NOT NULL UNIQUE", None),
            ("MODIFY IF EXISTS a INT PRIMARY KEY", Some(vec![0])),
        ] {
            let mut history = tracked(&[("t", "a INT, b INT NOT NULL, UNIQUE k (a)")]);
            let statement = Statement {
                text: format!("ALTER TABLE d.t {clauses}").into(),
                flavor: Flavor::MariaDb,
                ..Statement::default()
            };
            history.follow(11, &statement);
            assert_eq!(
                history.at(&name("t"), 11).0.map(Definition::key),
                key,
                "{clauses}"
            );
        }
    }

    #[test]
    fn shown_auto_increment_column_can_be_nullable() {
        let history = tracked(&[("t", "a INT AUTO_INCREMENT, UNIQUE (a)")]);
        assert_eq!(
            history.at(&name("t"), 11).0.expect("known").columns[0].nullable,
            Some(true)
        );
    }
}
