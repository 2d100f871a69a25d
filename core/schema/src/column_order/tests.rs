//! Tests the checks of the column order with a stream, its node and a model of the source.

use super::*;
use crate::merge::tests::{ddl, name, read, tracked};
use crate::{Scope, snapshot};

const BEFORE: &str = "id INT, name TEXT, ssn TEXT";
const SWAPPED: &str = "id INT, ssn TEXT, name TEXT";

/// A stream and its node, with a source that shows these tables.
struct Node {
    history: History,
    checked: CheckedOrders,
    stream: StreamOrders,
    source: Vec<(&'static str, &'static str)>,
    reads: usize,
}

impl Node {
    fn new() -> Node {
        Node {
            history: tracked(&[("t", BEFORE)]),
            checked: CheckedOrders::default(),
            stream: StreamOrders::default(),
            source: vec![("t", BEFORE)],
            reads: 0,
        }
    }

    fn judge(&mut self, id: u64, number: u64) -> ColumnOrder {
        self.history.until = self.history.until.max(number);
        self.stream.judge(&name("t"), id, number);
        while let Some(check) = self.stream.check(&self.history, |_| true) {
            match self.checked.step(&self.history, &check, true) {
                OrderStep::Answer(answer) => self.stream.resolve(Some(answer)),
                OrderStep::Wait => self.stream.resolve(None),
                OrderStep::Read(names) => {
                    self.reads += 1;
                    let shown = snapshot::tests::read("*.*", Scope::All, &self.source);
                    let began = self.history.until;
                    if !(self.checked.compare(&self.history, &shown, &names, began)).is_empty() {
                        read(&mut self.history, began, &self.source);
                    }
                }
            }
        }
        self.stream.judge(&name("t"), id, number)
    }
}

#[test]
fn only_a_new_id_after_the_last_check_or_a_new_file_causes_a_read() {
    let mut node = Node::new();
    node.history.until = 20;
    for (id, number, reads) in [(1, 11, 1), (2, 20, 1), (2, 30, 1), (3, 31, 2)] {
        assert_eq!(node.judge(id, number), ColumnOrder::Confirmed);
        assert_eq!(node.reads, reads);
    }
    assert!(node.stream.forget_ids());
    node.source = vec![("t", SWAPPED)];
    assert_eq!(node.judge(3, 32), ColumnOrder::Moved);
}

#[test]
fn each_unlogged_move_leaves_earlier_rows_in_doubt_for_all_nodes() {
    let mut node = Node::new();
    for (id, number, columns) in [(2, 20, SWAPPED), (3, 30, BEFORE)] {
        node.source = vec![("t", columns)];
        assert_eq!(node.judge(id, number), ColumnOrder::Moved);
        assert_eq!(node.judge(id, number + 1), ColumnOrder::Confirmed);
    }
    for form in [4, 6] {
        let mut other = Node::new();
        other.history = node.history.reloaded(form);
        assert_eq!(other.judge(3, 30), ColumnOrder::Moved);
        assert_eq!(other.judge(3, 31), ColumnOrder::Confirmed);
    }
}

#[test]
fn move_is_found_after_a_rename_of_the_table_and_logged_ddl_is_no_move() {
    for (script, source, expected) in [
        ("RENAME TABLE t TO U", ("U", SWAPPED), ColumnOrder::Moved),
        ("RENAME TABLE t TO U", ("U", BEFORE), ColumnOrder::Confirmed),
        (
            "ALTER TABLE t MODIFY ssn TEXT AFTER id",
            ("t", SWAPPED),
            ColumnOrder::Confirmed,
        ),
        ("DROP TABLE t", ("other", BEFORE), ColumnOrder::Confirmed),
        (
            "ALTER TABLE t ADD b NOVELTY FIRST",
            ("t", BEFORE),
            ColumnOrder::Unchecked,
        ),
    ] {
        let mut node = Node::new();
        ddl(&mut node.history, 12, script);
        node.source = vec![source];
        assert_eq!(node.judge(1, 11), expected, "{script}");
    }
}

#[test]
fn table_that_the_account_cannot_see_stays_unchecked() {
    let (history, mut checked) = (tracked(&[("t", BEFORE)]), CheckedOrders::default());
    let check = OrderCheck {
        table: name("t"),
        number: 10,
        others: Vec::new(),
    };
    let names = BTreeSet::from([name("t")]);
    let shown = snapshot::tests::read("`d`.`other`", Scope::All, &[]);
    assert!(checked.compare(&history, &shown, &names, 10).is_empty());
    assert_eq!(checked.step(&history, &check, true), OrderStep::Read(names));
    assert!(
        CheckedOrders::denial(&shown, &check)
            .to_string()
            .contains("GRANT REFERENCES")
    );
}
