//! Formats USER_VAR, a user variable that a statement reads, as an assignment.

use kingbus_base::reader::Reader;

use super::INFO_BYTES_MAX;
use super::info::Text;

/// Types of a value (`Item_result` of MySQL).
const STRING: u8 = 0;
const REAL: u8 = 1;
const INT: u8 = 2;
const DECIMAL: u8 = 4;

pub(super) fn say(text: &mut Text, r: &mut Reader<'_>) -> Option<()> {
    let name_len = usize::try_from(r.u32()?).ok()?;
    text.put(b"@");
    text.name(r.bytes(name_len)?);
    text.put(b"=");
    let is_null = r.u8()? != 0;
    if is_null {
        text.put(b"NULL");
        return Some(());
    }
    let kind = r.u8()?;
    let collation = r.u32()?;
    let len = usize::try_from(r.u32()?).ok()?;
    // A prefix of a long string is enough.
    let value = r.bytes(len.min(r.len()))?;
    match kind {
        STRING => string(text, collation, value),
        REAL => text.say(real(f64::from_le_bytes(value.try_into().ok()?))),
        INT => {
            let value = u64::from_le_bytes(value.try_into().ok()?);
            let is_unsigned = r.u8().unwrap_or(0) & 1 != 0;
            if is_unsigned {
                text.say(value);
            } else {
                text.say(value as i64);
            }
        }
        DECIMAL => text.say(decimal(value)?),
        _ => return None,
    }
    Some(())
}

fn string(text: &mut Text, collation: u32, value: &[u8]) {
    let Some((charset, name)) = crate::event::collation(collation) else {
        return text.put(b"???");
    };
    text.say(format_args!("_{charset} "));
    if value.is_empty() {
        text.put(b"\"\"");
    } else {
        text.put(b"0x");
    }
    for byte in value.iter().take(INFO_BYTES_MAX) {
        text.say(format_args!("{byte:02X}"));
    }
    text.say(format_args!(" COLLATE {name}"));
}

/// Formats the shortest representation that round-trips, in the notation that MySQL's `my_gcvt`
/// chooses.
fn real(value: f64) -> String {
    if !value.is_finite() {
        return "0".into();
    }
    let short = format!("{value:e}");
    let (digits, exponent) = short.split_once('e').expect("an exponent was asked for");
    let digits = digits.bytes().filter(u8::is_ascii_digit).count() as i32;
    // Number of digits before the decimal point.
    let whole = exponent.parse::<i32>().expect("a small number") + 1;
    if whole >= -14 && (whole <= 15 || digits > whole) {
        value.to_string()
    } else {
        short
    }
}

/// Decodes MySQL's binary format (`decimal2bin`): precision, scale, then the digits before and
/// after the point, nine per four bytes. The first bit is inverted, and all bits are inverted in a
/// negative number.
fn decimal(value: &[u8]) -> Option<String> {
    const GROUP: usize = 9;
    const GROUP_BYTES: [usize; GROUP + 1] = [0, 1, 1, 2, 2, 3, 3, 4, 4, 4];
    const PRECISION_MAX: usize = 65;
    let (&[precision, scale], digits) = value.split_first_chunk()?;
    let (precision, scale) = (usize::from(precision), usize::from(scale));
    let whole = precision.checked_sub(scale)?;
    if precision > PRECISION_MAX {
        return None;
    }
    let is_negative = digits.first()? & 0x80 == 0;
    let mask = if is_negative { 0xff } else { 0 };
    let mut bytes = digits.iter().map(|byte| byte ^ mask);
    let mut first = 0x80;
    let mut group = |digits: usize| {
        let mut number = 0u32;
        for _ in 0..GROUP_BYTES[digits] {
            number = number << 8 | u32::from(bytes.next()? ^ std::mem::take(&mut first));
        }
        Some(format!("{number:0digits$}"))
    };
    let mut before = String::new();
    if whole % GROUP > 0 {
        before += &group(whole % GROUP)?;
    }
    for _ in 0..whole / GROUP {
        before += &group(GROUP)?;
    }
    let mut behind = String::new();
    for _ in 0..scale / GROUP {
        behind += &group(GROUP)?;
    }
    if scale % GROUP > 0 {
        behind += &group(scale % GROUP)?;
    }
    let sign = if is_negative { "-" } else { "" };
    let before = match before.trim_start_matches('0') {
        "" => "0",
        some => some,
    };
    let point = if behind.is_empty() { "" } else { "." };
    Some(format!("{sign}{before}{point}{behind}"))
}
