//! The tables: who noticed how many changes of each file, and what is known of the survivors.

use std::collections::BTreeMap;

/// A line of the list of changes.
#[derive(Debug)]
pub struct Listed {
    pub id: u32,
    pub line: u32,
    /// File, change and the text of its line, with tabs between them. It outlives edits elsewhere.
    pub key: String,
}

/// Who noticed a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caught {
    Simulator,
    Tests,
    Nobody,
}

impl Listed {
    pub fn parse(text: &str) -> Option<Listed> {
        let mut parts = text.splitn(3, '\t');
        let (id, line) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        Some(Listed {
            id,
            line,
            key: parts.next()?.to_owned(),
        })
    }

    pub fn file(&self) -> &str {
        self.key.split('\t').next().unwrap_or_default()
    }
}

/// A line for each file, and one for all.
pub fn table(tried: &[(&Listed, Caught)]) -> String {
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

/// The changes that nobody noticed and that no line of `explained` begins with.
pub fn unexplained<'a>(tried: &[(&'a Listed, Caught)], explained: &str) -> Vec<&'a Listed> {
    let survivors = tried
        .iter()
        .filter(|(_, caught)| *caught == Caught::Nobody)
        .map(|(one, _)| *one);
    survivors
        .filter(|one| !explained.contains(&format!("\n{}\t", one.key)))
        .collect()
}
