//! Turns the decisions of the core's [`Archiver`] and [`Verifier`] into the steps of one node's archiver.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use kingbus_archive::{
    Archiver, Cleanup, Contents, FORMAT, LastScn, LogState, Manifest, Object, ObjectName, Part,
    Recovery, Round, Transfer, Verifier, check_chain, check_owner,
};
use kingbus_base::types::Index;
use kingbus_binlog::gtid::GtidSet;
use kingbus_binlog::scn::Scn;
use kingbus_node::io::{AdminInput, ListedFile};

use super::LISTING_MS;
use super::store::{ArchiverError, Request, Response};
use crate::engine::Env;
use crate::models::bucket::{Body, OBJECT_BYTES};
use crate::rng::Rng;
use crate::schedule::CLUSTER;

/// The two tasks of a node's archiver, which run concurrently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Task {
    Rounds,
    Verification,
}

/// The archiver of one process.
#[derive(Default)]
pub(super) struct NodeArchiver {
    pub(super) archiver: Archiver,
    verifier: Verifier,
    /// The objects that could not be read, as they were then.
    pub(super) unreadable: BTreeMap<ObjectName, Object>,
    /// The latest status and listing.
    pub(super) log: Option<LogState>,
    seen: Option<Arc<Contents>>,
    round: Option<Round>,
    retry_ms: u64,
    listed_ms: u64,
    /// The node's request for a verification, and the one being answered.
    pub(super) requested: Option<Index>,
    verifying: Index,
    /// The node's applied index when it last received the result of a verification.
    pub(super) verified_at: Index,
    pub(super) tasks: [Progress; 2],
}

/// What a task has left to do, and what it has read.
#[derive(Default)]
pub(super) struct Progress {
    pub(super) steps: VecDeque<Step>,
    pub(super) contents: Arc<Contents>,
    pub(super) files: Vec<ListedFile>,
}

