//! Turns an operator's requests into updates of a sink, with their consequences for its tables.

use std::collections::BTreeSet;

use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::sink_tables::{StaleReason, TableSet};
use kingbus_api::stream_position::{Job, Progress, StreamPosition};
use kingbus_base::injected::{Bug, injected};
use kingbus_base::version::Version;
use kingbus_log::state::cdc::{CdcChange, Checkpoint, SinkChange, SinkDefinition, SinkUpdate};
use kingbus_log::state::delivery::{DeliveryChange, Fencing};
use kingbus_log::state::stale_tables::Mark;
use kingbus_schema::{History, Name, Selection, SourceTraits};

use crate::Config;
use crate::tables::selection_of;
use crate::worker::Assignment;

/// More marks than this would not fit in a Raft entry.
const MARKS_MAX: usize = 1_000;

/// With many more, their marks would be merged into a group.
const LIVE_REPAIRS_MAX: usize = 100;

const NO_MATCH: &str =
    "No stale table matches. Check the spelling and case against `kingbus sinks show`.";

/// Replaces the settings. With `names_tables`, the tables that earlier snapshots have added are removed.
pub fn configure(
    stored: &Assignment,
    old: &Config,
    new: &Config,
    definition: SinkDefinition,
    names_tables: bool,
    history: Option<&History>,
) -> SinkUpdate {
    let mut after = stored.clone();
    if names_tables {
        // A request that has not started would add them again.
        after
            .added_tables
            .retain(|patterns| stored.requests.iter().any(|job| job.tables == *patterns));
    }
    let old_selection = stored.selection(old);
    let new_selection = after.selection(new);
    let mut reshaped = new_selection.changed_columns(&old_selection);
    if let Some(history) = history {
        reshaped.extend(with_inherited_rules(
            history,
            [&old_selection, &new_selection],
        ));
        reshaped.extend(with_renumbered_rows(
            history,
            [&old_selection, &new_selection],
        ));
    }
    if !new.has_same_records(old) || reshaped.len() > MARKS_MAX {
        reshaped = vec![TableSet::All];
    }
    let changes_rows = !reshaped.is_empty();
    let mut delivery = mark(stored, reshaped, StaleReason::Settings);
    delivery.extend(mark_added(
        stored,
        new_selection.gained_over(&old_selection),
    ));
    if new.outbox.is_some() {
        delivery.clear();
    }
    if !old_selection.gained_over(&new_selection).is_empty() {
        delivery.push(DeliveryChange::Narrow);
    }
    let keeps_lines = !changes_rows && old_selection == new_selection;
    if new.settings.kafka != old.settings.kafka {
        delivery.push(DeliveryChange::SetFencing(Fencing::Untried));
    }
    SinkUpdate {
        change: Some(SinkChange::Configure(definition)),
        keeps_lines,
        delivery,
        expected_settings: Some(stored.sink.definition.settings.clone()),
        removed_tables: &stored.added_tables - &after.added_tables,
        snapshot: None,
    }
}

/// Requests a snapshot, which adds its tables to the sink.
pub fn snapshot(
    stored: &Assignment,
    config: &Config,
    job: Job,
    history: Option<&History>,
) -> CdcChange {
    let old = stored.selection(config);
    let added = selection_of(&job.tables)
        .for_source(stored.folds_case)
        .gained_over(&old);
    let mut delivery = Vec::new();
    if let Some(history) = history {
        let mut after = stored.clone();
        after.added_tables.insert(job.tables.clone());
        let mut renumbered = with_renumbered_rows(history, [&old, &after.selection(config)]);
        if renumbered.len() > MARKS_MAX {
            renumbered = vec![TableSet::All];
        }
        delivery = mark(stored, renumbered, StaleReason::Settings);
    }
    if job.from.is_some() || job.to.is_some() || stored.delivery.was_narrowed {
        delivery.extend(mark_added(stored, added));
    }
    if delivery.is_empty() {
        return CdcChange::RequestSnapshot(config.name.clone(), Some(job));
    }
    let update = SinkUpdate {
        delivery,
        snapshot: Some(job),
        ..SinkUpdate::default()
    };
    CdcChange::UpdateSink(config.name.clone(), update)
}

