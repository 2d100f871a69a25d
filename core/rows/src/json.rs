//! Converts JSON documents from MySQL's binary format (`json_binary.h`) to text.
//!
//! Objects and arrays store the offsets of their members, relative to their own start. An offset
//! takes two bytes in a small container and four in a large one; short values are inlined instead
//! of an offset.

use std::borrow::Cow;
use std::io::Write;

use kingbus_base::reader::Reader;

use super::decimal::{Shape, put_decimal};
use super::text::{put_base64_digits, put_escaped, put_real, put_signed, put_text, put_unsigned};
use super::time::{JsonTime, put_json_time};

/// MySQL's nesting limit.
pub(super) const DEPTH_MAX: usize = 100;

/// Type tags of values.
mod tag {
    pub(super) const SMALL_OBJECT: u8 = 0;
    pub(super) const LARGE_OBJECT: u8 = 1;
    pub(super) const SMALL_ARRAY: u8 = 2;
    pub(super) const LARGE_ARRAY: u8 = 3;
    pub(super) const LITERAL: u8 = 4;
    pub(super) const INT16: u8 = 5;
    pub(super) const UINT16: u8 = 6;
    pub(super) const INT32: u8 = 7;
    pub(super) const UINT32: u8 = 8;
    pub(super) const INT64: u8 = 9;
    pub(super) const UINT64: u8 = 10;
    pub(super) const DOUBLE: u8 = 11;
    pub(super) const STRING: u8 = 12;
    pub(super) const OPAQUE: u8 = 15;
}

/// Column types of opaque values, which have no JSON type.
mod opaque {
    pub(super) const TIMESTAMP: u8 = 7;
    pub(super) const DATE: u8 = 10;
    pub(super) const TIME: u8 = 11;
    pub(super) const DATETIME: u8 = 12;
    pub(super) const NEWDECIMAL: u8 = 246;
}

/// Appends a document as text, without building its tree. Returns None if it is malformed.
pub(super) fn put_json(out: &mut Vec<u8>, bytes: &[u8]) -> Option<()> {
    match bytes.split_first() {
        // The implicit default of a NOT NULL column.
        None => out.extend_from_slice(b"null"),
        Some((tag, value)) => Decoder::of(bytes).put(out, *tag, value, 0)?,
    }
    Some(())
}

/// A mutable document tree. Scalars are kept as text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Document {
    Object(Vec<(String, Document)>),
    Array(Vec<Document>),
    Scalar(Vec<u8>),
}

impl Document {
    /// Parses the binary format. Returns None if it is malformed.
    pub(super) fn parse(bytes: &[u8]) -> Option<Document> {
        match bytes.split_first() {
            // The implicit default of a NOT NULL column.
            None => Some(Document::Scalar(b"null".to_vec())),
            Some((tag, value)) => Decoder::of(bytes).tree(*tag, value, 0),
        }
    }

    /// Appends it as text.
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        match self {
            Document::Scalar(text) => out.extend_from_slice(text),
            Document::Array(members) => {
                out.push(b'[');
                for (number, member) in members.iter().enumerate() {
                    if number > 0 {
                        out.push(b',');
                    }
                    member.put(out);
                }
                out.push(b']');
            }
            Document::Object(members) => {
                out.push(b'{');
                for (number, (name, member)) in members.iter().enumerate() {
                    if number > 0 {
                        out.push(b',');
                    }
                    put_text(out, name);
                    out.push(b':');
                    member.put(out);
                }
                out.push(b'}');
            }
        }
    }
}

/// Decodes one document. Offsets can make members overlap, so that a few bytes would expand without
/// limit. MySQL never writes that, so a document is malformed if its parts add up to more than its
/// length.
struct Decoder {
    unread_bytes: usize,
}

/// An object or array whose members are being read.
struct Container<'a> {
    /// All of its bytes, which offsets refer to.
    bytes: &'a [u8],
    is_wide: bool,
    count: usize,
    /// The key entries of an object.
    keys: Option<Reader<'a>>,
    values: Reader<'a>,
}

/// A member of a container.
struct Member<'a> {
    /// Empty in an array.
    key: Cow<'a, str>,
    tag: u8,
    value: &'a [u8],
}

impl Decoder {
    fn of(document: &[u8]) -> Decoder {
        Decoder {
            unread_bytes: document.len(),
        }
    }

