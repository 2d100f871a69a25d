//! Runs `kingbus undo` as a script or with `--apply`, and parses what it reports.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::process::Command;

use kingbus_fixtures::rng::Rng;
use kingbus_harness::binaries;
use kingbus_harness::cdc::Stage;

use super::schema::one_in;
use super::snapshot::Label;

const CLIENT_OPTIONS: [&str; 4] = [
    "--default-character-set=utf8mb4",
    "--default-character-set=latin1",
    "--safe-updates",
    "--init-command=SET time_zone = '-09:30', sql_mode = 'ANSI', foreign_key_checks = 0",
];

pub(crate) struct Undo {
    pub arguments: Vec<String>,
    pub on_conflict: &'static str,
    pub ignored: Vec<&'static str>,
    /// An option of the client that runs the script, or `None` for `--apply`.
    client_option: Option<&'static str>,
}

pub(crate) struct Output {
    pub text: String,
    pub is_success: bool,
    pub is_from_script: bool,
}

#[derive(Default)]
pub(crate) struct Listing {
    pub skipped: BTreeSet<Label>,
    pub dangling: BTreeSet<Label>,
    pub differs: BTreeSet<Label>,
    /// Other lines that a script printed.
    pub unexpected: Vec<String>,
}

impl Undo {
    pub(crate) fn generate(rng: &mut Rng, stage: &Stage, database: &str, gtids: String) -> Undo {
        let mut arguments = vec!["undo".to_owned(), gtids];
        let client_option = one_in(rng, 2).then(|| *rng.pick(&CLIENT_OPTIONS));
        if client_option.is_none() {
            arguments.extend(["--apply", "--yes", "--user=root"].map(str::to_owned));
            arguments.extend([
                format!("--host=127.0.0.1:{}", stage.source.port()),
                format!("--batch-size={}", rng.pick(&[1, 1, 2, 5, 1000])),
                format!(
                    "--state-file={}/{database}.json",
                    stage.scratch.path().display()
                ),
            ]);
        } else {
            arguments.push("--ignore=reruns".to_owned());
        }
        let on_conflict = ["stop", "skip", "overwrite"][rng.below(3) as usize];
        Undo {
            arguments,
            on_conflict,
            ignored: Vec::new(),
            client_option,
        }
    }

    pub(crate) fn run(&self, stage: &Stage, transcript: &mut Vec<String>) -> Output {
        let ignored = self.ignored.join(",");
        let mut arguments: Vec<_> = self.arguments.iter().map(String::as_str).collect();
        arguments.extend(["--on-conflict", self.on_conflict]);
        if !ignored.is_empty() {
            arguments.extend(["--ignore", &ignored]);
        }
        stage.catch_up();
        let (text, is_success) = stage.node().command(&arguments, None);
        let is_success = is_success || text.contains("The undo has finished, but is incomplete");
        transcript.push(format!("$ kingbus {}\n{text}", arguments.join(" ")));
        let (Some(option), true) = (self.client_option, is_success) else {
            return Output {
                text,
                is_success,
                is_from_script: false,
            };
        };
        let file = stage.scratch.path().join("undo.sql");
        fs::write(&file, text.rsplit_once("\nUndo of").expect("a summary").0).expect("written");
        let output = Command::new(binaries::mysql_tool_of(stage.source.version(), "mysql"))
            .args(["--no-defaults", "--force", "--user=root", option])
            .arg(format!("--socket={}", stage.source.socket().display()))
            .stdin(File::open(file).expect("the script"))
            .output()
            .expect("mysql runs");
        let is_success = output.stderr.is_empty();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        transcript.push(format!("$ mysql --force {option}\n{text}"));
        Output {
            // MariaDB's client repeats a failed statement, which has the text of all its possible errors.
            text: text.split("--------------\n").step_by(2).collect(),
            is_success,
            is_from_script: true,
        }
    }
}

impl Output {
    /// Whether a refusal advises this value of `--ignore`.
    pub(crate) fn advises(&self, obstacle: &str) -> bool {
        let advice = self.text.split("add --ignore ").skip(1);
        advice
            .filter_map(|rest| rest.split_whitespace().next())
            .any(|list| list.contains(obstacle))
    }

    /// Returns N of "N of M row changes are committed".
    pub(crate) fn committed(&self) -> Option<usize> {
        let (start, _) = self.text.split_once(" row changes are committed")?;
        start.split_whitespace().nth_back(2)?.parse().ok()
    }
}

impl Listing {
    pub(crate) fn add(&mut self, output: &Output) {
        let mut header = "";
        for line in output.text.lines() {
            if matches!(line, "skipped" | "dangling" | "differs") {
                header = line;
                continue;
            }
            let kind = if output.is_from_script {
                header
            } else {
                line.split([' ', ':']).next().unwrap_or_default()
            };
            match (&*kind.to_lowercase(), parse_label(line)) {
                ("skipped", Some(label)) => self.skipped.extend([label]),
                ("dangling", Some(label)) => self.dangling.extend([label]),
                ("differs", Some(label)) => self.differs.extend([label]),
                _ if output.is_from_script => self.unexpected.push(line.to_owned()),
                _ => {}
            }
        }
    }
}

/// Parses `db.t a=1 b=x`, which a reason may follow.
fn parse_label(line: &str) -> Option<Label> {
    let (table, key) = line.split_once('.')?.1.split(':').next()?.split_once(' ')?;
    let values = key.split(' ').take_while(|word| word.contains('='));
    Some(values.chain([table]).map(str::to_owned).collect())
}
