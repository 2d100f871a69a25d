//! Undoes one seed's mistake as an operator would, and checks every refusal, failure and result.

use std::collections::BTreeSet;

use kingbus_fixtures::rng::Rng;
use kingbus_harness::cdc::Stage;

use super::command::{Listing, Output, Undo};
use super::expectation::{Expectation, Model};
use super::mistake::Mistake;
use super::schema::{AUDIT, UNDO_MARK, one_in};
use super::session::Session;
use super::snapshot::{Change, Label, Snapshot, label, label_by};

/// The outcome of an undo that did no harm, but failed although it could have succeeded.
pub(crate) const REFUSED: &str = "refused without need";

const ATTEMPTS_MAX: usize = 8;

pub(crate) struct Trial {
    pub rng: Rng,
    pub session: Session,
    pub mistake: Mistake,
    pub undo: Undo,
    pub listing: Listing,
    /// The row changes that failed attempts have committed.
    pub committed: usize,
    pub outcomes: BTreeSet<&'static str>,
    pub faults: Vec<String>,
}

impl Trial {
    pub(crate) fn run(&mut self, stage: &Stage) {
        let mut fallback = self.undo.on_conflict;
        if fallback == "stop" {
            fallback = *self.rng.pick(&["skip", "overwrite"]);
        } else if self.model().has_conflict() && one_in(&mut self.rng, 2) {
            // Without this, few seeds would resume after a committed batch.
            self.undo.on_conflict = "stop";
        }
        for _ in 0..ATTEMPTS_MAX {
            let before = self.snapshot();
            let output = self.undo.run(stage, &mut self.session.transcript);
            if output.is_success || !output.is_from_script {
                self.listing.add(&output);
            }
            if output.is_success {
                return self.check_success();
            }
            self.check_rollback(&output, &before);
            self.follow_advice(&output, fallback);
            if !self.faults.is_empty() || self.outcomes.contains(REFUSED) {
                return;
            }
        }
        self.require(false, "the advice does not help");
    }

    /// Checks that a failure has a reason, and prepares the next attempt.
    fn follow_advice(&mut self, output: &Output, fallback: &'static str) {
        let schema = &self.session.schema;
        let triggers = self.mistake.triggers(schema, self.model().overwrites);
        let is_advised =
            |obstacle| output.advises(obstacle) && !self.undo.ignored.contains(&obstacle);
        let outcome = if is_advised("cascades") {
            let lacks_rows = self.mistake.lacks_rows(schema);
            let is_justified = self
                .mistake
                .steps
                .iter()
                .any(|step| self.mistake.may_lack_rows(schema, step));
            self.require(is_justified, "no cascade can be missing");
            self.undo.ignored.push("cascades");
            if lacks_rows {
                "refused for unlogged cascades"
            } else {
                "refused for cascades that changed no row"
            }
        } else if is_advised("triggers") {
            self.require(!triggers.is_empty(), "no trigger can fire");
            self.ignore_or_drop_triggers("triggers");
            "refused for triggers"
        } else if is_advised("repeats") {
            // An undo cannot tell equal rows, or a write that reverses a change, from an earlier undo.
            self.undo.ignored.push("repeats");
            "refused for equal rows without a key"
        } else if output.text.contains("Difference")
            && triggers.iter().any(|trigger| trigger.changes_row)
        {
            self.require(
                output.text.contains("mark"),
                "the column that differs is not named",
            );
            self.ignore_or_drop_triggers("differences");
            "stopped at a trigger's difference"
        } else if self.undo.on_conflict == "stop" && self.model().has_conflict() {
            self.require(
                output.is_from_script || output.committed().is_some(),
                "the progress is not reported",
            );
            let reasons = [
                "Conflict",
                "Duplicate entry",
                "foreign key constraint fails",
            ];
            self.require(
                reasons.iter().any(|reason| output.text.contains(reason)),
                "the conflict is not named",
            );
            self.undo.on_conflict = fallback;
            "stopped at a conflict"
        } else {
            self.require(
                !output.text.contains("Conflict"),
                "stopped at a false conflict",
            );
            REFUSED
        };
        self.outcomes.insert(outcome);
    }

    fn ignore_or_drop_triggers(&mut self, obstacle: &'static str) {
        if self.committed > 0 || one_in(&mut self.rng, 4) {
            self.session.drop_triggers();
        } else {
            self.undo.ignored.push(obstacle);
        }
    }

    fn check_rollback(&mut self, output: &Output, before: &Snapshot) {
        if output.is_from_script {
            let last_error = output.text.lines().rfind(|line| line.starts_with("ERROR"));
            self.require(
                last_error.is_some_and(|line| line.contains("rolled back")),
                "the last error is not the rollback",
            );
        }
        // Committed batches are checked with the result of the resumed undo.
        let committed = output.committed().unwrap_or(self.committed);
        let actual = self.snapshot();
        if committed == self.committed {
            self.faults
                .extend(differences("changed despite a rollback", before, &actual));
        } else {
            self.outcomes.insert("kept earlier batches");
            self.committed = committed;
            // An unchecked mistake may have had orphans at this point itself.
            if self.mistake.steps.iter().all(|step| step.is_checked) {
                self.check_orphans(&actual);
            }
        }
    }

