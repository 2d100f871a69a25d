//! Appends JSON strings and numbers to an output buffer.

use std::fmt::{Display, LowerExp};
use std::io::Write;

pub(super) const HEX: &[u8; 16] = b"0123456789abcdef";
const BASE64: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

/// A number with more binary places than this has also more than 18 decimal digits, if it is above 1e-5.
const TIE_FACTOR: f64 = (1 << 24) as f64;

/// Appends a comma and a field name, which must not need escaping.
#[inline(always)]
pub fn put_name(out: &mut Vec<u8>, name: &str) {
    out.extend_from_slice(b",\"");
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(b"\":");
}

/// Appends a string field.
#[inline(always)]
pub fn put_string(out: &mut Vec<u8>, name: &str, text: &str) {
    put_name(out, name);
    put_text(out, text);
}

/// Appends a numeric field.
#[inline(always)]
pub fn put_number(out: &mut Vec<u8>, name: &str, number: u64) {
    put_name(out, name);
    put_unsigned(out, number);
}

/// Ends an array or object whose items were each followed by a comma.
pub fn close(out: &mut Vec<u8>, bracket: u8) {
    out.pop_if(|last| *last == b',');
    out.push(bracket);
}

/// Appends a quoted string.
pub fn put_text(out: &mut Vec<u8>, text: &str) {
    out.push(b'"');
    put_escaped(out, text);
    out.push(b'"');
}

/// Appends an escaped string without quotes.
pub fn put_escaped(out: &mut Vec<u8>, text: &str) {
    let bytes = text.as_bytes();
    if !has_any(bytes, needs_escape) {
        return out.extend_from_slice(bytes);
    }
    let mut from = 0;
    for (at, byte) in bytes.iter().enumerate() {
        let short = match byte {
            b'"' | b'\\' => *byte,
            b'\n' => b'n',
            b'\r' => b'r',
            b'\t' => b't',
            0x08 => b'b',
            0x0c => b'f',
            0..=0x1f => 0,
            _ => continue,
        };
        out.extend_from_slice(&bytes[from..at]);
        from = at + 1;
        match short {
            0 => {
                let digits = [HEX[usize::from(byte >> 4)], HEX[usize::from(byte & 15)]];
                out.extend_from_slice(b"\\u00");
                out.extend_from_slice(&digits);
            }
            short => out.extend_from_slice(&[b'\\', short]),
        }
    }
    out.extend_from_slice(&bytes[from..]);
}

/// Appends a quoted string if it is ASCII that needs no escapes, which saves validating it as UTF-8.
pub(super) fn put_plain(out: &mut Vec<u8>, bytes: &[u8]) -> bool {
    let is_plain = !has_any(bytes, |byte| needs_escape(byte) | !byte.is_ascii());
    if is_plain {
        put_quoted(out, bytes);
    }
    is_plain
}

/// Appends bytes that need no escapes, in quotes.
pub(super) fn put_quoted(out: &mut Vec<u8>, bytes: &[u8]) {
    out.push(b'"');
    out.extend_from_slice(bytes);
    out.push(b'"');
}

fn needs_escape(byte: u8) -> bool {
    (byte < b' ') | (byte == b'"') | (byte == b'\\')
}

/// Like `any`, but in blocks that the compiler vectorizes if `test` has no branches. The last block overlaps
/// the one before it.
#[inline(always)]
pub(super) fn has_any(bytes: &[u8], test: impl Fn(u8) -> bool) -> bool {
    let in_block = |block: &[u8; 16]| {
        block
            .iter()
            .fold(0, |found, byte| found | u8::from(test(*byte)))
            != 0
    };
    match bytes.last_chunk() {
        Some(last) => in_block(last) || bytes.as_chunks().0.iter().any(in_block),
        None => bytes.iter().any(|byte| test(*byte)),
    }
}

/// Appends bytes as quoted base64.
pub(super) fn put_base64(out: &mut Vec<u8>, bytes: &[u8]) {
    out.push(b'"');
    put_base64_digits(out, bytes);
    out.push(b'"');
}

/// Appends bytes as base64 without quotes.
pub(super) fn put_base64_digits(out: &mut Vec<u8>, bytes: &[u8]) {
    let digit = |bits: u32, shift: u32| BASE64[(bits >> shift & 63) as usize];
    for three in bytes.chunks(3) {
        let byte = |at: usize| u32::from(three.get(at).copied().unwrap_or(0));
        let bits = byte(0) << 16 | byte(1) << 8 | byte(2);
        let mut four = [
            digit(bits, 18),
            digit(bits, 12),
            digit(bits, 6),
            digit(bits, 0),
        ];
        four[three.len() + 1..].fill(b'=');
        out.extend_from_slice(&four);
    }
}

