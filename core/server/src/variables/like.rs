//! Implements SQL LIKE pattern matching.

/// SQL's LIKE with the escape character `\`: `%` is any number of characters, `_` one.
pub(crate) fn is_like(text: &str, pattern: &str) -> bool {
    let (text, pattern) = (text.to_lowercase(), pattern.to_lowercase());
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    // Backtracking point: after the last `%`, one character further in the text.
    let mut retry: Option<(usize, usize)> = None;
    let (mut t, mut p) = (0, 0);
    while t < text.len() {
        let (literal, len) = match pattern.get(p..).unwrap_or(&[]) {
            [b'%', ..] => {
                retry = Some((t, p));
                p += 1;
                continue;
            }
            [b'_', ..] => (None, 1),
            [b'\\', c, ..] => (Some(*c), 2),
            [c, ..] => (Some(*c), 1),
            [] => (Some(0), 0),
        };
        if len > 0 && literal.is_none_or(|c| c == text[t]) {
            t += 1;
            p += len;
        } else if let Some((from, percent)) = retry {
            retry = Some((from + 1, percent));
            t = from + 1;
            p = percent + 1;
        } else {
            return false;
        }
    }
    pattern[p..].iter().all(|c| *c == b'%')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn like_is_that_of_sql() {
        for (text, pattern, expected) in [
            ("server_id", "server_id", true),
            ("server_id", "server\\_id", true),
            ("serverxid", "server\\_id", false),
            ("server_id", "%", true),
            ("server_id", "%id", true),
            ("server_id", "s%_d%", true),
            ("server_id", "", false),
            ("", "%%", true),
            ("aab", "%ab", true),
            ("server_id", "server_id_", false),
            ("server_id", "SERVER%", true),
        ] {
            assert_eq!(is_like(text, pattern), expected, "{text} {pattern}");
        }
    }
}
