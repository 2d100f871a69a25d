//! Reads the source's table definitions: produces the statements to run and parses their replies.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use kingbus_api::refusal::Refusal;
use kingbus_base::sql::{identifier, string};

use super::provenance::COMPARED_MAX;
use super::{Access, History, Name};

/// Limit on the text of all definitions.
const TEXT_BYTES_MAX: usize = 2 << 30;

/// Errors that say nothing about the table: a shutdown, a lock wait timeout, a deadlock and a
/// killed query.
const TRANSIENT_ERRORS: [u16; 4] = [1053, 1205, 1213, 1317];

/// How many definitions are requested in one round trip.
const BATCH_TABLES_MAX: usize = 256;

/// What a proxy causes if it does not allow several statements in a packet.
const SYNTAX_ERROR: u16 = 1064;

const PREPARE: &str = "SET SESSION sql_mode = '', sql_quote_show_create = ON, lock_wait_timeout = 5 \
                       /*!80030 , show_gipk_in_create_table_and_information_schema = ON */";
const DATABASES: &str =
    "SELECT schema_name, default_character_set_name FROM information_schema.schemata";
const TABLES: &str = "SELECT table_schema, table_name FROM information_schema.tables \
                      WHERE table_type IN ('BASE TABLE', 'SYSTEM VERSIONED', 'SEQUENCE') \
                      AND table_schema <> 'performance_schema'";

/// The rows that a statement returned, or [`SnapshotError::Server`].
pub type Reply = Result<Vec<Vec<String>>, SnapshotError>;

/// The tables that a snapshot reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope {
    All,
    /// A part of a full read that is stored ahead of the rest.
    Urgent(BTreeSet<Name>),
    /// Those that the history does not know, the named ones, and any that unlogged DDL may have replaced.
    Missing(Arc<History>, BTreeSet<Name>),
}

/// A read of the source's schema. Run its [`statements`](Self::statements) on one connection, and
/// pass each reply to [`take`](Self::take).
#[derive(Debug)]
pub struct Snapshot {
    pub(crate) access: Access,
    pub(crate) scope: Scope,
    step: Step,
    pub(crate) databases: Vec<(String, String)>,
    /// Set if only the tables of these databases are listed.
    pub(crate) only_databases: Option<BTreeSet<String>>,
    /// All tables that the account can see.
    pub(crate) listed: Vec<Name>,
    unread: Vec<Name>,
    /// The tables read so far, each with its DDL.
    pub(crate) tables: Vec<(Name, Arc<str>)>,
    /// Each DDL once. It does not name the database, so tenants share it.
    texts: BTreeSet<Arc<str>>,
    text_bytes: usize,
    batch_tables: usize,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Prepare,
    Databases,
    Tables,
    Definitions,
}

/// Why a snapshot failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotError {
    /// The account has no privilege on any table.
    Denied,
    /// The source is another kingbus.
    Relay,
    TooLarge,
    /// The node is missing transactions that the source has committed.
    Lagging,
    /// The stored binlog is from another server than the one that answered.
    SourceChanged,
    Malformed,
    /// The source's error code and message.
    Server(u16, String),
    /// A connection or the node failed.
    Unavailable(String),
}

impl fmt::Display for SnapshotError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            SnapshotError::Denied => "the account cannot see any table",
            SnapshotError::Relay => {
                "the source is another kingbus, so column names need binlog_row_metadata = FULL on MySQL"
            }
            SnapshotError::TooLarge => {
                "the schema history is too large to store. If an upgrade is pending, run `kingbus upgrade \
                 finalize`, which raises the limit. Otherwise purge old binlog, which releases dropped tables"
            }
            SnapshotError::Lagging => {
                "this node is lagging behind the source. Wait until `kingbus status` shows that it has \
                 caught up"
            }
            SnapshotError::SourceChanged => {
                "the newest binlog is from another server. Wait until kingbus replicates from this source"
            }
            SnapshotError::Malformed => "the source returned an unexpected result",
            SnapshotError::Server(code, message) => {
                return write!(f, "the source returned error {code}: {message}");
            }
            SnapshotError::Unavailable(text) => text,
        })
    }
}

impl From<Refusal> for SnapshotError {
    fn from(refusal: Refusal) -> SnapshotError {
        SnapshotError::Unavailable(refusal.text)
    }
}

impl From<String> for SnapshotError {
    fn from(text: String) -> SnapshotError {
        SnapshotError::Unavailable(text)
    }
}

impl Snapshot {
    pub fn new(access: Access, scope: Scope) -> Snapshot {
        Snapshot {
            access,
            scope,
            step: Step::Prepare,
            databases: Vec::new(),
            only_databases: None,
            listed: Vec::new(),
            unread: Vec::new(),
            tables: Vec::new(),
            texts: BTreeSet::new(),
            text_bytes: 0,
            batch_tables: BATCH_TABLES_MAX,
        }
    }

    /// Reads only these tables. One without a name stands for the list of its database's tables. The result
    /// cannot be merged into a history.
    pub fn of_tables(access: Access, names: &BTreeSet<Name>) -> Snapshot {
        let (lists, unread): (Vec<_>, _) =
            names.iter().cloned().partition(|name| name.1.is_empty());
        Snapshot {
            only_databases: Some(lists.into_iter().map(|(database, _)| database).collect()),
            unread,
            ..Snapshot::new(access, Scope::Urgent(BTreeSet::new()))
        }
    }