/// Returns where a reset without a position continues.
pub fn current_position(stored: &Assignment) -> Result<StreamPosition, Refusal> {
    if stored.delivery.in_doubt.is_some() {
        return Err(Refusal::rejected(
            "Kafka may be ahead of the stored position, so this could repeat changes. Pause the sink while \
             it is connected, or give --after.",
        ));
    }
    Ok(stored.position.clone())
}

/// A position with snapshot progress replaces the unfinished snapshots.
pub fn reset(stored: &Assignment, to: Checkpoint) -> SinkUpdate {
    let drops_jobs = to
        .position
        .progress
        .as_ref()
        .is_some_and(|progress| *progress != Progress::initial());
    let dropped = stored.jobs().filter(|_| drops_jobs).flat_map(|job| {
        selection_of(&job.tables)
            .for_source(stored.folds_case)
            .table_sets()
    });
    SinkUpdate {
        delivery: mark(stored, dropped.collect(), StaleReason::NotRead),
        change: Some(SinkChange::Reset(to)),
        ..SinkUpdate::default()
    }
}

/// Lets the sink pass the record or transaction that it is stuck at.
pub fn skip(stored: &Assignment) -> Result<SinkUpdate, Refusal> {
    let Some(obstacle) = stored.delivery.obstacle else {
        return Err(Refusal::rejected(
            "The sink is not stuck at a rejected or unreadable record. See `kingbus sinks show`.",
        ));
    };
    Ok(SinkUpdate {
        change: Some(SinkChange::Resume),
        delivery: vec![DeliveryChange::Skip(obstacle)],
        ..SinkUpdate::default()
    })
}

/// Makes these stale tables live. One that becomes stale again in the meantime stays stale. If it is for
/// all tables, it also acknowledges the dead letters.
pub fn acknowledge(
    stored: &Assignment,
    config: &Config,
    selection: Selection,
) -> Result<SinkUpdate, Refusal> {
    let selection = selection.for_source(stored.folds_case);
    let mut delivery = Vec::new();
    for (tables, mark) in selected_marks(stored, &selection)? {
        // The request is a part of the mark, and would be lost with it.
        if mark.is_repair_requested {
            return Err(Refusal::rejected(format!(
                "A repair of {tables} has been requested, and has not started yet. Acknowledge it once it \
                 has been read, or cancel the repair with `kingbus consumers snapshot {} --cancel`.",
                config.name
            )));
        }
        delivery.push(DeliveryChange::Reduce {
            tables: tables.clone(),
            serial: mark.serial,
            to: Vec::new(),
        });
    }
    if delivery.is_empty() && !selection.is_all() {
        return Err(Refusal::new(ErrorCode::NotFound, NO_MATCH));
    }
    if selection.is_all() && stored.delivery.dead_letter.is_some() {
        delivery.push(DeliveryChange::SetDeadLetter(None));
    }
    Ok(SinkUpdate {
        delivery,
        ..SinkUpdate::default()
    })
}

/// Acknowledges the dead letters, and nothing else.
pub fn acknowledge_dead_letters() -> SinkUpdate {
    SinkUpdate {
        delivery: vec![DeliveryChange::SetDeadLetter(None)],
        ..SinkUpdate::default()
    }
}

/// Has these stale tables read again. Unlike a snapshot request, it never adds tables to the sink.
///
/// A table that is named without wildcards need not be stale: a comparison or the operator may have found
/// that it differs.
pub fn repair(
    stored: &Assignment,
    config: &Config,
    selection: Selection,
    history: Option<&History>,
) -> Result<SinkUpdate, Refusal> {
    let selection = selection.for_source(stored.folds_case);
    let stale = selected_marks(stored, &selection)?.into_iter();
    let mut delivery =
        Vec::from_iter(stale.map(|(tables, _)| DeliveryChange::RequestRepair(tables.clone())));
    let live = history.map_or_else(Vec::new, |history| {
        named_live_tables(stored, config, &selection, history)
    });
    if live.len() > LIVE_REPAIRS_MAX {
        return Err(Refusal::rejected(format!(
            "Name at most {LIVE_REPAIRS_MAX} live tables at a time."
        )));
    }
    for table in live {
        delivery.extend(mark(stored, vec![table.clone()], StaleReason::Requested));
        delivery.push(DeliveryChange::RequestRepair(table));
    }
    if delivery.is_empty() && !selection.is_all() {
        let text = format!("{NO_MATCH} To repair a live table, name it without wildcards.");
        return Err(Refusal::new(ErrorCode::NotFound, text));
    }
    Ok(SinkUpdate {
        delivery,
        ..SinkUpdate::default()
    })
}

