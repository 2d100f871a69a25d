//! Tests that the deletes of a repair do not repeat a value that has been hidden since it was sent.

use kingbus_harness::kafka::registry::FakeRegistry;
use kingbus_harness::kafka::{Broker, Isolation};
use kingbus_harness::mysqld::Version;

use super::{add_sink, count_records, operator, shop, wait_state};
use crate::sinks::run;

#[test]
fn delete_does_not_repeat_a_value_that_has_been_hidden_since() {
    let stage = shop("repair-hidden", Version::V8_0);
    let [hiding, other] = [(); 2].map(|()| add_sink(&stage, ""));
    stage.run(&["DELETE FROM d.users WHERE id = 0"]);
    for (sink, column) in [(&hiding, "d.orders.state"), (&other, "d.users.name*")] {
        wait_state(&stage, sink, "stale");
        run(&stage, &format!("sinks set {sink} --mask-columns {column}"));
        run(&stage, &format!("sinks repair {sink}"));
    }
    wait_state(&stage, &other, "live");
    assert_eq!(count_records(&format!("{other}.d.orders")), [30, 10, 10]);

    let topic = format!("{hiding}.d.orders");
    wait_state(&stage, &hiding, "live");
    assert_eq!(count_records(&topic), [50, 10, 10]);
    assert_deletes_omit_the_state(&topic);

    let set = format!("sinks set {hiding} --mask-columns");
    run(&stage, &format!("{set} d.orders.state=x,d.users.name*"));
    let dropping = format!("{set} d.users.name*");
    let (text, is_done) = stage
        .node()
        .command(&Vec::from_iter(dropping.split(' ')), None);
    assert!(
        !is_done && text.contains("--reveal 'd.orders.state'"),
        "{text}"
    );
    run(&stage, &format!("{dropping} --reveal d.orders.state"));
}

#[test]
fn delete_does_not_repeat_a_value_that_a_rename_hides() {
    rename_hides_a_value(Version::V8_4);
}

#[test]
fn slow_delete_does_not_repeat_a_value_that_a_rename_hides_on_mariadb() {
    rename_hides_a_value(Version::Maria11_8);
}

fn rename_hides_a_value(version: Version) {
    let stage = shop("repair-renamed", version);
    let registry = FakeRegistry::start(&stage.scratch);
    let excluding = add_sink(&stage, "--exclude-columns *.*.ssn");
    let masking = add_sink(
        &stage,
        &format!("--mask-columns *.*.ssn {}", registry.options()),
    );
    let unaffected = add_sink(&stage, "--exclude-columns *.*.password");
    stage.run(&[
        "DELETE FROM d.users WHERE id = 0",
        "ALTER TABLE d.orders CHANGE state ssn VARCHAR(9)",
    ]);
    for sink in [&excluding, &masking, &unaffected] {
        wait_state(&stage, sink, "stale");
        run(&stage, &format!("sinks repair {sink}"));
    }
    wait_state(&stage, &unaffected, "live");
    assert_eq!(
        count_records(&format!("{unaffected}.d.orders")),
        [50, 10, 10]
    );
    for sink in [&excluding, &masking] {
        wait_state(&stage, sink, "live");
        let topic = format!("{sink}.d.orders");
        assert_eq!(count_records(&topic), [50, 10, 10]);
        assert_deletes_omit_the_state(&topic);
        operator(&stage)
            .run(&format!("sinks verify {sink}"))
            .expect(0, "d.orders");
    }
}

/// The state is in an Avro record as plain text too.
fn assert_deletes_omit_the_state(topic: &str) {
    let records = Broker::shared().raw_records(topic, Isolation::Committed);
    let has_state = |kind: &str| {
        let of_kind = records
            .iter()
            .filter(|one| one.header("kingbus.id").expect("an ID").contains(kind));
        let mut values = of_kind.filter_map(|one| one.value.as_deref());
        values.any(|value| String::from_utf8_lossy(value).contains("new"))
    };
    assert_eq!(["/read/", "/leftover/"].map(has_state), [true, false]);
}

#[test]
fn repair_after_a_new_rule_lets_later_repairs_delete() {
    let stage = shop("repair-new-rule", Version::V8_0);
    let sink = add_sink(&stage, "");
    let repair = || {
        wait_state(&stage, &sink, "stale");
        run(&stage, &format!("sinks repair {sink}"));
        wait_state(&stage, &sink, "live");
        count_records(&format!("{sink}.d.orders"))
    };
    run(
        &stage,
        &format!("sinks set {sink} --exclude-columns *.*.ssn"),
    );
    assert_eq!(repair(), [60, 0, 0]);
    stage.run(&["DELETE FROM d.users WHERE id = 0"]);
    assert_eq!(repair(), [60, 10, 10]);
    stage.run(&["ALTER TABLE d.orders CHANGE state ssn VARCHAR(9)"]);
    assert_eq!(repair(), [80, 10, 10]);
    stage.run(&["DELETE FROM d.users WHERE id = 1"]);
    assert_eq!(repair(), [80, 20, 20]);
}
