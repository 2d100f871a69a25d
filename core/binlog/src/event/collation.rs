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
