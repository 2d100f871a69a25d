//! Parses a kingbus 0.8 configuration: a YAML subset with one `key: value` per line and flat lists.
//! Anything else is rejected with its line number.

use anyhow::{Context as _, Result, anyhow, bail};

/// Returns the keys and values in file order. List items are joined with commas.
pub(crate) fn parse(text: &str) -> Result<Vec<(String, String)>> {
    let mut found: Vec<(String, String)> = Vec::new();
    let mut list_below: Option<usize> = None;
    let text = text.replace("\r\n", "\n");
    for (number, whole) in text.split(['\n', '\r']).enumerate() {
        let place = || format!("line {}", number + 1);
        let line = without_comment(whole).trim();
        if line.is_empty() || line == "---" || line == "..." {
            continue;
        }
        if let Some(item) = line.strip_prefix("- ") {
            let at = list_below
                .context("list item without a key")
                .with_context(place)?;
            let item = scalar(item).with_context(place)?;
            let items = &mut found[at].1;
            if !items.is_empty() {
                items.push(',');
            }
            items.push_str(&item);
            continue;
        }
        let is_pair =
            |(_, value): &(&str, &str)| value.is_empty() || value.starts_with(char::is_whitespace);
        let (key, value) = line
            .split_once(':')
            .filter(is_pair)
            .context("expected `key: value`, with a space after the colon")
            .with_context(place)?;
        let key = scalar(key).with_context(place)?;
        if found.iter().any(|(known, _)| *known == key) {
            bail!("{}: duplicate key {key}", place());
        }
        let value = value.trim();
        let value = match value.strip_prefix('[').map(|rest| rest.strip_suffix(']')) {
            None => scalar(value),
            Some(Some(items)) => {
                let items: Result<Vec<_>, _> = items.split(',').map(scalar).collect();
                items.map(|items| items.join(","))
            }
            Some(None) => Err(anyhow!("the list must end on the same line")),
        };
        let value = value.with_context(|| format!("{}: {key}", place()))?;
        list_below = value.is_empty().then_some(found.len());
        found.push((key, value));
    }
    if found.is_empty() {
        bail!("no keys found; the file is empty or truncated");
    }
    Ok(found)
}

/// Strips a comment, which starts with an unquoted `#` at the start of the line or after
/// whitespace.
fn without_comment(line: &str) -> &str {
    let mut quote = None;
    let mut before = ' ';
    for (at, c) in line.char_indices() {
        match (quote, c) {
            (None, '#') if before.is_whitespace() => return &line[..at],
            (None, '\'' | '"') if before.is_whitespace() || "[,".contains(before) => {
                quote = Some(c);
            }
            (Some(open), c) if open == c && before != '\\' => quote = None,
            _ => {}
        }
        before = c;
    }
    line
}

/// Parses a quoted or unquoted scalar.
fn scalar(text: &str) -> Result<String> {
    let text = text.trim();
    let inside = |quote: char| {
        let inside = text.strip_prefix(quote)?.strip_suffix(quote);
        Some(inside.context("the quoted string must end on the same line"))
    };
    if let Some(inside) = inside('\'') {
        return Ok(inside?.replace("''", "'"));
    }
    if inside('"').is_some() {
        return serde_json::from_str(text).map_err(|_| anyhow!("invalid quoted string"));
    }
    match text.chars().next() {
        Some(c) if "|>&*!{%@`".contains(c) => Err(anyhow!(
            "YAML syntax starting with `{c}` is not supported. Write the value as plain text"
        )),
        _ => Ok(text.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Vec<(String, String)> {
        parse(text).unwrap_or_else(|error| panic!("{error:#} in {text:?}"))
    }

    #[test]
    fn files_are_read_as_people_save_them() {
        let plain = "name: n#1\ninitial-cluster: a=http://h:1,b=http://i:2\ndata-dir: /a b\n";
        let expected = read(plain);
        assert_eq!(expected[0].1, "n#1");
        for text in [
            plain.replace('\n', "\r\n"),
            plain.replace('\n', "\r"),
            plain.replace(": ", ":\t"),
            format!("---\n# a comment\n{}", plain.replace('\n', "   # more\n\n")),
            "name: 'n#1'\ninitial-cluster:\n  - a=http://h:1\n  - \"b=http://i:2\"\ndata-dir: '/a b'"
                .to_owned(),
            "'name': n#1\ninitial-cluster: [a=http://h:1, 'b=http://i:2']\n\"data-dir\" : /a b".to_owned(),
        ] {
            assert_eq!(read(&text), expected, "{text:?}");
        }
    }

    #[test]
    fn what_is_more_than_that_is_refused_with_its_line() {
        for (text, begin) in [
            ("# all of it\n", "no keys found"),
            ("name: a\nname: b", "line 2"),
            ("name: a\r\n- b", "line 2"),
            ("name:a", "line 1"),
            ("\n\nname: 'a", "line 3"),
            ("name: |\n  a", "line 1"),
            ("a: {b: c}", "line 1"),
        ] {
            let error = format!("{:#}", parse(text).expect_err(text));
            assert!(error.starts_with(begin), "{text:?}: {error}");
        }
    }
}
