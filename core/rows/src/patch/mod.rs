//! Decodes and applies partial JSON updates, which `binlog_row_value_options=PARTIAL_JSON` logs
//! instead of the new document. Each has an operation, a path and a value.

mod blocks;

use std::borrow::Cow;

use kingbus_base::reader::Reader;

use self::blocks::Blocks;
use super::text::{close, put_name, put_text};
use super::value::Written;
use crate::value::json::{DEPTH_MAX, Decoder, Stored};

const REPLACE: u8 = 0;
const INSERT: u8 = 1;
const REMOVE: u8 = 2;

/// All changes to one document, in their stored format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Patches<'a>(pub(crate) &'a [u8]);

/// One change. A removal has no value.
struct Patch<'a> {
    operation: u8,
    path: &'a [u8],
    value: Option<Stored<'a>>,
}

/// One leg of a JSON path. The functions that modify documents allow no ranges or wildcards.
#[derive(Debug, PartialEq, Eq)]
enum Leg {
    Key(Vec<u8>),
    Index(usize),
    /// `[last-N]`.
    FromEnd(usize),
}

/// A document that is being changed. Only the containers on the patches' paths are expanded.
#[derive(Debug)]
enum Node<'a> {
    Stored(Stored<'a>),
    /// In MySQL's order: by the key's length, then by its bytes.
    Object(Blocks<(Cow<'a, [u8]>, Node<'a>)>),
    Array(Blocks<Node<'a>>),
}

impl Patches<'_> {
    /// Appends the changes as a list: `[{"op":"replace","path":"$.a","value":1}]`. Returns None if
    /// they are malformed.
    pub(crate) fn put(self, out: &mut Vec<u8>) -> Option<Written> {
        let (mut r, mut decoder) = (Reader::new(self.0), Decoder::new(self.0.len()));
        out.push(b'[');
        while !r.is_empty() {
            let patch = Patch::read(&mut r)?;
            out.extend_from_slice(b"{\"op\":");
            put_text(
                out,
                ["replace", "insert", "remove"][usize::from(patch.operation)],
            );
            put_name(out, "path");
            decoder.put_string(out, patch.path);
            if let Some(value) = patch.value {
                put_name(out, "value");
                decoder.put(out, value, 0)?;
            }
            out.extend_from_slice(b"},");
        }
        close(out, b']');
        Some(decoder.written)
    }

    /// Appends the changed document. Returns None if the changes are malformed or do not match it.
    pub fn put_applied(self, out: &mut Vec<u8>, document: &[u8]) -> Option<Written> {
        let mut decoder = Decoder::new(document.len() + self.0.len());
        let mut root = Node::Stored(Stored::document(document));
        let mut r = Reader::new(self.0);
        while !r.is_empty() {
            root.apply(&Patch::read(&mut r)?, &mut decoder)?;
        }
        root.put(out, &mut decoder)?;
        Some(decoder.written)
    }
}

impl<'a> Patch<'a> {
    fn read(r: &mut Reader<'a>) -> Option<Patch<'a>> {
        let (operation, path) = (r.u8()?, r.lenenc_bytes()?);
        let value = match operation {
            REPLACE | INSERT => Some(Stored::document(r.lenenc_bytes()?)),
            REMOVE => None,
            _ => return None,
        };
        Some(Patch {
            operation,
            path,
            value,
        })
    }
}

impl<'a> Node<'a> {
    fn apply(&mut self, patch: &Patch<'a>, decoder: &mut Decoder) -> Option<()> {
        let (mut node, mut path, mut depth) = (self, patch.path.strip_prefix(b"$")?, 0);
        let value = patch.value.map(Node::Stored);
        while !path.is_empty() {
            let leg = Leg::read(&mut path)?;
            node.expand(decoder)?;
            if path.is_empty() && patch.operation != REPLACE {
                return match value {
                    Some(value) => node.insert(leg, value),
                    None => node.remove(&leg),
                };
            }
            // Any other value counts as an array of one element.
            if matches!(node, Node::Array(_)) || !matches!(leg, Leg::Index(0) | Leg::FromEnd(0)) {
                depth += 1;
                node = node.child(&leg).filter(|_| depth <= DEPTH_MAX)?;
            }
        }
        *node = value?;
        Some(())
    }