    fn put(&mut self, out: &mut Vec<u8>, tag: u8, value: &[u8], depth: usize) -> Option<()> {
        if !is_container(tag) {
            return self.put_scalar(out, tag, value);
        }
        let mut container = self.container(tag, value, depth)?;
        let is_object = container.keys.is_some();
        out.push(if is_object { b'{' } else { b'[' });
        for number in 0..container.count {
            let member = self.member(&mut container)?;
            if number > 0 {
                out.push(b',');
            }
            if is_object {
                put_text(out, &member.key);
                out.push(b':');
            }
            self.put(out, member.tag, member.value, depth + 1)?;
        }
        out.push(if is_object { b'}' } else { b']' });
        Some(())
    }

    fn tree(&mut self, tag: u8, value: &[u8], depth: usize) -> Option<Document> {
        if !is_container(tag) {
            let mut text = Vec::new();
            self.put_scalar(&mut text, tag, value)?;
            return Some(Document::Scalar(text));
        }
        let mut container = self.container(tag, value, depth)?;
        let (count, is_object) = (container.count, container.keys.is_some());
        let members = (0..count).map(|_| {
            let Member { key, tag, value } = self.member(&mut container)?;
            Some((key.into_owned(), self.tree(tag, value, depth + 1)?))
        });
        match is_object {
            true => members.collect::<Option<_>>().map(Document::Object),
            false => {
                let values = members.map(|member| Some(member?.1));
                values.collect::<Option<_>>().map(Document::Array)
            }
        }
    }

    fn consume(&mut self, bytes: usize) -> Option<()> {
        self.unread_bytes = self.unread_bytes.checked_sub(bytes)?;
        Some(())
    }

    fn container<'a>(&mut self, tag: u8, value: &'a [u8], depth: usize) -> Option<Container<'a>> {
        if depth > DEPTH_MAX {
            return None;
        }
        let is_wide = matches!(tag, tag::LARGE_OBJECT | tag::LARGE_ARRAY);
        let offset_len = if is_wide { 4 } else { 2 };
        let mut r = Reader::new(value);
        let (count, size) = (offset(&mut r, is_wide)?, offset(&mut r, is_wide)?);
        let keys = match tag {
            tag::SMALL_OBJECT | tag::LARGE_OBJECT => {
                Some(Reader::new(r.bytes(count.checked_mul(offset_len + 2)?)?))
            }
            _ => None,
        };
        let values = Reader::new(r.bytes(count.checked_mul(1 + offset_len)?)?);
        self.consume(value.len() - r.len())?;
        Some(Container {
            bytes: value.get(..size)?,
            is_wide,
            count,
            keys,
            values,
        })
    }

    fn member<'a>(&mut self, of: &mut Container<'a>) -> Option<Member<'a>> {
        let mut key = Cow::default();
        if let Some(keys) = &mut of.keys {
            let (from, len) = (offset(keys, of.is_wide)?, usize::from(keys.u16()?));
            self.consume(len)?;
            key = String::from_utf8_lossy(of.bytes.get(from..)?.get(..len)?);
        }
        let tag = of.values.u8()?;
        let entry = of.values.rest();
        let at = offset(&mut of.values, of.is_wide)?;
        let is_inlined = match tag {
            tag::LITERAL | tag::INT16 | tag::UINT16 => true,
            tag::INT32 | tag::UINT32 => of.is_wide,
            _ => false,
        };
        let value = match is_inlined {
            true => entry,
            false => of.bytes.get(at..)?,
        };
        Some(Member { key, tag, value })
    }

    fn put_scalar(&mut self, out: &mut Vec<u8>, tag: u8, value: &[u8]) -> Option<()> {
        let mut r = Reader::new(value);
        put_scalar(out, tag, &mut r)?;
        // The other types have a fixed length, and their entry has been counted.
        match tag {
            tag::STRING | tag::OPAQUE => self.consume(value.len() - r.len()),
            _ => Some(()),
        }
    }
}

fn is_container(tag: u8) -> bool {
    matches!(
        tag,
        tag::SMALL_OBJECT | tag::LARGE_OBJECT | tag::SMALL_ARRAY | tag::LARGE_ARRAY
    )
}

fn offset(r: &mut Reader<'_>, is_wide: bool) -> Option<usize> {
    match is_wide {
        true => r.u32().map(|offset| offset as usize),
        false => r.u16().map(usize::from),
    }
}

