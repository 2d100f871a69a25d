//! Enforces repository conventions: file length, line width, no unfinished code, and no I/O in the
//! core crate even where the linter does not check.

use std::path::{Path, PathBuf};

use kingbus_tests::tree::{files, none};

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
    let sources = files("core/src", ".rs");
    none(
        "not pure",
        lines_with(&sources, |line| {
            words.iter().any(|word| line.contains(word))
        }),
    );
}

#[test]
fn every_module_is_part_of_its_crate() {
    for crate_directory in ["core/src", "shell-tokio/src", "shell-sim/src", "ring3/src"] {
        let sources = files(crate_directory, ".rs");
        let all: String = sources.iter().map(|(_, text)| text.as_str()).collect();
        // Each file in `bin` is a separate binary.
        let modules = sources.iter();
        let modules =
            modules.filter(|(path, _)| !path.components().any(|c| c.as_os_str() == "bin"));
        let dead = modules.filter(|(path, _)| {
            let stem = path
                .file_stem()
                .and_then(|s| s.to_str())
                .unwrap_or_default();
            let name = match stem {
                "mod" => path
                    .parent()
                    .and_then(Path::file_name)
                    .and_then(|n| n.to_str()),
                "lib" | "main" => return false,
                stem => Some(stem),
            };
            !all.contains(&format!("mod {};", name.unwrap_or_default()))
        });
        none(
            "not part of the crate",
            dead.map(|(p, _)| p.display().to_string()).collect(),
        );
    }
}
