//! Runs the protocol against a model of the server and the disk, with faults at every step.

use super::*;

const ROWS: usize = 7;
const BATCH: usize = 3;

const SELECTION: Selection = Selection {
    request: 1,
    range: (5, 6),
    rows: ROWS as u64,
    transactions: 2,
    is_resumable: true,
};

/// The run ends at this step, either before its effect or before its reply.
#[derive(Clone, Copy, Debug)]
struct Fault {
    step: usize,
    has_effect: bool,
}

/// Like a table without a key, it would take a change twice.
#[derive(Clone, Debug, Default)]
struct World {
    identity: &'static str,
    /// How often each change has been committed.
    applied: [u32; ROWS],
    conflicts: Vec<usize>,
    commits: u64,
    /// The end of the last committed batch.
    processed: u64,
    batch: std::ops::Range<usize>,
    file: Option<Vec<u8>>,
    reported: Option<Progress>,
}

impl World {
    /// Returns whether the run has met its fault.
    fn run(
        &mut self,
        selection: Selection,
        is_fault: impl Fn(usize, &Action<'_>) -> Option<bool>,
    ) -> Result<bool, ResumeError> {
        self.batch = 0..0;
        let saved = self
            .file
            .as_deref()
            .map(|json| Journal::parse(json).unwrap());
        let mut apply = Apply::new(selection, self.server(), saved)?;
        for step in 0..1_000 {
            let Some(action) = apply.action() else {
                return Ok(false);
            };
            if let Some(has_effect) = is_fault(step, &action) {
                if has_effect {
                    self.execute(action);
                }
                self.check_claim(apply.committed());
                return Ok(true);
            }
            let event = self.execute(action);
            apply.handle(event)?;
        }
        panic!("the run does not end");
    }

    fn finish(&mut self) -> Result<bool, ResumeError> {
        self.run(SELECTION, |_, _| None)
    }

    fn execute(&mut self, action: Action<'_>) -> Event {
        match action {
            Action::Observe(doubt) => {
                let ask = |witness: &Witness| {
                    self.applied[witness.query.parse::<usize>().unwrap()].to_string()
                };
                return Event::Observed(doubt.witnesses.iter().map(ask).collect());
            }
            Action::Skip(processed) => {
                self.batch = processed as usize..processed as usize;
                return Event::Skipped {
                    processed,
                    fingerprint: processed,
                    has_repeats: self.applied[processed as usize..].contains(&1),
                };
            }
            Action::Verify => return Event::Verified(self.applied[self.batch.end - 1] > 0),
            Action::Write(committed) => return self.write(committed),
            Action::Compare(nth) => {
                let row = self.batch.start + nth;
                let witness = Witness {
                    query: row.to_string(),
                    before: self.applied[row].to_string(),
                    after: (self.applied[row] + self.effect(row)).to_string(),
                };
                return Event::Compared {
                    witness,
                    is_slow: false,
                };
            }
            Action::Inspect => return Event::Inspected(self.server()),
            Action::Commit => {
                self.processed = self.batch.end as u64;
                self.commits += 1;
                for row in std::mem::take(&mut self.batch) {
                    self.applied[row] += self.effect(row);
                }
            }
            Action::Confirm(_) => {}
            Action::Save(journal) => self.file = Some(serde_json::to_vec(journal).unwrap()),
            Action::Report(progress) => self.reported = Some(progress.clone()),
            Action::Remove => self.file = None,
        }
        Event::Done
    }

    fn write(&mut self, committed: &Progress) -> Event {
        assert!(self.batch.is_empty());
        let start = committed.processed as usize;
        self.batch = start..ROWS.min(start + BATCH);
        let skipped = self
            .batch
            .clone()
            .filter(|row| self.effect(*row) == 0)
            .count();
        let progress = Progress {
            processed: self.batch.end as u64,
            skipped: committed.skipped + skipped as u64,
            fingerprint: Some(self.batch.end as u64),
            ..Progress::default()
        };
        Event::Written {
            progress,
            session: String::new(),
            candidates: self.batch.len(),
        }
    }

    fn effect(&self, row: usize) -> u32 {
        u32::from(!self.conflicts.contains(&row))
    }

    fn server(&self) -> ServerState {
        ServerState {
            identity: self.identity.to_owned(),
            executed: format!("0-1-{}", self.commits + 1).parse().unwrap(),
        }
    }

    fn check_claim(&self, (committed, is_in_doubt): (u64, bool)) {
        assert!(committed <= self.processed);
        let end = committed as usize + if is_in_doubt { BATCH } else { 0 };
        assert!(
            self.applied.iter().skip(end).all(|count| *count == 0),
            "{self:?}"
        );
    }
}

/// Tries every fault in each of the next runs. Returns the number of histories.
fn explore(world: &World, faults_left: u32, history: &[Fault]) -> usize {
    let mut finished = world.clone();
    if finished.reported.is_none() {
        finished.finish().unwrap();
        assert_eq!(finished.file, None);
    }
    assert_eq!(
        finished.applied,
        std::array::from_fn(|row| world.effect(row)),
        "{history:?}"
    );
    assert_eq!(
        finished.reported.unwrap().skipped,
        world.conflicts.len() as u64,
        "{history:?}"
    );
    let mut histories = 1;
    if faults_left == 0 || world.reported.is_some() {
        return histories;
    }
    for fault in (0..).flat_map(|step| [false, true].map(|has_effect| Fault { step, has_effect })) {
        let mut next = world.clone();
        if !next
            .run(SELECTION, |step, _| {
                (step == fault.step).then_some(fault.has_effect)
            })
            .unwrap()
        {
            break;
        }
        histories += explore(&next, faults_left - 1, &[history, &[fault]].concat());
    }
    histories
}

fn interrupted_at_commit(has_effect: bool) -> World {
    let mut world = World::default();
    let second_commit = |step, action: &Action<'_>| {
        (step > 10 && matches!(action, Action::Commit)).then_some(has_effect)
    };
    assert_eq!(world.run(SELECTION, second_commit), Ok(true));
    world
}

