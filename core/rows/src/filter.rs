//! Filters tables by pattern: `shop.*,!shop.log` selects all of `shop` except `log`.

use std::fmt;

/// Maximum number of patterns.
const PATTERNS_MAX: usize = 256;

/// Include and exclude patterns for tables.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    wanted: Vec<Pattern>,
    unwanted: Vec<Pattern>,
}

/// A database and a table pattern; `*` matches any text.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Pattern {
    database: String,
    table: String,
}

/// The error for an invalid table pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidPattern(String);

impl fmt::Display for InvalidPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::str::FromStr for Filter {
    type Err = InvalidPattern;

    fn from_str(text: &str) -> Result<Filter, InvalidPattern> {
        let mut filter = Filter::default();
        let patterns = text.split(',').map(str::trim).filter(|one| !one.is_empty());
        for (number, pattern) in patterns.enumerate() {
            if number == PATTERNS_MAX {
                return Err(InvalidPattern(format!(
                    "too many table patterns; the maximum is {PATTERNS_MAX}"
                )));
            }
            let (list, name) = match pattern.strip_prefix('!') {
                Some(name) => (&mut filter.unwanted, name.trim_start()),
                None => (&mut filter.wanted, pattern),
            };
            let parts = name.split_once('.');
            let parts = parts.filter(|(database, table)| !database.is_empty() && !table.is_empty());
            let (database, table) = parts.ok_or_else(|| {
                InvalidPattern(format!(
                    "`{pattern}` is not DATABASE.TABLE, such as shop.orders or shop.*"
                ))
            })?;
            list.push(Pattern {
                database: database.to_owned(),
                table: table.to_owned(),
            });
        }
        Ok(filter)
    }
}

impl Filter {
    /// Whether a table passes the filter.
    pub fn wants(&self, database: &str, table: &str) -> bool {
        let is = |pattern: &Pattern| {
            matches(&pattern.database, database) && matches(&pattern.table, table)
        };
        (self.wanted.is_empty() || self.wanted.iter().any(is)) && !self.unwanted.iter().any(is)
    }

    /// Whether any table of this database can pass the filter.
    pub fn wants_some_of(&self, database: &str) -> bool {
        let is = |pattern: &Pattern| matches(&pattern.database, database);
        let none = |pattern: &Pattern| is(pattern) && pattern.table == "*";
        (self.wanted.is_empty() || self.wanted.iter().any(is)) && !self.unwanted.iter().any(none)
    }

    /// Returns a table or database that this filter names explicitly but `rights` excludes
    /// entirely.
    pub fn outside_of(&self, rights: &Filter) -> Option<String> {
        let is_outside = |Pattern { database, table }: &&Pattern| match (
            database.contains('*'),
            table.contains('*'),
        ) {
            (true, _) => false,
            (false, true) => !rights.wants_some_of(database),
            (false, false) => !rights.wants(database, table),
        };
        let pattern = self.wanted.iter().find(is_outside)?;
        Some(format!("{}.{}", pattern.database, pattern.table))
    }

    /// Whether the filter is empty, so that every table passes.
    pub fn is_all(&self) -> bool {
        self.wanted.is_empty() && self.unwanted.is_empty()
    }
}

/// Whether `text` matches a pattern in which `*` matches any text.
fn matches(pattern: &str, text: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else {
        return pattern == text;
    };
    let Some(mut text) = text.strip_prefix(first) else {
        return false;
    };
    let mut parts: Vec<&str> = rest.split('*').collect();
    let last = parts.pop().expect("a split has a part");
    for part in parts {
        match text.find(part) {
            Some(at) => text = &text[at + part.len()..],
            None => return false,
        }
    }
    text.ends_with(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter(text: &str) -> Filter {
        text.parse().expect("patterns")
    }

    #[test]
    fn tables_are_wanted_by_pattern_and_left_out_by_others() {
        let shop = filter("shop.*, !shop.log*,crm.customers");
        assert!(shop.wants("shop", "orders") && shop.wants("crm", "customers"));
        assert!(!shop.wants("shop", "logs") && !shop.wants("crm", "orders"));
        assert!(
            shop.wants_some_of("shop") && shop.wants_some_of("crm") && !shop.wants_some_of("x")
        );
        let all = filter("");
        assert!(all.is_all() && all.wants("any", "table"));
        let most = filter("!mysql.*");
        assert!(most.wants("shop", "orders") && !most.wants_some_of("mysql"));
        assert!(
            matches("a*b*c", "a-b-b-c") && !matches("a*b*c", "a-c") && !matches("ab*ba", "aba")
        );
    }

    #[test]
    fn what_names_no_table_is_refused() {
        for text in ["shop", ".x", "shop.", "!", "a.b,c"] {
            let wrong = text.parse::<Filter>().expect_err(text).to_string();
            assert!(wrong.contains("DATABASE.TABLE"), "{wrong}");
        }
        assert!("a.b,".repeat(PATTERNS_MAX + 1).parse::<Filter>().is_err());
    }

    #[test]
    fn only_named_and_disallowed_objects_exceed_the_privileges() {
        let outside = |wanted| filter(wanted).outside_of(&filter("shop.*, !shop.cards"));
        for allowed in ["", "*.cards", "shop.*", "shop.orders", "!crm.*"] {
            assert_eq!(outside(allowed), None, "{allowed}");
        }
        for forbidden in ["crm.*", "crm.customers", "shop.cards"] {
            assert_eq!(outside(forbidden).as_deref(), Some(forbidden));
        }
    }
}
