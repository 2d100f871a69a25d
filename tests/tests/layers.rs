//! Checks that the shell's top-level modules import each other in one direction only, and that
//! raft-rs stays behind the node's `Consensus` wrapper.

use kingbus_tests::tree::{files, none, root};

/// The shell's modules, lowest first. Each may import only those before it.
const LAYERS: [&str; 19] = [
    "os",
    "secret",
    "tls",
    "metrics",
    "config",
    "disk",
    "node",
    "peers",
    "archive",
    "query",
    "replicas",
    "source",
    "archiver",
    "changes",
    "sinks",
    "row_index",
    "http",
    "serve",
    "cli",
];

/// Generates the reference documentation. It is compiled only for tests.
const TEST_ONLY: &str = "reference";

/// Returns the path below `directory` and the code of each source file, without comments and unit
/// tests.
fn sources(directory: &str) -> Vec<(Vec<String>, String)> {
    let base = root().join(directory);
    let all = files(directory, ".rs").into_iter();
    let all = all.filter(|(path, _)| !path.ends_with("tests.rs"));
    all.map(|(path, text)| {
        let path = path.strip_prefix(&base).expect("a file in the directory");
        let path = path.iter().map(|part| part.to_string_lossy().into_owned());
        let lines = text
            .lines()
            .take_while(|line| !line.ends_with("mod tests {"));
        let code: Vec<&str> = lines
            .filter(|line| !line.trim_start().starts_with("//"))
            .collect();
        (path.collect(), code.join("\n"))
    })
    .collect()
}

/// Returns the first segment of each path that follows `prefix`, including those in a `use` group.
fn names_after<'a>(prefix: &str, code: &'a str) -> Vec<&'a str> {
    let name = |text: &'a str| {
        let mut words = text
            .trim_start()
            .split(|c: char| !c.is_alphanumeric() && c != '_');
        words.next().unwrap_or_default()
    };
    let mut names = Vec::new();
    for (start, _) in code.match_indices(prefix) {
        let rest = &code[start + prefix.len()..];
        names.push(name(rest));
        let mut depth = 0;
        for (offset, c) in rest.char_indices() {
            depth += i32::from(c == '{') - i32::from(c == '}');
            match (depth, c) {
                (..=0, _) => break,
                (1, '{' | ',') => names.push(name(&rest[offset + 1..])),
                _ => {}
            }
        }
    }
    names.retain(|name| !name.is_empty());
    names
}

#[test]
fn shell_modules_import_only_lower_layers() {
    let layer = |name: &str| LAYERS.iter().position(|layer| *layer == name);
    let mut wrong = Vec::new();
    for (path, code) in sources("shell-tokio/src") {
        let file = path.join("/");
        if ["lib.rs", "main.rs", TEST_ONLY].contains(&&*path[0]) {
            continue;
        }
        let own = layer(&path[0]).unwrap_or_else(|| panic!("{file} is in no layer"));
        let depth = path.len() - usize::from(file.ends_with("/mod.rs"));
        for prefix in ["crate::", &"super::".repeat(depth)] {
            let higher = names_after(prefix, &code).into_iter();
            let higher = higher.filter(|name| layer(name) > Some(own));
            wrong.extend(higher.map(|name| format!("{file} imports {name}")));
        }
    }
    none("imports from a higher layer", wrong);
}

#[test]
fn only_consensus_names_raft_rs() {
    let outside = sources("core/node/src").into_iter();
    let outside = outside.filter(|(path, code)| path[0] != "consensus" && code.contains("raft::"));
    none(
        "raft-rs outside consensus/",
        outside.map(|(path, _)| path.join("/")).collect(),
    );
}

#[test]
fn grouped_imports_are_found() {
    let code = "use crate::{\n    os::{self, srv},\n    cli,\n};\nfn f() { crate::http::g(a, b) }";
    assert_eq!(names_after("crate::", code), ["os", "cli", "http"]);
}
