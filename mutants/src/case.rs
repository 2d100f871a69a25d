//! A seed, a scenario or a test. It runs once without a change, which shows the changes that it reaches; it
//! cannot notice any other.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

/// No case takes so long without a change.
const ENDLESS: Duration = Duration::from_secs(600);

/// The simulator's exit code for a scenario that took another course. Any shift in time can lead to that, so
/// it counts only if it comes with so many other seeds, too.
const EXPECTATION: i32 = 13;
const VARIANTS_MIN: usize = 2;

/// So many changes before and behind one are around it.
const AROUND: u32 = 60;

/// A program with its arguments.
#[derive(Debug)]
pub struct Case {
    program: PathBuf,
    arguments: Vec<String>,
    /// Without a change.
    pub takes: Duration,
    /// Ascending.
    reached: Vec<u32>,
    /// Of a scenario: the same with other seeds, as far as they meet its expectations.
    pub variants: Vec<Case>,
}

impl Case {
    /// Runs it without a change, with a scratch file in `folder`. Error: it fails even so.
    pub fn survey(program: &Path, arguments: &[&str], folder: &Path) -> Result<Case, String> {
        let arguments = arguments.iter().map(|&one| one.to_owned()).collect();
        let mut case = Case {
            program: program.to_owned(),
            arguments,
            takes: ENDLESS,
            reached: Vec::new(),
            variants: Vec::new(),
        };
        let file = folder.join(format!("reached-{:?}", thread::current().id()));
        fs::write(&file, []).map_err(crate::failed(&file))?;
        let begun = Instant::now();
        if !case
            .run("KINGBUS_REACHED", &file, ENDLESS)
            .is_some_and(|ended| ended.success())
        {
            return Err(format!(
                "`{} {}` fails without a change",
                program.display(),
                case.name()
            ));
        }
        case.takes = begun.elapsed();
        let numbers = fs::read(&file).map_err(crate::failed(&file))?;
        case.reached = numbers
            .as_chunks()
            .0
            .iter()
            .copied()
            .map(u32::from_le_bytes)
            .collect();
        case.reached.sort_unstable();
        Ok(case)
    }

    pub fn name(&self) -> String {
        self.arguments.join(" ")
    }

    pub fn reaches(&self, change: u32) -> bool {
        self.reached.binary_search(&change).is_ok()
    }

    /// What it reaches of the code around a change.
    pub fn around(&self, change: u32) -> &[u32] {
        let [from, to] = [change.saturating_sub(AROUND), change + AROUND]
            .map(|end| self.reached.partition_point(|id| *id < end));
        &self.reached[from..to]
    }

    /// Whether it fails with the change, or does not end.
    pub fn notices(&self, change: u32) -> bool {
        match self.exit_code(change) {
            Some(EXPECTATION) => {
                self.variants.len() >= VARIANTS_MIN
                    && self
                        .variants
                        .iter()
                        .all(|other| other.exit_code(change) != Some(0))
            }
            code => code != Some(0),
        }
    }

    fn exit_code(&self, change: u32) -> Option<i32> {
        let ended = self.run(
            "KINGBUS_MUTANT",
            change.to_string(),
            10 * self.takes + Duration::from_secs(5),
        );
        ended.and_then(|ended| ended.code())
    }

    /// None: it takes longer than it may.
    fn run(&self, variable: &str, value: impl AsRef<OsStr>, may: Duration) -> Option<ExitStatus> {
        let mut command = Command::new(&self.program);
        command.args(&self.arguments).env(variable, value);
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let (mut child, begun) = (
            command.spawn().expect("what was built runs"),
            Instant::now(),
        );
        while begun.elapsed() < may {
            match child.try_wait().expect("a child can be asked for") {
                None => sleep(Duration::from_millis(1)),
                ended => return ended,
            }
        }
        // An error means that it has ended just now.
        let _ = child.kill();
        let _ = child.wait();
        None
    }
}
