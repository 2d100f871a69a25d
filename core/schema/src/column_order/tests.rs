//! Tests the checks of the column order with a stream, its node and a model of the source.

use kingbus_binlog::scn::Scn;

use super::*;
use crate::merge::tests::{ddl, name, read, tracked};
use crate::{Scope, Selection, snapshot};

const BEFORE: &str = "id INT, name TEXT, ssn TEXT";
const SWAPPED: &str = "id INT, ssn TEXT, name TEXT";

/// A stream and its node, with a source that shows these tables.
struct Node {
    history: History,
    checked: CheckedOrders,
    stream: StreamOrders,
    source: Vec<(&'static str, &'static str)>,
    needs_order: bool,
    /// Those that its checks list.
    databases: BTreeSet<String>,
    reads: usize,
}

impl Node {
    fn new() -> Node {
        Node {
            history: tracked(&[("t", BEFORE)]),
            checked: CheckedOrders::default(),
            stream: StreamOrders::default(),
            source: vec![("t", BEFORE)],
            needs_order: true,
            databases: BTreeSet::new(),
            reads: 0,
        }
    }

    fn judge(&mut self, id: u64, number: u64) -> ColumnOrder {
        self.history.until = self.history.until.max(number);
        let question =
            OrderCheck::new(&name("t"), number, self.needs_order, self.databases.clone());
        self.stream.judge(question.clone(), id);
        while let Some(check) = self.stream.check(&self.history, |_| true, |_| true) {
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
        self.stream.judge(question, id)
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
fn unlogged_ddl_that_removes_a_name_may_have_hidden_a_move() {
    for (columns, expected) in [
        ("id INT, name TEXT", ColumnOrder::Lost),
        ("id INT, name TEXT, tax TEXT", ColumnOrder::Lost),
        (
            "id INT, name TEXT, ssn TEXT, age INT",
            ColumnOrder::Confirmed,
        ),
    ] {
        let mut node = Node::new();
        node.source = vec![("t", columns)];
        assert_eq!(node.judge(1, 11), expected, "{columns}");
        assert_eq!(node.judge(2, 12), ColumnOrder::Confirmed, "{columns}");
    }
}

#[test]
fn ddl_before_the_check_leaves_the_order_in_doubt_if_it_could_hide_a_move() {
    let swap = "RENAME TABLE t TO x, T TO t, x TO T";
    for (script, source, expected) in [
        (
            "RENAME TABLE t TO U",
            vec![("U", SWAPPED)],
            ColumnOrder::Moved,
        ),
        (
            "RENAME TABLE t TO U",
            vec![("U", BEFORE)],
            ColumnOrder::Confirmed,
        ),
        (
            swap,
            vec![("t", BEFORE), ("T", SWAPPED)],
            ColumnOrder::Moved,
        ),
        (
            swap,
            vec![("t", BEFORE), ("T", BEFORE)],
            ColumnOrder::Confirmed,
        ),
        (
            "ALTER TABLE t MODIFY name TEXT, ADD KEY k (id); ALTER TABLE t DROP KEY k",
            vec![("t", BEFORE)],
            ColumnOrder::Confirmed,
        ),
        (
            "ALTER TABLE t MODIFY ssn TEXT AFTER name",
            vec![("t", BEFORE)],
            ColumnOrder::Lost,
        ),
        (
            "ALTER TABLE t RENAME COLUMN name TO n, RENAME u; ALTER TABLE u DROP N",
            vec![("u", "id INT, ssn TEXT")],
            ColumnOrder::Lost,
        ),
        (
            "ALTER TABLE t RENAME COLUMN unlogged TO ssn",
            vec![("t", SWAPPED)],
            ColumnOrder::Lost,
        ),
        (
            "DROP TABLE t; CREATE TABLE t (id INT, name TEXT, ssn TEXT)",
            vec![("t", BEFORE)],
            ColumnOrder::Lost,
        ),
        (
            "CREATE TABLE IF NOT EXISTS t (id INT, name TEXT, ssn TEXT)",
            vec![("t", BEFORE)],
            ColumnOrder::Lost,
        ),
        ("DROP DATABASE d", vec![], ColumnOrder::Lost),
        (
            "ALTER TABLE T ENGINE InnoDB",
            vec![("T", BEFORE)],
            ColumnOrder::Lost,
        ),
        (
            "ALTER TABLE T ENGINE InnoDB",
            vec![("t", "id NOVELTY")],
            ColumnOrder::Lost,
        ),
    ] {
        let mut node = Node::new();
        node.history = tracked(&[("t", BEFORE), ("T", BEFORE)]);
        for (number, text) in (12..).zip(script.split("; ")) {
            ddl(&mut node.history, number, text);
        }
        node.history = node.history.reloaded(6);
        node.source = source;
        if node.source.iter().all(|(table, _)| *table != "T") {
            node.source.push(("T", BEFORE));
        }
        assert_eq!(node.judge(1, 11), expected, "{script}");
    }
}

#[test]
fn shadow_table_is_checked_under_its_new_name_until_that_has_more_ddl() {
    let cutover = "RENAME TABLE u TO old, t TO u; DROP TABLE old";
    let twice = format!("{cutover}; CREATE TABLE t LIKE u; {cutover}");
    for (script, columns, expected) in [
        (cutover, BEFORE, ColumnOrder::Confirmed),
        (cutover, SWAPPED, ColumnOrder::Moved),
        (&twice, BEFORE, ColumnOrder::Lost),
    ] {
        let mut node = Node::new();
        node.history = tracked(&[("t", BEFORE), ("u", BEFORE)]);
        for (number, text) in (12..).zip(script.split("; ")) {
            ddl(&mut node.history, number, text);
        }
        node.source = vec![("u", columns)];
        assert_eq!(node.judge(1, 11), expected, "{script}");
    }
}

#[test]
fn read_does_not_confirm_the_order_in_rows_from_before_it() {
    let mut node = Node::new();
    ddl(&mut node.history, 11, "ALTER TABLE t ADD b NOVELTY");
    read(&mut node.history, 20, &[("t", BEFORE)]);
    assert_eq!(node.judge(1, 15), ColumnOrder::Lost);
    assert_eq!(node.judge(1, 21), ColumnOrder::Confirmed);
    node.stream = StreamOrders::default();
    assert_eq!(node.judge(1, 15), ColumnOrder::Lost);
}

#[test]
fn check_before_the_ddl_still_counts_for_a_later_stream() {
    let mut node = Node::new();
    assert_eq!(node.judge(1, 11), ColumnOrder::Confirmed);
    ddl(
        &mut node.history,
        13,
        "ALTER TABLE t MODIFY ssn TEXT AFTER id",
    );
    node.source = vec![("t", SWAPPED)];
    node.stream = StreamOrders::default();
    assert_eq!(node.judge(1, 11), ColumnOrder::Confirmed);
    assert_eq!(node.judge(2, 12), ColumnOrder::Lost);
    assert_eq!(node.judge(3, 14), ColumnOrder::Confirmed);
}

#[test]
fn check_of_another_table_under_the_later_name_confirms_nothing() {
    let mut node = Node::new();
    node.history = tracked(&[("t", BEFORE), ("u", BEFORE)]);
    let shown = snapshot::tests::read("*.*", Scope::All, &[("u", BEFORE)]);
    let names = BTreeSet::from([name("u")]);
    node.checked.compare(&node.history, &shown, &names, 11);
    ddl(&mut node.history, 12, "RENAME TABLE t TO x, u TO t, x TO u");
    node.source = vec![("t", BEFORE), ("u", SWAPPED)];
    assert_eq!(node.judge(1, 11), ColumnOrder::Moved);
}

#[test]
fn neither_a_new_source_nor_none_confirms_earlier_rows() {
    let mut node = Node::new();
    node.history.until = 11;
    let check = OrderCheck::new(&name("t"), 11, true, BTreeSet::new());
    let step = node.checked.step(&node.history, &check, false);
    assert!(matches!(step, OrderStep::Answer(answer) if answer.order == ColumnOrder::Lost));
    node.history.continue_after(11, Scn::new(1, 11));
    assert_eq!(node.judge(1, 11), ColumnOrder::Lost);
}

#[test]
fn table_that_the_account_cannot_see_stays_unchecked() {
    let (mut history, mut checked) = (tracked(&[("t", BEFORE)]), CheckedOrders::default());
    history.until = 11;
    let mut check = OrderCheck::new(&name("t"), 11, true, BTreeSet::new());
    let names = BTreeSet::from([name("t")]);
    let shown = snapshot::tests::read("`d`.`other`", Scope::All, &[]);
    assert!(checked.compare(&history, &shown, &names, 11).is_empty());
    assert_eq!(checked.step(&history, &check, true), OrderStep::Read(names));
    let denial = checked.conclude(&history, &check, &shown);
    assert!(denial.is_err_and(|error| error.to_string().contains("GRANT REFERENCES")));
    check.needs_order = false;
    let answer = checked.conclude(&history, &check, &shown);
    assert!(answer.is_ok_and(|answer| answer.is_some()));
}

#[test]
fn unlogged_expression_is_found_even_if_the_order_is_lost() {
    const COMPUTED: &str = "id INT, name TEXT AS (lower(`ssn`)), ssn TEXT";
    for later in ["COMMENT ''", "MODIFY id INT FIRST"] {
        let mut node = Node::new();
        ddl(&mut node.history, 13, &format!("ALTER TABLE t {later}"));
        node.source = vec![("t", COMPUTED)];
        node.needs_order = false;
        node.judge(1, 11);
        let rules = Selection::default().without_columns("d.t.ssn");
        let mut rules = rules.expect("valid");
        rules.follow_renames(node.history.renames(), 11);
        assert!(rules.excludes_column("d", "t", "name"), "{later}");
    }
}

#[test]
fn list_of_tables_shows_an_exchange_and_a_snapshot_needs_a_new_one() {
    let mut node = Node::new();
    node.source = vec![("t", BEFORE), ("hidden", BEFORE)];
    node.history = tracked(&node.source);
    node.databases.insert("d".into());
    let is_permitted = |node: &Node| {
        let mut rules: Selection = "!d.hidden".parse().expect("valid");
        rules.follow_renames(node.history.renames(), 12);
        rules.permits("d", "t")
    };
    node.judge(1, 11);
    assert!(is_permitted(&node));

    let check = OrderCheck::new(&name("t"), 11, false, node.databases.clone());
    for is_asked in [true, false] {
        node.stream.relist(check.clone());
        let asked = node.stream.check(&node.history, |_| true, |_| true);
        let step = asked.map(|check| node.checked.step(&node.history, &check, true));
        assert_eq!(matches!(step, Some(OrderStep::Read(_))), is_asked);
        node.stream.resolve(None);
    }

    node.source = vec![("t", BEFORE), ("old", BEFORE)];
    node.judge(2, 12);
    assert!(!is_permitted(&node));
}
