//! Keeps the CLI's directories free of import cycles. Cargo does that only for crates.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_harness::tree::{files, none};

const CLI: &str = "shell-tokio/cli/src";

/// The names that each top-level module imports from the crate's root.
type Imports = BTreeMap<String, BTreeSet<String>>;

#[test]
fn directories_of_the_cli_import_each_other_in_one_direction() {
    let imports = imports();
    assert!(imports["backup"].contains("client"), "{imports:?}");
    let mut cycles = Vec::new();
    for (module, used) in &imports {
        let leading_back = used.iter().filter(|other| reaches(&imports, other, module));
        cycles.extend(leading_back.map(|other| format!("{module} imports {other}")));
    }
    none("part of an import cycle", cycles);
}

fn imports() -> Imports {
    let mut imports = Imports::new();
    for (path, text) in files(CLI, ".rs") {
        let path = path.to_string_lossy();
        let (_, file) = path.split_once(&format!("{CLI}/")).expect("in the CLI");
        let file = file.trim_end_matches(".rs").trim_end_matches("/mod");
        let module = file.split('/').next().expect("a name");
        let through_parents = format!("\nuse {}", "super::".repeat(file.split('/').count()));
        let paths = ["crate::", &through_parents].map(|root| text.split(root).skip(1));
        let names = paths.into_iter().flatten().filter_map(|path| {
            let name = path
                .split(|c: char| !c.is_alphanumeric() && c != '_')
                .next()?;
            (name != module).then(|| name.to_owned())
        });
        imports.entry(module.to_owned()).or_default().extend(names);
    }
    imports
}

fn reaches(imports: &Imports, from: &str, to: &str) -> bool {
    let mut seen = BTreeSet::new();
    let mut pending = vec![from];
    while let Some(module) = pending.pop() {
        if seen.insert(module) {
            pending.extend(
                imports
                    .get(module)
                    .into_iter()
                    .flatten()
                    .map(String::as_str),
            );
        }
    }
    seen.contains(to)
}
