//! Tests histories of many tables, versions and sources.

use kingbus_base::buffers::CHUNK_BYTES_MAX;
use kingbus_base::fingerprint::Fingerprint;
use kingbus_base::version::Version;
use kingbus_binlog::scn::Scn;

use super::*;
use crate::merge::tests::{columns, ddl, name, read, tracked};

#[test]
fn equal_definitions_are_kept_and_stored_once() {
    let wide = String::from_iter((0..300).map(|n| format!("field_{n} INT, "))) + "id INT KEY";
    let names = Vec::from_iter((0..40).map(|n| format!("t{n}")));
    let tables = Vec::from_iter(names.iter().map(|name| (&**name, &*wide)));
    let mut history = tracked(&tables);
    history.continue_after(20, Scn::new(1, 20));
    for history in [&history, &history.reloaded(6), &history.reloaded(8)] {
        let definition = |table| {
            history
                .tracked(&name(table))
                .definition()
                .map(std::ptr::from_ref)
        };
        assert!(definition("t0").is_some() && definition("t0") == definition("t39"));
    }
    assert_eq!(history.reloaded(8), history);
}

#[test]
fn changes_of_source_add_no_states() {
    let tables = [("t", "a INT")];
    let mut history = tracked(&tables);
    ddl(&mut history, 11, "CREATE TABLE gone (a INT)");
    ddl(&mut history, 12, "DROP TABLE gone");
    for generation in 1..=20 {
        let number = 100 * generation;
        history.until = number;
        history.continue_after(number, Scn::new(generation, number));
        read(&mut history, number + 5, &tables);
    }
    let states = |table| history.tables[&name(table)].len();
    assert_eq!((states("t"), states("gone")), (1, 2));
}

#[test]
fn table_keeps_all_its_versions_and_version_6_stores_the_newest() {
    let mut history = tracked(&[("t", "a INT")]);
    for n in 0..1_500 {
        ddl(
            &mut history,
            11 + n,
            &format!("CREATE OR REPLACE TABLE t (c{n} INT)"),
        );
    }
    assert_eq!(
        columns(&history.reloaded(8), "t", [11, 1_510]),
        ["c0", "c1499"]
    );
    assert_eq!(
        columns(&history.reloaded(6), "t", [11, 1_510]),
        ["", "c1499"]
    );
}

#[test]
fn history_may_exceed_one_entry_from_version_7_on() {
    let mut history = tracked(&[("t", "a INT")]);
    let definition = history.now(&name("t"));
    for n in 0..40_000_u64 {
        let random = (0..4).map(|part| format!("{:016x}", Fingerprint::of(&(n, part))));
        history.set(11, &name(&String::from_iter(random)), definition.clone());
    }
    assert_eq!(history.encode(Version(6)), None);
    let bytes = history.encode(Version(7)).expect("it fits");
    assert!(bytes.len() > CHUNK_BYTES_MAX);
    assert_eq!(History::decode(&bytes).as_ref(), Some(&history));
    assert_eq!(history.near_limit(79), None);
    let alert = history.near_limit(80).expect("it is near");
    assert!(alert.contains("80% of its limit on size"), "{alert}");
}

#[test]
fn table_is_new_after_a_drop_that_found_nothing() {
    let mut history = tracked(&[("t", "a INT")]);
    ddl(&mut history, 11, "DROP TABLE IF EXISTS n");
    ddl(&mut history, 12, "CREATE TABLE n (b INT)");
    let created = crate::provenance::Fact::Created;
    assert_eq!(history.renames.since(&name("n"), created), Some(12));
}
