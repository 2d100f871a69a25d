//! Quotes names and strings for SQL statements.

/// Returns a name in backticks, which is valid in every SQL mode.
pub fn identifier(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

/// Returns a string literal for a session in which a backslash escapes, as it does by default.
pub fn string(text: &str) -> String {
    string_without_escapes(&text.replace('\\', r"\\"))
}

/// Returns a string literal for a session with `NO_BACKSLASH_ESCAPES`.
pub fn string_without_escapes(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// Returns an account name that is valid in every SQL mode.
pub fn account(user: &str, host: &str) -> String {
    let part = |name: &str| {
        if name.contains('\\') {
            identifier(name)
        } else {
            string(name)
        }
    };
    format!("{}@{}", part(user), part(host))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sql::{Dialect, Lexer};

    #[test]
    fn quoted_text_is_read_back() {
        let read = |sql: String, no_backslash_escapes| -> Vec<String> {
            let dialect = Dialect {
                no_backslash_escapes,
                ..Dialect::default()
            };
            Lexer::new(&sql, dialect)
                .map(|token| token.name().unwrap_or("@").to_owned())
                .collect()
        };
        for text in ["", "plain", r"a\", r"\'; --", "`\"''\n"] {
            assert_eq!(read(string(text), false), [text]);
            assert_eq!(read(string_without_escapes(text), true), [text]);
            for mode in [false, true] {
                assert_eq!(read(identifier(text), mode), [text]);
                assert_eq!(read(account(text, "%"), mode), [text, "@", "%"]);
            }
        }
    }
}
