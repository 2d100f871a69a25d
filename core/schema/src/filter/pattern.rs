//! Parses lists of qualified names with wildcards, such as ``shop.*, !`shop`.`log%` ``.

use std::fmt;
use std::iter::Peekable;
use std::str::Chars;

use crate::fold_case;

/// Maximum number of patterns in a list.
pub(super) const PATTERNS_MAX: usize = 256;

/// Outside backticks, these are far more often a leftover of SQL or a regular expression than part
/// of a name. An exclusion that contained one would silently exclude nothing.
const NEEDS_BACKTICKS: &str = ";'\"`?!|^[](){}‘’“”，";

/// The error for an invalid pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidPattern(pub(super) String);

impl fmt::Display for InvalidPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A pattern for one name: the literal pieces between its wildcards. There is at least one.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub(super) struct Glob(Vec<String>);

impl Glob {
    pub(super) fn any() -> Glob {
        Glob::parse("*")
    }

    pub(super) fn exactly(name: &str) -> Glob {
        Glob(vec![name.to_owned()])
    }

    pub(super) fn matches(&self, name: &str) -> bool {
        let Some(mut rest) = name.strip_prefix(self.prefix()) else {
            return false;
        };
        let Some((last, middle)) = self.0[1..].split_last() else {
            return rest.is_empty();
        };
        for piece in middle {
            match rest.split_once(piece.as_str()) {
                Some((_, after)) => rest = after,
                None => return false,
            }
        }
        rest.ends_with(last)
    }

    pub(super) fn matches_all(&self) -> bool {
        self.0.iter().all(String::is_empty)
    }

    /// Returns the text before the first wildcard.
    pub(super) fn prefix(&self) -> &str {
        &self.0[0]
    }

    /// Returns the name if there is no wildcard.
    pub(super) fn literal(&self) -> Option<&str> {
        (self.0.len() == 1).then(|| self.prefix())
    }

    /// Returns the texts between its wildcards.
    pub(super) fn pieces(&self) -> &[String] {
        &self.0
    }

    /// Returns the pattern with this text in place of each wildcard.
    pub(super) fn filled(&self, text: &str) -> String {
        self.0.join(text)
    }

    /// Returns a name that both patterns match, with `*` for any text.
    pub(super) fn overlap(&self, other: &Glob) -> Option<String> {
        let (own, others) = (self.filled("*"), other.filled("*"));
        let mixed = [self.filled(&others), other.filled(&own)];
        let ends = |glob: &Glob| glob.0.last().cloned().unwrap_or_default();
        let joined =
            [(self, other), (other, self)].map(|(a, b)| format!("{}*{}", a.prefix(), ends(b)));
        let mut names = [own, others].into_iter().chain(joined).chain(mixed);
        names.find(|name| self.matches(name) && other.matches(name))
    }

    pub(super) fn make_lowercase(&mut self) {
        for piece in &mut self.0 {
            *piece = fold_case(piece);
        }
    }

    /// Appends a dot and another pattern.
    pub(super) fn join(mut self, mut other: Glob) -> Glob {
        let last = self.0.pop().unwrap_or_default();
        other.0[0] = format!("{last}.{}", other.0[0]);
        self.0.append(&mut other.0);
        self
    }

    fn parse(text: &str) -> Glob {
        let (mut pieces, mut piece) = (Vec::new(), String::new());
        let mut chars = text.chars().peekable();
        while let Some(c) = chars.next() {
            match c {
                '*' | '%' => pieces.push(std::mem::take(&mut piece)),
                '\\' => piece.push(chars.next_if(|c| "*%_\\".contains(*c)).unwrap_or(c)),
                _ => piece.push(c),
            }
        }
        pieces.push(piece);
        Glob(pieces)
    }
}

/// One pattern of a list.
pub(super) struct Pattern<'a> {
    pub(super) text: &'a str,
    /// Whether it starts with `!`.
    pub(super) is_negated: bool,
    /// Its parts between the dots; none if any part is empty.
    pub(super) names: Vec<Glob>,
}

/// Parses patterns that are separated by commas or line breaks.
pub(super) fn parse_list(text: &str) -> Result<Vec<Pattern<'_>>, InvalidPattern> {
    split_list(text)?.into_iter().map(parse).collect()
}

pub(super) fn split_list(text: &str) -> Result<Vec<&str>, InvalidPattern> {
    let mut is_quoted = false;
    let items = text.trim_start_matches('\u{feff}').split(|c| {
        is_quoted ^= c == '`';
        !is_quoted && matches!(c, ',' | '\n' | '\r')
    });
    let items: Vec<&str> = items
        .map(str::trim)
        .filter(|item| !item.is_empty())
        .collect();
    if items.len() > PATTERNS_MAX {
        let text = format!("too many patterns; the maximum is {PATTERNS_MAX}");
        return Err(InvalidPattern(text));
    }
    Ok(items)
}

pub(super) fn parse(text: &str) -> Result<Pattern<'_>, InvalidPattern> {
    if text.contains(|c: char| c == char::REPLACEMENT_CHARACTER || c.is_control() && c != '\t') {
        return Err(InvalidPattern(format!(
            "invalid character in {text:?}. In a URL, write the wildcard as * or %25"
        )));
    }
    if text.starts_with(['-', '~']) {
        return Err(InvalidPattern(format!(
            "{text} excludes nothing. Start an exclusion with !, and put unusual names in backticks"
        )));
    }
    let mut chars = text.chars().peekable();
    let is_negated = chars.next_if_eq(&'!').is_some();
    let mut names = Vec::new();
    loop {
        let unclosed = || InvalidPattern(format!("a backtick is not closed in {text}"));
        names.push(name(&mut chars).ok_or_else(unclosed)?);
        match chars.find(|c| !c.is_whitespace()) {
            None => break,
            Some('.') => {}
            Some(c) => {
                return Err(InvalidPattern(format!(
                    "unexpected {c:?} in {text}. Separate patterns with commas, use * or % as the \
                     wildcard, and put unusual names in backticks"
                )));
            }
        }
    }
    if names.iter().any(String::is_empty) {
        names.clear();
    }
    let names = names.iter().map(|name| Glob::parse(name)).collect();
    Ok(Pattern {
        text,
        is_negated,
        names,
    })
}

/// Reads a name. Returns None if its backtick is not closed.
fn name(chars: &mut Peekable<Chars<'_>>) -> Option<String> {
    while chars.next_if(|c| c.is_whitespace()).is_some() {}
    let mut name = String::new();
    if chars.next_if_eq(&'`').is_none() {
        while let Some(c) = chars.next_if(|c| *c != '.' && !NEEDS_BACKTICKS.contains(*c)) {
            // A regular expression escapes the dot.
            if c != '\\' || chars.peek() != Some(&'.') {
                name.push(c);
            }
        }
        return Some(name.trim_end().to_owned());
    }
    loop {
        match chars.next()? {
            '`' if chars.next_if_eq(&'`').is_none() => return Some(name),
            c => name.push(c),
        }
    }
}