    fn expand(&mut self, decoder: &mut Decoder) -> Option<()> {
        if let Node::Stored(value) = *self
            && value.is_container()
        {
            let mut container = decoder.container(value)?;
            let count = container.count;
            let mut next = || {
                let (key, member) = decoder.member(&mut container)?;
                Some((Cow::Borrowed(key), Node::Stored(member)))
            };
            *self = match value.is_object() {
                true => Node::Object(Blocks::from_fn(count, next)?),
                false => Node::Array(Blocks::from_fn(count, || Some(next()?.1))?),
            };
        }
        Some(())
    }

    /// Returns the position that a leg names, or as an error the one at which it would be inserted.
    fn search(&mut self, leg: &Leg) -> Option<Result<usize, usize>> {
        match (self, leg) {
            (Node::Object(members), Leg::Key(key)) => {
                let at = members
                    .partition_point(|(other, _)| (other.len(), &**other) < (key.len(), key));
                let exists = members.get_mut(at).is_some_and(|(other, _)| other == key);
                Some(if exists { Ok(at) } else { Err(at) })
            }
            (Node::Array(_), Leg::Index(at)) => Some(Ok(*at)),
            (Node::Array(elements), Leg::FromEnd(offset)) => {
                Some((0..elements.len()).nth_back(*offset).ok_or(0))
            }
            _ => None,
        }
    }

    fn child(&mut self, leg: &Leg) -> Option<&mut Node<'a>> {
        let at = self.search(leg)?.ok()?;
        match self {
            Node::Object(members) => members.get_mut(at).map(|(_, member)| member),
            Node::Array(elements) => elements.get_mut(at),
            Node::Stored(_) => None,
        }
    }

    fn insert(&mut self, leg: Leg, value: Node<'a>) -> Option<()> {
        match (self.search(&leg)?, self, leg) {
            (Err(at), Node::Object(members), Leg::Key(key)) => {
                members.insert(at, (key.into(), value))
            }
            (Ok(at) | Err(at), Node::Array(elements), _) => elements.insert(at, value),
            _ => return None,
        }
        Some(())
    }

    fn remove(&mut self, leg: &Leg) -> Option<()> {
        match (self.search(leg)?, self) {
            (Ok(at), Node::Object(members)) => members.remove(at).map(drop),
            (Err(_), Node::Object(_)) => Some(()),
            (Ok(at), Node::Array(elements)) => elements.remove(at).map(drop),
            _ => None,
        }
    }

    fn put(&self, out: &mut Vec<u8>, decoder: &mut Decoder) -> Option<()> {
        match self {
            Node::Stored(value) => decoder.put(out, *value, 0)?,
            Node::Object(members) => {
                out.push(b'{');
                for (key, member) in members.iter() {
                    decoder.put_string(out, key);
                    out.push(b':');
                    member.put(out, decoder)?;
                    out.push(b',');
                }
                close(out, b'}');
            }
            Node::Array(elements) => {
                out.push(b'[');
                for element in elements.iter() {
                    element.put(out, decoder)?;
                    out.push(b',');
                }
                close(out, b']');
            }
        }
        Some(())
    }
}

impl Leg {
    /// Removes the first leg from a path in MySQL's canonical spelling: `.name`, `."any \"name\""`,
    /// `[1]`, `[last]` or `[last-1]`.
    fn read(path: &mut &[u8]) -> Option<Leg> {
        let mut r = Reader::new(path);
        let (first, rest) = (r.u8()?, r.rest());
        let leg = match (first, rest) {
            (b'.', [b'"', ..]) => Leg::Key(unquote(&mut r)?),
            (b'.', _) => {
                let len = rest.iter().take_while(|byte| !b".[".contains(byte)).count();
                Leg::Key(r.bytes(len)?.to_vec())
            }
            (b'[', _) => {
                let index = r.bytes(rest.iter().position(|byte| *byte == b']')?)?;
                let index = str::from_utf8(index).ok()?;
                r.u8()?;
                match index.strip_prefix("last") {
                    Some("") => Leg::FromEnd(0),
                    Some(offset) => Leg::FromEnd(offset.strip_prefix('-')?.parse().ok()?),
                    None => Leg::Index(index.parse().ok()?),
                }
            }
            _ => return None,
        };
        *path = r.rest();
        Some(leg)
    }
}

