//! Caches a stream's table maps, completed from the schema history and reduced to the tables and
//! columns that it delivers.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use kingbus_base::budget::Reservation;
use kingbus_binlog::Flavor;
use kingbus_rows::Decimals;
use kingbus_rows::image::Cell;
use kingbus_rows::table_map::{self, Column, MetadataLevel, Table};
use kingbus_schema::filter::shadow;
use kingbus_schema::{
    Cascade, ColumnOrder, Ddl, Definition, Name, OrderCheck, SchemaFollower, Selection, Statement,
    fold_case,
};

use crate::StreamOptions;
use crate::column_rules::SeenRenames;
use crate::connect::{RecordShape, RecordStyle};
use crate::error::{DecodeError, TableError};
use crate::masks::Masks;
use crate::snapshot::Layout;
use crate::snapshot::error::ReadError;

/// Maximum number of table maps cached between statements.
const TABLES_MAX: usize = 1_024;

/// Memory for cached table maps that does not count against the budget.
const CACHE_ALLOWANCE_BYTES: usize = 64 << 10;

/// What a stream delivers: the request's selection within the token's privileges.
#[derive(Clone, Debug)]
pub(crate) struct Scope {
    pub(crate) folds_case: Option<bool>,
    pub(crate) filter: Selection,
    pub(crate) privileges: Selection,
    /// Whether the stream can have a snapshot, as that of a sink or a named consumer can.
    pub(crate) is_unattended: bool,
    pub(crate) is_sink: bool,
    pub(crate) seen: SeenRenames,
}

impl Scope {
    pub(crate) fn new(options: &StreamOptions) -> Scope {
        let folds_case = options.source.folds_case;
        Scope {
            filter: options.filter.clone().for_source(folds_case),
            privileges: options.privileges.clone().for_source(folds_case),
            folds_case,
            is_unattended: options.snapshot.is_some(),
            is_sink: options.events.is_some(),
            seen: SeenRenames::new(options),
        }
    }

    /// A shadow table that the privileges cover only through its original must be asked for.
    pub(crate) fn wants(&self, name @ (database, table): &Name) -> bool {
        self.filter.wants(database, table)
            && !self.filter.omits_service_table(name)
            && self.privileges.permits(database, table)
            && (self.filter.lists(database, table) || self.privileges.wants(database, table))
    }

    pub(crate) fn wants_some_of(&self, database: &str) -> bool {
        self.filter.wants_some_of(database) && self.privileges.wants_some_of(database)
    }
}

/// A table whose rows are delivered.
#[derive(Debug)]
pub struct SelectedTable {
    /// The table as it is in the binlog.
    pub logged: Table,
    /// The table without its excluded columns, and where the others are in `logged`.
    reduced: Option<(Table, Vec<usize>)>,
    /// Applies to the images after that reduction.
    pub(crate) masks: Option<Masks>,
    /// Set for a sink, if the table has column rules.
    pub(crate) rules_fingerprint: Option<u64>,
    pub(crate) shape: RecordShape,
    /// Whether its keys need column defaults that the schema history does not have.
    pub(crate) lacks_defaults: bool,
    /// Differs between all tables that a stream has parsed.
    pub serial: u64,
    /// In a scan, the fingerprint of the table's definition if the schema history has one.
    pub definition: Option<u64>,
    /// In a scan, the cascades from it that the schema history has at this point.
    pub cascades: Vec<Cascade>,
    /// In a scan, its children at other times that a delete is known not to reach at this point.
    pub unlinked_children: Vec<Name>,
    pub(crate) lacks_precision: bool,
}

impl SelectedTable {
    /// Returns the first transaction for which they may be different.
    fn set_cascades(&mut self, schema: &SchemaFollower, name: &Name, number: u64) -> u64 {
        let Some(history) = schema.history() else {
            return u64::MAX;
        };
        self.cascades = history.cascades_from(name, number);
        self.cascades
            .retain(|cascade| history.at(&cascade.table, number).0.is_some());
        let (unlinked, expires) = history.unlinked_children(name, number);
        self.unlinked_children = unlinked;
        expires
    }

