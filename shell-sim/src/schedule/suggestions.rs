//! Suggests similar names for a misspelled one.

/// The maximum number of suggestions.
const NAMES_MAX: usize = 3;
/// Without a similar name, up to this many are all listed.
const LISTED_MAX: usize = 16;

/// Builds the error message for an unknown name, with the closest of the `known` names.
pub fn unknown(what: &str, name: &str, known: &[&str]) -> String {
    let mut near: Vec<(usize, &str)> = known
        .iter()
        .map(|other| (distance(name, other), *other))
        .filter(|(far, other)| *far <= other.len() / 3 || other.contains(name))
        .collect();
    near.sort();
    let near: Vec<&str> = near
        .into_iter()
        .map(|(_, name)| name)
        .take(NAMES_MAX)
        .collect();
    match near[..] {
        [] if known.len() <= LISTED_MAX => format!(
            "there is no {what} '{name}'; expected one of: {}",
            known.join(", ")
        ),
        [] => format!("there is no {what} '{name}'"),
        _ => format!(
            "there is no {what} '{name}'; did you mean {}",
            near.join(", ")
        ),
    }
}

/// Returns the Levenshtein distance.
fn distance(one: &str, other: &str) -> usize {
    let mut row: Vec<usize> = (0..=other.len()).collect();
    for (at, letter) in one.bytes().enumerate() {
        let mut before = std::mem::replace(&mut row[0], at + 1);
        for (column, due) in other.bytes().enumerate() {
            let changed = before + usize::from(letter != due);
            before = row[column + 1];
            row[column + 1] = changed.min(before + 1).min(row[column] + 1);
        }
    }
    row[other.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_come_first() {
        let known = ["leader_crashed", "leader_paused", "crash", "rot"];
        let text = unknown("probe", "leader_chrashed", &known);
        assert_eq!(
            text,
            "there is no probe 'leader_chrashed'; did you mean leader_crashed"
        );
        assert!(unknown("probe", "paused", &known).ends_with("did you mean leader_paused"));
        assert!(unknown("probe", "zzz", &known).ends_with("leader_paused, crash, rot"));
    }

    #[test]
    fn distances_are_those_of_levenshtein() {
        assert_eq!(distance("kitten", "sitting"), 3);
        assert_eq!(distance("", "abc"), 3);
        assert_eq!(distance("abc", "abc"), 0);
    }
}
