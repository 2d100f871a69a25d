//! Assembles the history of a row from the changes of each key that it has had.

use std::collections::{BTreeMap, VecDeque};

use kingbus_api::inspection::{RowChange, RowHistory, RowState, Values};
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_binlog::scn::Scn;
use kingbus_rows::key::{KeyLayout, RowKey};

use super::{stream_line, tagged};

/// Without the row index, each key takes a scan.
const KEYS_MAX: usize = 32;

/// Of each key's changes, the newest ones up to this size are kept. Events without a row go first.
const LINES_BYTES_MAX: usize = 4 << 20;

/// A transaction's number, and an event's ordinal in it.
type Place = (u64, u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wanted {
    All,
    /// The changes of the row that left the key here.
    Before(Place),
    /// The changes of the row that got the key here.
    After(Place),
}

#[derive(Debug)]
struct Event {
    place: Place,
    had_key: bool,
    has_key: bool,
    change: RowChange,
    empties_table: bool,
    bytes: usize,
}

/// The caller runs a [`Scan::History`](super::Scan::History) for each [`key`](Self::key).
#[derive(Debug)]
pub struct Lineage {
    searches: VecDeque<(RowKey, Wanted)>,
    searched: usize,
    /// The result of the current search so far.
    events: VecDeque<Event>,
    events_bytes: usize,
    /// `had_key` and `has_key` refer to the key that was asked for.
    history: BTreeMap<Place, Event>,
    mismatch: Option<String>,
    truncated: bool,
    unrelated_statements: u64,
    /// The transaction after which the row's state is wanted.
    as_of: Option<u64>,
    /// The nearest statement-format writes to other databases, up to `as_of` and after it. Their triggers
    /// may have changed the row.
    statement_before: Option<u64>,
    statement_after: Option<u64>,
}

impl Lineage {
    pub fn new(key: RowKey, as_of: Option<Scn>) -> Lineage {
        Lineage {
            searches: [(key, Wanted::All)].into(),
            searched: 0,
            events: VecDeque::new(),
            events_bytes: 0,
            history: BTreeMap::new(),
            mismatch: None,
            truncated: false,
            unrelated_statements: 0,
            as_of: as_of.map(Scn::number),
            statement_before: None,
            statement_after: None,
        }
    }

    /// Checks the key before the first search, in case the binlog has no row of the table to check it with.
    pub fn check_key(&mut self, layout: &KeyLayout) {
        let (key, _) = self.searches.front().expect("no search has ended");
        self.mismatch = layout.fit(key).err().map(|error| error.to_string());
    }

    /// Returns the key to search for, unless the history is complete.
    pub fn key(&self) -> Option<RowKey> {
        let bytes: usize = self.history.values().map(|event| event.bytes).sum();
        let next = self
            .searches
            .front()
            .filter(|_| self.searched < KEYS_MAX && bytes < LINES_BYTES_MAX);
        next.map(|(key, _)| key.clone())
    }

    pub fn take(&mut self, line: &[u8]) -> Result<(), Refusal> {
        if line.starts_with(b"K") {
            self.mismatch = Some(tagged(line)?);
        } else if line.starts_with(b"S") {
            let (scn, is_tool): (Scn, bool) = tagged(line)?;
            self.unrelated_statements += u64::from(self.searched == 0);
            if !is_tool {
                self.note_statement(scn.number());
            }
        } else if stream_line(line)?.is_none() {
            let (ordinal, had_key, has_key, change, empties_table): (_, _, _, RowChange, _) =
                tagged(line)?;
            if self.events_bytes > LINES_BYTES_MAX {
                self.shrink();
            }
            self.events_bytes += line.len();
            self.events.push_back(Event {
                place: (change.scn.number(), ordinal),
                had_key,
                has_key,
                change,
                empties_table,
                bytes: line.len(),
            });
        }
        Ok(())
    }

    fn note_statement(&mut self, number: u64) {
        if Some(number) <= self.as_of {
            self.statement_before = self.statement_before.max(Some(number));
        } else {
            self.statement_after = Some(
                self.statement_after
                    .map_or(number, |first| first.min(number)),
            );
        }
    }

    /// Drops a quarter of the events' bytes. Of consecutive statements, the first stays to mark the gap.
    fn shrink(&mut self) {
        const KEPT_BYTES: usize = LINES_BYTES_MAX / 4 * 3;
        self.truncated = true;
        let mut follows_gap = false;
        self.events.retain(|event| {
            let is_gap = !event.is_row() && !event.empties_table;
            let is_repeated = std::mem::replace(&mut follows_gap, is_gap) && is_gap;
            let is_dropped = is_repeated && self.events_bytes > KEPT_BYTES;
            self.events_bytes -= if is_dropped { event.bytes } else { 0 };
            !is_dropped
        });
        while self.events_bytes > KEPT_BYTES
            && let Some(oldest) = self.events.pop_front()
        {
            self.events_bytes -= oldest.bytes;
        }
    }

    /// Ends the search for the current key, and queues the keys that the row came from or moved to.
    pub fn end_search(&mut self) {
        let (_, wanted) = self.searches.pop_front().expect("a key was searched");
        (self.searched, self.events_bytes) = (self.searched + 1, 0);
        let mut events = Vec::from(std::mem::take(&mut self.events));
        events.retain(|event| match wanted {
            Wanted::All => true,
            Wanted::Before(place) => event.is_row() && event.place < place,
            Wanted::After(place) => event.is_row() && event.place > place,
        });
        if let Wanted::Before(_) = wanted {
            events.reverse();
        }
        // Other rows may have had the key earlier or later.
        let is_same_row = |event: &Event| match wanted {
            Wanted::All => true,
            Wanted::Before(_) => event.has_key,
            Wanted::After(_) => event.had_key,
        };
        for mut event in events.into_iter().take_while(is_same_row) {
            if !self.history.contains_key(&event.place) {
                self.searches.extend(event.other_key());
                event.had_key &= wanted == Wanted::All;
                event.has_key &= wanted == Wanted::All;
                self.history.insert(event.place, event);
            }
        }
    }

    /// Returns the history, with the row as it was after the transaction `as_of`.
    pub fn finish(self) -> Result<RowHistory, Refusal> {
        let events: Vec<Event> = self.history.into_values().collect();
        if let Some(text) = self.mismatch.filter(|_| !events.iter().any(Event::is_row)) {
            return Err(Refusal::new(ErrorCode::InvalidRequest, text));
        }
        let state = |number: u64| match events.partition_point(|event| event.place.0 <= number) {
            0 if self.truncated => RowState::default(),
            at => state(
                events.split_at(at),
                self.statement_before,
                self.statement_after,
            ),
        };
        Ok(RowHistory {
            as_of: self.as_of.map(state),
            changes: events.into_iter().map(|event| event.change).collect(),
            unrelated_statements: self.unrelated_statements,
            truncated: self.truncated || !self.searches.is_empty(),
            ..RowHistory::default()
        })
    }
}

impl Event {
    fn is_row(&self) -> bool {
        self.change.key.is_some()
    }

    /// Returns the search that follows a change of the key.
    fn other_key(&self) -> Option<(RowKey, Wanted)> {
        let RowChange {
            key: Some(key),
            before: Some(_),
            after: Some(after),
            ..
        } = &self.change
        else {
            return None;
        };
        let (key, wanted): (Values, _) = match (self.had_key, self.has_key) {
            (true, true) => return None,
            (true, false) => (
                key.iter()
                    .map(|(name, old)| (name.clone(), after.get(name).unwrap_or(old).clone()))
                    .collect(),
                Wanted::After(self.place),
            ),
            (false, _) => (key.clone(), Wanted::Before(self.place)),
        };
        Some((serde_json::to_string(&key).ok()?.parse().ok()?, wanted))
    }
}

/// Derives a row's state from the last image before some time, or else from the first one after it.
fn state(
    (earlier, later): (&[Event], &[Event]),
    statement_before: Option<u64>,
    statement_after: Option<u64>,
) -> RowState {
    // A row that has the key at that time takes precedence over one that had it before.
    let holder = earlier
        .iter()
        .rposition(|event| event.had_key || event.has_key || event.empties_table);
    let last = holder.filter(|at| earlier[*at].has_key);
    let (row, between, has_statement) = match last.or_else(|| {
        earlier
            .iter()
            .rposition(|event| event.is_row() || event.empties_table)
    }) {
        Some(at) => {
            let RowChange { before, after, .. } = earlier[at].change.clone();
            (
                after.map(|after| before.into_iter().flatten().chain(after).collect()),
                &earlier[at + usize::from(!earlier[at].is_row())..],
                statement_before >= Some(earlier[at].place.0),
            )
        }
        None => match later
            .iter()
            .take_while(|event| !event.empties_table)
            .position(Event::is_row)
        {
            Some(at) => (
                later[at].change.before.clone(),
                &later[..=at],
                statement_after.is_some_and(|number| number <= later[at].place.0),
            ),
            None => return RowState::default(),
        },
    };
    RowState {
        exists: Some(row.is_some()),
        row,
        uncertain: has_statement
            || between
                .iter()
                .any(|event| !event.is_row() || event.change.text.is_some()),
    }
}

#[test]
fn statements_do_not_displace_a_row() {
    let mut lineage = Lineage::new("7".parse().unwrap(), None);
    let line = |scn: u64, has_key: bool, rest: &str| {
        format!(r#"H[1,{has_key},{has_key},{{"scn":{scn},"gtid":"","at":"",{rest}}},false]"#)
    };
    let update = line(1, true, r#""op":"update","key":{"id":7}"#);
    lineage.take(update.as_bytes()).unwrap();
    let statement = format!(r#""op":"statement","text":"{}""#, "x".repeat(1_000));
    for scn in 2..10_000 {
        lineage
            .take(line(scn, false, &statement).as_bytes())
            .unwrap();
    }
    lineage.end_search();
    let history = lineage.finish().unwrap();
    assert!(history.truncated && history.changes.len() < 5_000);
    assert_eq!(history.changes[0].op, "update");
}

#[test]
fn statement_in_another_database_makes_a_state_uncertain_unless_it_is_a_tools() {
    let update = r#"H[1,true,true,{"scn":5,"gtid":"","at":"","op":"update","key":{"id":7}},false]"#;
    for (statement, as_of, is_uncertain) in [
        ("S[7,false]", 8, true),
        ("S[7,true]", 8, false),
        ("S[7,false]", 6, false),
        ("S[3,false]", 6, false),
        ("S[3,false]", 2, true),
        ("S[3,false]", 3, false),
    ] {
        let mut lineage = Lineage::new("7".parse().unwrap(), Some(Scn(as_of)));
        for line in [update, statement] {
            lineage.take(line.as_bytes()).unwrap();
        }
        lineage.end_search();
        let state = lineage.finish().unwrap().as_of.unwrap();
        assert_eq!(state.uncertain, is_uncertain, "{statement} {as_of}");
    }
}
