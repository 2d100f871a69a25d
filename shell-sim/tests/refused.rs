//! Tests that invalid schedules are rejected when parsed, with the line number and a suggestion.

use kingbus_sim::schedule::Schedule;

#[test]
fn unknown_names_are_refused_with_near_ones() {
    for (text, line, near) in [
        (
            "seed: 1\nexpect: torn_tail_cot",
            2,
            "did you mean torn_tail_cut",
        ),
        ("set comit_us 3", 1, "did you mean commit_us"),
    ] {
        let error = Schedule::parse(text).unwrap_err();
        assert_eq!(error.line, line, "{error}");
        assert!(error.to_string().contains(near), "{error}");
    }
}

#[test]
fn settings_out_of_range_are_refused() {
    for (text, line, name) in [
        ("nodes: 8", 1, "nodes"),
        ("nodes: 0", 1, "nodes"),
        ("at 99999999999 rotate", 1, "at is"),
        ("at 1 pause leader for 99999999999", 1, "for is"),
        ("at 1 transaction 99999999999", 1, "transaction"),
        ("at 1 rotate\nat 1 mysql primary kill", 2, "set servers"),
        ("at 1 crash leader", 1, "syncing"),
        ("seed: 3\nset loss_ppm 1000001", 2, "loss_ppm"),
        ("set commit_us 0", 1, "commit_us"),
        (
            "set history 5\nset begin_after 6 # too late\nset clients 1",
            2,
            "begin_after",
        ),
        ("set delay_us_min 9000", 1, "delay_us_min"),
    ] {
        let error = Schedule::parse(text).unwrap_err();
        assert_eq!(error.line, line, "{error}");
        assert!(error.to_string().contains(name), "{error}");
    }
}