    fn check_success(&mut self) {
        let actual = self.snapshot();
        let expectations = self.model().expectations();
        let (faults, has_lookalike) = expectations
            .iter()
            .map(|expected| (self.compare(expected, &actual), expected.has_lookalike))
            .min_by_key(|(faults, _)| faults.len())
            .expect("an expectation");
        self.faults.extend(faults);
        self.check_orphans(&actual);

        let lacks_rows = self.mistake.lacks_rows(&self.session.schema);
        self.require(
            !lacks_rows || self.undo.ignored.contains(&"cascades"),
            "unlogged cascades were not refused",
        );
        self.require(
            self.listing.unexpected.is_empty(),
            "the script printed more than its lists",
        );
        self.require(
            self.undo.on_conflict != "stop" || self.listing.skipped.is_empty(),
            "skipped under stop",
        );
        let may_differ = self.undo.ignored.contains(&"differences");
        self.require(
            may_differ || self.listing.differs.is_empty(),
            "committed a difference",
        );
        // This case needs no model.
        if !self.mistake.has_later_writes && !lacks_rows && !may_differ {
            let original = &self.mistake.steps[0].before;
            self.faults
                .extend(differences("not as before the mistake", original, &actual));
        }
        for (outcome, applies) in [
            ("undone", true),
            ("undone with skips", !self.listing.skipped.is_empty()),
            (
                "undone with dangling references",
                !self.listing.dangling.is_empty(),
            ),
            ("undone with differences", !self.listing.differs.is_empty()),
            ("undone on a lookalike row", has_lookalike),
        ] {
            if applies {
                self.outcomes.insert(outcome);
            }
        }
    }

    fn compare(&self, expected: &Expectation<'_>, actual: &Snapshot) -> Vec<String> {
        let schema = &self.session.schema;
        let skipped: BTreeSet<_> = expected
            .skipped
            .iter()
            .map(|change| change.label(schema))
            .collect();
        let mut faults = Vec::new();
        for row in skipped.difference(&self.listing.skipped) {
            faults.push(format!("conflict is not listed: {row:?}"));
        }
        for row in self.listing.skipped.difference(&skipped) {
            faults.push(format!("skipped without a conflict: {row:?}"));
        }
        for (table, row) in actual.rows().filter(|(_, row)| row["mark"] == UNDO_MARK) {
            let is_of_row = |change: &&Change| {
                change.table == table
                    && change.images().any(|image| {
                        image["rid"] == row["rid"]
                            || label(schema, table, image) == label(schema, table, row)
                    })
            };
            let mut images = self
                .mistake
                .changes()
                .filter(is_of_row)
                .flat_map(Change::images);
            if !images.any(|image| self.listing.differs.contains(&label(schema, table, image))) {
                faults.push(format!("a trigger's write is not listed: t{table} {row:?}"));
            }
        }
        faults.extend(differences("wrong row", &expected.snapshot, actual));
        faults
    }

    fn check_orphans(&mut self, actual: &Snapshot) {
        for (key, row) in actual.new_orphans(&self.mistake.current, &self.session.schema) {
            let reference = label_by(&key.columns, key.child, row);
            let is_same = |listed: &Label| {
                listed
                    .iter()
                    .map(|word| word.to_lowercase())
                    .eq(reference.iter().map(|word| word.to_lowercase()))
            };
            if !self.listing.dangling.iter().any(is_same) {
                self.faults
                    .push(format!("orphan is not listed: t{} {row:?}", key.child));
            }
        }
    }

    /// Reads all rows but the audit rows that `--ignore triggers` permits.
    fn snapshot(&mut self) -> Snapshot {
        let mut snapshot = self.session.snapshot();
        if self.undo.ignored.contains(&"triggers") {
            snapshot.tables[AUDIT].retain(|row| row["mark"] != UNDO_MARK);
        }
        snapshot
    }

    fn model(&self) -> Model<'_> {
        Model {
            schema: &self.session.schema,
            mistake: &self.mistake,
            overwrites: self.undo.on_conflict == "overwrite",
            is_resumed: self.committed > 0,
            listed: &self.listing.skipped,
        }
    }

    fn require(&mut self, condition: bool, fault: &str) {
        if !condition {
            self.faults.push(fault.to_owned());
        }
    }
}

fn differences(fault: &str, expected: &Snapshot, actual: &Snapshot) -> Vec<String> {
    let describe = |Change {
                        table,
                        before,
                        after,
                    }| {
        format!("{fault}: t{table}\n  expected {before:?}\n  actual   {after:?}").replace('"', "")
    };
    expected
        .changes_to(actual)
        .into_iter()
        .map(describe)
        .collect()
}
