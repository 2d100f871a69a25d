//! Writes statements that have no effect once an earlier one has failed.
//!
//! The `source` command and `mysql --force` continue after errors, and the client may reconnect in between.
//! Each statement therefore requires that `@undo_step` has the value that its predecessor sets on success.
//!
//! Plain SQL cannot raise an error, so a check assigns its message to a Boolean variable, and the server
//! quotes it when it refuses.

use std::fmt::Write;
use std::ops::Range;

/// Appends strings. It is several times as fast as `write!`.
macro_rules! put {
    ($out:expr, $($part:expr),+ $(,)?) => {{ $($out.push_str($part);)+ }};
}
pub(super) use put;

/// SQL that has been written and not yet taken.
#[derive(Debug, Default)]
pub struct Statements {
    pub text: String,
    statements: Vec<Statement>,
    /// The SQL of each [set](super::set), and the statements that it stands for.
    sets: Vec<(String, Range<usize>)>,
}

/// Consecutive statements.
#[derive(Debug)]
pub struct Section<'a> {
    /// SQL to try first. If it succeeds, the packets are left out.
    pub set: Option<&'a str>,
    pub packets: Vec<(&'a str, &'a [Statement])>,
}

/// A position between two statements.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Position {
    statements: usize,
    pub(super) step: u64,
}

#[derive(Debug)]
pub struct Statement {
    /// Its end in the text.
    end: usize,
    /// How many row changes came before it.
    pub changes_before: u64,
}

#[derive(Debug)]
pub(super) struct Writer {
    pub(super) out: Statements,
    /// The row changes that have been written.
    pub(super) changes: u64,
    step: u64,
    /// The condition that nothing has failed so far.
    is_live: String,
}

const STEP_EQUALS: &str = "@undo_step = ";

/// Each part of a script has this many step numbers.
const PART_STEPS: u64 = 1_000_000;

impl Statements {
    pub fn clear(&mut self) {
        self.text.clear();
        self.statements.clear();
        self.sets.clear();
    }

    /// Splits the text into parts that exceed this size by at most one statement.
    pub fn packets(&self, bytes: usize) -> Vec<(&str, &[Statement])> {
        self.packets_of(0..self.statements.len(), bytes)
    }

    /// Splits the text where sets start and end, and then into [`packets`](Self::packets).
    pub fn sections(&self, bytes: usize) -> Vec<Section<'_>> {
        let section = |set, range| Section {
            set,
            packets: self.packets_of(range, bytes),
        };
        let mut sections = Vec::new();
        let mut next = 0;
        for (sql, range) in &self.sets {
            sections.push(section(None, next..range.start));
            sections.push(section(Some(sql.as_str()), range.clone()));
            next = range.end;
        }
        sections.push(section(None, next..self.statements.len()));
        sections
    }

    fn packets_of(&self, range: Range<usize>, bytes: usize) -> Vec<(&str, &[Statement])> {
        let mut packets = Vec::new();
        let mut start = self.statements[..range.start]
            .last()
            .map_or(0, |last| last.end);
        let mut rest = &self.statements[range];
        while !rest.is_empty() {
            let count = rest
                .len()
                .min(1 + rest.partition_point(|statement| statement.end < start + bytes));
            let end = rest[count - 1].end;
            packets.push((&self.text[start..end], &rest[..count]));
            start = end;
            rest = &rest[count..];
        }
        packets
    }
}

impl Writer {
    pub(super) fn new(part: u64) -> Writer {
        let step = part * PART_STEPS;
        Writer {
            out: Statements::default(),
            changes: 0,
            step,
            is_live: format!("{STEP_EQUALS}{step}"),
        }
    }

    pub(super) fn is_live(&self) -> &str {
        &self.is_live
    }

    pub(super) fn position(&self) -> Position {
        Position {
            statements: self.out.statements.len(),
            step: self.step,
        }
    }

    /// Adds SQL that has the effect of the statements between two positions, unless it fails.
    pub(super) fn add_set(&mut self, start: Position, end: Position, sql: String) {
        assert!(end.statements <= self.out.statements.len());
        self.out.sets.push((sql, start.statements..end.statements));
    }

