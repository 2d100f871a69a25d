//! Finds the stored generated columns whose values depend on the session that has written their row. A load
//! computes them again, so it can change them.

/// The settings with which a load computes them. MariaDB skips the comment.
pub const LOAD_SETTINGS: &str = "SET SESSION time_zone = '+00:00', div_precision_increment = 4, \
    lc_time_names = 'en_US', default_week_format = 0 /*!50700 , block_encryption_mode = 'aes-128-ecb' */";

/// Parts of the names of the functions that those settings affect.
const FUNCTIONS: [&str; 6] = [
    "unix",
    "aes_",
    "_format(",
    "dayname(",
    "monthname(",
    "week(",
];

/// Returns such columns of a `SHOW CREATE TABLE`, each with the condition that a row would keep its value.
pub(crate) fn session_dependent(create: &str) -> Vec<(String, String)> {
    let columns = Vec::from_iter(create.lines().filter_map(|line| {
        let line = line
            .strip_prefix("  ")
            .filter(|line| line.starts_with('`'))?;
        let (name, rest) = line.split_at(outside_quotes(line).next()?.0);
        Some((name, rest.split(' ').nth(1)?, generation(rest)))
    }));
    // The SQL mode decides whether a fraction of a second is rounded.
    let is_time = |kind: &str| {
        ["timestamp", "datetime(", "time("]
            .iter()
            .any(|one| kind.starts_with(one))
    };
    let times = columns.iter().filter(|(_, kind, _)| is_time(kind));
    let mut dependent = Vec::from_iter(times.map(|(name, ..)| *name));
    let mut found = Vec::new();
    for (name, kind, generation) in columns {
        let Some((expression, rest)) = generation else {
            continue;
        };
        let is_used = |input: &&str| *input == name || expression.contains(input);
        if FUNCTIONS.iter().any(|part| expression.contains(part))
            || outside_quotes(expression).any(|(_, c)| c == '/')
            || dependent.iter().any(is_used)
        {
            dependent.push(name);
            if rest.starts_with(" STORED") {
                let unquoted = name[1..name.len() - 1].replace("``", "`");
                found.push((unquoted, is_unchanged(name, kind, expression)));
            }
        }
    }
    found
}

/// A stored value has been converted to the type of its column.
fn is_unchanged(column: &str, kind: &str, expression: &str) -> String {
    let (base, arguments) = kind.split_at(kind.find('(').unwrap_or(kind.len()));
    let scale = arguments
        .split_once(',')
        .map(|(_, scale)| scale.trim_end_matches(')'));
    let converted = match (base, scale) {
        ("decimal" | "date" | "datetime" | "time", _) => format!("CAST({expression} AS {kind})"),
        ("timestamp", _) => format!("CAST({expression} AS datetime{arguments})"),
        ("float" | "double", Some(scale)) => format!("ROUND({expression}, {scale})"),
        ("char" | "varchar" | "tinytext" | "text" | "mediumtext" | "longtext", _) => {
            let text = |value| format!("CAST(CONVERT({value} USING utf8mb4) AS BINARY)");
            // A quotient is stored with more digits than it is shown with.
            return format!(
                "{} <=> {} OR (CONVERT({column} USING utf8mb4) RLIKE '^-?[0-9]+[.][0-9]+$' AND \
                 {column} + 0e0 = {expression} + 0e0) IS TRUE",
                text(column),
                text(expression)
            );
        }
        _ if base.ends_with("int") => format!("ROUND({expression})"),
        _ => expression.to_owned(),
    };
    let is_equal = format!("{column} <=> {expression} OR {column} <=> {converted}");
    match (base, scale) {
        ("float", _) | ("double", Some(_)) => {
            format!("{is_equal} OR (ABS({column} - {converted}) <= ABS({column}) / 8e6) IS TRUE")
        }
        _ => is_equal,
    }
}

/// Splits the definition of a generated column into its expression and what follows.
fn generation(definition: &str) -> Option<(&str, &str)> {
    const START: &str = " GENERATED ALWAYS AS ";
    let (at, _) =
        outside_quotes(definition).find(|(at, _)| definition[*at..].starts_with(START))?;
    let (rest, mut depth) = (&definition[at + START.len()..], 0);
    let (end, _) = outside_quotes(rest).find(|(_, c)| {
        depth += i32::from(*c == '(') - i32::from(*c == ')');
        depth == 0
    })?;
    rest.split_at_checked(end + 1)
}

/// Returns the characters that are neither in a string nor in a quoted name, with their offsets.
fn outside_quotes(text: &str) -> impl Iterator<Item = (usize, char)> {
    let (mut quote, mut is_escaped) = (None, false);
    text.char_indices().filter(move |(_, c)| {
        match quote {
            _ if std::mem::take(&mut is_escaped) => {}
            Some('\'') if *c == '\\' => is_escaped = true,
            Some(end) => quote = Some(end).filter(|end| end != c),
            None if matches!(c, '\'' | '`') => quote = Some(*c),
            None => return true,
        }
        false
    })
}

#[test]
fn generated_column_depends_on_the_session_through_its_inputs() {
    let create = r"CREATE TABLE `t` (
  `e` enum(' GENERATED ALWAYS AS (`ts`) STORED') DEFAULT NULL,
  `day``1` date GENERATED ALWAYS AS (cast(`ts` as date)) STORED COMMENT 'a) STORED',
  `ts` timestamp NULL DEFAULT NULL,
  `year` int GENERATED ALWAYS AS (year(`ts`)) VIRTUAL,
  `label` text GENERATED ALWAYS AS (concat(_utf8mb4')\'',`year`)) STORED,
  `copy` timestamp GENERATED ALWAYS AS (`at`) STORED NULL,
  `tax` decimal(9,2) GENERATED ALWAYS AS ((`net` * 0.19)) STORED,
  `path` text GENERATED ALWAYS AS (concat(`a/b`,_utf8mb4'/')) STORED,
  `share` decimal(9,2) GENERATED ALWAYS AS ((`net` / 3)) STORED,
  KEY `ts` (`ts`)
)";
    let found = session_dependent(create);
    let names = Vec::from_iter(found.iter().map(|(name, _)| &**name));
    assert_eq!(names, ["day`1", "label", "copy", "share"]);
    assert_eq!(
        found[3].1,
        "`share` <=> ((`net` / 3)) OR `share` <=> CAST(((`net` / 3)) AS decimal(9,2))"
    );
}
