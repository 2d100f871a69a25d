//! Finds the writes to a managed service's own tables.

use std::collections::BTreeSet;

use kingbus_schema::Ddl;
use kingbus_schema::service_tables::{is_named_in, only_target, pattern_of};

use super::writes::Write;

/// What the writes so far do to service tables.
#[derive(Default)]
pub struct ServiceWrites {
    /// The patterns of the tables that are written.
    pub patterns: BTreeSet<&'static str>,
    /// Whether a single statement may write both a service table and user data.
    pub is_mixed: bool,
}

impl ServiceWrites {
    pub fn take(&mut self, write: Write<'_>) {
        match write {
            Write::Rows(table) => self.patterns.extend(pattern_of(table)),
            Write::Statement(statement) | Write::Ddl(statement) if !is_named_in(statement) => {}
            Write::Statement(statement) => match only_target(statement) {
                Some(name) => self.patterns.extend(pattern_of(&name)),
                None => self.is_mixed = true,
            },
            Write::Ddl(statement) => {
                let tokens = statement.tokens();
                let ddl = Ddl::parse(&tokens, &statement.database);
                let patterns =
                    Vec::from_iter(ddl.effects().iter().map(|effect| pattern_of(&effect.table)));
                self.is_mixed |= matches!(ddl, Ddl::Unreadable) || patterns.contains(&None);
                self.patterns.extend(patterns.into_iter().flatten());
            }
        }
    }
}
