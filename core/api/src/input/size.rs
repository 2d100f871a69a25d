//! Parses and formats sizes.

use super::{InputError, Quantity, trim};

/// In a retention limit, a smaller number without a unit is unlikely to mean bytes.
const BARE_LIMIT_BYTES_MIN: u64 = 1_000_000;

const PREFIXES: [&str; 5] = ["k", "M", "G", "T", "P"];

/// Parses a size: `500000`, `100GB`, `1.5 TiB`, `100Gi`, `100G`. A single letter is a binary unit, as
/// in my.cnf.
pub fn parse(text: &str) -> Result<u64, InputError> {
    let text = trim(text);
    let bytes = quantity(text).and_then(|size| size.times(factor(size.unit)?));
    bytes.ok_or_else(|| InputError::invalid(text, "is not a size, such as 100GB, 1.5TB or 500MiB"))
}

/// Parses a size per second: `200MB` or `200MB/s`.
pub fn parse_rate(text: &str) -> Result<u64, InputError> {
    let text = trim(text);
    parse(text.strip_suffix("/s").unwrap_or(text))
}

/// Parses a size that decides what is deleted, so a small number needs a unit.
pub fn parse_explicit(text: &str) -> Result<u64, InputError> {
    let (bytes, text) = (parse(text)?, trim(text));
    let is_bare = quantity(text).is_some_and(|size| size.unit.is_empty());
    if is_bare && text != "0" && bytes < BARE_LIMIT_BYTES_MIN {
        let readings = format!("{text} bytes or {text} gigabytes. Write {text}B or {text}GB");
        return Err(InputError::ambiguous(text, readings));
    }
    Ok(bytes)
}

/// Parses how much binlog to retain. Like [`parse_explicit`], and zero is refused.
pub fn parse_limit(text: &str) -> Result<u64, InputError> {
    match parse_explicit(text)? {
        0 => Err(InputError::ambiguous(
            trim(text),
            "keep everything, as in MySQL, or keep nothing. Write none for no limit, or 1B",
        )),
        bytes => Ok(bytes),
    }
}

/// Parses a percentage such as `10%` into its share of `total`, rounded down to three digits. Returns
/// `None` for any other form.
pub fn parse_share(text: &str, total: Option<u64>) -> Option<Result<u64, InputError>> {
    let text = trim(text);
    let share = quantity(text).filter(|share| share.unit == "%")?;
    let hundredths = share.times(100).filter(|part| (1..10_000).contains(part));
    Some(match (hundredths, total) {
        (Some(part), Some(total)) => {
            let bytes = total / 10_000 * part;
            let step = 10_u64.pow(bytes.checked_ilog10().unwrap_or(0).saturating_sub(2));
            Ok(bytes - bytes % step)
        }
        (None, _) => Err(InputError::invalid(text, "must be above 0% and below 100%")),
        (_, None) => Err(InputError::invalid(
            text,
            "needs the size of the disks, which no node has reported yet. Give a size, such as 50GB",
        )),
    })
}

/// Formats a size so that [`parse`] returns the same number.
pub fn exact(bytes: u64) -> String {
    let units = PREFIXES.iter().rev().flat_map(|prefix| {
        let binary = format!("{}iB", prefix.to_ascii_uppercase());
        [binary, format!("{prefix}B")]
    });
    let mut units = units.filter_map(|unit| Some((factor(&unit)?, unit)));
    let hundredths = u128::from(bytes) * 100;
    match units.find(|(factor, _)| bytes >= *factor && hundredths.is_multiple_of((*factor).into()))
    {
        Some((factor, unit)) => {
            let decimals = format!(".{:02}", hundredths / u128::from(factor) % 100);
            let decimals = decimals.trim_end_matches('0').trim_end_matches('.');
            format!("{}{decimals} {unit}", bytes / factor)
        }
        None => format!("{bytes} B"),
    }
}

fn quantity(text: &str) -> Option<Quantity<'_>> {
    let (size, rest) = Quantity::take(text)?;
    rest.is_empty().then_some(size)
}

/// Returns the number of bytes in a unit.
fn factor(unit: &str) -> Option<u64> {
    let unit = unit.to_ascii_lowercase();
    if ["", "b", "byte", "bytes"].contains(&unit.as_str()) {
        return Some(1);
    }
    let (prefix, suffix) = unit.split_at(1);
    let mut powers = PREFIXES.iter().zip(1..);
    let (_, power) = powers.find(|(known, _)| known.eq_ignore_ascii_case(prefix))?;
    match suffix {
        "b" => Some(1_000_u64.pow(power)),
        "" | "i" | "ib" => Some(1_024_u64.pow(power)),
        _ => None,
    }
}
