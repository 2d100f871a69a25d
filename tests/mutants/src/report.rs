//! Reports how many mutations of each file were detected and by what, and which survivors are
//! unexplained.

use std::collections::BTreeMap;

/// One line of the mutation list.
#[derive(Debug)]
pub struct ListedMutation {
    pub id: u32,
    pub line: u32,
    /// The file, the mutation and the source line, separated by tabs. This key is stable under
    /// edits elsewhere.
    pub key: String,
}

/// What detected a mutation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caught {
    Simulator,
    Tests,
    Nobody,
}

impl ListedMutation {
    pub fn parse(text: &str) -> Option<ListedMutation> {
        let mut parts = text.splitn(3, '\t');
        let (id, line) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        Some(ListedMutation {
            id,
            line,
            key: parts.next()?.to_owned(),
        })
    }

    pub fn file(&self) -> &str {
        self.key.split('\t').next().unwrap_or_default()
    }
}

/// Formats a table with one row per file and a total.
pub fn table(tried: &[(&ListedMutation, Caught)]) -> String {
    let (mut files, mut all) = (BTreeMap::<&str, [usize; 3]>::new(), [0; 3]);
    for (one, caught) in tried {
        files.entry(one.file()).or_default()[*caught as usize] += 1;
        all[*caught as usize] += 1;
    }
    let mut text = "file\ttried\tsimulator\tonly tests\tnobody\n".to_owned();
    for (name, [simulator, tests, nobody]) in files.into_iter().chain([("all", all)]) {
        text += &format!(
            "{name}\t{}\t{simulator}\t{tests}\t{nobody}\n",
            simulator + tests + nobody
        );
    }
    text
}

/// Returns the surviving mutations that are not listed in `explained`.
pub fn unexplained<'a>(
    tried: &[(&'a ListedMutation, Caught)],
    explained: &str,
) -> Vec<&'a ListedMutation> {
    let survivors = tried
        .iter()
        .filter(|(_, caught)| *caught == Caught::Nobody)
        .map(|(one, _)| *one);
    survivors
        .filter(|one| !explained.contains(&format!("\n{}\t", one.key)))
        .collect()
}
