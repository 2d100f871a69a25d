//! Describes what DDL does to each table, in the terms that consumers are told.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_binlog::Flavor;

use super::ddl::{Ddl, Name};
use super::grammar::CASCADES;

/// What a statement does to one table name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableEffect {
    pub table: Name,
    pub kind: DdlKind,
    /// The previous name of the table that a rename has left under this name.
    pub from: Option<Name>,
    /// The new name of the table that had this name before a rename. The intermediate name of a
    /// swap has neither `from` nor `to`.
    pub to: Option<Name>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DdlKind {
    Create,
    Replace,
    Alter,
    Rename,
    Drop,
    Truncate,
    ExchangePartition,
    DropPartition,
    TruncatePartition,
    DiscardTablespace,
    ImportTablespace,
}

impl DdlKind {
    pub fn as_str(self) -> &'static str {
        match self {
            DdlKind::Create => "create",
            DdlKind::Replace => "replace",
            DdlKind::Alter => "alter",
            DdlKind::Rename => "rename",
            DdlKind::Drop => "drop",
            DdlKind::Truncate => "truncate",
            DdlKind::ExchangePartition => "exchange partition",
            DdlKind::DropPartition => "drop partition",
            DdlKind::TruncatePartition => "truncate partition",
            DdlKind::DiscardTablespace => "discard tablespace",
            DdlKind::ImportTablespace => "import tablespace",
        }
    }

    /// Whether rows under the table's name are removed or replaced without row events.
    pub fn changes_rows(self) -> bool {
        !matches!(self, DdlKind::Create | DdlKind::Alter)
    }
}

impl Ddl<'_> {
    /// Returns one effect per affected base table, ordered by name.
    pub fn effects(&self) -> Vec<TableEffect> {
        let (kind, tables): (_, BTreeSet<_>) = match self {
            Ddl::Other
            | Ddl::CopyTrigger { .. }
            | Ddl::Unreadable
            | Ddl::Database { .. }
            | Ddl::DropDatabase(_)
            | Ddl::Repair(_)
            | Ddl::Shadow(_) => return Vec::new(),
            Ddl::Rename(pairs) => return net_renames(pairs),
            Ddl::Alter {
                table,
                renamed: Some(to),
                ..
            } if to != table => {
                return net_renames(&[(table.clone(), to.clone())]);
            }
            Ddl::Create {
                table,
                replaces: true,
                ..
            } => (DdlKind::Replace, [table].into()),
            Ddl::Create { table, .. } => (DdlKind::Create, [table].into()),
            Ddl::Alter { table, .. } | Ddl::Index { table, .. } => (DdlKind::Alter, [table].into()),
            Ddl::Drop(tables) => (DdlKind::Drop, tables.iter().collect()),
            Ddl::Rows(kind, tables) => (*kind, tables.iter().collect()),
        };
        let effect = |table: &Name| TableEffect {
            table: table.clone(),
            kind,
            from: None,
            to: None,
        };
        tables.into_iter().map(effect).collect()
    }

    /// Returns the kind of DDL on a database.
    pub fn database_kind(&self) -> Option<&'static str> {
        match self {
            Ddl::Database { replaces: true, .. } => Some("replace database"),
            Ddl::Database { is_new: true, .. } => Some("create database"),
            Ddl::Database { .. } => Some("alter database"),
            Ddl::DropDatabase(_) => Some("drop database"),
            _ => None,
        }
    }

    /// Whether the statement declares a foreign key whose action changes rows.
    pub fn adds_cascade(&self) -> bool {
        match self {
            Ddl::Create { body: at, .. } | Ddl::Alter { clauses: at, .. } => at.contains(&CASCADES),
            _ => false,
        }
    }

    /// Whether the schema history has to follow the statement. MariaDB can choose another key when it
    /// drops a partition, and an exchange moves rows that may be hidden.
    pub fn affects_schema(&self, flavor: Flavor) -> bool {
        match self {
            Ddl::Rows(DdlKind::DropPartition, _) => flavor.is_mariadb(),
            Ddl::Rows(DdlKind::ExchangePartition, _) => true,
            _ => !matches!(self, Ddl::Other | Ddl::Rows(..) | Ddl::Repair(_)),
        }
    }
}

fn net_renames(pairs: &[(Name, Name)]) -> Vec<TableEffect> {
    // Maps each name to the original name of the table that has it now.
    let mut origins = BTreeMap::new();
    for (from, to) in pairs {
        let origin = origins.insert(from, None).unwrap_or(Some(from));
        origins.insert(to, origin);
    }
    let targets = origins
        .iter()
        .filter_map(|(name, origin)| Some(((*origin)?, *name)));
    let targets: BTreeMap<_, _> = targets.collect();
    let effects = origins.into_iter().map(|(table, origin)| TableEffect {
        table: table.clone(),
        kind: DdlKind::Rename,
        from: origin.cloned(),
        to: targets.get(table).copied().cloned(),
    });
    effects.collect()
}
