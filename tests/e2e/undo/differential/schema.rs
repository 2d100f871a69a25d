//! Generates tables, foreign keys and triggers from a seed.
//!
//! Columns have the same role in every table: `rid` identifies a row and is never updated, `id` ends the
//! primary key, `u` may be unique, `g` has a non-unique index, and triggers write `mark`.

use kingbus_fixtures::rng::Rng;

pub(crate) type Column = &'static str;

/// The table that audit triggers write. The workload leaves it alone.
pub(crate) const AUDIT: usize = 0;

/// The `mark` that a trigger writes in any session but the workload's.
pub(crate) const UNDO_MARK: &str = "-1";

/// The name, base column and definition of each generated column.
pub(crate) const GENERATED: [(Column, Column, &str); 3] = [
    ("successor", "n", "INT AS (n + 1) VIRTUAL"),
    ("twice", "n", "INT AS (n * 2) STORED"),
    ("due_day", "due", "DATE AS (DATE(due)) STORED"),
];

const RULES: [&str; 6] = [
    "CASCADE",
    "CASCADE",
    "CASCADE",
    "SET NULL",
    "RESTRICT",
    "NO ACTION",
];

pub(crate) struct Schema {
    pub tables: Vec<Table>,
    pub foreign_keys: Vec<ForeignKey>,
    pub has_text_keys: bool,
}

#[derive(Default)]
pub(crate) struct Table {
    pub columns: Vec<(Column, &'static str)>,
    /// The primary key comes first. A table without one has no unique keys.
    pub unique_keys: Vec<Vec<Column>>,
    pub trigger: Option<Trigger>,
}

#[derive(Clone, Copy)]
pub(crate) struct Trigger {
    pub event: &'static str,
    /// Whether it changes `NEW`. Otherwise, it writes the audit table.
    pub changes_row: bool,
}

pub(crate) struct ForeignKey {
    pub child: usize,
    pub columns: Vec<Column>,
    pub parent: usize,
    pub referenced: Vec<Column>,
    pub on_delete: &'static str,
    pub on_update: &'static str,
}

pub(crate) fn one_in(rng: &mut Rng, count: u64) -> bool {
    rng.below(count) == 0
}

impl Schema {
    pub(crate) fn generate(rng: &mut Rng) -> Schema {
        let audit = Table {
            columns: ["id", "rid", "n", "mark"]
                .map(|name| (name, "INT DEFAULT 0"))
                .to_vec(),
            ..Table::default()
        };
        let mut schema = Schema {
            tables: vec![audit],
            foreign_keys: Vec::new(),
            has_text_keys: one_in(rng, 4),
        };
        // References to earlier tables make levels. The second round adds diamonds, trees and cycles.
        for child in 1..=*rng.pick(&[1, 2, 3, 3, 4, 4]) {
            schema.tables.push(Table::generate(rng, schema.key_type()));
            if child > 1 && !one_in(rng, 6) {
                let parent = *rng.pick(&[1, child - 1, child - 1]);
                let is_identifying = one_in(rng, 3);
                schema.add_foreign_key(
                    rng,
                    child,
                    parent,
                    ["a1", "a2", "a3", "a4"],
                    is_identifying,
                );
            }
        }
        for child in 1..schema.tables.len() {
            if one_in(rng, 3) {
                let parent = schema.pick_table(rng);
                schema.add_foreign_key(rng, child, parent, ["b1", "b2", "b3", "b4"], false);
            }
        }
        schema
    }

    pub(crate) fn pick_table(&self, rng: &mut Rng) -> usize {
        rng.range(1, self.tables.len() as u64 - 1) as usize
    }

    pub(crate) fn references_from(&self, child: usize) -> impl Iterator<Item = &ForeignKey> {
        self.foreign_keys
            .iter()
            .filter(move |key| key.child == child)
    }

    pub(crate) fn references_to(&self, parent: usize) -> impl Iterator<Item = &ForeignKey> {
        self.foreign_keys
            .iter()
            .filter(move |key| key.parent == parent)
    }

    /// Returns the DDL, which needs `foreign_key_checks = 0`.
    pub(crate) fn statements(&self) -> Vec<String> {
        let mut statements = Vec::new();
        for (number, table) in self.tables.iter().enumerate() {
            let mut parts: Vec<_> = table
                .columns
                .iter()
                .map(|(name, kind)| format!("{name} {kind}"))
                .collect();
            for (kind, key) in ["PRIMARY KEY", "UNIQUE"].iter().zip(&table.unique_keys) {
                parts.push(format!("{kind} ({})", key.join(", ")));
            }
            if number != AUDIT {
                parts.push("KEY (g)".to_owned());
            }
            parts.extend(self.references_from(number).map(ForeignKey::definition));
            statements.push(format!("CREATE TABLE t{number} ({})", parts.join(", ")));
            statements.extend(table.trigger.map(|trigger| trigger.definition(number)));
        }
        statements
    }

