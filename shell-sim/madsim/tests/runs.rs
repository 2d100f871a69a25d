//! Tests that runs on madsim are reproducible, differ from those on our own network, and detect bugs.

use std::process::Command;

use kingbus_sim::engine::trace::Print;
use kingbus_sim::runner::run::run;
use kingbus_sim::schedule::Schedule;

fn madsim(arguments: &str) -> (Option<i32>, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_kingbus-sim-madsim"))
        .args(arguments.split(' '))
        .output()
        .unwrap();
    (
        output.status.code(),
        String::from_utf8(output.stdout).unwrap(),
    )
}

#[test]
fn a_seed_has_its_own_run_on_madsim_in_every_process() {
    let (code, hash) = madsim("run --quiet --seed 3 --nodes 3");
    assert_eq!(code, Some(0), "{hash}");
    assert_eq!(madsim("run --quiet --seed 3 --nodes 3").1, hash);
    let own = run(&Schedule::generate(3, Some(3)), None, Print::Nothing);
    assert_ne!(hash.trim(), format!("{:016x}", own.hash));
}

#[test]
fn model_bugs_are_found_by_their_oracle() {
    for (plant, oracle) in [
        ("written-before-durable", "committed_is_durable_on_a_quorum"),
        ("altered-bytes", "log_matching"),
        ("skipped-transaction", "no_gap_no_repeat"),
        (
            "early-acknowledgement",
            "no_acknowledged_transaction_is_lost",
        ),
        ("forgotten-disk", "recovery_keeps_what_was_durable"),
    ] {
        let (code, text) = madsim(&format!("soak --seeds 0..6 --nodes 3 --plant {plant}"));
        assert_eq!(code, Some(12), "{plant}: {text}");
        assert!(text.contains(oracle), "{plant}: {text}");
        assert!(text.contains("repeat with: ci/madsim run --seed"), "{text}");
    }
}
