//! Runs one test case: a seed, a scenario or a test. Each case first runs without a mutation to
//! find the mutations that it reaches, since it cannot detect any others.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

/// Timeout for a case without a mutation.
const TIMEOUT: Duration = Duration::from_secs(600);

/// The simulator's exit code for a scenario that missed its expectations. Any timing shift can
/// cause that, so it counts only if it also happens with at least `VARIANTS_MIN` other seeds.
const EXPECTATION: i32 = 13;
const VARIANTS_MIN: usize = 2;

/// Number of mutations before and after a given one that form its neighborhood.
const NEIGHBORHOOD: u32 = 60;

/// A test binary with its arguments.
#[derive(Debug)]
pub struct Case {
    program: PathBuf,
    arguments: Vec<String>,
    /// Run time without a mutation.
    pub takes: Duration,
    /// IDs of the mutations that it reaches, ascending.
    reached: Vec<u32>,
    /// For a scenario, the same scenario with other seeds that meet its expectations.
    pub variants: Vec<Case>,
}

impl Case {
    /// Runs the case without a mutation, using a scratch file in `directory`. Returns an error if
    /// it fails even so.
    pub fn survey(program: &Path, arguments: &[&str], directory: &Path) -> Result<Case, String> {
        let arguments = arguments.iter().map(|&one| one.to_owned()).collect();
        let mut case = Case {
            program: program.to_owned(),
            arguments,
            takes: TIMEOUT,
            reached: Vec::new(),
            variants: Vec::new(),
        };
        let file = directory.join(format!("reached-{:?}", thread::current().id()));
        fs::write(&file, []).map_err(crate::failed(&file))?;
        let begun = Instant::now();
        if !case
            .run("KINGBUS_REACHED", &file, TIMEOUT)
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

    /// Returns the mutations near `change` that this case reaches.
    pub fn reached_near(&self, change: u32) -> &[u32] {
        let [from, to] = [change.saturating_sub(NEIGHBORHOOD), change + NEIGHBORHOOD]
            .map(|end| self.reached.partition_point(|id| *id < end));
        &self.reached[from..to]
    }

    /// Whether the case fails or times out with the mutation enabled.
    pub fn detects(&self, change: u32) -> bool {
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

    /// Runs the case. Returns `None` on a timeout.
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
        // An error means that the process has just exited.
        let _ = child.kill();
        let _ = child.wait();
        None
    }
}
