//! Finds a sink's databases whose changes the source leaves out of its binlog.

use std::collections::BTreeSet;

use kingbus_api::refusal::Refusal;
use kingbus_schema::{History, Selection, is_system_database};

/// Fails if a selected database is not logged. `filters` is as in `binlog-do-db=a,b, binlog-ignore-db=c`.
pub fn check(
    selection: &Selection,
    filters: &str,
    history: Option<&History>,
) -> Result<(), Refusal> {
    let list = |option| {
        filters
            .split(", ")
            .find_map(|text| text.strip_prefix(option))
    };
    let has = |list: &str, database: &str| {
        list.split(',')
            .any(|name| name.eq_ignore_ascii_case(database))
    };
    let is_logged = |database: &str| match (list("binlog-do-db="), list("binlog-ignore-db=")) {
        (Some(logged), _) => has(logged, database),
        (None, ignored) => !ignored.is_some_and(|ignored| has(ignored, database)),
    };
    let named = selection.table_sets();
    let existing = history
        .into_iter()
        .flat_map(History::tables)
        .map(|(name, _)| name);
    let selected = existing.filter(|name| {
        !is_system_database(&name.0)
            && selection.wants(&name.0, &name.1)
            && !selection.omits_service_table(name)
    });
    let databases = selected
        .map(|name| &*name.0)
        .chain(named.iter().filter_map(|set| set.database()));
    let unlogged = BTreeSet::from_iter(databases.filter(|database| !is_logged(database)));
    match unlogged.first() {
        None => Ok(()),
        Some(database) => Err(Refusal::rejected(format!(
            "The source does not log the changes of {database}, because it has {filters}. A copy would never \
             be updated. Remove that option and restart the source, or leave {database}.* out of the sink's \
             tables."
        ))),
    }
}

#[test]
fn sink_of_an_unlogged_database_is_refused() {
    for (tables, filters, is_refused) in [
        ("shop.*", "", false),
        ("shop.*", "binlog-do-db=crm", true),
        ("crm.*,shop.t", "binlog-do-db=crm,shop", false),
        ("crm.*,shop.t", "binlog-ignore-db=x,shop", true),
        ("shop.*", "binlog-do-db=shop, binlog-ignore-db=shop", false),
    ] {
        let result = check(&tables.parse().expect("valid"), filters, None);
        assert_eq!(result.is_err(), is_refused, "{tables} {filters}");
    }
}
