//! Converts JSON documents from MySQL's binary format (`json_binary.h`) to text.
//!
//! Objects and arrays store the offsets of their members, relative to their own start. An offset
//! takes two bytes in a small container and four in a large one; short values are inlined instead
//! of an offset.

use kingbus_base::reader::Reader;

use super::Written;
use super::decimal::{Shape, put_decimal};
use super::time::{JsonTime, put_json_time};
use crate::text::{put_base64_digits, put_real, put_signed, put_text, put_unsigned};

/// MySQL's nesting limit.
pub(crate) const DEPTH_MAX: usize = 100;

/// MySQL wraps base64 at 76 characters.
const BASE64_LINE_BYTES: usize = 57;

/// Type tags of values.
pub(crate) mod tag {
    pub(crate) const SMALL_OBJECT: u8 = 0;
    pub(crate) const LARGE_OBJECT: u8 = 1;
    pub(crate) const SMALL_ARRAY: u8 = 2;
    pub(crate) const LARGE_ARRAY: u8 = 3;
    pub(crate) const LITERAL: u8 = 4;
    pub(crate) const INT16: u8 = 5;
    pub(crate) const UINT16: u8 = 6;
    pub(crate) const INT32: u8 = 7;
    pub(crate) const UINT32: u8 = 8;
    pub(crate) const INT64: u8 = 9;
    pub(crate) const UINT64: u8 = 10;
    pub(crate) const DOUBLE: u8 = 11;
    pub(crate) const STRING: u8 = 12;
    pub(crate) const OPAQUE: u8 = 15;
}

/// Column types of opaque values, which have no JSON type.
pub(crate) mod opaque {
    pub(crate) const TIMESTAMP: u8 = 7;
    pub(crate) const DATE: u8 = 10;
    pub(crate) const TIME: u8 = 11;
    pub(crate) const DATETIME: u8 = 12;
    pub(crate) const VARCHAR: u8 = 15;
    pub(crate) const NEWDECIMAL: u8 = 246;
}

/// Appends a document as text. Returns None if it is malformed.
pub(crate) fn put_json(out: &mut Vec<u8>, bytes: &[u8]) -> Option<Written> {
    let mut decoder = Decoder::new(bytes.len());
    decoder.put(out, Stored::document(bytes), 0)?;
    Some(decoder.written)
}

/// A value in the binary format.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stored<'a> {
    pub(crate) tag: u8,
    /// May extend past the end of the value.
    pub(crate) bytes: &'a [u8],
}

impl Stored<'_> {
    pub(crate) fn document(bytes: &[u8]) -> Stored<'_> {
        // The implicit default of a NOT NULL column is empty, and reads as the literal `null`.
        let (&tag, bytes) = bytes.split_first().unwrap_or((&tag::LITERAL, &[0]));
        Stored { tag, bytes }
    }

    pub(crate) fn is_object(self) -> bool {
        matches!(self.tag, tag::SMALL_OBJECT | tag::LARGE_OBJECT)
    }

    pub(crate) fn is_container(self) -> bool {
        self.is_object() || matches!(self.tag, tag::SMALL_ARRAY | tag::LARGE_ARRAY)
    }
}

/// Decodes one document. Offsets can make members overlap, so that a few bytes would expand without
/// limit. MySQL never writes that, so a document is malformed if its parts add up to more than its
/// length.
pub(crate) struct Decoder {
    unread_bytes: usize,
    pub(crate) written: Written,
    /// Whether it has seen a double or an opaque value.
    pub(crate) has_sql_types: bool,
}

/// An object or array whose members are being read.
pub(crate) struct Container<'a> {
    /// All of its bytes, which offsets refer to.
    bytes: &'a [u8],
    is_wide: bool,
    pub(crate) count: usize,
    /// The key entries of an object.
    keys: Option<Reader<'a>>,
    values: Reader<'a>,
}

impl Decoder {
    pub(crate) fn new(input_bytes: usize) -> Decoder {
        Decoder {
            unread_bytes: input_bytes,
            written: Written::Exact,
            has_sql_types: false,
        }
    }

