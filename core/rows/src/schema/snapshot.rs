//! Reads the source's table definitions: produces the statements to run and parses their results.

use std::fmt;

use super::{History, Name};

/// Maximum number of tables read on one connection.
const BATCH_TABLES_MAX: usize = 500;

/// The first statements.
const LISTS: [&str; 3] = [
    "SELECT @@lower_case_table_names",
    "SELECT schema_name, default_character_set_name FROM information_schema.schemata",
    "SELECT table_schema, table_name FROM information_schema.tables \
     WHERE table_type = 'BASE TABLE' AND table_schema <> 'performance_schema'",
];

/// The rows of one result set.
type Rows = Vec<Vec<String>>;

/// A read of the source's schema. Run [`statements`](Self::statements) and pass the results to
/// [`take`](Self::take) until there are none left.
#[derive(Debug)]
pub struct Snapshot {
    /// The account on the source.
    user: String,
    folds_case: bool,
    databases: Vec<(String, String)>,
    /// All tables. Empty until they have been listed.
    names: Vec<Name>,
    /// The tables read so far, in the order of `names`, each with its DDL.
    tables: Vec<(Name, String)>,
}

/// Why the source's schema could not be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotError {
    /// The source did not return the lists of databases and tables.
    NotListed,
    /// This account has no privilege on any table.
    NoTables(String),
    /// A listed table is no longer a base table.
    TablesReplaced,
}

impl fmt::Display for SnapshotError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SnapshotError::NotListed => f.write_str("the source returned no list of tables"),
            SnapshotError::NoTables(user) => write!(
                f,
                "the account cannot see any table. Run this on the source: GRANT REFERENCES ON *.* TO \
                 '{user}'@'%'"
            ),
            SnapshotError::TablesReplaced => {
                f.write_str("tables changed while the schema was being read; try again")
            }
        }
    }
}

impl Snapshot {
    /// Starts a read as the account `user`.
    pub fn new(user: &str) -> Snapshot {
        Snapshot {
            user: user.to_owned(),
            folds_case: false,
            databases: Vec::new(),
            names: Vec::new(),
            tables: Vec::new(),
        }
    }

    /// Returns the statements for the next connection, or `None` once all tables are read.
    pub fn statements(&self) -> Option<Vec<String>> {
        if self.names.is_empty() {
            return Some(LISTS.map(str::to_owned).into());
        }
        let quoted = |name: &str| name.replace('`', "``");
        let shows = self.batch().iter().map(|(database, table)| {
            format!(
                "SHOW CREATE TABLE `{}`.`{}`",
                quoted(database),
                quoted(table)
            )
        });
        let plain = "SET SESSION sql_mode = ''".to_owned();
        (!self.batch().is_empty()).then(|| [plain].into_iter().chain(shows).collect())
    }

    /// Takes the result sets of the last statements.
    pub fn take(&mut self, results: Vec<Rows>) -> Result<(), SnapshotError> {
        if self.names.is_empty() {
            let [case, databases, names] =
                <[Rows; 3]>::try_from(results).map_err(|_| SnapshotError::NotListed)?;
            self.folds_case = case.concat() != ["0"];
            (self.databases, self.names) = (pairs(databases), pairs(names));
            return match self.names.is_empty() {
                true => Err(SnapshotError::NoTables(self.user.clone())),
                false => Ok(()),
            };
        }
        let (batch, shown) = (self.batch().to_vec(), pairs(results.concat()));
        if shown.len() != batch.len() {
            return Err(SnapshotError::TablesReplaced);
        }
        self.tables
            .extend(batch.into_iter().zip(shown.into_iter().map(|(_, ddl)| ddl)));
        Ok(())
    }

    pub(super) fn add_to(&self, history: &mut History) {
        history.read(self.folds_case, &self.databases, &self.tables);
    }

    fn batch(&self) -> &[Name] {
        let rest = &self.names[self.tables.len()..];
        &rest[..rest.len().min(BATCH_TABLES_MAX)]
    }
}

/// Returns the rows that have exactly two columns.
fn pairs(rows: Rows) -> Vec<(String, String)> {
    let rows = rows
        .into_iter()
        .filter_map(|row| <[String; 2]>::try_from(row).ok());
    rows.map(Into::into).collect()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    fn row(columns: &[&str]) -> Vec<String> {
        columns.iter().map(|&column| column.to_owned()).collect()
    }

    fn lists(tables: usize) -> Vec<Rows> {
        let names = (0..tables).map(|n| row(&["d`b", &format!("t{n}")]));
        vec![
            vec![row(&["0"])],
            vec![row(&["d`b", "utf8mb4"])],
            names.collect(),
        ]
    }

    /// Reads a source with this many tables. Also returns the size of each batch of statements.
    pub(crate) fn read(tables: usize) -> (Snapshot, Vec<usize>) {
        let (mut snapshot, mut batches) = (Snapshot::new("repl"), Vec::new());
        snapshot.take(lists(tables)).expect("listed");
        while let Some(statements) = snapshot.statements() {
            batches.push(statements.len());
            let shown = vec![row(&["t", "CREATE TABLE `t` (`id` int)"])];
            snapshot
                .take(vec![shown; statements.len() - 1])
                .expect("shown");
        }
        (snapshot, batches)
    }

    #[test]
    fn tables_are_read_in_batches() {
        let (snapshot, batches) = read(BATCH_TABLES_MAX + 2);
        assert_eq!(batches, [BATCH_TABLES_MAX + 1, 3]);
        let mut history = History::default();
        snapshot.add_to(&mut history);
        assert_eq!(history.tables().count(), BATCH_TABLES_MAX + 2);
    }

    #[test]
    fn names_are_quoted() {
        let mut snapshot = Snapshot::new("repl");
        snapshot.take(lists(1)).expect("listed");
        assert_eq!(
            snapshot.statements().expect("a batch")[1],
            "SHOW CREATE TABLE `d``b`.`t0`"
        );
    }

    #[test]
    fn incomplete_results_fail_the_read() {
        let mut snapshot = Snapshot::new("repl");
        assert_eq!(snapshot.take(Vec::new()), Err(SnapshotError::NotListed));
        assert_eq!(
            snapshot.take(lists(0)),
            Err(SnapshotError::NoTables("repl".to_owned()))
        );
        snapshot.take(lists(1)).expect("listed");
        let view = row(&["t0", "CREATE VIEW", "utf8mb4", "utf8mb4_bin"]);
        assert_eq!(
            snapshot.take(vec![vec![view]]),
            Err(SnapshotError::TablesReplaced)
        );
    }
}
