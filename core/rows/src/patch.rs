//! Decodes and applies partial JSON updates, which `binlog_row_value_options=PARTIAL_JSON` logs
//! instead of the new document. Each has an operation, a path and a value.

use kingbus_base::reader::Reader;

use super::json::{DEPTH_MAX, Document, put_json};
use super::text::put_text;

const REPLACE: u8 = 0;
const INSERT: u8 = 1;
const REMOVE: u8 = 2;

/// All changes to one document, in their stored format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Patches<'a>(pub(super) &'a [u8]);

/// One leg of a JSON path.
#[derive(Debug, PartialEq, Eq)]
enum Leg {
    Member(String),
    Cell(usize),
}

impl Patches<'_> {
    /// Appends the changes as a list: `[{"op":"replace","path":"$.a","value":1}]`. Returns None if
    /// they are malformed.
    pub(super) fn put(self, out: &mut Vec<u8>) -> Option<()> {
        let mut r = Reader::new(self.0);
        out.push(b'[');
        while !r.is_empty() {
            if r.len() < self.0.len() {
                out.push(b',');
            }
            let (name, has_value) = match r.u8()? {
                REPLACE => ("replace", true),
                INSERT => ("insert", true),
                REMOVE => ("remove", false),
                _ => return None,
            };
            out.extend_from_slice(b"{\"op\":");
            put_text(out, name);
            out.extend_from_slice(b",\"path\":");
            put_text(out, std::str::from_utf8(r.lenenc_bytes()?).ok()?);
            if has_value {
                out.extend_from_slice(b",\"value\":");
                put_json(out, r.lenenc_bytes()?)?;
            }
            out.push(b'}');
        }
        out.push(b']');
        Some(())
    }

    /// Applies the changes. Returns None if they are malformed or do not match the document.
    pub(super) fn apply(self, document: &mut Document) -> Option<()> {
        let mut r = Reader::new(self.0);
        while !r.is_empty() {
            let operation = r.u8()?;
            // Longer paths could nest the document without limit.
            let path = path(r.lenenc_bytes()?).filter(|path| path.len() <= DEPTH_MAX)?;
            let value = match operation {
                REMOVE => None,
                REPLACE | INSERT => Some(Document::parse(r.lenenc_bytes()?)?),
                _ => return None,
            };
            let Some((last, before)) = path.split_last() else {
                *document = value?;
                continue;
            };
            let mut within = &mut *document;
            for leg in before {
                within = within.member(leg)?;
            }
            within.change(operation, last, value)?;
        }
        Some(())
    }
}

impl Document {
    fn member(&mut self, leg: &Leg) -> Option<&mut Document> {
        match (self, leg) {
            (Document::Object(members), Leg::Member(name)) => {
                let found = members.iter_mut().find(|(known, _)| known == name);
                found.map(|(_, member)| member)
            }
            (Document::Array(members), Leg::Cell(at)) => members.get_mut(*at),
            // A non-array is treated as an array of one element.
            (one, Leg::Cell(0)) => Some(one),
            _ => None,
        }
    }

    fn change(&mut self, operation: u8, leg: &Leg, value: Option<Document>) -> Option<()> {
        match (operation, value) {
            (REPLACE, Some(value)) => *self.member(leg)? = value,
            (INSERT, Some(value)) => match (self, leg) {
                (Document::Object(members), Leg::Member(name)) => {
                    members.push((name.clone(), value))
                }
                (Document::Array(members), Leg::Cell(at)) => {
                    members.insert((*at).min(members.len()), value);
                }
                _ => return None,
            },
            _ => match (self, leg) {
                (Document::Object(members), Leg::Member(name)) => {
                    members.retain(|(known, _)| known != name);
                }
                (Document::Array(members), Leg::Cell(at)) if *at < members.len() => {
                    members.remove(*at);
                }
                _ => return None,
            },
        }
        Some(())
    }
}

