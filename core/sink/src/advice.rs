//! Tells an operator what to do about stale tables. The simulator's operator follows the same text.

use kingbus_api::sink_settings::SinkSettings;
use kingbus_api::sink_tables::{SinkTable, StaleReason};

/// `is_repairing` says that the sink needs no operator.
pub fn for_stale_tables(
    sink: &str,
    tables: &[SinkTable],
    settings: &SinkSettings,
    is_repairing: bool,
) -> String {
    if settings.outbox == Some(true) {
        return format!(
            "Events may be missing. To send them again, run `kingbus sinks reset {sink} --after POSITION` \
             with a time or position from before they were written. The SCN above is only where that was \
             noticed. Then run `kingbus sinks ack {sink}`.\n"
        );
    }
    if is_repairing {
        return "The sink repairs them automatically.\n".to_owned();
    }
    let has = |reason| tables.iter().any(|one| one.reason == Some(reason));
    let mut text = format!("To read the stale tables again, run `kingbus sinks repair {sink}`.\n");
    if let Some(option) = missing_sweep(settings) {
        text += &format!("Without {option}, that deletes no rows at the destination.\n");
    }
    if has(StaleReason::LeftoverRows) && compares(settings) {
        text += &format!(
            "Old rows that one repair has left usually survive the next. `kingbus sinks verify {sink}` says \
             why. To start over, delete the topic if nothing else writes to it, clear the table at its \
             consumers, and repair it.\n"
        );
    }
    if has(StaleReason::Unchecked) {
        text += "To let the sink check its topics, grant it Read on them. With 1,000 partitions or more, set \
                 --verify-interval.\n";
    }
    if settings.markers != Some(true) {
        text += "Each repair duplicates the rows of a table without a key. Clear it at the destination \
                 first, and acknowledge it once it has been read.\n";
    }
    text + &format!(
        "To accept them as they are, run `kingbus sinks ack {sink}`. Both take --tables.\n"
    )
}

/// Whether a repair reads the topic back.
pub fn compares(settings: &SinkSettings) -> bool {
    let method = settings.repair.as_deref().unwrap_or_default();
    method.trim().eq_ignore_ascii_case("compare") && settings.markers != Some(true)
}

/// Returns the option that a repair needs to delete rows, unless the sink has one.
pub fn missing_sweep(settings: &SinkSettings) -> Option<&'static str> {
    match settings.kafka {
        _ if settings.markers == Some(true) || compares(settings) => None,
        Some(_) => Some("--repair compare"),
        None => Some("--markers"),
    }
}
