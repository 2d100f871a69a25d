//! Refuses the settings with which a sink would publish data that is meant to be hidden.

use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::sink_settings::SinkSettings;
use kingbus_base::invalid::InvalidValue;
use kingbus_cdc::TableError;
use kingbus_schema::{History, Name, Selection};

/// A refusal names this many tables or columns.
const NAMED_MAX: usize = 10;

/// Fails if a pattern in these settings is misspelled.
pub fn check_patterns(changed: &SinkSettings, history: &History) -> Result<(), InvalidValue> {
    let all = Selection::default();
    let text = |setting: &Option<String>| setting.clone().unwrap_or_default();
    let tables: Selection = text(&changed.tables).parse().unwrap_or_default();
    for (key, rules) in [
        ("tables", Ok(tables)),
        (
            "exclude_columns",
            all.clone().without_columns(&text(&changed.exclude_columns)),
        ),
        (
            "include_columns",
            all.clone().only_columns(&text(&changed.include_columns)),
        ),
        (
            "mask_columns",
            all.clone()
                .with_masks(&text(&changed.mask_columns), "any key"),
        ),
    ] {
        if let Some(text) = rules.unwrap_or_default().spelling_error(history) {
            return Err(InvalidValue::of(key, text));
        }
    }
    Ok(())
}

/// Describes each selected table that may be an excluded one under another name.
pub(crate) fn relatives_of_excluded(selection: &Selection, history: &History) -> Vec<String> {
    let mut selection = selection.clone();
    selection.follow_renames(history.renames(), u64::MAX);
    let selected = history
        .tables()
        .filter(|(name, _)| selection.wants(&name.0, &name.1));
    let errors = selected.filter_map(|(name, _)| {
        let excluded = selection.excluded_relative(name)?;
        Some(TableError::relative_of_excluded(name, &excluded).to_string())
    });
    errors.take(NAMED_MAX).collect()
}

/// Fails if `new` delivers a table or column that `old` hides, unless a pattern in `reveal` names it.
pub fn check_edit(
    name: &str,
    [old, new]: [&Selection; 2],
    reveal: &str,
    history: Option<&History>,
) -> Result<(), Refusal> {
    let revealed = new.revealed_since(old, history.unwrap_or(&History::default()));
    let accepted = Selection::accepting(reveal)
        .map_err(|error| Refusal::new(ErrorCode::InvalidRequest, format!("reveal: {error}")))?;
    let unaccepted = revealed
        .iter()
        .filter(|(table, column)| !accepted.hides(table, column.as_deref()));
    let names = Vec::from_iter(unaccepted.map(|(table, column)| dotted(table, column.as_deref())));
    if names.is_empty() {
        return Ok(());
    }
    let list = names[..names.len().min(NAMED_MAX)].join(",");
    let others = match names.len().saturating_sub(NAMED_MAX) {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    Err(Refusal::rejected(format!(
        "This change would reveal {list}{others}, or drop the rule that hides it. A new list of patterns \
         replaces the old one, so repeat those that you want to keep. To publish that data, give the change \
         to `kingbus sinks set {name}` with --reveal '{list}'."
    )))
}

fn dotted((database, table): &Name, column: Option<&str>) -> String {
    Vec::from_iter([&**database, table].into_iter().chain(column)).join(".")
}

#[test]
fn edit_that_drops_a_rule_needs_a_pattern_for_all_that_it_reveals() {
    let select = |tables: &str, columns| {
        let tables: Selection = tables.parse().expect("valid");
        tables.without_columns(columns).expect("valid")
    };
    let (old, new) = (select("!d.cards", "d.t.ssn"), select("", "d.t.phone"));
    for (reveal, refused) in [
        ("", Some("d.cards,d.t.ssn")),
        ("d.t.phone", Some("d.cards,d.t.ssn")),
        ("d.*.SSN", Some("d.cards")),
        ("d.*", Some("d.t.ssn")),
        ("d.cards, d.t.ssn", None),
    ] {
        let refusal = check_edit("s", [&old, &new], reveal, None)
            .err()
            .map(|refusal| refusal.to_string());
        let list = refusal.as_deref().and_then(|text| text.rsplit('\'').nth(1));
        assert_eq!(list, refused, "{reveal}");
    }
}
