//! Column defaults. Decoding does not need them, but Debezium's schemas have them, and so its keys do.

use serde::{Deserialize, Serialize};

use super::{Column, Definition, History, Name};

/// A default other than NULL or an expression, as the statement spelled it. It is stored as it is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ColumnDefault {
    /// A string or a number.
    Text(String),
    /// A hexadecimal or bit literal.
    Bytes(Vec<u8>),
    CurrentTimestamp,
}

/// The defaults of a table by column position, or `None` if they are unknown.
pub(crate) type StoredDefaults = Option<Vec<(u16, Box<ColumnDefault>)>>;

impl History {
    pub fn tables_with_key_defaults(&self) -> impl Iterator<Item = &Name> {
        self.definitions()
            .filter_map(|(name, known)| known?.key_defaults().any(Option::is_some).then_some(name))
    }
}

impl Definition {
    /// False if it derives from a history that was stored before cluster version 5.
    pub fn has_defaults(&self) -> bool {
        !self.lacks_defaults
    }

    pub(crate) fn key_defaults(&self) -> impl Iterator<Item = &Option<Box<ColumnDefault>>> {
        self.key().into_iter().map(|at| &self.columns[at].default)
    }

    pub(crate) fn stored_defaults(&self, only_key: bool) -> StoredDefaults {
        let key = only_key.then(|| self.key());
        let columns = (0_u16..).zip(&self.columns);
        let defaults = columns
            .filter(|(at, _)| {
                key.as_ref()
                    .is_none_or(|key| key.contains(&usize::from(*at)))
            })
            .filter_map(|(at, column)| Some((at, column.default.clone()?)));
        self.has_defaults().then(|| defaults.collect())
    }

    pub(crate) fn set_defaults(&mut self, defaults: StoredDefaults) {
        self.lacks_defaults = defaults.is_none();
        for column in &mut self.columns {
            column.default = None;
        }
        for (at, stored) in defaults.into_iter().flatten() {
            if let Some(Column { default, .. }) = self.columns.get_mut(usize::from(at)) {
                *default = Some(stored);
            }
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::merge::tests::{ddl, name, read, tracked};
    use crate::{Ddl, Statement};

    const TABLE: [(&str, &str); 1] = [("t", "a INT DEFAULT '1' PRIMARY KEY, b INT")];

    fn defaults(history: &History) -> StoredDefaults {
        history.at(&name("t"), 20).0?.stored_defaults(false)
    }

    fn only(at: u16, text: &str) -> StoredDefaults {
        Some(vec![(at, Box::new(ColumnDefault::Text(text.to_owned())))])
    }

    #[test]
    fn defaults_follow_ddl_and_keep_their_spelling_after_a_read() {
        let mut history = tracked(&TABLE);
        ddl(
            &mut history,
            11,
            "ALTER TABLE t ALTER a DROP DEFAULT, ALTER b SET DEFAULT -2.0",
        );
        read(
            &mut history,
            12,
            &[("t", "a INT PRIMARY KEY, b INT DEFAULT '-2'")],
        );
        assert_eq!(defaults(&history.reloaded(4)), only(1, "-2.0"));
    }

    #[test]
    fn history_of_version_4_gets_its_defaults_from_a_read() {
        let old = tracked(&TABLE).reloaded(2);
        let mut history = old.reloaded(4);
        assert!(history.lacks_defaults && defaults(&history).is_none());
        read(&mut history, 12, &TABLE);
        assert!(!history.lacks_defaults);
        assert_eq!(defaults(&history), only(0, "1"));
    }

    #[test]
    fn only_another_default_of_a_key_column_changes_the_key() {
        for (clause, changes) in [
            ("ALTER a SET DEFAULT 2", true),
            ("MODIFY a INT", true),
            ("MODIFY a INT DEFAULT 1", false),
            ("ALTER b SET DEFAULT 2", false),
        ] {
            let statement = Statement {
                text: format!("ALTER TABLE t {clause}").into(),
                ..Statement::default()
            };
            let tokens = statement.tokens();
            let table =
                Ddl::parse(&tokens, "d").changed_key_default(&statement, &tracked(&TABLE), 12);
            assert_eq!(table.is_some(), changes, "{clause}");
        }
    }
}
