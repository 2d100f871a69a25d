//! Writes the SQL of an undo. A printed script and `--apply` have the same statements, and `--apply` first
//! tries to run them as [sets](set).

pub(crate) mod change;
mod dangling;
mod forecast;
mod group;
mod guards;
mod large;
pub(crate) mod marks;
mod read_back;
mod references;
mod reversal;
mod session;
mod set;
mod watch;
mod writer;

use std::collections::BTreeSet;

use kingbus_rows::sql;

use self::change::Change;
use self::dangling::PendingReferences;
pub use self::forecast::Forecast;
use self::group::{Group, Member};
use self::reversal::Reversal;
use self::session::UTC;
use self::set::Set;
pub use self::set::{SET_ROLLBACK, SET_STATEMENTS};
use self::watch::Watch;
pub use self::writer::{Section, Statement, Statements};
use self::writer::{Writer, put};
use crate::line::Image;
use crate::plan::foreign_keys::KeyChange;
use crate::scan::tagged;
use crate::{Obstacle, OnConflict, Plan};

/// Takes the lines that the planner has kept, newest first.
#[derive(Debug)]
pub struct Script<'a> {
    plan: &'a Plan,
    writer: Writer,
    group: Group,
    /// `None` if the changes are not gathered in sets.
    set: Option<Set>,
    /// From the `W` lines of the next row.
    missing_parents: Vec<u64>,
    /// Checked at the end of the group.
    group_references: PendingReferences,
    /// Checked at the end of the undo.
    unchecked_references: PendingReferences,
    watch: Watch,
    /// Whether the last row may have been written by a trigger that the next one fires again.
    awaits_trigger: bool,
    /// Whether this run or an earlier one may have skipped changes.
    has_marks: bool,
    has_foreign_key_checks: bool,
    has_default_zone: bool,
}

/// SQL cannot roll back to a savepoint conditionally. A group that may be skipped therefore runs twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pass {
    Only,
    Trial,
    AfterTrial,
}

