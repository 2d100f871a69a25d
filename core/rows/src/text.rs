//! Appends JSON strings and numbers to an output buffer.

use std::fmt::{Display, LowerExp};
use std::io::Write;

pub(super) const HEX: &[u8; 16] = b"0123456789abcdef";
const BASE64: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

/// Appends a comma and a field name, which must not need escaping.
pub fn put_name(out: &mut Vec<u8>, name: &str) {
    out.extend_from_slice(b",\"");
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(b"\":");
}

/// Appends a string field.
pub fn put_string(out: &mut Vec<u8>, name: &str, text: &str) {
    put_name(out, name);
    put_text(out, text);
}

/// Appends a numeric field.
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
    // Without an early exit, the compiler can vectorize this loop.
    if !bytes.iter().fold(false, |found, byte| {
        found | matches!(byte, 0..=0x1f | b'"' | b'\\')
    }) {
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
pub(super) fn put_real<N: Copy + Into<f64> + Display + LowerExp>(out: &mut Vec<u8>, number: N) {
    let size = number.into().abs();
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