fn put_scalar(out: &mut Vec<u8>, tag: u8, r: &mut Reader<'_>) -> Option<()> {
    match tag {
        tag::LITERAL => out.extend_from_slice(match r.u8()? {
            0 => b"null",
            1 => b"true",
            2 => b"false",
            _ => return None,
        }),
        tag::INT16 => put_signed(out, i64::from(r.u16()? as i16)),
        tag::UINT16 => put_unsigned(out, u64::from(r.u16()?)),
        tag::INT32 => put_signed(out, i64::from(r.u32()? as i32)),
        tag::UINT32 => put_unsigned(out, u64::from(r.u32()?)),
        tag::INT64 => put_signed(out, r.u64()? as i64),
        tag::UINT64 => put_unsigned(out, r.u64()?),
        tag::DOUBLE => put_double(out, f64::from_bits(r.u64()?)),
        tag::STRING => {
            let text = long_bytes(r)?;
            put_text(out, &String::from_utf8_lossy(text));
        }
        tag::OPAQUE => {
            let of = r.u8()?;
            put_opaque(out, of, long_bytes(r)?)?;
        }
        _ => return None,
    }
    Some(())
}

/// Appends a double, always with a point or exponent, so that `1.0` is not read as an integer.
fn put_double(out: &mut Vec<u8>, number: f64) {
    let begun = out.len();
    put_real(out, number);
    if out[begun..]
        .iter()
        .all(|byte| byte.is_ascii_digit() || *byte == b'-')
    {
        out.extend_from_slice(b".0");
    }
}

/// Reads bytes prefixed by a varint length (seven bits per byte).
pub(super) fn long_bytes<'a>(r: &mut Reader<'a>) -> Option<&'a [u8]> {
    let mut len = 0;
    for shift in (0..35).step_by(7) {
        let byte = r.u8()?;
        len |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return r.bytes(usize::try_from(len).ok()?);
        }
    }
    None
}

/// Appends an opaque value, as a number or as the string that MySQL shows.
fn put_opaque(out: &mut Vec<u8>, of: u8, bytes: &[u8]) -> Option<()> {
    if of == opaque::NEWDECIMAL {
        let mut r = Reader::new(bytes);
        let (precision, scale) = (r.u8()?, r.u8()?);
        let shape =
            Some(Shape { precision, scale }).filter(|_| precision > 0 && scale <= precision);
        return put_decimal(out, shape?, r.rest());
    }
    let time = match of {
        opaque::DATE => Some(JsonTime::Date),
        opaque::TIME => Some(JsonTime::Time),
        opaque::DATETIME | opaque::TIMESTAMP => Some(JsonTime::DateTime),
        _ => None,
    };
    out.push(b'"');
    match time {
        Some(with) => put_json_time(out, bytes, with)?,
        None => {
            let mut head = Vec::new();
            write!(head, "base64:type{of}:").expect("writing to a vector cannot fail");
            put_escaped(out, &String::from_utf8_lossy(&head));
            put_base64_digits(out, bytes);
        }
    }
    out.push(b'"');
    Some(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn text(bytes: &[u8]) -> Option<String> {
        let (mut direct, mut out) = (Vec::new(), Vec::new());
        let (is_put, tree) = (put_json(&mut direct, bytes), Document::parse(bytes));
        assert_eq!(is_put.is_some(), tree.is_some());
        tree?.put(&mut out);
        assert_eq!(direct, out);
        Some(String::from_utf8(out).expect("text"))
    }

    #[test]
    fn overlapping_members_are_malformed() {
        // Each array has the previous one as both of its members.
        let mut array = vec![0, 0, 4, 0];
        for _ in 0..40 {
            let [low, high] = (10 + array.len() as u16).to_le_bytes();
            array.splice(..0, [2, 0, low, high, 2, 10, 0, 2, 10, 0]);
        }
        assert_eq!(text(&[&[2], &array[..]].concat()), None);
        let strings = [&[2, 2, 0, 31, 0, 12, 10, 0, 12, 10, 0, 20], &[b'x'; 20][..]];
        assert_eq!(text(&strings.concat()), None);
    }

    #[test]
    fn small_documents_are_read() {
        for (number, said) in [(-2.0f64, "-2.0"), (2.5, "2.5"), (1e300, "1e300")] {
            assert_eq!(
                text(&[&[0x0b], &number.to_le_bytes()[..]].concat()).as_deref(),
                Some(said)
            );
        }
        // {"a": 1, "b": [true, "x"]}, as MySQL stores it.
        let document = [
            0, 2, 0, 32, 0, 18, 0, 1, 0, 19, 0, 1, 0, 5, 1, 0, 2, 20, 0, b'a', b'b', 2, 0, 12, 0,
            4, 1, 0, 12, 10, 0, 1, b'x',
        ];
        assert_eq!(
            text(&document).as_deref(),
            Some(r#"{"a":1,"b":[true,"x"]}"#)
        );
        assert_eq!(text(&[4, 0]).as_deref(), Some("null"));
        assert_eq!(text(&[]).as_deref(), Some("null"));
        assert_eq!(text(&document[..20]), None);
    }

    proptest! {
        #[test]
        fn any_bytes_end(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            text(&bytes);
        }
    }
}
