//! Makes untrusted text safe to write to a log or a terminal.

use std::borrow::Cow;

/// Whether a character can break a line, control a terminal or reorder the text around it.
pub fn is_unprintable(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Replaces unprintable characters with escapes such as `\n` and `\u{1b}`.
pub fn printable(text: &str) -> Cow<'_, str> {
    if !text.contains(is_unprintable) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len() + 8);
    for c in text.chars() {
        match is_unprintable(c) {
            true => escaped.extend(c.escape_default()),
            false => escaped.push(c),
        }
    }
    Cow::Owned(escaped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unprintable_characters_are_escaped() {
        assert_eq!(printable("é `a` 'b' \\ 名"), "é `a` 'b' \\ 名");
        assert_eq!(
            printable("a\r\nb\x1b[2J\u{9b}\u{202e}"),
            r"a\r\nb\u{1b}[2J\u{9b}\u{202e}"
        );
    }
}
