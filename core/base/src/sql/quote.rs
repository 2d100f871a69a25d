//! Quotes names for SQL statements.

/// Returns a name in backticks, which is valid in every SQL mode.
pub fn identifier(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}