/// Reads a JSON string, including its quotes.
fn unquote(r: &mut Reader<'_>) -> Option<Vec<u8>> {
    let mut text = Vec::new();
    r.u8()?;
    loop {
        let byte = match r.u8()? {
            b'"' => return Some(text),
            b'\\' => match r.u8()? {
                b'n' => b'\n',
                b'r' => b'\r',
                b't' => b'\t',
                b'b' => 0x08,
                b'f' => 0x0c,
                // MySQL escapes only control characters in this way.
                b'u' => u8::from_str_radix(str::from_utf8(r.bytes(4)?).ok()?, 16)
                    .ok()
                    .filter(u8::is_ascii)?,
                same => same,
            },
            byte => byte,
        };
        text.push(byte);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EMPTY_OBJECT: &[u8] = &[0, 0, 0, 4, 0];
    const EMPTY_ARRAY: &[u8] = &[2, 0, 0, 4, 0];

    fn patch(operation: u8, path: &str, value: &[u8]) -> Vec<u8> {
        let field =
            |bytes: &[u8]| [&[0xfc], &(bytes.len() as u16).to_le_bytes()[..], bytes].concat();
        let value = if operation == REMOVE {
            Vec::new()
        } else {
            field(value)
        };
        [vec![operation], field(path.as_bytes()), value].concat()
    }

    fn applied(document: &[u8], patches: &[Vec<u8>]) -> Option<String> {
        let mut out = Vec::new();
        Patches(&patches.concat()).put_applied(&mut out, document)?;
        Some(String::from_utf8(out).expect("UTF-8"))
    }

    #[test]
    fn changes_apply_in_order_and_keys_stay_sorted() {
        let int = |number| [5, number, 0];
        let patches = [
            patch(INSERT, "$.aa", EMPTY_ARRAY),
            patch(INSERT, r#"$."b. \"\u0001""#, &int(1)),
            patch(INSERT, "$[0].z", &int(2)),
            patch(INSERT, "$.aa[9]", &int(3)),
            patch(INSERT, "$.aa[9]", &int(4)),
            patch(INSERT, "$.aa[last-9]", &int(5)),
            patch(REMOVE, "$.aa[last-1]", &[]),
            patch(REPLACE, "$.aa[last][last][0]", &int(6)),
        ];
        let expected = r#"{"z":2,"aa":[5,6],"b. \"\u0001":1}"#;
        assert_eq!(applied(EMPTY_OBJECT, &patches).as_deref(), Some(expected));

        let mut list = Vec::new();
        Patches(&patches[5..7].concat()).put(&mut list);
        let expected = concat!(
            r#"[{"op":"insert","path":"$.aa[last-9]","value":5},"#,
            r#"{"op":"remove","path":"$.aa[last-1]"}]"#
        );
        assert_eq!(String::from_utf8_lossy(&list), expected);
    }

    #[test]
    fn paths_that_are_malformed_or_name_nothing_are_refused() {
        for path in [
            "a",
            "$[x]",
            "$[0",
            "$.\"a",
            "$[last+1]",
            "$.a",
            "$[0]",
            "$[last]",
        ] {
            for operation in [REPLACE, REMOVE] {
                assert_eq!(
                    applied(EMPTY_ARRAY, &[patch(operation, path, &[])]),
                    None,
                    "{path}"
                );
            }
        }
    }

    #[test]
    fn patches_cannot_nest_or_expand_a_document_without_limit() {
        let nest = |depth| patch(INSERT, &format!("${}", "[0]".repeat(depth)), EMPTY_ARRAY);
        let patches: Vec<_> = (1..2 * DEPTH_MAX).map(nest).collect();
        assert!(applied(EMPTY_ARRAY, &patches[..DEPTH_MAX]).is_some());
        assert_eq!(applied(EMPTY_ARRAY, &patches), None);
        let contains_itself = [2, 1, 0, 7, 0, 2, 0, 0];
        assert_eq!(
            applied(
                &contains_itself,
                &[patch(REPLACE, &format!("${}", "[0]".repeat(50)), &[])]
            ),
            None
        );
    }
}