pub fn put_unsigned(out: &mut Vec<u8>, number: u64) {
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
}

pub(super) fn put_signed(out: &mut Vec<u8>, number: i64) {
    if number < 0 {
        out.push(b'-');
    }
    put_unsigned(out, number.unsigned_abs());
}

/// Appends an integer, zero-padded to `digits`.
#[inline(always)]
pub(super) fn put_digits(out: &mut Vec<u8>, mut number: u64, digits: u32) {
    let from = out.len();
    out.resize(from + digits as usize, 0);
    for digit in out[from..].iter_mut().rev() {
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
}

/// Appends the shortest representation of a float or double that round-trips. NaN and infinities
/// become null, since JSON cannot express them.
pub(super) fn put_real<N: Copy + Into<f64> + Display + LowerExp + ryu::Float>(
    out: &mut Vec<u8>,
    number: N,
) {
    let size = number.into().abs();
    // Ryu is faster. It writes the same, unless a number has few binary places: it then appends `.0`, or
    // breaks a tie between two equally short forms the other way.
    if size > 1e-5 && (size * TIE_FACTOR).fract() > 0.0 {
        return out.extend_from_slice(ryu::Buffer::new().format_finite(number).as_bytes());
    }
    let written = match size {
        _ if !size.is_finite() => write!(out, "null"),
        _ if size != 0.0 && !(1e-5..1e17).contains(&size) => write!(out, "{number:e}"),
        _ => write!(out, "{number}"),
    };
    written.expect("writing to a vector cannot fail");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(put: impl FnOnce(&mut Vec<u8>)) -> String {
        let mut out = Vec::new();
        put(&mut out);
        String::from_utf8(out).expect("text")
    }

    #[test]
    fn strings_read_back_as_they_were() {
        let all: String = (0..=0x100).filter_map(char::from_u32).collect();
        let texts = [
            "",
            "plain",
            "\"quoted\" \\ \u{1}\u{1f}\n\r\t",
            "żółw 🐢",
            &all,
        ];
        for text in texts {
            let json = written(|out| put_text(out, text));
            assert_eq!(serde_json::from_str::<String>(&json).expect("JSON"), text);
        }
    }

    #[test]
    fn special_byte_is_found_at_every_place() {
        for len in 1..50 {
            assert!(put_plain(&mut Vec::new(), &vec![b'a'; len]));
            for (at, byte) in (0..len).flat_map(|at| [(at, b'"'), (at, 0x80)]) {
                let mut bytes = vec![b'a'; len];
                bytes[at] = byte;
                assert!(!put_plain(&mut Vec::new(), &bytes), "{bytes:?}");
            }
        }
    }

    /// A key must keep its bytes.
    #[test]
    fn reals_are_written_as_the_standard_library_writes_them() {
        for seed in 1..=3_000_u64 {
            let bits = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
            for places in 0..70 {
                let number = (bits >> (11 + seed % 53)) as f64 / 2_f64.powi(places);
                if (2e-5..1e17).contains(&number) {
                    assert_eq!(written(|out| put_real(out, -number)), (-number).to_string());
                    let float = number as f32;
                    assert_eq!(written(|out| put_real(out, float)), float.to_string());
                }
            }
        }
    }

    #[test]
    fn numbers_and_bytes_are_written_as_others_write_them() {
        for number in [0, 7, 10, 999, u64::MAX] {
            assert_eq!(written(|out| put_unsigned(out, number)), number.to_string());
        }
        for number in [0, -1, i64::MIN, i64::MAX] {
            assert_eq!(written(|out| put_signed(out, number)), number.to_string());
        }
        assert_eq!(written(|out| put_digits(out, 42, 6)), "000042");
        for (number, text) in [
            (0.0, "0"),
            (-1.5, "-1.5"),
            (1e300, "1e300"),
            (5e-324, "5e-324"),
            (1e16, "10000000000000000"),
        ] {
            assert_eq!(written(|out| put_real(out, number)), text);
        }
        assert_eq!(written(|out| put_real(out, 0.1_f32)), "0.1");
        assert_eq!(written(|out| put_real(out, f64::NAN)), "null");
        let known = [
            ("", ""),
            ("f", "Zg=="),
            ("fo", "Zm8="),
            ("foo", "Zm9v"),
            ("foob", "Zm9vYg=="),
        ];
        for (bytes, base64) in known {
            assert_eq!(
                written(|out| put_base64_digits(out, bytes.as_bytes())),
                base64
            );
        }
    }
}