    /// Returns the table as the consumer sees it.
    pub fn visible(&self) -> &Table {
        if let Some(masks) = &self.masks {
            return &masks.table;
        }
        self.reduced
            .as_ref()
            .map_or(&self.logged, |(table, _)| table)
    }

    /// Removes the excluded columns from a row image.
    pub(crate) fn reduce(&self, image: &mut Vec<Cell<'_>>) {
        if let Some((_, kept)) = self.reduced.as_ref().filter(|_| !image.is_empty()) {
            for (to, from) in kept.iter().enumerate() {
                image[to] = image[*from];
            }
            image.truncate(kept.len());
        }
    }

    fn memory_bytes(&self) -> usize {
        let columns: usize = self.logged.columns.iter().map(Column::memory_bytes).sum();
        size_of::<SelectedTable>()
            + self.shape.schema.len()
            + columns
                * (1 + usize::from(self.reduced.is_some()) + 2 * usize::from(self.masks.is_some()))
    }
}

/// What happens to the rows of a table.
#[derive(Debug)]
pub(crate) enum Mapping {
    Skipped,
    Selected(Box<SelectedTable>),
    /// They are selected, but cannot be delivered for this reason.
    Unreadable(Name, String),
}

/// A stream's table maps.
#[derive(Debug)]
pub(crate) struct Tables {
    pub(crate) scope: Scope,
    pub(crate) style: RecordStyle,
    decimals: Decimals,
    is_scan: bool,
    checks_column_order: bool,
    /// Whether the stream has to know the cascades from every table, selected or not.
    needs_cascades: bool,
    parsed: u64,
    described: BTreeMap<u64, Described>,
    /// Estimated memory of the table maps that were added since the cache was last emptied.
    described_bytes: usize,
    memory: Reservation,
    /// The revision of the schema from which the cached tables were completed.
    revision: u64,
}

/// A raw table map and its parsed form.
#[derive(Debug)]
struct Described {
    body: Vec<u8>,
    mapping: Mapping,
    /// Transactions for which the history has the same definition.
    valid: Range<u64>,
}

impl Tables {
    pub(crate) fn new(options: &StreamOptions) -> Tables {
        Tables {
            scope: Scope::new(options),
            style: RecordStyle::new(options),
            decimals: options.decimals,
            is_scan: options.scan.is_some(),
            checks_column_order: options.checks_column_order,
            needs_cascades: options.snapshot.is_some() && !options.source.logs_cascades,
            parsed: 0,
            described: BTreeMap::new(),
            described_bytes: 0,
            memory: options.share.reservation(CACHE_ALLOWANCE_BYTES),
            revision: 0,
        }
    }

    /// A rename can change a table's column rules, although its table map stays the same.
    pub(crate) fn follow_ddl(&mut self, ddl: &Ddl<'_>, statement: &Statement<'_>, number: u64) {
        self.scope.follow_ddl(ddl, statement, number);
        self.expire();
    }

    /// Has table maps parsed again, but keeps them for the current statement.
    fn expire(&mut self) {
        self.described
            .values_mut()
            .for_each(|known| known.valid = 0..0);
    }

    /// Also selects the tables that match these patterns. Call it between transactions.
    pub(crate) fn widen(&mut self, patterns: &str) {
        let added: Selection = patterns.parse().unwrap_or_default();
        self.scope
            .filter
            .widen(added.for_source(self.scope.folds_case));
        self.described.clear();
    }

    pub(crate) fn get(&self, id: u64) -> Option<&Mapping> {
        self.described.get(&id).map(|described| &described.mapping)
    }