    /// Returns the text, to continue the current statement.
    pub(super) fn sql(&mut self) -> &mut String {
        &mut self.out.text
    }

    pub(super) fn put_is_live(&mut self) {
        self.out.text.push_str(&self.is_live);
    }

    /// Ends the current statement with this text.
    pub(super) fn end(&mut self, sql: &str) {
        put!(self.out.text, sql, ";\n");
        self.out.statements.push(Statement {
            end: self.out.text.len(),
            changes_before: self.changes,
        });
    }

    /// Writes a SET statement that must succeed.
    pub(super) fn set(&mut self, assignments: &str) {
        put!(self.sql(), "SET ", assignments);
        self.end_set("");
    }

    /// Sets a system variable, except in a new session, in which nothing would restore it.
    pub(super) fn set_session(&mut self, variable: &str, value: &str) {
        self.set(&format!(
            "{variable} = IF({}, {value}, @@{variable})",
            self.is_live
        ));
    }

    /// Ends a SET statement that also requires the success of the one before it.
    pub(super) fn end_set_after_write(&mut self) {
        // The row count of a failed statement is -1.
        self.end_set(" AND ROW_COUNT() >= 0");
    }

    /// Writes a statement that returns no rows and must succeed.
    pub(super) fn execute(&mut self, statement: &str) {
        self.end(statement);
        put!(self.sql(), "SET @undo_note = NULL");
        self.end_set_after_write();
    }

    /// Fails with the message if the condition holds.
    pub(super) fn fail_if(&mut self, condition: &str, message: &str) {
        self.set(&format!(
            "unique_checks = IF({} AND ({condition}), '{message}', 'ON')",
            self.is_live
        ));
    }

    /// Lists the message under a heading if the condition holds.
    pub(super) fn list_if(&mut self, condition: &str, heading: &str, message: &str) {
        self.set(&format!(
            "@undo_note = IF({} AND ({condition}), '', NULL)",
            self.is_live
        ));
        self.list(heading, message, "@undo_note");
    }

    /// Lists the text and the variable under a heading, unless the variable is NULL. Nothing commits
    /// unlisted.
    pub(super) fn list(&mut self, heading: &str, text: &str, variable: &str) {
        put!(
            self.sql(),
            "SELECT CONCAT('",
            text,
            "', ",
            variable,
            ") AS ",
            heading
        );
        put!(
            self.out.text,
            " FROM DUAL WHERE ",
            &self.is_live,
            " AND ",
            variable
        );
        self.end(" IS NOT NULL LIMIT 1");
        put!(self.sql(), "SET @undo_note = NULL");
        self.end_set(" AND @@error_count = 0");
    }

    /// Moves on to the first step of the next part.
    pub(super) fn end_part(&mut self) {
        self.step = (self.step + 1).next_multiple_of(PART_STEPS) - 1;
        self.set("@undo_note = NULL");
    }

    pub(super) fn pass(&mut self, part: &Writer) {
        assert_eq!(part.step, self.step + PART_STEPS);
        self.step = part.step;
        self.is_live.clone_from(&part.is_live);
        self.changes += part.changes;
    }

    /// A SET statement evaluates all its expressions first, and assigns none if a value is refused.
    fn end_set(&mut self, also: &str) {
        put!(
            self.out.text,
            ", ",
            STEP_EQUALS,
            "IF(",
            &self.is_live,
            also,
            ", "
        );
        self.step += 1;
        self.is_live.truncate(STEP_EQUALS.len());
        write!(self.is_live, "{}", self.step).expect("a string cannot be full");
        put!(self.out.text, &self.is_live[STEP_EQUALS.len()..]);
        self.end(", NULL)");
    }
}

/// Appends items with a separator between them.
pub(super) fn join<T>(
    out: &mut String,
    separator: &str,
    items: impl IntoIterator<Item = T>,
    mut put: impl FnMut(&mut String, T),
) {
    for (nth, item) in items.into_iter().enumerate() {
        if nth > 0 {
            out.push_str(separator);
        }
        put(out, item);
    }
}

/// Returns what the function appends.
pub(super) fn text(put: impl FnOnce(&mut String)) -> String {
    let mut out = String::new();
    put(&mut out);
    out
}