impl<'a> Script<'a> {
    /// Starts a script for the `mysql` client.
    pub fn start(plan: &'a Plan) -> Script<'a> {
        let mut script = Script::new(plan);
        for line in plan.summary.lines() {
            put!(script.writer.sql(), "-- ", line, "\n");
        }
        session::put_start(&mut script.writer, plan);
        script.put_guards();
        guards::put_repeats(&mut script.writer, plan);
        script.put_marks(&[]);
        script
    }

    /// Returns the SQL so far. The caller clears what it has taken.
    pub fn output(&mut self) -> &mut Statements {
        &mut self.writer.out
    }

    /// Returns whether the line is a row that will be reversed.
    pub fn take(&mut self, line: &[u8]) -> bool {
        if let Some(change) = Change::parse(self.plan, line) {
            self.take_change(&change, line);
            return true;
        }
        match line {
            [b'W', ..] => self.missing_parents.extend(tagged::<u64>(line)),
            [b'G', transaction @ ..] => {
                if !self.group.awaits_parents() {
                    self.end_group();
                }
                self.awaits_trigger = false;
                put!(
                    self.writer.sql(),
                    "-- ",
                    &String::from_utf8_lossy(transaction),
                    "\n"
                );
            }
            _ => {}
        }
        false
    }

    /// Starts a later part of a script whose [rows are independent](Plan::has_independent_rows), so that
    /// several threads can write it. The script's start is part 0.
    pub fn part(plan: &'a Plan, nth: u64) -> Script<'a> {
        assert!(plan.has_independent_rows());
        Script {
            writer: Writer::new(nth),
            ..Script::new(plan)
        }
    }

    pub fn end_part(&mut self) {
        self.end_group();
        self.end_transaction();
        self.writer.end_part();
    }

    /// Continues after the next part, whose output the caller has taken.
    pub fn pass(&mut self, part: &Script<'_>) {
        self.writer.pass(&part.writer);
    }

    /// Ends a script for the `mysql` client.
    pub fn finish(&mut self) {
        self.end_changes();
        self.end_transaction();
        session::put_end(&mut self.writer, self.plan);
    }

    pub(crate) fn new(plan: &'a Plan) -> Script<'a> {
        Script {
            plan,
            writer: Writer::new(0),
            group: Group::default(),
            set: None,
            missing_parents: Vec::new(),
            group_references: PendingReferences::default(),
            unchecked_references: PendingReferences::default(),
            watch: Watch::new(plan),
            awaits_trigger: false,
            has_marks: plan.options.on_conflict != OnConflict::Stop,
            has_foreign_key_checks: true,
            has_default_zone: true,
        }
    }

    /// Offers sets from now on, unless a failed one cannot be rolled back, or rows need their own time zones.
    pub(crate) fn use_sets(&mut self) {
        let is_possible = self.plan.is_transactional() && !self.plan.uses_local_time;
        self.set = is_possible.then(Set::default);
    }

    /// Returns the number of changes in the set that is still open.
    pub(crate) fn set_len(&self) -> usize {
        self.set.as_ref().map_or(0, Set::len)
    }

    /// Must be called before the output is taken.
    pub(crate) fn end_set(&mut self) {
        if let Some(set) = &mut self.set {
            set.end(&mut self.writer, self.plan);
        }
    }

    pub(crate) fn setup(&self) -> String {
        session::setup(self.plan)
    }

    /// Returns the condition that all statements so far have succeeded.
    pub(crate) fn is_live(&self) -> &str {
        self.writer.is_live()
    }

    /// Returns how many row changes have been written. Those of an open group may not be.
    pub(crate) fn changes(&self) -> u64 {
        self.writer.changes
    }

    pub(crate) fn can_commit(&self) -> bool {
        !self.group.is_too_large() && !self.awaits_trigger
    }

    pub(crate) fn put_guards(&mut self) {
        guards::put(&mut self.writer, self.plan);
    }

    /// Continues after statements that were not executed.
    pub(crate) fn put_step(&mut self) {
        self.writer.end(&format!("SET {}", self.is_live()));
    }

    /// Initializes the marks with those that an earlier run has saved.
    pub(crate) fn put_marks(&mut self, saved: &[String]) {
        self.has_marks |= saved.iter().any(|marks| !marks.is_empty());
        if !self.has_marks {
            return;
        }
        for (bucket, variable) in marks::variables(self.plan).enumerate() {
            let marks = saved.get(bucket).map_or("", String::as_str);
            self.writer
                .set(&format!("{variable} = {}", sql::text(marks)));
        }
    }

    pub(crate) fn end_changes(&mut self) {
        self.end_group();
        assert_eq!(self.writer.changes, self.plan.rows);
        self.unchecked_references.put_checks(&mut self.writer);
    }

    /// Writes the checks before a commit, and returns the session to its initial settings.
    pub(crate) fn end_transaction(&mut self) {
        self.end_set();
        self.set_foreign_key_checks(true);
        self.set_time_zone(BTreeSet::new());
        self.watch.put_checks(&mut self.writer);
    }

    fn take_change(&mut self, change: &Change<'_>, line: &[u8]) {
        if !self.group.continues_with(change) {
            self.end_group();
        }
        if !self
            .group
            .add(change, line, std::mem::take(&mut self.missing_parents))
        {
            self.put_single(change, line);
        } else if self.group.is_complete() && !self.group.is_too_large() {
            // A resumed run must be able to stop at the same changes, whatever its `--on-conflict`.
            self.end_group();
        } else if self.group.is_too_large() {
            let members = std::mem::take(&mut self.group.members);
            self.put_members(&members, Pass::Only);
        }
    }

    /// Writes a change that is in no group.
    fn put_single(&mut self, change: &Change<'_>, line: &[u8]) {
        let is_plain = self.set.is_some()
            && self.has_foreign_key_checks
            && Set::may_include(change, line)
            && !(self.has_marks && marks::is_updated_by(change))
            && self.blockers(change, Pass::Only).is_empty();
        let start = self.writer.position();
        self.put_change(change, line, false, Pass::Only);
        match &mut self.set {
            Some(set) if is_plain => set.add(&mut self.writer, change, line, start),
            Some(_) | None => self.end_set(),
        }
    }

    fn end_group(&mut self) {
        if self.group.is_empty() {
            return;
        }
        self.end_set();
        let members = std::mem::take(&mut self.group).members;
        if self.plan.options.on_conflict == OnConflict::Stop || members.is_empty() {
            self.put_members(&members, Pass::Only);
        } else {
            self.writer.execute("SAVEPOINT undo_trial");
            self.writer.set("@undo_dangling = NULL");
            self.put_members(&members, Pass::Trial);
            self.group_references.put_probes(&mut self.writer);
            self.writer.execute("ROLLBACK TO undo_trial");
            self.put_members(&members, Pass::AfterTrial);
        }
        self.group_references.put_checks(&mut self.writer);
    }

    fn put_members(&mut self, members: &[Member], pass: Pass) {
        for member in members {
            let change = Change::parse(self.plan, &member.line).expect("it was parsed before");
            self.put_change(&change, &member.line, member.breaks_references, pass);
        }
    }

    fn put_change(
        &mut self,
        change: &Change<'_>,
        line: &[u8],
        breaks_references: bool,
        pass: Pass,
    ) {
        if breaks_references {
            self.group_references.add_parents(change, true);
            self.group_references.add_children(change, true);
        } else if change.is_unchecked() {
            let stops =
                change.table.is_unchecked && self.plan.options.on_conflict == OnConflict::Stop;
            self.unchecked_references.add_parents(change, false);
            self.unchecked_references.add_children(change, stops);
        }
        self.set_foreign_key_checks(!breaks_references && !change.is_unchecked());
        // An update may have changed only virtual or dropped columns.
        if change
            .changed()
            .chain(change.generated())
            .any(|column| change.row.changes(column))
        {
            self.put_reversal(change, line, pass);
        }
        if pass != Pass::Trial {
            self.writer.changes += 1;
        }
    }

    fn put_reversal(&mut self, change: &Change<'_>, line: &[u8], pass: Pass) {
        let label = &change.label();
        let options = &self.plan.options;
        if change
            .key_changes()
            .any(|change| change == KeyChange::Followed)
        {
            self.watch.put_checks(&mut self.writer);
        }
        if self.plan.uses_local_time {
            let columns = change.table.writable.iter();
            let instants = columns
                .flat_map(|at| [Image::Old, Image::New].map(|image| change.instant(*at, image)));
            self.set_time_zone(instants.flatten().collect());
        }
        let shortened = (line.len() > large::LINE_BYTES_MAX)
            .then(|| large::put_values(&mut self.writer, &String::from_utf8_lossy(line), label));
        let shortened = shortened
            .as_ref()
            .and_then(|line| Change::parse(self.plan, line.as_bytes()));
        let reversal = Reversal {
            change: shortened.as_ref().unwrap_or(change),
            label,
            blockers: &self.blockers(change, pass),
            stops: options.on_conflict == OnConflict::Stop,
            lists_differences: options.ignores(Obstacle::Differences),
        };
        if change.table.tries_utc && change.row.has(Image::Old) {
            self.choose_time_zone(&reversal);
        }
        let orphans = change.orphan_clauses();
        if !orphans.is_empty() {
            self.writer
                .set(&format!("@undo_orphans = CASE{orphans} END"));
        }
        reversal.put(&mut self.writer);
        if pass == Pass::Trial {
            return;
        }
        if !orphans.is_empty() {
            let written = "IF(@undo_skip IS NULL, @undo_orphans, NULL)";
            self.writer.list("dangling", label, written);
        }
        if !reversal.stops {
            marks::put_update(&mut self.writer, change, reversal.change);
            self.writer.list("skipped", label, "@undo_skip");
        }
        if reversal.lists_differences && change.row.has(Image::Old) {
            self.writer.list("differs", label, "@undo_differs");
        }
        let is_watched = self.watch.add(&mut self.writer, change, label);
        self.awaits_trigger = is_watched && !change.table.may_fire_triggers;
    }

    fn blockers(&self, change: &Change<'_>, pass: Pass) -> String {
        let mut clauses = String::new();
        if self.has_marks {
            marks::put_blockers(&mut clauses, change);
        }
        if pass == Pass::AfterTrial {
            clauses += &format!(
                " WHEN @undo_dangling IS NOT NULL AND ({}) THEN @undo_dangling",
                change.depends_on_group()
            );
        }
        change.put_children(&mut clauses, self.has_foreign_key_checks);
        clauses
    }

    fn set_foreign_key_checks(&mut self, is_on: bool) {
        if self.has_foreign_key_checks != is_on {
            self.has_foreign_key_checks = is_on;
            self.writer
                .set_session("foreign_key_checks", if is_on { "1" } else { "0" });
        }
    }

    /// Many applications use UTC, whatever the server's default is.
    fn choose_time_zone(&mut self, reversal: &Reversal<'_>) {
        let trial = Reversal {
            stops: false,
            lists_differences: true,
            ..*reversal
        };
        self.writer.execute("SAVEPOINT undo_zone");
        trial.put(&mut self.writer);
        self.writer.execute("ROLLBACK TO undo_zone");
        self.writer.set_session(
            "time_zone",
            &format!("IF(@undo_differs IS NULL, @@time_zone, {UTC})"),
        );
        self.has_default_zone = false;
    }

    /// Returns to the default zone, unless it has no unambiguous time for one of these instants. That happens
    /// when daylight saving time ends, and the zone's offset at the instant is then used instead.
    fn set_time_zone(&mut self, instants: BTreeSet<&str>) {
        if instants.is_empty() && self.has_default_zone {
            return;
        }
        self.has_default_zone = instants.is_empty();
        let mut zone = "CASE".to_owned();
        for instant in instants {
            let local = format!("CONVERT_TZ({instant}, {UTC}, @undo_zone)");
            zone += &format!(
                " WHEN CONVERT_TZ({local}, @undo_zone, {UTC}) <> {instant} THEN \
                 REPLACE(CONCAT('+', TIME_FORMAT(TIMEDIFF({local}, {instant}), '%H:%i')), '+-', '-')"
            );
        }
        self.writer
            .set_session("time_zone", &(zone + " WHEN TRUE THEN @undo_zone END"));
    }
}
