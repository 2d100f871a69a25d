//! Prepares what all records of a table share: their Kafka Connect schemas, and the table's name in keys.

mod schema;
pub(crate) mod schema_change;

use std::sync::Arc;

use kingbus_rows::connect::{Field, escape_as_jackson};
use kingbus_rows::table_map::{MetadataLevel, Table};
use kingbus_rows::text::put_string;
use kingbus_schema::{Definition, Family, Name, SchemaFollower};

use self::schema::TableSchemas;
use crate::StreamOptions;
use crate::described_column::described_column;
use crate::routing::{Routing, TABLE_FIELD, table_identifier};
use crate::table_cache::Tables;

/// The schemas of a table's records, as JSON.
#[derive(Debug)]
pub struct ConnectSchemas {
    /// `None` if the records have no key.
    pub key: Option<Vec<u8>>,
    pub envelope: Vec<u8>,
}

/// Returns the schemas that a stream with these options uses for the latest definition of a table in its
/// `history`. Returns `None` if it has no schemas, the table or a type is unknown, or no column is visible.
pub fn connect_schemas(options: &StreamOptions, name: &Name) -> Option<ConnectSchemas> {
    let schema = SchemaFollower::new(options.history.clone());
    let definition = schema.at(name, u64::MAX).0?;
    let mut tables = Tables::new(options);
    tables.scope.follow_schema(&schema, u64::MAX);
    let selected = tables
        .select(name, defined_table(name, definition)?, Some(definition))
        .ok()?;
    let has_key = !selected.visible().key.is_empty();
    options.with_schema.then_some(ConnectSchemas {
        key: has_key.then_some(selected.shape.key_schema),
        envelope: selected.shape.schema.to_vec(),
    })
}

fn defined_table(name: &Name, definition: &Definition) -> Option<Table> {
    let columns = definition.columns.iter().map(|defined| {
        let without_members = match defined.family {
            Family::Enum => Some("enum"),
            Family::Set => Some("set"),
            _ => None,
        };
        let column_type = defined.column_type.as_deref().or(without_members)?;
        let data_type = column_type.split(['(', ' ']).next()?;
        let charset = defined.charset.as_deref().unwrap_or_default();
        let mut column = described_column(
            &[&defined.name, data_type, column_type, charset, ""].map(str::to_owned),
        )?;
        column.nullable = defined.nullable?;
        Some(column)
    });
    Some(Table {
        database: name.0.clone(),
        name: name.1.clone(),
        columns: columns.collect::<Option<_>>()?,
        key: definition.key(),
        known: MetadataLevel::History,
        flavor: Default::default(),
    })
}

/// The stream's options that decide a [`RecordShape`].
#[derive(Debug)]
pub(crate) struct RecordStyle {
    server_name: String,
    with_schema: bool,
    pub(crate) is_compatible: bool,
    routing: Option<Routing>,
}

#[derive(Debug, Default)]
pub(crate) struct RecordShape {
    /// The schemas of the envelope and the key, if lines carry them.
    pub(crate) schema: Arc<[u8]>,
    pub(crate) key_schema: Vec<u8>,
    /// One for each column, if the records are compatible with Debezium's.
    pub(crate) fields: Option<Vec<Field>>,
    /// The key's field that names the table, after a comma. Empty if it has none.
    table_field: Vec<u8>,
}

impl RecordStyle {
    pub(crate) fn new(options: &StreamOptions) -> RecordStyle {
        RecordStyle {
            server_name: options.server_name().to_owned(),
            with_schema: options.with_schema,
            is_compatible: options.is_debezium_compatible,
            routing: options.routing.clone(),
        }
    }

    pub(crate) fn has_defaults(&self) -> bool {
        self.is_compatible && self.with_schema
    }

    /// `defined` finds a column in the schema history, unless it is masked.
    pub(crate) fn shape<'a>(
        &self,
        table: &Table,
        defined: impl Fn(&str) -> Option<&'a kingbus_schema::Column>,
    ) -> RecordShape {
        let Table {
            database,
            name,
            columns,
            ..
        } = table;
        let mut shape = RecordShape::default();
        let routing = self
            .routing
            .as_ref()
            .filter(|routing| routing.key_names_table(database, name));
        if routing.is_some() {
            let identifier = table_identifier(&self.server_name, database, name);
            put_string(&mut shape.table_field, TABLE_FIELD, &identifier);
        }
        let fields = columns
            .iter()
            .map(|column| Field::new(column, defined(&column.name)));
        shape.fields = self.is_compatible.then(|| fields.collect());
        if !self.with_schema {
            return shape;
        }
        // Debezium's topic routing also renames the schemas.
        let namespace = match routing {
            Some(routing) if self.is_compatible => routing.topic(database, name),
            Some(_) | None => format!("{}.{database}.{name}", self.server_name),
        };
        let schemas = TableSchemas {
            namespace: &namespace,
            table,
            fields: shape.fields.as_deref(),
        };
        shape.schema = schemas.envelope().into();
        shape.key_schema = schemas.key(routing.is_some());
        if self.is_compatible {
            shape.key_schema = escape_as_jackson(shape.key_schema);
        }
        shape
    }
}

impl RecordShape {
    /// Adds the table's name to a row's key, if it needs one.
    #[inline]
    pub(crate) fn qualify(&self, key: &mut Vec<u8>) {
        if !self.table_field.is_empty() && !key.is_empty() {
            let braces = if self.key_schema.is_empty() { 1 } else { 2 };
            let end = key.len() - braces;
            key.splice(end..end, self.table_field.iter().copied());
        }
    }
}