#[derive(Clone)]
pub(super) enum Step {
    Store(Request),
    SetPosition(Scn, Index),
    ListFiles(Index),
    /// Waits for a status that is newer than the listings.
    AwaitStatus,
    Plan(fn(&mut NodeArchiver, &mut Env<'_>, usize) -> NextSteps),
    Fail(ArchiverError),
}

pub(super) type NextSteps = Result<Vec<Step>, ArchiverError>;

impl NodeArchiver {
    /// Starts or continues a task after a new status. Returns whether its first step is due now.
    pub(super) fn wake(&mut self, task: Task, env: &Env<'_>, now_ms: u64) -> bool {
        let listing_ms = if env.timeline.is_healed() {
            LISTING_MS.default
        } else {
            LISTING_MS.get(env.settings)
        };
        let listings = [
            Step::Store(Request::List),
            Step::ListFiles(Index(0)),
            Step::AwaitStatus,
        ];
        let log = self.log.as_ref().expect("a status");
        let steps = &mut self.tasks[task as usize].steps;
        match (steps.front(), task) {
            (Some(Step::AwaitStatus), _) => drop(steps.pop_front()),
            (Some(_), _) => return false,
            (None, Task::Rounds) if now_ms < self.retry_ms => {}
            (None, Task::Rounds) => {
                self.round = self.archiver.begin(
                    log.clone(),
                    self.seen.as_deref(),
                    false,
                    env.settings.archiver_ms,
                    now_ms,
                );
                if let Some(round) = &self.round {
                    steps.extend(round.initial_pin().map(|at| Step::SetPosition(Scn(0), at)));
                    steps.extend(listings.into_iter().chain([Step::Plan(Self::plan_uploads)]));
                } else if log.is_leader && self.listed_ms + listing_ms <= now_ms {
                    self.listed_ms = now_ms;
                    steps.push_back(Step::Store(Request::List));
                }
            }
            (None, Task::Verification) => {
                if let Some(before) = self.requested.take() {
                    self.verifying = before;
                    steps.extend(listings.into_iter().chain([Step::Plan(Self::plan_reads)]));
                }
            }
        }
        !steps.is_empty()
    }

    pub(super) fn receive(&mut self, task: Task, response: Response, now_ms: u64) {
        match response {
            Response::Done => {}
            Response::Listed(contents) => {
                self.seen = Some(contents.clone());
                self.tasks[task as usize].contents = contents;
            }
            Response::Verified {
                file,
                unreadable,
                is_sound,
            } => {
                self.unreadable.extend(unreadable);
                if is_sound {
                    self.verifier
                        .passed(&self.tasks[task as usize].contents, &file, now_ms);
                }
            }
        }
    }

    /// Replaces a task's first step by those that follow from it. Returns the report for the node if
    /// the task ends.
    pub(super) fn end_step(
        &mut self,
        task: Task,
        next: NextSteps,
        now_ms: u64,
    ) -> Option<AdminInput> {
        let steps = &mut self.tasks[task as usize].steps;
        steps.pop_front();
        let error = next.as_ref().err().map(ArchiverError::to_string);
        match next {
            Ok(next) => next
                .into_iter()
                .rev()
                .for_each(|step| steps.push_front(step)),
            Err(_) => steps.clear(),
        }
        if !steps.is_empty() {
            return None;
        }
        if let Task::Verification = task {
            return Some(AdminInput::ArchiveVerified {
                before: self.verifying,
                error,
            });
        }
        match (&error, self.round.take()) {
            (Some(_), _) => self.retry_ms = now_ms + self.archiver.retry_ms(),
            (None, Some(round)) => self.archiver.complete(round),
            (None, None) => {}
        }
        Some(AdminInput::Archive { error })
    }

    /// Plans all uploads at once, so that a deposed leader keeps writing for longer than in the shell.
    fn plan_uploads(&mut self, env: &mut Env<'_>, node: usize) -> NextSteps {
        let id = Rng::new(env.seed ^ env.now_us, "part", node as u64).draw() as u32;
        let (
            Progress {
                contents, files, ..
            },
            log,
        ) = (&self.tasks[0], self.log.as_ref().expect("a status"));
        let Some(round) = self.round.as_ref().filter(|round| round.is_current(log)) else {
            self.round = None;
            return Ok(Vec::new());
        };
        let draft = |file: &ListedFile, before: &GtidSet, number| {
            let draft = Manifest {
                format: FORMAT,
                cluster: CLUSTER,
                name: file.file.name.clone(),
                before: before.clone().into(),
                gtids: file.gtids.clone(),
                scn: Scn(number),
                ..Manifest::default()
            };
            check_owner(contents, CLUSTER, log).and_then(|()| check_chain(contents, &draft))?;
            Ok(draft)
        };
        let refused = ArchiverError::Conflict;
        let rewind = log.rewind(contents, files);
        env.probes
            .hit_if(rewind.is_some(), "archive_position_rewound");
        let mut steps = Vec::from_iter(rewind.map(|(scn, entry)| Step::SetPosition(scn, entry)));
        let (round, files) = &round.narrowed(contents, files);
        for step in round.steps(contents, files) {
            let step = step.map_err(refused)?;
            let (LastScn::Known(scn) | LastScn::Search(scn)) = step.last;
            if let Some(transfer) = step.transfer {
                env.probes
                    .hit_if(transfer == Transfer::Repair, "archive_repaired");
                let mut file = draft(step.file, &step.before, scn.0).map_err(refused)?;
                file.object_bytes = Some(OBJECT_BYTES);
                steps.extend(upload(env, step.file, file, 0, transfer));
            }
            steps.push(Step::SetPosition(scn, step.pin));
        }
        if let Some(step) = round.open_step(contents, files).map_err(refused)? {
            let number = step.number_before + step.file.gtids.count();
            let mut file = draft(step.file, &step.before, number).map_err(refused)?;
            file.parts = step.kept_parts().to_vec();
            env.probes
                .hit_if(!file.parts.is_empty(), "archive_part_added");
            let start = file.parts.last().map_or(0, |last| last.end);
            let end = step.file.bytes;
            file.bytes = end;
            file.parts.push(Part {
                id,
                bytes: end - start,
                object_bytes: OBJECT_BYTES,
                end,
                ..Part::default()
            });
            steps.extend(upload(env, step.file, file, start, Transfer::New));
        }
        steps.extend([
            Step::Store(Request::List),
            Step::AwaitStatus,
            Step::Plan(Self::plan_deletes),
        ]);
        Ok(steps)
    }

    fn plan_deletes(&mut self, env: &mut Env<'_>, node: usize) -> NextSteps {
        let keep_s = Some(env.settings.archive_keep_s).filter(|keep_s| *keep_s > 0);
        let age = (keep_s, env.wall_clock_s(node));
        let now_ms = env.clock_ms(node);
        let contents = &self.tasks[0].contents;
        let log = self.log.as_ref().expect("a status");
        let is_current = self
            .round
            .as_ref()
            .is_some_and(|round| round.is_current(log));
        let mut steps = Vec::new();
        if is_current && check_owner(contents, CLUSTER, log).is_ok() {
            let recovery = Recovery::new(contents, Some(log));
            let unchecked = keep_s.and_then(|keep_s| recovery.backup_to_check(keep_s, age.1));
            steps.extend(unchecked.map(|backup| Step::Store(Request::CheckBackup(backup.clone()))));
            for cleanup in [Cleanup::Expired, Cleanup::Superseded] {
                let names = self.archiver.deletions(cleanup, contents, log, age, now_ms);
                steps.extend(
                    names
                        .into_iter()
                        .map(|name| Step::Store(Request::Delete(name))),
                );
            }
        }
        Ok(steps)
    }

    fn plan_reads(&mut self, env: &mut Env<'_>, node: usize) -> NextSteps {
        let now_ms = env.clock_ms(node);
        let Progress {
            contents, files, ..
        } = &self.tasks[1];
        let due = self
            .verifier
            .due(contents, files, Some(self.verifying), now_ms);
        let reads = due.into_iter().map(Request::Verify).chain([Request::List]);
        Ok(reads
            .map(Step::Store)
            .chain([Step::Plan(Self::verdict)])
            .collect())
    }

    /// Moves the position back if necessary, and then fails unless the purge may proceed.
    fn verdict(&mut self, env: &mut Env<'_>, _: usize) -> NextSteps {
        let (
            Progress {
                contents, files, ..
            },
            log,
        ) = (&self.tasks[1], self.log.as_ref().expect("a status"));
        let Some(file) = self.verifier.unverified(contents, files, self.verifying) else {
            env.probes.hit("archive_verified");
            return Ok(Vec::new());
        };
        env.probes.hit("archive_stopped_a_purge");
        let rewind = log.rewind(contents, files);
        let rewind = rewind.map(|(scn, entry)| Step::SetPosition(scn, entry));
        let fail = Step::Fail(ArchiverError::Unverified(file.to_string()));
        Ok(rewind.into_iter().chain([fail]).collect())
    }
}

/// Returns the steps that store a file from the position `start` on.
fn upload(
    env: &Env<'_>,
    listed: &ListedFile,
    file: Manifest,
    start: u64,
    transfer: Transfer,
) -> [Step; 3] {
    let mut content = GtidSet::new();
    for one in env.oracles.history.transactions() {
        if one.file == listed.file.ordinal && (start..listed.bytes).contains(&one.start) {
            content.add(one.recipe.gtid);
        }
    }
    let (name, _) = file.objects().last().expect("a file has data");
    let commit = Request::PutManifest {
        file: Arc::new(file),
        first: listed.file.first,
        overwrites: transfer == Transfer::Repair,
    };
    [
        Request::PutData(name.clone(), Body::Data(content)),
        Request::ReadBack(name),
        commit,
    ]
    .map(Step::Store)
}
