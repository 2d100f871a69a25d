//! Maps tables to Kafka topics, and keeps the keys of tables in one topic apart. Both depend only on a
//! table's own name, so that creating another table changes no key.

use kingbus_base::sql::identifier;

pub const TOPIC_BYTES_MAX: usize = 249;

/// The field that Debezium's `ByLogicalTableRouter` adds to a key.
pub const TABLE_FIELD: &str = "__dbz__physicalTableIdentifier";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Routing {
    /// A topic name, in which `{database}` and `{table}` are replaced.
    pub template: String,
    pub table_in_key: TableInKey,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TableInKey {
    Never,
    /// Unless the table's name can be recovered from its topic.
    IfAmbiguous,
    Always,
}

impl Routing {
    /// Replaces the characters that Kafka does not allow, as Debezium does.
    pub fn topic(&self, database: &str, table: &str) -> String {
        let [database, table] =
            [database, table].map(|name| name.replace(|c| !is_legal_in_topic(c), "_"));
        self.expand(&database, &table)
            .chars()
            .take(TOPIC_BYTES_MAX)
            .collect()
    }

    /// Whether the template omits a part of the name.
    pub fn merges_tables(&self) -> bool {
        !self.template.contains("{database}") || !self.template.contains("{table}")
    }

    pub fn key_names_table(&self, database: &str, table: &str) -> bool {
        match self.table_in_key {
            TableInKey::Never => false,
            TableInKey::IfAmbiguous => !self.identifies(database, table),
            TableInKey::Always => true,
        }
    }

    /// No two tables for which this holds have the same topic.
    pub fn identifies(&self, database: &str, table: &str) -> bool {
        let Some((head, tail)) = self.template.split_once('}') else {
            return false;
        };
        let first = if head.ends_with("{table") {
            table
        } else {
            database
        };
        let is_delimited = tail.starts_with(|c| c != '{' && !first.contains(c));
        let mut chars = database.chars().chain(table.chars());
        !self.merges_tables()
            && is_delimited
            && chars.all(|c| is_legal_in_topic(c) && c != '.')
            && self.expand(database, table).len() <= TOPIC_BYTES_MAX
    }

    fn expand(&self, database: &str, table: &str) -> String {
        self.template
            .replace("{database}", database)
            .replace("{table}", table)
    }
}

pub fn is_legal_in_topic(c: char) -> bool {
    c.is_ascii_alphanumeric() || "._-".contains(c)
}

/// Returns the value of [`TABLE_FIELD`]. Debezium's is the default topic, which is not unique for unusual
/// names. This one keeps their characters, and quotes them if necessary.
pub(crate) fn table_identifier(prefix: &str, database: &str, table: &str) -> String {
    let [database, table] = [database, table].map(|name| {
        if name.contains(['.', '`']) {
            identifier(name)
        } else {
            name.to_owned()
        }
    });
    format!("{prefix}.{database}.{table}")
}

#[test]
fn no_two_tables_share_a_topic_and_their_keys() {
    let names = ["a", "aa", "a_a", "a.a", "`a", "a`", "_", "订", "单"];
    let long = "x".repeat(TOPIC_BYTES_MAX - 3) + "{database}.{table}";
    for (template, names_ordinary_table) in [
        ("p.{database}.{table}", false),
        ("{table}_{database}", false),
        (&long, false),
        ("{database}{table}", true),
        ("{table}.x", true),
        ("all", true),
    ] {
        let routing = Routing {
            template: template.to_owned(),
            table_in_key: TableInKey::IfAmbiguous,
        };
        assert_eq!(routing.key_names_table("d", "t"), names_ordinary_table);
        let mut seen = std::collections::BTreeSet::new();
        for (database, table) in names
            .iter()
            .flat_map(|database| names.map(|table| (database, table)))
        {
            let field = routing
                .key_names_table(database, table)
                .then(|| table_identifier("p", database, table));
            assert!(
                seen.insert((routing.topic(database, table), field)),
                "{template}: {database}.{table}"
            );
        }
    }
}
