//! Generates random writes. Keys come from a small range, so that they are often reused.

use kingbus_fixtures::rng::Rng;

use super::schema::{Column, ForeignKey, Schema, one_in};
use super::snapshot::{Change, NULL, Row, Snapshot};

pub(crate) struct Statement {
    pub table: usize,
    pub sql: String,
    /// Statements that have the same effect, one row at a time.
    pub parts: Vec<Part>,
}

pub(crate) struct Part {
    pub sql: String,
    /// Selects the existing row that it changes.
    pub condition: String,
}

pub(crate) struct Generator<'a> {
    pub rng: &'a mut Rng,
    pub schema: &'a Schema,
    pub snapshot: Snapshot,
    pub table: usize,
    /// A number that no earlier statement has used.
    pub serial: u64,
    /// An earlier change, whose row, old keys and new keys the statement prefers.
    pub target: Option<&'a Change>,
}

impl Generator<'_> {
    pub(crate) fn any(&mut self) -> Vec<Statement> {
        let statement = match self.rng.weighted(&[4, 2, 5, 4, 5, 2, 1]) {
            0 => return self.insert(),
            1 => self.replace(),
            2 => self.on_some_rows(&format!("DELETE FROM t{}", self.table)),
            3 => self.update_values(),
            4 => self.update_key(),
            5 => self.update_reference(),
            _ => return self.swap(),
        };
        vec![statement]
    }

    pub(crate) fn insert(&mut self) -> Vec<Statement> {
        let row = self.new_row();
        let sql = format!("INSERT INTO t{} SET {}", self.table, assignments(&row));
        let copies = if self.schema.tables[self.table].is_keyless() {
            self.rng.range(1, 2)
        } else {
            1
        };
        (0..copies)
            .map(|_| self.single(sql.clone(), "FALSE".to_owned()))
            .collect()
    }

    pub(crate) fn update_values(&mut self) -> Statement {
        let mut values = Row::new();
        for _ in 0..self.rng.range(1, 2) {
            let column = *self.rng.pick(&["n", "size", "note", "due"]);
            values.insert(column, self.value(column));
        }
        self.update(&assignments(&values))
    }

    pub(crate) fn update_reference(&mut self) -> Statement {
        let keys: Vec<_> = self.schema.references_from(self.table).collect();
        if keys.is_empty() {
            return self.update_values();
        }
        let key = *self.rng.pick(&keys);
        let parent = self.pick_row(key.parent);
        self.update(&assignments(&reference(key, parent.as_ref())))
    }

    fn update_key(&mut self) -> Statement {
        let column = *self.rng.pick(&["id", "id", "id", "u", "u", "g"]);
        let value = match self.rng.below(4) {
            0 if self.schema.has_text_keys => format!("UPPER({column})"),
            1 if self.schema.has_text_keys => format!("CONCAT({column}, 'x')"),
            0 => format!("{column} + 1"),
            1 => format!("{column} + 20"),
            _ => literal(&self.value(column)),
        };
        self.update(&format!("{column} = {value}"))
    }

    fn swap(&mut self) -> Vec<Statement> {
        let (Some(left), Some(right)) = (self.pick_row(self.table), self.pick_row(self.table))
        else {
            return Vec::new();
        };
        let column = *self.rng.pick(&["id", "u"]);
        let assign = |row: &Row, value: &str| {
            let condition = format!("rid = {}", row["rid"]);
            let sql = format!(
                "UPDATE t{} SET {column} = {} WHERE {condition}",
                self.table,
                literal(value)
            );
            self.single(sql, condition)
        };
        vec![
            assign(&left, "99"),
            assign(&right, &left[column]),
            assign(&left, &right[column]),
        ]
    }

    /// The server deletes the rows in the way, but updates the last one if nothing can tell the difference.
    fn replace(&mut self) -> Statement {
        let row = self.new_row();
        let table = &self.schema.tables[self.table];
        let mut parts = Vec::new();
        for key in &table.unique_keys {
            let values: Vec<_> = key.iter().map(|column| literal(&row[column])).collect();
            let condition = format!("({}) = ({})", key.join(", "), values.join(", "));
            let sql = format!("DELETE FROM t{} WHERE {condition}", self.table);
            parts.push(Part { sql, condition });
        }
        let updates = self.schema.references_to(self.table).count() == 0
            && table.trigger_on("DELETE").is_none();
        let condition = parts
            .pop_if(|_| updates)
            .map_or("FALSE".to_owned(), |part| part.condition);
        let sql = format!("REPLACE INTO t{} SET {}", self.table, assignments(&row));
        let mut statement = self.single(sql, condition);
        statement.parts.splice(..0, parts);
        statement
    }

    fn update(&mut self, assignments: &str) -> Statement {
        self.on_some_rows(&format!("UPDATE t{} SET {assignments}", self.table))
    }

    fn on_some_rows(&mut self, start: &str) -> Statement {
        let mut rids: Vec<u64> = Vec::new();
        for _ in 0..*self.rng.pick(&[1, 1, 2, 6]) {
            rids.push(
                self.pick_row(self.table)
                    .map_or(0, |row| row["rid"].parse().expect("a number")),
            );
        }
        if let [rid] = rids[..] {
            return self.single(
                format!("{start} WHERE rid = {rid} LIMIT 1"),
                format!("rid = {rid}"),
            );
        }
        rids.sort_unstable();
        rids.dedup();
        let conditions: Vec<_> = rids.iter().map(|rid| format!("rid = {rid}")).collect();
        let part = |condition| Part {
            sql: format!("{start} WHERE {condition}"),
            condition,
        };
        Statement {
            table: self.table,
            sql: format!("{start} WHERE {} ORDER BY rid", conditions.join(" OR ")),
            parts: conditions.into_iter().map(part).collect(),
        }
    }

    fn single(&self, sql: String, condition: String) -> Statement {
        Statement {
            table: self.table,
            sql: sql.clone(),
            parts: vec![Part { sql, condition }],
        }
    }

    fn pick_row(&mut self, table: usize) -> Option<Row> {
        let target = self
            .target
            .filter(|target| target.table == table && one_in(self.rng, 2));
        let rows = &self.snapshot.tables[table];
        let random = rows.get(self.rng.below(rows.len() as u64) as usize);
        target
            .and_then(|target| target.after.as_ref())
            .or(random)
            .cloned()
    }

    fn new_row(&mut self) -> Row {
        let columns = ["id", "rid", "n", "u", "g", "size", "note", "due"];
        let mut row = Row::from(columns.map(|column| (column, self.value(column))));
        for key in self.schema.references_from(self.table) {
            let parent = match self.rng.below(8) {
                0 => None,
                1 | 2 if key.parent == self.table => Some(row.clone()),
                _ => self.pick_row(key.parent),
            };
            row.extend(reference(key, parent.as_ref()));
        }
        // A generated key would differ between the rehearsal and the mistake. Updates still set 0.
        if row["id"] == "0" {
            row.insert("id", "1".to_owned());
        }
        row
    }

    fn value(&mut self, column: Column) -> String {
        let rng = &mut *self.rng;
        let target = self
            .target
            .filter(|target| target.table == self.table && one_in(rng, 2));
        let prefix = if self.schema.has_text_keys {
            *rng.pick(&["k", "k", "K"])
        } else {
            ""
        };
        match (column, target.and_then(|target| target.images().last())) {
            ("rid" | "n", _) => self.serial.to_string(),
            ("size", _) => rng
                .pick(&["small", "large", "small", "large", "1", "1", "", NULL])
                .to_string(),
            ("note", _) => rng.pick(&["é", "É", "e", "e ", "E", "", NULL]).to_string(),
            ("due", _) => format!("2024-03-0{} {:02}:00:00", rng.range(1, 2), rng.below(24)),
            (_, Some(old)) => old[column].clone(),
            ("u" | "g", _) if one_in(rng, 6) => NULL.to_owned(),
            ("g", _) => format!("{prefix}{}", rng.below(4)),
            _ => format!("{prefix}{}", rng.below(14)),
        }
    }
}

fn reference(key: &ForeignKey, parent: Option<&Row>) -> Row {
    let value = |column| parent.map_or(NULL.to_owned(), |parent| parent[column].clone());
    key.columns
        .iter()
        .copied()
        .zip(key.referenced.iter().map(value))
        .collect()
}

fn assignments(values: &Row) -> String {
    let assign = |(column, value): (_, &String)| format!("{column} = {}", literal(value));
    values.iter().map(assign).collect::<Vec<_>>().join(", ")
}

fn literal(value: &str) -> String {
    if value == NULL {
        value.to_owned()
    } else {
        format!("'{value}'")
    }
}
