//! Looks up collations by ID.

/// IDs and names of MySQL 9.7's collations (information_schema.collations).
const COLLATIONS: &str = include_str!("collations.txt");

/// Returns the character set and the name of a collation.
pub fn collation(number: u32) -> Option<(&'static str, &'static str)> {
    let number = number.to_string();
    let mut known = COLLATIONS.lines().filter_map(|line| line.split_once(' '));
    let (_, name) = known.find(|(id, _)| *id == number)?;
    Some((name.split('_').next().unwrap_or(name), name))
}

/// Returns the character set of a collation of MySQL or MariaDB. No ID has different ones in the two.
pub fn charset(number: u32) -> Option<&'static str> {
    /// MariaDB adds this to the ID of a collation for its NO PAD variant.
    const NO_PAD: u32 = 1_024;
    const UNICODE: [&str; 5] = ["utf8mb3", "utf8mb4", "ucs2", "utf16", "utf32"];
    match number {
        576..704 => Some(UNICODE[(number as usize - 576) / 32]),
        736..768 => Some("utf32"),
        NO_PAD..2_048 => charset(number - NO_PAD),
        2_048..3_328 => Some(UNICODE[(number as usize - 2_048) / 256]),
        _ => collation(number).map(|(charset, _)| charset),
    }
}