    /// Registers a table map of transaction `number`. Returns the table's name if it is selected and
    /// was not cached.
    pub(crate) fn describe(
        &mut self,
        body: &[u8],
        flavor: Flavor,
        number: u64,
        schema: &mut SchemaFollower,
    ) -> Result<Option<Name>, DecodeError> {
        if std::mem::replace(&mut self.revision, schema.revision()) != schema.revision() {
            self.expire();
        }
        let (id, database, name) = table_map::names(body).ok_or(DecodeError::MalformedTableMap)?;
        let known = self.described.get(&id);
        if known.is_some_and(|known| known.body == body && known.valid.contains(&number)) {
            return Ok(None);
        }
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        let mapped = (text(database), text(name));
        self.scope.follow_schema(schema, number);
        let name = self.scope.wants(&mapped).then(|| mapped.clone());
        let mut described = Described {
            body: body.to_vec(),
            mapping: Mapping::Skipped,
            valid: 0..u64::MAX,
        };
        if let Some(name) = &name {
            self.parsed += 1;
            let (definition, mut expires) = schema.at(name, number);
            let (mut needs_definition, mut databases) = (false, BTreeSet::new());
            let table = Table::parse(body, flavor)
                .map_err(TableError::Map)
                .and_then(|mut table| {
                    let lacks_precision = table.lacks_precision(definition);
                    // Most such columns have no fraction. The change stream assumes that, and warns.
                    if lacks_precision && self.is_scan {
                        needs_definition = true;
                        return Err(TableError::PrecisionUnknown {
                            database: table.database,
                            table: table.name,
                        });
                    }
                    let fitting =
                        definition.filter(|known| self.style.is_compatible && table.fits(known));
                    if self.checks_column_order {
                        let fits = |other: &Definition| table.is_defined_by(other);
                        databases = self.scope.lookalike_databases(name, schema, fits);
                    }
                    definition.inspect(|definition| table.complete(definition));
                    needs_definition = lacks_precision
                        || self.needs_defaults(fitting)
                        || table.known < MetadataLevel::History
                        // Only a read shows where unlogged DDL has taken hidden data.
                        || self.scope.hiding_selections().next().is_some()
                            && !definition.is_some_and(|known| table.is_defined_by(known));
                    if table.known == MetadataLevel::Names {
                        self.scope
                            .follow_columns(name, &table.columns, schema, number);
                        self.scope
                            .check_columns(name, &table.columns)
                            .inspect_err(|_| needs_definition = true)?;
                    }
                    self.scope.check_vanished(name, &table.columns)?;
                    let has_lookalike = !databases.is_empty();
                    self.scope
                        .check_origin(name, has_lookalike, schema, number)?;
                    let mut selected = self.select(name, table, fitting)?;
                    selected.lacks_defaults =
                        self.needs_defaults(fitting) && schema.history().is_some();
                    selected.lacks_precision = lacks_precision;
                    if self.is_scan {
                        selected.definition = definition.map(Definition::fingerprint);
                        expires = expires.min(selected.set_cascades(schema, name, number));
                    }
                    Ok(selected)
                });
            let table = table.and_then(|table| {
                let checked =
                    self.check_order(&table.logged, name, (id, number), databases, schema);
                checked.inspect_err(|_| expires = number).map(|()| table)
            });
            if needs_definition {
                schema.request(number, name);
            }
            self.described_bytes += table.as_ref().map_or(0, SelectedTable::memory_bytes);
            described.valid = number..expires;
            described.mapping = match table {
                // Its columns have shown that it is an excluded table under another name.
                _ if !self.scope.wants(name) => Mapping::Skipped,
                Ok(table) => Mapping::Selected(Box::new(table)),
                // The bookkeeping tables of gh-ost have none of the included columns.
                Err(TableError::AllExcluded { .. })
                    if shadow::originals(&name.1).next().is_some() =>
                {
                    Mapping::Skipped
                }
                Err(error) => Mapping::Unreadable(name.clone(), error.to_string()),
            };
        } else if let Some(error) = self.scope.displaced(&mapped) {
            described.mapping = Mapping::Unreadable(mapped.clone(), error.to_string());
        }
        if self.needs_cascades {
            schema.request_cascades(number, &mapped);
        }
        self.described_bytes += size_of::<Described>() + body.len();
        self.described.insert(id, described);
        Ok(name)
    }