    /// Returns the statements to send in one packet, or none once all tables are read. The server stops
    /// at an error, and the next call repeats those without a reply.
    pub fn statements(&self) -> Vec<String> {
        let show = |(database, table): &Name| {
            format!(
                "SHOW CREATE TABLE {}.{}",
                identifier(database),
                identifier(table)
            )
        };
        match self.step {
            Step::Prepare => vec![PREPARE.to_owned()],
            Step::Databases => vec![DATABASES.to_owned()],
            Step::Tables => match &self.only_databases {
                Some(databases) => {
                    let list = Vec::from_iter(databases.iter().map(|name| string(name)));
                    vec![format!(
                        "{TABLES} AND table_schema IN ({})",
                        list.join(", ")
                    )]
                }
                None => vec![TABLES.to_owned()],
            },
            Step::Definitions => self
                .unread
                .iter()
                .rev()
                .take(self.batch_tables)
                .map(show)
                .collect(),
        }
    }

    /// Takes the reply to the first statement that has none.
    pub fn take(&mut self, reply: Reply) -> Result<(), SnapshotError> {
        match self.step {
            Step::Prepare => {
                reply?;
                self.step = match &self.only_databases {
                    Some(databases) if databases.is_empty() => Step::Definitions,
                    Some(_) => Step::Tables,
                    None => Step::Databases,
                };
            }
            Step::Databases => (self.databases, self.step) = (pairs(reply?), Step::Tables),
            Step::Tables => {
                (self.listed, self.step) = (pairs(reply?), Step::Definitions);
                self.unread.extend(self.wanted());
            }
            Step::Definitions => self.take_definition(reply)?,
        }
        Ok(())
    }

    /// Returns the listed tables that are in scope. If unlogged DDL has added or removed one, it may have put
    /// another in the place of a known table, most likely in the same database.
    fn wanted(&self) -> Vec<Name> {
        let mut wanted = self.listed.clone();
        match &self.scope {
            Scope::All => {}
            Scope::Urgent(named) => wanted.retain(|name| named.contains(name)),
            Scope::Missing(history, named) => {
                let changed = history.databases_with_other_tables(self, history.until);
                let reads_all = !changed.is_empty() && wanted.len() <= COMPARED_MAX;
                wanted.retain(|name| {
                    reads_all
                        || named.contains(name)
                        || history.at(name, u64::MAX).0.is_none()
                        || changed.contains(&history.key(name).0)
                });
            }
        }
        wanted
    }

    /// Skips a table that has been dropped or replaced by a view, or that cannot be opened.
    fn take_definition(&mut self, reply: Reply) -> Result<(), SnapshotError> {
        let rows = match reply {
            Err(SnapshotError::Server(SYNTAX_ERROR, _)) if self.batch_tables > 1 => {
                self.batch_tables = 1;
                return Ok(());
            }
            Err(SnapshotError::Server(code, _)) if !TRANSIENT_ERRORS.contains(&code) => Vec::new(),
            other => other?,
        };
        if let (Some(name), Some((_, text))) = (self.unread.pop(), pairs(rows).pop()) {
            let text = self
                .texts
                .get(&*text)
                .cloned()
                .unwrap_or_else(|| text.into());
            if self.texts.insert(text.clone()) {
                self.text_bytes += text.len();
            }
            self.tables.push((name, text));
        }
        match self.text_bytes > TEXT_BYTES_MAX {
            true => Err(SnapshotError::TooLarge),
            false => Ok(()),
        }
    }
}

/// Returns the rows that have exactly two columns.
fn pairs(rows: Vec<Vec<String>>) -> Vec<(String, String)> {
    let rows = rows
        .into_iter()
        .filter_map(|row| <[String; 2]>::try_from(row).ok());
    rows.map(Into::into).collect()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::access::tests::access;

    fn row(one: &str, other: &str) -> Vec<String> {
        vec![one.to_owned(), other.to_owned()]
    }

    fn listed(on: &str, scope: Scope, tables: &[(&str, &str)]) -> Snapshot {
        let mut snapshot =
            Snapshot::new(access(&[&format!("GRANT REFERENCES ON {on} TO a")]), scope);
        let tables = tables.iter().map(|(name, _)| row("d", name)).collect();
        for rows in [Vec::new(), vec![row("d", "utf8mb4")], tables] {
            snapshot.take(Ok(rows)).expect("accepted");
        }
        snapshot
    }

    /// Reads database `d`, given the object of the account's privilege and each table's columns.
    pub(crate) fn read(on: &str, scope: Scope, tables: &[(&str, &str)]) -> Snapshot {
        let mut snapshot = listed(on, scope, tables);
        while let Some((_, next)) = snapshot.unread.last() {
            let (name, columns) = tables
                .iter()
                .find(|(name, _)| name == next)
                .expect("listed");
            let shown = row(name, &format!("CREATE TABLE `{name}` ({columns})"));
            snapshot.take(Ok(vec![shown])).expect("accepted");
        }
        snapshot
    }

    #[test]
    fn dropped_table_is_skipped_but_a_locked_one_fails_the_read() {
        let mut snapshot = listed("*.*", Scope::All, &[("a`b", ""), ("gone", "")]);
        let error = |code| SnapshotError::Server(code, String::new());
        assert_eq!(snapshot.statements().len(), 2);
        assert_eq!(snapshot.take(Err(error(SYNTAX_ERROR))), Ok(()));
        assert_eq!(snapshot.statements(), ["SHOW CREATE TABLE `d`.`gone`"]);
        assert_eq!(snapshot.take(Err(error(1146))), Ok(()));
        assert_eq!(snapshot.statements(), ["SHOW CREATE TABLE `d`.`a``b`"]);
        assert_eq!(snapshot.take(Err(error(1205))), Err(error(1205)));
    }
}
