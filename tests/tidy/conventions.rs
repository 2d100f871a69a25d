//! Enforces repository conventions: file length, line width, no unfinished code, and no I/O in the
//! core crate even where the linter does not check.

use std::path::PathBuf;

use kingbus_harness::tree::{files, none, root};

const LINES_MAX: usize = 600;
const COLUMNS_MAX: usize = 110;

fn lines_with(files: &[(PathBuf, String)], bad: impl Fn(&str) -> bool) -> Vec<String> {
    let mut places = Vec::new();
    for (path, text) in files {
        for (number, line) in text.lines().enumerate().filter(|(_, line)| bad(line)) {
            places.push(format!("{}:{}: {line}", path.display(), number + 1));
        }
    }
    places
}

#[test]
fn files_stay_short() {
    let long = files("", ".rs")
        .into_iter()
        .filter(|(_, text)| text.lines().count() > LINES_MAX);
    none(
        "longer than a file may be",
        long.map(|(path, _)| path.display().to_string()).collect(),
    );
}

#[test]
fn lines_stay_narrow() {
    let places = lines_with(&files("", ".rs"), |line| line.chars().count() > COLUMNS_MAX);
    none("wider than a line may be", places);
}

#[test]
fn nothing_is_left_unfinished() {
    let words = [
        concat!("to", "do!("),
        concat!("unimple", "mented!("),
        concat!("FIX", "ME"),
        concat!("XX", "X "),
    ];
    let ignored = concat!("#[ig", "nore");
    let bad = |line: &str| words.iter().any(|w| line.contains(w)) || line.contains(ignored);
    none("unfinished", lines_with(&files("", ".rs"), bad));
}

#[test]
fn core_is_pure() {
    let words = [
        "std::time",
        "std::fs",
        "std::net",
        "std::thread",
        "thread_rng",
        "SystemTime",
        "OsRng",
    ];
    let mut sources = files("core", ".rs");
    sources.retain(|(path, _)| {
        path.strip_prefix(root())
            .is_ok_and(|path| path.iter().any(|part| part == "src"))
    });
    none(
        "not pure",
        lines_with(&sources, |line| {
            words.iter().any(|word| line.contains(word))
        }),
    );
}

#[test]
fn the_cli_has_no_free_form_warning() {
    let has_prefix = |line: &str| line.to_lowercase().contains(concat!("warning", ": {"));
    let starts_text = |line: &str| line.to_lowercase().contains(concat!("\"warning", ": "));
    none(
        "use `Warning`, which says whether the result is still right",
        lines_with(&files("shell-tokio/cli/src", ".rs"), |line| {
            has_prefix(line) || starts_text(line)
        }),
    );
}

#[test]
fn only_consensus_names_raft_rs() {
    let mut sources = files("core/node/src", ".rs");
    sources.retain(|(path, _)| !path.starts_with(root().join("core/node/src/consensus")));
    for (_, text) in &mut sources {
        text.truncate(text.find("mod tests {").unwrap_or(text.len()));
    }
    none(
        "raft-rs outside consensus/",
        lines_with(&sources, |line| line.contains("raft::")),
    );
}

#[test]
fn only_the_stored_formats_name_a_cluster_version_by_number() {
    let mut sources = files("core", ".rs");
    sources.extend(files("shell-tokio", ".rs"));
    let exempt = [
        "/tests/",
        "version.rs",
        "state/legacy/",
        "state/stored/",
        "members/entry.rs",
    ];
    sources.retain(|(path, _)| {
        !exempt
            .iter()
            .any(|part| path.to_string_lossy().contains(part))
    });
    let has_number = |line: &str| {
        let forms = [
            "Version(",
            "cluster_version < ",
            "cluster_version >= ",
            "cluster_version > ",
        ];
        let mut names = (1..=6).flat_map(|number| forms.map(|form| format!("{form}{number}")));
        names.any(|name| line.contains(&name))
    };
    none("an old cluster version", lines_with(&sources, has_number));
}

#[test]
fn only_the_cdc_crate_uses_kafka_and_rocksdb() {
    let mut manifests = files("shell-tokio", "Cargo.toml");
    manifests.retain(|(path, _)| !path.ends_with("cdc/Cargo.toml"));
    let is_native = |line: &str| line.starts_with("rdkafka") || line.starts_with("rocksdb");
    none("outside shell-tokio/cdc", lines_with(&manifests, is_native));
}

/// Cargo does not discover test files here, so a file without its `mod` line would never run.
#[test]
fn every_module_is_declared_by_its_parent() {
    let mut undeclared = Vec::new();
    for (path, _) in files("", ".rs") {
        let module = match path.ends_with("mod.rs") {
            true => path.with_file_name(""),
            false => path.with_extension(""),
        };
        let name = module.file_name().expect("a name").to_string_lossy();
        let parents = ["mod.rs", "lib.rs", "main.rs"].map(|file| module.with_file_name(file));
        let parents: Vec<_> = parents.iter().flat_map(std::fs::read_to_string).collect();
        // Crate roots.
        let is_root = parents.is_empty() || ["lib", "main"].contains(&&*name);
        let declarations = [format!("mod {name};"), format!("path = \"{name}.rs\"")];
        let parents = parents.concat();
        if !is_root && !declarations.iter().any(|text| parents.contains(text)) {
            undeclared.push(path.display().to_string());
        }
    }
    none("not declared", undeclared);
}

#[test]
fn modules_with_children_are_named_mod_rs() {
    let paths = files("", ".rs").into_iter().map(|(path, _)| path);
    let beside = paths.filter(|path| path.with_extension("").is_dir());
    none(
        "beside a directory of the same name",
        beside.map(|path| path.display().to_string()).collect(),
    );
}

#[test]
fn every_file_starts_by_saying_what_it_does() {
    let silent = files("", ".rs").into_iter().filter(|(_, text)| {
        let is_question = |word| text.starts_with(&format!("//! {word} "));
        !text.starts_with("//! ")
            || ["Who", "What", "Where", "How", "Which"]
                .into_iter()
                .any(is_question)
    });
    none(
        "no opening sentence",
        silent.map(|(path, _)| path.display().to_string()).collect(),
    );
}

#[test]
fn types_use_the_terms_of_the_field() {
    let retired = [
        "Chore",
        "Conduct",
        "Currency",
        "Errand",
        "Finding",
        "Flaw",
        "Historian",
        "Keeper",
        "Shelf",
        "Sought",
        "Stranger",
        "Succession",
        "Trouble",
        "Upkeep",
        "Urgency",
        "Wish",
    ];
    let bad = |line: &str| {
        let name = line.split_once("struct ").or(line.split_once("enum "));
        name.is_some_and(|(_, name)| retired.iter().any(|word| name.starts_with(word)))
    };
    none(
        "named in a private vocabulary",
        lines_with(&files("", ".rs"), bad),
    );
}
