//! Tests a set of mutations, first with the simulator and then with the core's tests.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fs, thread};

use clap::Args;

use crate::case::Case;
use crate::failed;
use crate::report::{Caught, ListedMutation, table, unexplained};

/// The additional seeds with which each scenario is run.
const VARIANTS: [u64; 3] = [101, 102, 103];

/// Slower scenarios get no variants and no priority.
const SLOW: Duration = Duration::from_millis(150);

/// Options for a mutation testing run.
#[derive(Debug, Args)]
pub struct Trial {
    /// The list that `write` made.
    #[arg(long)]
    list: PathBuf,
    /// The simulator built with the mutations.
    #[arg(long)]
    simulator: PathBuf,
    /// The tests of the core built with the mutations.
    #[arg(long = "test")]
    tests: Vec<PathBuf>,
    /// The scenario directory.
    #[arg(long)]
    scenarios: PathBuf,
    /// The directory of `survivors.tsv`, where `last.tsv` is written.
    #[arg(long)]
    tables: PathBuf,
    /// Number of mutations to sample.
    #[arg(long, default_value_t = 300)]
    sample: usize,
    /// The seed for sampling mutations.
    #[arg(long)]
    draw: Option<u64>,
    /// Only these.
    #[arg(long, value_name = "NUMBER")]
    only: Vec<u32>,
    /// Seeds of the simulator to choose from.
    #[arg(long, default_value_t = 2000)]
    seeds: u64,
    /// Seconds of simulation per mutation.
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// Number of parallel jobs.
    #[arg(long, default_value_t = 1)]
    jobs: usize,
}

impl Trial {
    /// Tests the mutations and prints what detected each one.
    pub fn run(&self) -> Result<(), String> {
        let read = |path: &Path| fs::read_to_string(path).map_err(failed(path));
        let explained = read(&self.tables.join("survivors.tsv"))?;
        let mut all: Vec<ListedMutation> = read(&self.list)?
            .lines()
            .filter_map(ListedMutation::parse)
            .collect();
        let count = all.len();
        let clock = SystemTime::now().duration_since(UNIX_EPOCH);
        let draw = self
            .draw
            .unwrap_or_else(|| clock.map_or(1, |time| time.as_secs()));
        let drawn = match self.only.is_empty() {
            true => sample(&mut all, self.sample, draw),
            false => all
                .into_iter()
                .filter(|one| self.only.contains(&one.id))
                .collect(),
        };
        let (tests, schedules) = (self.survey_tests()?, self.survey_schedules()?);
        let tried = self.each(&drawn, |one| {
            let (caught, how) = self.find_detector(one.id, &schedules, &tests);
            println!("{caught:?}\t{}\t{}\t{}\t{how}", one.id, one.line, one.key);
            (one, caught)
        });
        let (seeds, seconds) = (self.seeds, self.seconds);
        let table = format!(
            "# Of {count} changes: --draw {draw} --seeds {seeds} --seconds {seconds}\n{}",
            table(&tried)
        );
        println!("\n{table}");
        for one in unexplained(&tried, &explained) {
            println!(
                "not in survivors.tsv: change {}, {}:{}",
                one.id,
                one.file(),
                one.line
            );
        }
        let last = self.tables.join("last.tsv");
        match self.only.is_empty() {
            true => fs::write(&last, table).map_err(failed(&last)),
            false => Ok(()),
        }
    }

    fn find_detector(&self, id: u32, schedules: &[Case], tests: &[Case]) -> (Caught, String) {
        let [mut schedules, tests] = [schedules, tests].map(|all| {
            all.iter()
                .filter(|case| case.reaches(id))
                .collect::<Vec<_>>()
        });
        // Scenarios first, then the fastest schedule for each code path, then the second fastest,
        // and so on.
        let mut ways = BTreeMap::<&[u32], usize>::new();
        schedules.sort_by_cached_key(|&case| match case.variants.is_empty() {
            true => *ways
                .entry(case.reached_near(id))
                .and_modify(|nth| *nth += 1)
                .or_insert(1),
            false => 0,
        });
        let mut in_time = schedules
            .iter()
            .scan(Duration::from_secs(self.seconds), |left, case| {
                *left = left.checked_sub(case.takes)?;
                Some(case)
            });
        if let Some(case) = in_time.find(|case| case.detects(id)) {
            return (Caught::Simulator, case.name());
        }
        let reached = format!("reached by {} schedules", schedules.len());
        match tests.iter().find(|case| case.detects(id)) {
            Some(case) => (Caught::Tests, format!("{reached}; {}", case.name())),
            None => (
                Caught::Nobody,
                format!("{reached} and {} tests", tests.len()),
            ),
        }
    }

