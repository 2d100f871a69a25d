//! Generates `docs/reference/` and `docs/openapi.json` from the code. The tests fail if a file is
//! out of date, and rewrite it if `REFERENCE=write` is set.

mod alerts;
mod commands;
mod keys;
mod openapi;
mod requests;
mod schema;

const PAGES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference");
const OPENAPI: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/openapi.json");

const MADE: &str = "<!-- Generated from the code: see docs/internals/tests.md -->\n\n";

const EXIT_CODES: &str = "
## Exit codes

| code | meaning |
|---|---|
| 0 | Success. For `kingbus serve`, a clean shutdown on SIGTERM or SIGINT |
| 1 | Failure. Standard error gives the cause and the remedy |
| 2 | Invalid command line |
| 3 | The command has run, but its result is incomplete or uncertain. Standard error says how |

`kingbus status --check` exits with 1 if there is a critical alert or a warning, and with 2 if the node is
unreachable. `kingbus doctor` exits with 1 if a check fails, and likewise with 2.
";

#[test]
fn pages_say_what_the_code_does() {
    let (overview, commands) = commands::pages();
    let pages = [
        ("alerts", alerts::page()),
        ("configuration", keys::page()),
        ("commands", overview + EXIT_CODES),
        ("http", requests::page()),
        ("status", requests::status_page()),
    ];
    for (name, page) in pages.into_iter().chain(commands) {
        is(&format!("{PAGES}/{name}.md"), &format!("{MADE}{page}"));
    }
}

#[test]
fn openapi_matches_the_code() {
    is(OPENAPI, &openapi::text());
}

/// Asserts that a file matches the generated text, after rewriting it if requested.
#[track_caller]
fn is(file: &str, made: &str) {
    if std::env::var_os("REFERENCE").is_some_and(|told| told == "write") {
        std::fs::write(file, made).expect("written");
    }
    let page = std::fs::read_to_string(file).unwrap_or_default();
    let differs = made.lines().find(|line| !page.lines().any(|l| l == *line));
    assert!(
        page == made,
        "{file} is out of date, for example: {differs:?}\nTo regenerate it: \
         REFERENCE=write ci/test unit reference::"
    );
}

/// Renders a Markdown table.
fn table<const N: usize>(head: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let line = |cells: &[String]| format!("| {} |\n", cells.join(" | "));
    let rows = rows.into_iter();
    let rows = rows.map(|cells| line(&cells.map(|cell| cell.replace('|', "\\|"))));
    let rows: String = rows.collect();
    format!(
        "\n{}|{}\n{rows}",
        line(&head.map(str::to_owned)),
        "---|".repeat(N)
    )
}