    /// Fails if rules would rely on a definition that the source has not confirmed. `databases` have the
    /// table's lookalikes.
    fn check_order(
        &self,
        logged: &Table,
        name: &Name,
        (id, number): (u64, u64),
        databases: BTreeSet<String>,
        schema: &mut SchemaFollower,
    ) -> Result<(), TableError> {
        if !self.checks_column_order || schema.history().is_none() {
            return Ok(());
        }
        let has_rules = self.scope.may_exclude_columns(name);
        if !has_rules && databases.is_empty() {
            return Ok(());
        }
        let needs_order = has_rules && logged.known == MetadataLevel::History;
        let check = OrderCheck::new(name, number, needs_order, databases);
        let (database, table) = name.clone();
        match schema.orders.judge(check, id) {
            ColumnOrder::Moved if needs_order => Err(TableError::ColumnsMoved { database, table }),
            ColumnOrder::Lost if needs_order && self.scope.may_expose(name, logged) => {
                Err(TableError::OrderLost { database, table })
            }
            ColumnOrder::Confirmed | ColumnOrder::Moved | ColumnOrder::Lost => Ok(()),
            ColumnOrder::Unchecked => Err(TableError::Unchecked { database, table }),
        }
    }

    /// Evicts the cache if it is too large. The next statement sends its table maps again.
    pub(crate) fn statement_ended(&mut self) {
        if self.described.len() > TABLES_MAX || !self.memory.resize_optional(self.described_bytes) {
            self.described.clear();
            self.described_bytes = 0;
            self.memory.shrink_to(0);
        }
    }

    /// Asks for the definition of a table whose snapshot starts after transaction `number`, if its schemas
    /// or column rules need that. A table with lookalikes also needs a check.
    pub(crate) fn request_definition(
        &self,
        name: &Name,
        layout: &Layout,
        schema: &mut SchemaFollower,
        number: u64,
    ) {
        if self.checks_column_order {
            let columns = layout.all_columns.iter().map(|column| &column.name);
            let fits = |other: &Definition| {
                columns
                    .clone()
                    .eq(other.columns.iter().map(|one| &one.name))
            };
            let databases = self.scope.lookalike_databases(name, schema, fits);
            let check = OrderCheck::new(name, number, false, databases);
            schema.orders.relist(check);
        }
        let definition = definition_after(schema, name, number);
        if self.needs_defaults(definition)
            || definition.is_none() && self.scope.may_exclude_columns(name)
        {
            schema.request(number, name);
        }
    }

    /// Fails if the query server's columns could reveal a hidden one, or give a sink another key.
    pub(crate) fn check_layout(
        &self,
        layout: &Layout,
        schema: &SchemaFollower,
        number: u64,
    ) -> Result<(), ReadError> {
        let name = (layout.table().database.clone(), layout.table().name.clone());
        self.scope.check_table(&name)?;
        self.scope.check_vanished(&name, &layout.all_columns)?;
        let is_unknown = schema
            .history()
            .is_some_and(|known| known.has_never_listed(&name));
        if is_unknown && (self.scope.hiding_selections()).any(|one| !one.names_table(&name)) {
            return Err(ReadError::UnknownTable {
                table: format!("{}.{}", name.0, name.1),
            });
        }
        self.check_read_key(layout.table(), schema, number)
    }

    /// Fails if a sink's reads would have another key than its changes. A replica can add one of its own.
    fn check_read_key(
        &self,
        read: &Table,
        schema: &SchemaFollower,
        number: u64,
    ) -> Result<(), ReadError> {
        let name = (read.database.clone(), read.name.clone());
        let Some(logged) = definition_after(schema, &name, number).and_then(Definition::key_names)
        else {
            return Ok(());
        };
        let own = Vec::from_iter(read.key.iter().map(|at| fold_case(&read.columns[*at].name)));
        if !self.scope.is_sink || own.is_empty() || own == logged {
            return Ok(());
        }
        Err(ReadError::OtherKey {
            table: format!("{}.{}", name.0, name.1),
        })
    }

    /// Prepares a table whose snapshot starts after transaction `number`.
    pub(crate) fn prepare_read(
        &self,
        mut table: Table,
        schema: &SchemaFollower,
        number: u64,
    ) -> SelectedTable {
        let name = (table.database.clone(), table.name.clone());
        let definition = definition_after(schema, &name, number);
        if let Some(definition) = definition {
            restore_members(&mut table, definition);
        }
        SelectedTable {
            lacks_defaults: self.needs_defaults(definition) && schema.history().is_some(),
            ..self.prepare(table, None, definition)
        }
    }

