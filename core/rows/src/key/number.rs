//! Parses numeric key values. A value that the column would round is rejected, except for FLOAT and DOUBLE.

use std::fmt::{Display, LowerExp};
use std::str::FromStr;

use super::binary;
use crate::text::put_real;

pub(super) fn integer(text: &str, min: i64, max: u64) -> Option<i128> {
    let number = if let Some(bytes) = binary::literal(text) {
        i128::from_str_radix(&hex::encode(bytes), 16).ok()?
    } else if let Ok(boolean) = text.to_ascii_lowercase().parse::<bool>() {
        boolean.into()
    } else {
        shortest(text)?.parse().ok()?
    };
    (i128::from(min)..=i128::from(max))
        .contains(&number)
        .then_some(number)
}

pub(super) fn decimal(text: &str, precision: u32, scale: u32) -> Option<String> {
    let number = shortest(text)?;
    let digits = number.trim_start_matches(['-', '0']);
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let fits =
        whole.len() <= precision.checked_sub(scale)? as usize && fraction.len() <= scale as usize;
    fits.then_some(number)
}

/// Returns the ways in which a row can show the number. Zero has two.
pub(super) fn real<N: FromStr + Copy + Into<f64> + Display + LowerExp + ryu::Float>(
    text: &str,
) -> Vec<String> {
    match text.parse::<N>() {
        Ok(number) if number.into() == 0.0 => vec!["0".to_owned(), "-0".to_owned()],
        Ok(number) if number.into().is_finite() => {
            let mut shown = Vec::new();
            put_real(&mut shown, number);
            vec![String::from_utf8(shown).expect("a number is ASCII")]
        }
        _ => Vec::new(),
    }
}

pub(super) fn year(text: &str) -> Option<i128> {
    match integer(text, 0, 2155)? {
        0 if text != "00" => Some(0),
        year @ 0..70 => Some(2000 + year),
        year @ 70..100 => Some(1900 + year),
        year @ 1901.. => Some(year),
        _ => None,
    }
}

/// Writes a decimal number without an exponent, a redundant sign or redundant zeros.
pub(super) fn shortest(text: &str) -> Option<String> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let exponent: i8 = exponent.parse().ok()?;
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    if whole.is_empty() && fraction.is_empty() || !is_digits(whole) || !is_digits(fraction) {
        return None;
    }
    let zeros = "0".repeat(exponent.unsigned_abs().into());
    let digits = [&zeros, whole, fraction, &zeros].concat();
    let point = (zeros.len() + whole.len()).checked_add_signed(exponent.into())?;
    let whole = digits[..point].trim_start_matches('0');
    let fraction = digits[point..].trim_end_matches('0');
    let sign = if text.starts_with('-') { "-" } else { "" };
    Some(match (whole, fraction) {
        ("", "") => "0".to_owned(),
        (_, "") => format!("{sign}{whole}"),
        _ => format!("{sign}{whole:0>1}.{fraction}"),
    })
}

pub(super) fn is_digits(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}