    fn key_type(&self) -> &'static str {
        if self.has_text_keys {
            "VARCHAR(9) CHARSET latin1"
        } else {
            "INT"
        }
    }

    fn add_foreign_key(
        &mut self,
        rng: &mut Rng,
        child: usize,
        parent: usize,
        names: [Column; 4],
        is_identifying: bool,
    ) {
        let keys = &self.tables[parent].unique_keys;
        if keys.is_empty() {
            return;
        }
        let referenced = match rng.below(8) {
            0 => vec!["g"],
            1..=3 => rng.pick(keys).clone(),
            _ => keys[0].clone(),
        };
        let columns = names[..referenced.len()].to_vec();
        let key_type = self.key_type();
        let table = &mut self.tables[child];
        table
            .columns
            .extend(columns.iter().map(|name| (*name, key_type)));
        let mut rules = RULES.to_vec();
        if is_identifying && !table.is_keyless() {
            table.unique_keys[0] = [&columns[..], &["id"]].concat();
            // An AUTO_INCREMENT column would have to start the key.
            table.columns[0] = ("id", key_type);
            rules.retain(|rule| *rule != "SET NULL");
        }
        let [on_delete, on_update] = [*rng.pick(&rules), *rng.pick(&rules)];
        self.foreign_keys.push(ForeignKey {
            child,
            columns,
            parent,
            referenced,
            on_delete,
            on_update,
        });
    }
}

impl Table {
    fn generate(rng: &mut Rng, key_type: &'static str) -> Table {
        let mut columns = vec![
            ("id", key_type),
            ("rid", "INT"),
            ("n", "INT"),
            ("mark", "INT DEFAULT 0"),
            ("u", key_type),
            ("g", key_type),
            ("size", "ENUM('small', 'large', '1')"),
            (
                "note",
                *rng.pick(&["CHAR(9) CHARSET latin1", "VARCHAR(9)", "TEXT"]),
            ),
            ("due", "TIMESTAMP NULL"),
        ];
        for (name, _, definition) in GENERATED {
            if one_in(rng, 4) {
                columns.push((name, definition));
            }
        }
        if one_in(rng, 2) {
            columns.push(("updated", "TIMESTAMP NULL DEFAULT NOW() ON UPDATE NOW()"));
        }
        let unique_keys = [vec!["id"], vec!["u"]][..rng.weighted(&[1, 2, 3])].to_vec();
        if key_type == "INT" && !unique_keys.is_empty() && one_in(rng, 3) {
            columns[0] = ("id", "INT AUTO_INCREMENT");
        }
        let event = *rng.pick(&["INSERT", "UPDATE", "DELETE"]);
        let changes_row = event != "DELETE" && one_in(rng, 2);
        let trigger = one_in(rng, 7).then_some(Trigger { event, changes_row });
        Table {
            columns,
            unique_keys,
            trigger,
        }
    }

    pub(crate) fn is_keyless(&self) -> bool {
        self.unique_keys.is_empty()
    }

    pub(crate) fn trigger_on(&self, event: &str) -> Option<Trigger> {
        self.trigger.filter(|trigger| trigger.event == event)
    }

    /// Returns the columns by which an undo lists a row.
    pub(crate) fn label_columns(&self) -> &[Column] {
        self.unique_keys
            .first()
            .map_or(&["id", "rid", "n", "mark"], Vec::as_slice)
    }
}

impl Trigger {
    fn definition(self, table: usize) -> String {
        let Trigger { event, changes_row } = self;
        let row = if event == "DELETE" { "OLD" } else { "NEW" };
        let mark = format!("IFNULL(@mark, {UNDO_MARK})");
        let (time, body) = if changes_row {
            ("BEFORE", format!("SET NEW.mark = {mark}"))
        } else {
            (
                "AFTER",
                format!("INSERT INTO t{AUDIT} SET rid = {row}.rid, mark = {mark}"),
            )
        };
        format!("CREATE TRIGGER on_t{table} {time} {event} ON t{table} FOR EACH ROW {body}")
    }
}

impl ForeignKey {
    pub(crate) fn is_unique(&self) -> bool {
        self.referenced != ["g"]
    }

    fn definition(&self) -> String {
        format!(
            "FOREIGN KEY ({}) REFERENCES t{} ({}) ON DELETE {} ON UPDATE {}",
            self.columns.join(", "),
            self.parent,
            self.referenced.join(", "),
            self.on_delete,
            self.on_update
        )
    }
}