    fn needs_defaults(&self, definition: Option<&Definition>) -> bool {
        self.style.has_defaults() && !definition.is_some_and(Definition::has_defaults)
    }

    pub(crate) fn select(
        &self,
        name: &Name,
        logged: Table,
        definition: Option<&Definition>,
    ) -> Result<SelectedTable, TableError> {
        self.scope.check_table(name)?;
        let is_reduced =
            self.scope.may_exclude_columns(name) || logged.width() < logged.columns.len();
        let reduced = is_reduced.then(|| self.reduce(name, &logged)).transpose()?;
        Ok(self.prepare(logged, reduced, definition))
    }

    /// Applies the stream's masks and format options to a table. That also removes a hidden column which
    /// a snapshot selected before the stream saw its rename.
    fn prepare(
        &self,
        mut logged: Table,
        mut reduced: Option<(Table, Vec<usize>)>,
        definition: Option<&Definition>,
    ) -> SelectedTable {
        let visible = reduced.as_mut().map_or(&mut logged, |(table, _)| table);
        visible
            .columns
            .iter_mut()
            .for_each(|column| column.decimals = self.decimals);
        let name = (visible.database.clone(), visible.name.clone());
        let treatments = visible
            .columns
            .iter()
            .map(|column| self.scope.treatment(&name, &column.name).clone());
        let masks = Masks::new(visible, treatments.collect());
        let visible = masks.as_ref().map_or(&*visible, |masks| &masks.table);
        let shape = self.style.shape(visible, |column| {
            self.scope.unmasked(&name, definition?, column)
        });
        let rules = self.scope.sink_rules().and_then(|rules| rules.of(&name));
        SelectedTable {
            logged,
            reduced,
            masks,
            rules_fingerprint: rules.map(|rules| rules.fingerprint),
            shape,
            lacks_defaults: false,
            serial: self.parsed,
            definition: None,
            cascades: Vec::new(),
            unlinked_children: Vec::new(),
            lacks_precision: false,
        }
    }

    fn reduce(&self, name: &Name, logged: &Table) -> Result<(Table, Vec<usize>), TableError> {
        let (database, table) = name;
        if logged.known < MetadataLevel::History {
            return Err(TableError::NamesUnknown {
                database: database.to_string(),
                table: table.to_string(),
            });
        }
        let mut kept: Vec<usize> = (0..logged.width()).collect();
        kept.retain(|at| self.scope.wants_column(name, &logged.columns[*at].name));
        if kept.is_empty() {
            return Err(TableError::AllExcluded {
                database: database.to_string(),
                table: table.to_string(),
            });
        }
        // A part of a key identifies no row.
        let key: Option<_> = logged
            .key
            .iter()
            .map(|at| kept.binary_search(at).ok())
            .collect();
        let mut reduced = logged.clone();
        reduced.columns = kept.iter().map(|at| logged.columns[*at].clone()).collect();
        reduced.key = key.unwrap_or_default();
        Ok((reduced, kept))
    }
}

/// A definition that was read from the source may apply only from the next transaction on.
fn definition_after<'a>(
    schema: &'a SchemaFollower,
    name: &Name,
    number: u64,
) -> Option<&'a Definition> {
    schema
        .at(name, number)
        .0
        .or_else(|| schema.at(name, number + 1).0)
}

/// Takes ENUM and SET members from the definition where the query server, which describes them in
/// utf8mb3, may have put a question mark for another character.
fn restore_members(table: &mut Table, definition: &Definition) {
    for column in &mut table.columns {
        let defined = definition
            .columns
            .iter()
            .find(|other| other.name == column.name);
        let members = defined.into_iter().flat_map(|defined| defined.members());
        for (described, member) in column.values.iter_mut().zip(members) {
            if let (Some(described), Some(member)) = (described, member)
                && described.contains('?')
            {
                described.clone_from(member);
            }
        }
    }
}
