//! Finds a sink's tables whose changes the source leaves out of its binlog, and keeps them stale.

use kingbus_api::sink_tables::{StaleReason, TableSet};
use kingbus_base::version::Version;
use kingbus_log::state::cdc::SinkUpdate;
use kingbus_log::state::delivery::DeliveryChange;
use kingbus_schema::{Selection, is_system_database};

use crate::Config;
use crate::worker::Assignment;

/// Returns the marks that a sink is missing. A repair or an acknowledgement does not end the cause, so call
/// it after each change of the sink.
pub fn marks(
    stored: &Assignment,
    config: &Config,
    filters: &str,
    version: Version,
) -> Option<SinkUpdate> {
    let reason = if version >= Version(7) {
        StaleReason::Unlogged
    } else {
        StaleReason::Skipped
    };
    let mut unmarked = tables(&stored.selection(config), filters);
    unmarked.retain(|tables| !stored.delivery.stale.stays_stale(tables, reason));
    let delivery = Vec::from_iter(unmarked.into_iter().map(|tables| DeliveryChange::Stale {
        tables,
        reason,
        scn: stored.position.scn,
    }));
    (!delivery.is_empty()).then(|| SinkUpdate {
        delivery,
        expected_settings: Some(stored.sink.definition.settings.clone()),
        ..SinkUpdate::default()
    })
}

/// Returns sets that contain the selected tables which are not logged. `filters` is as in
/// `binlog-do-db=a,b, binlog-ignore-db=c`.
///
/// The schema history is of no use here, because the DDL of such a database is not logged either.
pub(crate) fn tables(selection: &Selection, filters: &str) -> Vec<TableSet> {
    let list = |option| {
        let mut options = filters.split(", ");
        let names = options.find_map(|text| text.strip_prefix(option))?;
        Some(Vec::from_iter(names.split(',')))
    };
    if let Some(logged) = list("binlog-do-db=") {
        let is_logged = |database: &str| {
            let mut names = logged.iter();
            names.any(|name| name.eq_ignore_ascii_case(database))
        };
        let mut sets = selection.table_sets();
        sets.retain(|tables| {
            selection.overlaps(tables) && !tables.database().is_some_and(is_logged)
        });
        return sets;
    }
    let named = selection.table_sets();
    let is_named = |name: &str| named.iter().any(|tables| tables.database() == Some(name));
    let ignored = list("binlog-ignore-db=").into_iter().flatten();
    ignored
        .filter(|name| !is_system_database(name) || is_named(name))
        .flat_map(|name| selection.within(&TableSet::Database(name.to_owned())))
        .collect()
}

#[cfg(test)]
mod tests {
    use kingbus_base::sealed::Sealed;
    use kingbus_base::types::Index;
    use kingbus_log::state::cdc::{Sink, SinkDefinition};
    use kingbus_log::state::stale_tables::Sweep;

    use super::*;

    #[test]
    fn filters_leave_out_named_and_future_databases() {
        for (patterns, filters, expected) in [
            ("shop.*", "", ""),
            ("shop.*,crm.*", "binlog-do-db=crm", "shop.*"),
            ("crm.*,shop.t", "binlog-do-db=crm,shop", ""),
            ("", "binlog-do-db=crm", "*.*"),
            ("crm.*,shop.t", "binlog-ignore-db=x,shop", "shop.t"),
            ("", "binlog-ignore-db=mysql,x", "x.*"),
            ("!x.*", "binlog-ignore-db=x", ""),
            ("shop.*", "binlog-do-db=shop, binlog-ignore-db=shop", ""),
        ] {
            let sets = tables(&patterns.parse().expect("valid"), filters);
            let names = Vec::from_iter(sets.iter().map(TableSet::to_string));
            assert_eq!(names.join(" "), expected, "{patterns} {filters}");
        }
    }

    #[test]
    fn read_that_starts_under_a_filter_repairs_nothing() {
        let settings = serde_json::from_str(r#"{"url":"http://h","tables":"shop.*"}"#);
        let config = Config::new("s", settings.expect("settings")).expect("valid");
        let mut stored = Assignment {
            sink: Sink {
                definition: SinkDefinition {
                    destination: String::new(),
                    settings: Sealed(Vec::new()),
                },
                reset: Index(1),
                epoch: Index(1),
                holder: None,
                is_paused: false,
                failure: None,
            },
            position: Default::default(),
            delivery: Default::default(),
            requests: Vec::new(),
            added_tables: Default::default(),
            folds_case: None,
        };
        let mark = |stored: &mut Assignment| {
            let update = marks(stored, &config, "binlog-do-db=crm", Version(6));
            let changes = update.map(|update| update.delivery).unwrap_or_default();
            let count = changes.len();
            changes
                .into_iter()
                .for_each(|one| stored.delivery.apply(one));
            count
        };
        assert_eq!([mark(&mut stored), mark(&mut stored)], [1, 0]);
        let tables = TableSet::Database("shop".to_owned());
        stored.delivery.apply(DeliveryChange::StartRead {
            tables: tables.clone(),
            generation: Some(1),
        });
        assert_eq!([mark(&mut stored), mark(&mut stored)], [1, 0]);
        stored.delivery.apply(DeliveryChange::EndRead {
            tables: tables.clone(),
            sweep: Sweep::All,
        });
        let reason = stored
            .delivery
            .stale
            .mark_of(&tables)
            .map(|mark| mark.reason);
        assert_eq!(reason, Some(StaleReason::Skipped));
    }
}
