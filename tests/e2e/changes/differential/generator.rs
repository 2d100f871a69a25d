//! Derives SQL from `grammar.txt`, with random quoting, letter case, white space and comments.

use std::collections::BTreeMap;

use kingbus_harness::mysqld::Version;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{Rng, SeedableRng};

use super::source::{Name, Table, Tables, quote};

const TABLE_NAMES: &str = "t|T|Orders|_t_new|1t|1e3|é|ΟΔΟΣ|a b|x.y|select|exchange";
const COLUMN_NAMES: &str = "a|b|C|d|e|é|a_2|Ж|表|İ|ΟΣ|first|after|charset|comment|key|primary|x`y|\
                            a b|q\"\\|1a|0x|1e3|a$|n|x|serial|my_row_id";
const INDEX_NAMES: &str = "a|b|a_2|i|j|K|type|é";
const RESERVED: [&str; 4] = ["select", "key", "primary", "1e3"];
const SEPARATORS: [&str; 9] = [
    "\n",
    "\t",
    "\r\n",
    "\x0b",
    "/**/",
    " /* , DROP a ' */ ",
    " -- FIRST '\n",
    "#`\n",
    " /*!99999 UNSIGNED, */ ",
];

pub(crate) struct Generator {
    pub rng: StdRng,
    rules: BTreeMap<&'static str, Vec<&'static str>>,
    version: Version,
    pub databases: [String; 2],
    pub folds_case: bool,
    pub has_ansi_quotes: bool,
    /// The table that the statement is about, and another one.
    subjects: [Name; 2],
    /// The subject's columns, and those that the statement has defined so far.
    columns: Vec<String>,
    indexes: Vec<String>,
}

impl Generator {
    pub(crate) fn new(seed: u64, version: Version, folds_case: bool) -> Generator {
        // MariaDB has parts of both dialects, and rejects the rest.
        let foreign: &[&str] = match version {
            Version::Maria10_11 | Version::Maria11_8 => &[],
            Version::V5_7 => &["@8", "@M"],
            Version::V8_0 | Version::V8_4 | Version::V9_6 | Version::V9_7 => &["@5", "@M"],
        };
        let mut rules = BTreeMap::<_, Vec<_>>::new();
        let lines = include_str!("grammar.txt")
            .lines()
            .filter(|line| !line.starts_with('#'));
        for (rule, alternatives) in lines.filter_map(|line| line.split_once(" = ")) {
            for text in alternatives
                .split('|')
                .map(str::trim)
                .filter(|text| !foreign.iter().any(|tag| text.contains(tag)))
            {
                let weighted = text
                    .split_once('*')
                    .and_then(|(n, rest)| Some((n.parse().ok()?, rest)));
                let (weight, text) = weighted.unwrap_or((1, text));
                let text = text
                    .trim()
                    .strip_prefix('@')
                    .map_or(text, |tagged| &tagged[1..]);
                rules.entry(rule).or_default().extend(vec![text; weight]);
            }
        }
        Generator {
            rng: StdRng::seed_from_u64(seed),
            rules,
            version,
            databases: ["one", "two"].map(|name| format!("{name}{seed}")),
            folds_case,
            has_ansi_quotes: false,
            subjects: Default::default(),
            columns: Vec::new(),
            indexes: Vec::new(),
        }
    }

    pub(crate) fn one_in(&mut self, n: u32) -> bool {
        self.rng.random_ratio(1, n)
    }

    pub(crate) fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices.choose(&mut self.rng).expect("a choice").clone()
    }

    /// Derives a statement about one of these tables.
    pub(crate) fn statement(&mut self, rule: &str, tables: &Tables) -> String {
        self.subjects = [(); 2].map(|()| {
            tables
                .keys()
                .choose(&mut self.rng)
                .cloned()
                .unwrap_or_default()
        });
        let empty = Table::default();
        let subject = tables
            .get(&self.subjects[0])
            .filter(|_| rule != "create")
            .unwrap_or(&empty);
        self.columns = subject
            .columns
            .iter()
            .map(|column| column.name.clone())
            .collect();
        self.indexes.clone_from(&subject.indexes);
        let (mut text, is_odd) = (String::new(), self.one_in(2));
        for token in self.expand(rule) {
            if is_odd && self.one_in(6) {
                text += self.pick(&SEPARATORS);
            } else if !(text.is_empty() || is_odd && (text.ends_with([',', ')']) || token == "(")) {
                text += " ";
            }
            text += &token;
        }
        text + self.pick(&["", "", "", ";", " -- end", " /* end */"])
    }

    /// Derives a rule that does not depend on the schema.
    pub(crate) fn derive(&mut self, rule: &str) -> String {
        self.expand(rule).join(" ")
    }

    fn expand(&mut self, rule: &str) -> Vec<String> {
        let Some(alternatives) = self.rules.get(rule) else {
            return vec![self.name(rule)];
        };
        let mut tokens = Vec::new();
        for word in alternatives
            .choose(&mut self.rng)
            .expect(rule)
            .split_whitespace()
        {
            match word.strip_prefix('<').and_then(|rest| rest.split_once('>')) {
                Some((_, "?")) if !self.one_in(3) => {}
                Some((rule, _)) => tokens.extend(self.expand(rule)),
                None if !word.contains('\'') && self.one_in(3) => {
                    tokens.push(word.to_lowercase().replace('~', " "))
                }
                None => tokens.push(word.replace('~', " ")),
            }
        }
        tokens
    }

    fn name(&mut self, rule: &str) -> String {
        let database = self.pick(&self.databases.clone());
        let mut any = |names: &str| {
            names
                .split('|')
                .choose(&mut self.rng)
                .expect("a name")
                .to_owned()
        };
        let name = match rule {
            "database" => return self.identifier(&database, self.folds_case),
            "table" => return self.table(self.subjects[0].clone()),
            "other_table" => return self.table(self.subjects[1].clone()),
            "new_table" => {
                let name = any(TABLE_NAMES);
                return self.table((database, name));
            }
            "new_column" => {
                let name = any(COLUMN_NAMES);
                self.columns.push(name.clone());
                name
            }
            "column" => any(&self.columns.join("|")),
            "new_index" => any(INDEX_NAMES),
            "index" => any(&self.indexes.join("|")),
            _ => panic!("the grammar has no rule {rule}"),
        };
        let name = self.identifier(&name, true);
        match self.version <= Version::V5_7 && self.one_in(20) {
            true => format!("{}.{name}", quote(&self.subjects[0].1)),
            false => name,
        }
    }

    fn table(&mut self, (database, table): Name) -> String {
        let [database, table] =
            [database, table].map(|name| self.identifier(&name, self.folds_case));
        match self.rng.random_range(0..8) {
            0 if self.version <= Version::V5_7 => format!(".{table}"),
            0..=2 => table,
            3 => format!("{database} . {table}"),
            _ => format!("{database}.{table}"),
        }
    }

    fn identifier(&mut self, name: &str, ignores_case: bool) -> String {
        let is_plain = name
            .chars()
            .all(|c| c.is_alphanumeric() || "_$".contains(c))
            && !RESERVED.contains(&&*name.to_lowercase());
        let name = if ignores_case && self.one_in(4) {
            name.to_uppercase()
        } else {
            name.to_owned()
        };
        if is_plain && !self.one_in(3) {
            name
        } else if self.has_ansi_quotes && self.one_in(2) {
            format!("\"{}\"", name.replace('"', "\"\""))
        } else {
            quote(&name)
        }
    }
}