    pub(crate) fn put(&mut self, out: &mut Vec<u8>, value: Stored<'_>, depth: usize) -> Option<()> {
        if !value.is_container() {
            return self.put_scalar(out, value);
        }
        if depth > DEPTH_MAX {
            return None;
        }
        let mut container = self.container(value)?;
        out.push(if value.is_object() { b'{' } else { b'[' });
        for number in 0..container.count {
            let (key, member) = self.member(&mut container)?;
            if number > 0 {
                out.push(b',');
            }
            if value.is_object() {
                self.put_string(out, key);
                out.push(b':');
            }
            self.put(out, member, depth + 1)?;
        }
        out.push(if value.is_object() { b'}' } else { b']' });
        Some(())
    }

    /// Appends a string or key. MySQL 5.7 lets it contain surrogates, which are not valid UTF-8.
    pub(crate) fn put_string(&mut self, out: &mut Vec<u8>, bytes: &[u8]) {
        match str::from_utf8(bytes) {
            Ok(text) => put_text(out, text),
            Err(_) => {
                self.written = Written::Lossy;
                put_text(out, &String::from_utf8_lossy(bytes));
            }
        }
    }

    fn consume(&mut self, bytes: usize) -> Option<()> {
        self.unread_bytes = self.unread_bytes.checked_sub(bytes)?;
        Some(())
    }

    pub(crate) fn container<'a>(&mut self, value: Stored<'a>) -> Option<Container<'a>> {
        let Stored { tag, bytes: value } = value;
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

    /// Reads the next member and its key, which is empty in an array.
    pub(crate) fn member<'a>(&mut self, of: &mut Container<'a>) -> Option<(&'a [u8], Stored<'a>)> {
        let mut key: &[u8] = &[];
        if let Some(keys) = &mut of.keys {
            let (from, len) = (offset(keys, of.is_wide)?, usize::from(keys.u16()?));
            self.consume(len)?;
            key = of.bytes.get(from..)?.get(..len)?;
        }
        let tag = of.values.u8()?;
        let entry = of.values.rest();
        let at = offset(&mut of.values, of.is_wide)?;
        let is_inlined = match tag {
            tag::LITERAL | tag::INT16 | tag::UINT16 => true,
            tag::INT32 | tag::UINT32 => of.is_wide,
            _ => false,
        };
        let bytes = match is_inlined {
            true => entry,
            false => of.bytes.get(at..)?,
        };
        Some((key, Stored { tag, bytes }))
    }

    fn put_scalar(&mut self, out: &mut Vec<u8>, value: Stored<'_>) -> Option<()> {
        let mut r = Reader::new(value.bytes);
        self.has_sql_types |= matches!(value.tag, tag::DOUBLE | tag::OPAQUE);
        match value.tag {
            tag::STRING => self.put_string(out, long_bytes(&mut r)?),
            tag::OPAQUE => put_opaque(out, r.u8()?, long_bytes(&mut r)?)?,
            // Its entry in the container has been counted.
            tag => return put_fixed_length(out, tag, &mut r),
        }
        self.consume(value.bytes.len() - r.len())
    }
}

fn offset(r: &mut Reader<'_>, is_wide: bool) -> Option<usize> {
    match is_wide {
        true => r.u32().map(|offset| offset as usize),
        false => r.u16().map(usize::from),
    }
}

fn put_fixed_length(out: &mut Vec<u8>, tag: u8, r: &mut Reader<'_>) -> Option<()> {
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
        _ => return None,
    }
    Some(())
}

/// Appends a double, always with a point or exponent, so that `1.0` is not read as an integer.
pub(crate) fn put_double(out: &mut Vec<u8>, number: f64) {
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
pub(crate) fn long_bytes<'a>(r: &mut Reader<'a>) -> Option<&'a [u8]> {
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
            out.extend_from_slice(format!("base64:type{of}:").as_bytes());
            for (number, line) in bytes.chunks(BASE64_LINE_BYTES).enumerate() {
                if number > 0 {
                    out.extend_from_slice(b"\\n");
                }
                put_base64_digits(out, line);
            }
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
        let mut out = Vec::new();
        put_json(&mut out, bytes)?;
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