/// Parses a path with any number of legs such as `$.name`, `$."any \"name\""` and `$[1]`.
fn path(text: &[u8]) -> Option<Vec<Leg>> {
    let text = std::str::from_utf8(text).ok()?;
    let mut rest = text.strip_prefix('$')?;
    let mut path = Vec::new();
    while !rest.is_empty() {
        if let Some(cell) = rest.strip_prefix('[') {
            let (number, behind) = cell.split_once(']')?;
            path.push(Leg::Cell(number.trim().parse().ok()?));
            rest = behind;
        } else if let Some(quoted) = rest.strip_prefix(".\"") {
            let end = end_of_quoted(quoted)?;
            path.push(Leg::Member(unquoted(&quoted[..end])?));
            rest = &quoted[end + 1..];
        } else {
            let name = rest.strip_prefix('.')?;
            let end = name.find(['.', '[']).unwrap_or(name.len());
            path.push(Leg::Member(name[..end].to_owned()));
            rest = &name[end..];
        }
    }
    Some(path)
}

fn end_of_quoted(text: &str) -> Option<usize> {
    let mut escaped = false;
    text.bytes().position(|byte| {
        let ends = byte == b'"' && !escaped;
        escaped = byte == b'\\' && !escaped;
        ends
    })
}

/// Unescapes the content of a JSON string.
fn unquoted(text: &str) -> Option<String> {
    let mut out = String::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(char) = chars.next() {
        if char != '\\' {
            out.push(char);
            continue;
        }
        out.push(match chars.next()? {
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            'b' => '\u{8}',
            'f' => '\u{c}',
            'u' => {
                let digits: String = chars.by_ref().take(4).collect();
                char::from_u32(u32::from_str_radix(&digits, 16).ok()?)?
            }
            same => same,
        });
    }
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_read_as_mysql_writes_them() {
        let member = |name: &str| Leg::Member(name.to_owned());
        let path_of = |text: &str| path(text.as_bytes());
        assert_eq!(path_of("$"), Some(vec![]));
        assert_eq!(
            path_of("$.a[12].\"b. \\\"c\\u0001\""),
            Some(vec![member("a"), Leg::Cell(12), member("b. \"c\u{1}")])
        );
        assert_eq!(path_of("a"), None);
        assert_eq!(path_of("$[x]"), None);
        assert_eq!(path_of("$.\"a"), None);
    }

    #[test]
    fn changes_are_made_one_after_the_other() {
        let number = |n: u8| Document::Scalar(vec![b'0' + n]);
        let mut document = Document::Object(vec![
            ("a".to_owned(), Document::Array(vec![number(1), number(2)])),
            ("b".to_owned(), number(3)),
        ]);
        let mut patches = Vec::new();
        let mut patch = |operation: u8, path: &str, value: Option<u8>| {
            patches.push(operation);
            patches.push(path.len() as u8);
            patches.extend_from_slice(path.as_bytes());
            // An INT16 has a tag and two bytes.
            patches.extend(value.map(|value| [3, 5, value, 0]).into_iter().flatten());
        };
        patch(REPLACE, "$.a[1]", Some(7));
        patch(INSERT, "$.a[0]", Some(8));
        patch(REMOVE, "$.b", None);
        patch(INSERT, "$.c", Some(9));
        patch(REMOVE, "$.a[1]", None);
        assert_eq!(Patches(&patches).apply(&mut document), Some(()));
        let mut text = Vec::new();
        document.put(&mut text);
        assert_eq!(
            String::from_utf8(text).expect("text"),
            r#"{"a":[8,7],"c":9}"#
        );
        text = Vec::new();
        Patches(&patches).put(&mut text).expect("a list");
        let list = String::from_utf8(text).expect("text");
        assert!(list.starts_with(r#"[{"op":"replace","path":"$.a[1]","value":7},{"op":"insert","#));
        let mut whole = number(1);
        Patches(&[REPLACE, 1, b'$', 3, 5, 4, 0])
            .apply(&mut whole)
            .expect("it fits");
        assert_eq!(whole, number(4));
        assert_eq!(
            Patches(&[REMOVE, 3, b'$', b'.', b'x', 9]).apply(&mut document),
            None
        );
    }
}
