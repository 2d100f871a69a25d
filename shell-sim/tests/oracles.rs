//! Tests that a violation can be traced to its oracle: each oracle is in the file of the same name
//! and is documented in `docs/internals/oracles.md`.

use std::fs;
use std::path::Path;

/// The modules that hold shared state or dispatch events and are not oracles.
const NO_ORACLES: [&str; 1] = ["mod"];

/// Returns the name and source text of each oracle file.
fn oracles() -> Vec<(String, String)> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/oracles");
    let files = fs::read_dir(directory).expect("the directory is there");
    let subjects = files.filter_map(|subject| fs::read_dir(subject.ok()?.path()).ok());
    let files = subjects
        .flatten()
        .map(|file| file.expect("it can be listed").path());
    let named = files.map(|file| {
        let stem = file.file_stem().expect("a file has a name");
        let text = fs::read_to_string(&file).expect("it is text");
        (stem.to_string_lossy().into_owned(), text)
    });
    let named = named.filter(|(name, _)| !NO_ORACLES.contains(&name.as_str()));
    named.collect()
}

#[test]
fn an_oracle_is_in_the_file_of_its_name() {
    for (name, text) in oracles() {
        assert!(
            text.contains(&format!("\"{name}\"")),
            "{name} reports another name"
        );
        let doc: String = text.lines().take_while(|l| l.starts_with("//!")).collect();
        let cites = ["Promise ", "Promises ", "Raft,", "docs/internals/"];
        let cites = cites.iter().any(|word| doc.contains(word));
        assert!(cites, "{name} names neither a promise nor the paper");
    }
}

#[test]
fn every_oracle_is_documented() {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/internals");
    let read = |page| fs::read_to_string(docs.join(page)).expect("it is there");
    let text = read("oracles.md") + &read("failover-simulation.md");
    for (name, _) in oracles() {
        assert!(text.contains(&format!("`{name}`")), "{name} is not told of");
    }
}
