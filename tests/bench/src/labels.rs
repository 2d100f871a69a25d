//! Turns the names of results into the labels that the documentation shows.

const RULES: &str = include_str!("labels.txt");

/// Returns the label of a result, or its name if no rule covers it.
pub(crate) fn label(name: &str) -> String {
    find(name).unwrap_or_else(|| name.to_owned())
}

fn find(name: &str) -> Option<String> {
    let rules = RULES.lines().filter(|line| !line.starts_with('#'));
    rules
        .filter_map(|line| line.split_once(" = "))
        .find_map(|(pattern, template)| fill(pattern, template, name))
        .or_else(|| name.parse::<u64>().is_ok().then(|| name.to_owned()))
}

fn fill(pattern: &str, template: &str, name: &str) -> Option<String> {
    let Some((prefix, pattern)) = pattern.split_once('*') else {
        return (pattern == name).then(|| template.to_owned());
    };
    let (text, template) = template.split_once('*')?;
    let name = name.strip_prefix(prefix)?;
    (1..=name.len()).find_map(|at| {
        let (part, rest) = name.split_at_checked(at)?;
        let rest = fill(pattern, template, rest)?;
        Some(format!("{text}{}{rest}", find(part)?))
    })
}

#[cfg(test)]
mod tests {
    use super::label;

    #[test]
    fn parts_of_a_name_are_labelled_in_turn() {
        assert_eq!(
            label("mysql_fanout_small_16_cpu_s_per_gb"),
            "small transactions, 16 readers, from MySQL: CPU per GB"
        );
        assert_eq!(label("fanout_unknown_16_mbs"), "fanout_unknown_16_mbs");
    }
}