/// Makes a table stale that a verification has found to differ, unless it is already.
pub fn note_difference(stored: &Assignment, table: Name, version: Version) -> Option<SinkUpdate> {
    let reason = if version >= Version(7) {
        StaleReason::Differs
    } else {
        StaleReason::Skipped
    };
    let table = TableSet::Table(table);
    let is_live = stored.delivery.stale.mark_of(&table).is_none();
    is_live.then(|| SinkUpdate {
        delivery: mark(stored, vec![table], reason),
        ..SinkUpdate::default()
    })
}

/// Fails if the selection has only a part of a stale group.
fn selected_marks<'a>(
    stored: &'a Assignment,
    selection: &Selection,
) -> Result<Vec<(&'a TableSet, &'a Mark)>, Refusal> {
    let mut selected = Vec::new();
    for (tables, mark) in stored.delivery.stale.marks() {
        if selection.covers(tables) {
            selected.push((tables, mark));
        } else if selection.overlaps(tables) {
            return Err(Refusal::rejected(format!(
                "The sink's tables in {tables} are stale as a group. Name the group, or leave out --tables."
            )));
        }
    }
    Ok(selected)
}

/// Returns the sink's existing tables that a selection names without wildcards, and that are not stale.
fn named_live_tables(
    stored: &Assignment,
    config: &Config,
    selection: &Selection,
    history: &History,
) -> Vec<TableSet> {
    let delivered = stored.selection(config);
    let known = BTreeSet::from_iter(history.tables().map(|(name, _)| name));
    let mut named = selection.table_sets();
    named.retain(|tables| {
        matches!(tables, TableSet::Table(name) if known.contains(name))
            && selection.covers(tables)
            && delivered.overlaps(tables)
            && stored.delivery.stale.mark_of(tables).is_none()
    });
    named
}

/// Returns the tables whose columns change under the rules that they have inherited through renames.
fn with_inherited_rules(history: &History, selections: [&Selection; 2]) -> Vec<TableSet> {
    let [old, new] = selections.map(|selection| {
        let mut selection = selection.clone();
        selection.follow_renames(history.renames(), u64::MAX);
        selection
    });
    let known = new.changed_columns(&old);
    let changed = history.tables().filter(|(name, columns)| {
        new.wants(&name.0, &name.1)
            && columns
                .iter()
                .flatten()
                .any(|column| old.treatment(name, column) != new.treatment(name, column))
    });
    changed
        .map(|(name, _)| TableSet::Table(name.clone()))
        .filter(|table| !known.iter().any(|tables| tables.contains(table)))
        .collect()
}

/// Returns the tables without a key, if the selection of tables changes. Their consumers recognize a
/// replayed record by its ID, which counts the rows of all selected tables.
fn with_renumbered_rows(history: &History, [old, new]: [&Selection; 2]) -> Vec<TableSet> {
    if new.gained_over(old).is_empty() && old.gained_over(new).is_empty() {
        return Vec::new();
    }
    let kept = history.list(old.clone(), new.clone(), SourceTraits::default());
    kept.into_iter()
        .filter(|known| {
            known
                .definition
                .as_ref()
                .is_none_or(|table| table.primary_key.is_empty())
        })
        .map(|known| TableSet::Table((known.database, known.table)))
        .collect()
}

fn mark_added(stored: &Assignment, added: Vec<TableSet>) -> Vec<DeliveryChange> {
    if injected(Bug::AddedTableLive) {
        return Vec::new();
    }
    // A table that comes back may have lost rows while it was out.
    let reason = if stored.delivery.was_narrowed {
        StaleReason::Skipped
    } else {
        StaleReason::NotRead
    };
    mark(stored, added, reason)
}

fn mark(stored: &Assignment, sets: Vec<TableSet>, reason: StaleReason) -> Vec<DeliveryChange> {
    let scn = stored.position.scn;
    sets.into_iter()
        .map(|tables| DeliveryChange::Stale {
            tables,
            reason,
            scn,
        })
        .collect()
}