    /// Surveys the scenarios and seeds, and returns them fastest first.
    fn survey_schedules(&self) -> Result<Vec<Case>, String> {
        let files = fs::read_dir(&self.scenarios).and_then(Iterator::collect::<Result<Vec<_>, _>>);
        let mut files = files.map_err(failed(&self.scenarios))?;
        let directories: Vec<_> = files.extract_if(.., |file| file.path().is_dir()).collect();
        for directory in directories {
            files.extend(
                fs::read_dir(directory.path())
                    .map_err(failed(&self.scenarios))?
                    .flatten(),
            );
        }
        let mut cases = self.each(&files, |file| self.survey_scenario(&file.path()));
        let seeds: Vec<_> = (0..self.seeds)
            .map(|seed| format!("--seed={seed}"))
            .collect();
        cases.extend(self.each(&seeds, |seed| {
            self.survey(&self.simulator, &["run", "--quiet", seed])
        }));
        quickest_first(cases)
    }

    fn survey_scenario(&self, file: &Path) -> Result<Case, String> {
        let survey = |file: &Path| {
            self.survey(
                &self.simulator,
                &["run", "--quiet", &format!("--file={}", file.display())],
            )
        };
        let (mut case, text) = (
            survey(file)?,
            fs::read_to_string(file).map_err(failed(file))?,
        );
        let rest: String = text
            .split_inclusive('\n')
            .filter(|line| !line.starts_with("seed:"))
            .collect();
        for seed in VARIANTS.iter().filter(|_| case.takes < SLOW) {
            let other = self
                .list
                .with_file_name(file.file_name().expect("a file"))
                .with_extension(seed.to_string());
            fs::write(&other, format!("seed: {seed}\n{rest}")).map_err(failed(&other))?;
            case.variants.extend(survey(&other));
        }
        Ok(case)
    }

    /// Surveys the tests, and returns them fastest first.
    fn survey_tests(&self) -> Result<Vec<Case>, String> {
        let mut all = Vec::new();
        for program in &self.tests {
            let list = Command::new(program)
                .arg("--list")
                .output()
                .map_err(failed(program))?;
            let list = String::from_utf8_lossy(&list.stdout);
            all.extend(
                list.lines()
                    .filter_map(|line| Some((program, line.strip_suffix(": test")?.to_owned()))),
            );
        }
        let cases = self.each(&all, |(program, name)| {
            self.survey(program, &["--exact", name])
        });
        quickest_first(cases)
    }

    fn survey(&self, program: &Path, arguments: &[&str]) -> Result<Case, String> {
        Case::survey(
            program,
            arguments,
            self.list.parent().expect("a file is in a directory"),
        )
    }

    /// Maps `work` over `all` on several threads.
    fn each<'a, T: Sync, U: Send>(&self, all: &'a [T], work: impl Fn(&'a T) -> U + Sync) -> Vec<U> {
        let mut done: Vec<Option<U>> = all.iter().map(|_| None).collect();
        let left = Mutex::new(all.iter().zip(&mut done));
        let next = || left.lock().expect("no trial panics").next();
        thread::scope(|scope| {
            for _ in 0..self.jobs.max(1) {
                scope.spawn(|| {
                    std::iter::from_fn(next).for_each(|(one, done)| *done = Some(work(one)))
                });
            }
        });
        done.into_iter().flatten().collect()
    }
}

fn quickest_first(cases: Vec<Result<Case, String>>) -> Result<Vec<Case>, String> {
    let mut cases = cases.into_iter().collect::<Result<Vec<_>, _>>()?;
    cases.sort_by_key(|case| case.takes);
    Ok(cases)
}

/// Draws a uniform random sample of `count` mutations.
fn sample(all: &mut Vec<ListedMutation>, count: usize, draw: u64) -> Vec<ListedMutation> {
    let mut state = draw | 1;
    let mut drawn = Vec::new();
    while drawn.len() < count && !all.is_empty() {
        // Xorshift, then the upper bits of a product.
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        let random = state.wrapping_mul(0x2545_F491_4F6C_DD1D) >> 32;
        drawn.push(all.swap_remove(random as usize % all.len()));
    }
    drawn
}
