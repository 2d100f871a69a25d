//! Tests that documentation links resolve, and that every page is listed in a table of contents.

use std::collections::BTreeMap;
use std::path::Path;

use kingbus_harness::tree::{files, none, root};

/// Returns the lines outside code blocks, with their line numbers.
fn prose(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut in_code = false;
    text.lines().enumerate().filter_map(move |(number, line)| {
        let fence = line.trim_start().starts_with("```");
        in_code ^= fence;
        (!fence && !in_code).then_some((number + 1, line))
    })
}

/// Returns the link targets of a page, with their line numbers.
fn links(text: &str) -> impl Iterator<Item = (usize, &str)> {
    prose(text).flat_map(|(number, line)| {
        let targets = line.split("](").skip(1);
        let targets = targets.filter_map(|rest| rest.split([')', ' ']).next());
        targets.map(move |target| (number, target))
    })
}

/// Returns the anchors that GitHub generates from a page's headings.
fn anchors(text: &str) -> Vec<String> {
    let headings = prose(text).filter(|(_, line)| line.starts_with('#'));
    let mut seen = BTreeMap::new();
    let anchor = |(_, line): (usize, &str)| {
        let words = line.trim_start_matches('#').trim().to_lowercase();
        let kept = words.replace(' ', "-");
        let kept: String = kept
            .chars()
            .filter(|c| c.is_alphanumeric() || ['-', '_'].contains(c))
            .collect();
        let before = seen.entry(kept.clone()).or_insert(0);
        *before += 1;
        match *before {
            1 => kept,
            times => format!("{kept}-{}", times - 1),
        }
    };
    headings.map(anchor).collect()
}

/// Returns the reason if a link on this page is broken.
fn link_error(page: &Path, link: &str) -> Option<&'static str> {
    if link.contains("://") || link.starts_with("mailto:") {
        return None;
    }
    let (file, heading) = link.split_once('#').unwrap_or((link, ""));
    let target = match file {
        "" => page.to_owned(),
        file => page.with_file_name("").join(file),
    };
    if !target.exists() {
        return Some("no such file");
    }
    let text = || std::fs::read_to_string(&target).unwrap_or_default();
    let is_there = heading.is_empty() || anchors(&text()).iter().any(|anchor| anchor == heading);
    (!is_there).then_some("no such heading")
}

#[test]
fn links_lead_somewhere() {
    let mut dead = Vec::new();
    for (page, text) in files("", ".md") {
        for (line, link) in links(&text) {
            if let Some(why) = link_error(&page, link) {
                dead.push(format!("{}:{line}: {link}: {why}", page.display()));
            }
        }
    }
    none("links that lead nowhere", dead);
}

#[test]
fn every_page_is_in_the_table_of_contents() {
    let docs = root().join("docs");
    let books = ["SUMMARY.md", "INTERNALS.md"];
    let contents = books
        .map(|name| std::fs::read_to_string(docs.join(name)).expect("text"))
        .concat();
    let listed = links(&contents).map(|(_, link)| link);
    let listed = Vec::from_iter(listed.chain(books).map(Path::new));
    let mut lost = Vec::new();
    for (page, _) in files("docs", ".md") {
        if !listed.contains(&page.strip_prefix(&docs).expect("in the tree")) {
            lost.push(format!(
                "{}: in neither docs/SUMMARY.md nor docs/INTERNALS.md",
                page.display()
            ));
        }
    }
    none("pages that nobody finds", lost);
}

#[test]
fn links_and_headings_are_found() {
    let text = "# A `b` c's\n```\n# no [x](y)\n```\n[x](d.md#e), [y](#f \"t\")\n## A b cs\n";
    assert_eq!(anchors(text), ["a-b-cs", "a-b-cs-1"]);
    assert_eq!(links(text).collect::<Vec<_>>(), [(5, "d.md#e"), (5, "#f")]);
}
