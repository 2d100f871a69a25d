//! Generates the alert reference from the texts that `kingbus status` shows.

use std::collections::BTreeMap;

use kingbus_api::alert::Kind;

const HEAD: &str = "\
# Alerts

`kingbus status` lists the active alerts, most severe first, each with its name in brackets. Any node
reports the alerts of the whole cluster, except for `slow-link`.

* **Critical**: act now. Commits, ingest or serving have stopped, or data is at risk.
* **Warning**: act today. Redundancy or durability is reduced.
* **Notice**: for information.
";

/// Details that are too long for the alert itself, under a heading with its name.
const NOTES: &str = include_str!("alert-notes.txt");

pub(crate) fn page() -> String {
    let mut notes: BTreeMap<&str, &str> = NOTES
        .split("## ")
        .filter_map(|section| section.split_once('\n'))
        .collect();
    let mut kinds = Kind::ALL;
    kinds.sort_by_key(|kind| kind.name());
    let mut page = HEAD.to_owned();
    for kind in kinds {
        page += &format!(
            "\n## {}\n\n**{:?}.** {}\n\n{}\n\n{}\n",
            kind.name(),
            kind.severity(),
            kind.summary(),
            kind.means(),
            kind.todo()
        );
        if let Some(note) = notes.remove(kind.name()) {
            page += &format!("\n{}\n", note.trim());
        }
    }
    assert!(notes.is_empty(), "notes on unknown alerts: {notes:?}");
    page
}