#[test]
fn each_change_is_committed_once_despite_two_faults_at_any_steps() {
    for conflicts in [vec![], vec![0, 2, 6], vec![3, 4, 5]] {
        assert!(
            explore(
                &World {
                    conflicts,
                    ..World::default()
                },
                2,
                &[]
            ) > 1_000
        );
    }
}

#[test]
fn later_write_to_one_row_does_not_fake_the_outcome() {
    for row in BATCH..2 * BATCH {
        for is_committed in [false, true] {
            let mut world = interrupted_at_commit(is_committed);
            world.applied[row] ^= 1;
            assert_eq!(world.clone().finish(), Err(ResumeError::UnknownOutcome));
            // A third value says nothing, and the other witnesses decide.
            world.applied[row] = 10;
            world.finish().unwrap();
            assert_eq!(world.commits, 3);
        }
    }
}

#[test]
fn progress_belongs_to_one_server_and_one_selection() {
    let world = interrupted_at_commit(false);
    let mut other = World {
        identity: "copy",
        ..world.clone()
    };
    assert_eq!(other.finish(), Err(ResumeError::OtherServer(String::new())));
    let mut restored = World {
        file: world.file.clone(),
        ..World::default()
    };
    assert_eq!(restored.finish(), Err(ResumeError::LostBatches));
    for selection in [
        Selection {
            transactions: 3,
            ..SELECTION
        },
        Selection {
            rows: 8,
            ..SELECTION
        },
    ] {
        assert_eq!(
            world.clone().run(selection, |_, _| None),
            Err(ResumeError::OtherRows)
        );
    }
    let journal = Journal::parse(&world.file.unwrap()).unwrap();
    assert!(journal.is_replicated_to(&other.server()));
    assert!(!journal.is_replicated_to(&restored.server()));
}

#[test]
fn range_is_saved_before_the_first_batch() {
    let mut world = World::default();
    world
        .run(SELECTION, |_, action| {
            matches!(action, Action::Write(_)).then_some(false)
        })
        .unwrap();
    assert_eq!(
        Journal::parse(world.file.as_ref().unwrap()).unwrap().range,
        SELECTION.range
    );
    world.identity = "other";
    assert_eq!(world.finish(), Ok(false));
}

#[test]
fn first_batch_that_cannot_roll_back_is_not_repeated() {
    let selection = Selection {
        is_resumable: false,
        ..SELECTION
    };
    let mut world = World::default();
    world
        .run(selection, |_, action| {
            matches!(action, Action::Write(_)).then_some(true)
        })
        .unwrap();
    assert_eq!(
        world.run(selection, |_, _| None),
        Err(ResumeError::NotTransactional)
    );
}

#[test]
fn changes_that_someone_else_has_reversed_stop_a_resumed_run() {
    for is_committed in [false, true] {
        let mut world = interrupted_at_commit(is_committed);
        world.applied[ROWS - 1] = 1;
        assert_eq!(world.finish(), Err(ResumeError::Repeats));
    }
}

#[test]
fn journal_of_version_1_0_resumes_only_where_its_rows_are() {
    let json = br#"{"request":1,"range":[5,6],"rows":7,"committed":{"processed":3,"skipped":0},
        "in_doubt":[{"processed":6,"skipped":0},{"query":"5","before":"0","after":"1"}]}"#;
    for is_committed in [false, true] {
        let mut world = World {
            file: Some(json.to_vec()),
            ..interrupted_at_commit(is_committed)
        };
        world.finish().unwrap();
        assert_eq!(world.applied, [1; ROWS]);
    }
    let mut other = World {
        file: Some(json.to_vec()),
        ..World::default()
    };
    assert_eq!(other.finish(), Err(ResumeError::LostBatches));
}
