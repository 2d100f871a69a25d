//! Executes the decisions of the core's [`Archiver`] and [`Verifier`] on each node, one request at a
//! time, as `shell-tokio/daemon/src/archiver/` does. The requests to the store are in `archive_requests`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use kingbus_api::status::Status;
use kingbus_archive::{
    Archiver, Cleanup, Conflict, Contents, FORMAT, LastScn, LogState, Manifest, Object, ObjectName,
    Part, Round, Transfer, Verifier, check_chain, check_owner,
};
use kingbus_base::types::Index;
use kingbus_binlog::gtid::GtidSet;
use kingbus_binlog::scn::Scn;
use kingbus_log::state::consumers::{ARCHIVE, Consumer, ConsumerChange};
use kingbus_node::io::{AdminEffect, AdminInput, Input, ListedFile};

use super::archive_requests::Request;
use super::{Event, World};
use crate::models::bucket::{Body, OBJECT_BYTES};
use crate::models::operator::ARCHIVER_TOKENS;
use crate::oracles::Violation;
use crate::schedule::CLUSTER;

/// An idle leader lists the store at this interval.
const LISTING_MS: u64 = 2_000;

/// The two tasks of a node's archiver, which run concurrently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Task {
    Rounds,
    Verification,
}

/// The archiver of one process.
#[derive(Default)]
pub struct NodeArchiver {
    pub(super) archiver: Archiver,
    pub(super) verifier: Verifier,
    /// The objects that could not be read, as they were then.
    pub(super) unreadable: BTreeMap<ObjectName, Object>,
    /// The latest status and listing.
    log: Option<LogState>,
    pub(super) seen: Option<Arc<Contents>>,
    round: Option<Round>,
    retry_ms: u64,
    listed_ms: u64,
    /// The node's request for a verification, and the one being answered.
    requested: Option<Index>,
    verifying: Index,
    /// The node's applied index when it last received the result of a verification.
    pub(super) verified_at: Index,
    pub(super) tasks: [Progress; 2],
}

/// What a task has left to do, and what it has read.
#[derive(Default)]
pub(super) struct Progress {
    steps: VecDeque<Step>,
    pub(super) contents: Arc<Contents>,
    files: Vec<ListedFile>,
}

#[derive(Clone, Debug)]
enum Step {
    Store(Request),
    SetPosition(Scn, Index),
    ListFiles(Index),
    /// Waits for a status that is newer than the listings.
    AwaitStatus,
    PlanUploads,
    PlanDeletes,
    PlanReads,
    Verdict,
    Fail(String),
}

impl World {
    /// Starts or continues a node's tasks.
    pub(super) fn archiver_on_status(&mut self, node: usize, status: &Status) {
        let (interval_ms, now_ms) = (self.schedule.settings.archiver_ms, self.now_us / 1_000);
        if interval_ms == 0 {
            return;
        }
        let log = LogState::from(status);
        self.archiver(node).log = Some(log.clone());
        let listings = [
            Step::Store(Request::List),
            Step::ListFiles(Index(0)),
            Step::AwaitStatus,
        ];
        for task in [Task::Rounds, Task::Verification] {
            let own = self.archiver(node);
            let steps = &mut own.tasks[task as usize].steps;
            match (steps.front(), task) {
                (Some(Step::AwaitStatus), _) => drop(steps.pop_front()),
                (Some(_), _) => continue,
                (None, Task::Rounds) if now_ms < own.retry_ms => continue,
                (None, Task::Rounds) => {
                    let seen = own.seen.as_deref();
                    own.round = own
                        .archiver
                        .begin(log.clone(), seen, false, interval_ms, now_ms);
                    let Some(round) = &own.round else {
                        if log.is_leader && own.listed_ms + LISTING_MS <= now_ms {
                            own.listed_ms = now_ms;
                            steps.push_back(Step::Store(Request::List));
                            self.continue_task(node, task, 1);
                        }
                        continue;
                    };
                    steps.extend(round.initial_pin().map(|at| Step::SetPosition(Scn(0), at)));
                    steps.extend(listings.clone().into_iter().chain([Step::PlanUploads]));
                }
                (None, Task::Verification) => {
                    let Some(before) = own.requested.take() else {
                        continue;
                    };
                    own.verifying = before;
                    steps.extend(listings.clone().into_iter().chain([Step::PlanReads]));
                }
            }
            self.continue_task(node, task, 1);
        }
    }

    /// Handles the node's request to verify the files before an entry.
    pub(super) fn archive_verification_asked(&mut self, node: usize, before: Index) {
        self.archive.verified_before = self.archive.verified_before.max(before);
        self.archiver(node).requested = Some(before);
    }

    /// Executes a task's first step. It stays in the queue until its result is known.
    pub(super) fn archiver_step(
        &mut self,
        node: usize,
        life: u64,
        task: Task,
    ) -> Result<(), Violation> {
        if !self.hosts[node].is(life) {
            return Ok(());
        }
        let Some(step) = self.archiver(node).tasks[task as usize]
            .steps
            .front()
            .cloned()
        else {
            return Ok(());
        };
        let token = ARCHIVER_TOKENS + task as u64;
        let result = match step {
            Step::AwaitStatus => return Ok(()),
            Step::SetPosition(scn, entry) => {
                let change = ConsumerChange::Is(Consumer {
                    name: ARCHIVE.to_owned(),
                    scn,
                    entry,
                    reported_unix_s: self.unix_s(),
                });
                return self.input(
                    node,
                    life,
                    Input::Admin(AdminInput::Consume { token, change }),
                );
            }
            Step::ListFiles(from) => {
                if from == Index(0) {
                    self.archiver(node).tasks[task as usize].files.clear();
                }
                return self.input(node, life, Input::Admin(AdminInput::Files { token, from }));
            }
            Step::Store(request) => self
                .store_request(node, task, &request)?
                .map(|()| Vec::new()),
            Step::PlanUploads => self.plan_uploads(node),
            Step::PlanDeletes => Ok(self.plan_deletes(node)),
            Step::PlanReads => Ok(self.plan_reads(node)),
            Step::Fail(text) => Err(text),
            Step::Verdict => self.verdict(node),
        };
        self.end_step(node, task, result);
        Ok(())
    }

    /// Handles the node's response to a task's request.
    pub(super) fn archiver_answered(&mut self, node: usize, token: u64, answer: AdminEffect) {
        let task = [Task::Rounds, Task::Verification][(token - ARCHIVER_TOKENS) as usize];
        let result = match answer {
            AdminEffect::Files { files, next, .. } => {
                self.archiver(node).tasks[task as usize].files.extend(files);
                Ok(Vec::from_iter(next.map(Step::ListFiles)))
            }
            AdminEffect::Refused { refusal, .. } => Err(refusal.text),
            _ => Ok(Vec::new()),
        };
        self.end_step(node, task, result);
    }

    pub(super) fn archiver(&mut self, node: usize) -> &mut NodeArchiver {
        &mut self.hosts[node].process.archiver
    }

    /// Replaces the task's first step by those that follow from it, or ends the task.
    fn end_step(&mut self, node: usize, task: Task, result: Result<Vec<Step>, String>) {
        let (now_ms, own) = (self.now_us / 1_000, self.archiver(node));
        let steps = &mut own.tasks[task as usize].steps;
        steps.pop_front();
        let error = match result {
            Ok(next) => {
                next.into_iter()
                    .rev()
                    .for_each(|step| steps.push_front(step));
                if !steps.is_empty() {
                    let us = self.archive_latency_us();
                    return self.continue_task(node, task, us);
                }
                None
            }
            Err(text) => Some(text),
        };
        steps.clear();
        let report = match task {
            Task::Rounds => {
                match (&error, own.round.take()) {
                    (Some(_), _) => own.retry_ms = now_ms + own.archiver.retry_ms(),
                    (None, Some(round)) => own.archiver.complete(round),
                    (None, None) => {}
                }
                AdminInput::Archive { error }
            }
            Task::Verification => AdminInput::ArchiveVerified {
                before: own.verifying,
                error,
            },
        };
        let (life, input) = (self.hosts[node].life, Box::new(Input::Admin(report)));
        self.after(1, Event::Input { node, life, input });
    }

    fn continue_task(&mut self, node: usize, task: Task, us: u64) {
        let life = self.hosts[node].life;
        let steps = &self.archiver(node).tasks[task as usize].steps;
        if !matches!(steps.front(), Some(Step::AwaitStatus)) {
            self.after(us, Event::Archiver { node, life, task });
        }
    }

    /// Plans all uploads at once, so that a deposed leader keeps writing for longer than in the shell.
    fn plan_uploads(&mut self, node: usize) -> Result<Vec<Step>, String> {
        let id = self.archive.rng.draw() as u32;
        let own = &self.hosts[node].process.archiver;
        let (
            Progress {
                contents, files, ..
            },
            log,
        ) = (&own.tasks[0], own.log.as_ref().expect("a status"));
        let Some(round) = own.round.as_ref().filter(|round| round.is_current(log)) else {
            self.archiver(node).round = None;
            return Ok(Vec::new());
        };
        let draft = |file: &ListedFile, before: &GtidSet, number| {
            let draft = Manifest {
                format: FORMAT,
                cluster: CLUSTER,
                name: file.file.name.clone(),
                before: before.clone(),
                gtids: file.gtids.clone(),
                scn: Scn(number),
                ..Manifest::default()
            };
            check_owner(contents, CLUSTER, log).and_then(|()| check_chain(contents, &draft))?;
            Ok(draft)
        };
        let text = |conflict: Conflict| conflict.to_string();
        let rewind = log.rewind(contents, files);
        self.probes
            .hit_if(rewind.is_some(), "archive_position_rewound");
        let mut steps = Vec::from_iter(rewind.map(|(scn, entry)| Step::SetPosition(scn, entry)));
        for step in round.steps(contents, files) {
            let step = step.map_err(text)?;
            let (LastScn::Known(scn) | LastScn::Search(scn)) = step.last;
            if let Some(transfer) = step.transfer {
                self.probes
                    .hit_if(transfer == Transfer::Repair, "archive_repaired");
                let mut file = draft(step.file, &step.before, scn.0).map_err(text)?;
                file.object_bytes = Some(OBJECT_BYTES);
                steps.extend(self.upload(step.file, file, 0, transfer));
            }
            steps.extend(step.pin.map(|entry| Step::SetPosition(scn, entry)));
        }
        if let Some(step) = round.open_step(contents, files).map_err(text)? {
            let number = step.number_before + step.file.gtids.count();
            let mut file = draft(step.file, &step.before, number).map_err(text)?;
            file.parts = step.kept_parts().to_vec();
            self.probes
                .hit_if(!file.parts.is_empty(), "archive_part_added");
            let (start, end) = (
                file.parts.last().map_or(0, |last| last.end),
                step.file.bytes,
            );
            file.bytes = end;
            file.parts.push(Part {
                id,
                bytes: end - start,
                object_bytes: OBJECT_BYTES,
                end,
                ..Part::default()
            });
            steps.extend(self.upload(step.file, file, start, Transfer::New));
        }
        steps.extend([
            Step::Store(Request::List),
            Step::AwaitStatus,
            Step::PlanDeletes,
        ]);
        Ok(steps)
    }

    /// Returns the steps that store a file from the position `start` on.
    fn upload(
        &self,
        listed: &ListedFile,
        file: Manifest,
        start: u64,
        transfer: Transfer,
    ) -> [Step; 3] {
        let mut content = GtidSet::new();
        for one in self.oracles.history.transactions() {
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

    fn plan_deletes(&mut self, node: usize) -> Vec<Step> {
        let keep_s = Some(self.schedule.settings.archive_keep_s).filter(|keep_s| *keep_s > 0);
        let (age, now_ms, own) = (
            (keep_s, self.unix_s()),
            self.now_us / 1_000,
            self.archiver(node),
        );
        let (contents, log) = (&own.tasks[0].contents, own.log.as_ref().expect("a status"));
        let is_current = own
            .round
            .as_ref()
            .is_some_and(|round| round.is_current(log));
        let mut steps = Vec::new();
        if is_current && check_owner(contents, CLUSTER, log).is_ok() {
            for cleanup in [Cleanup::Expired, Cleanup::Superseded] {
                let names = own.archiver.deletions(cleanup, contents, log, age, now_ms);
                steps.extend(
                    names
                        .into_iter()
                        .map(|name| Step::Store(Request::Delete(name))),
                );
            }
        }
        steps
    }

    fn plan_reads(&mut self, node: usize) -> Vec<Step> {
        let (now_ms, own) = (self.now_us / 1_000, self.archiver(node));
        let Progress {
            contents, files, ..
        } = &own.tasks[1];
        let due = own
            .verifier
            .due(contents, files, Some(own.verifying), now_ms);
        let reads = due.into_iter().map(Request::Verify).chain([Request::List]);
        reads.map(Step::Store).chain([Step::Verdict]).collect()
    }

    /// Moves the position back if necessary, and then fails unless the purge may proceed.
    fn verdict(&mut self, node: usize) -> Result<Vec<Step>, String> {
        let own = &self.hosts[node].process.archiver;
        let (
            Progress {
                contents, files, ..
            },
            log,
        ) = (&own.tasks[1], own.log.as_ref().expect("a status"));
        let Some(file) = own.verifier.unverified(contents, files, own.verifying) else {
            self.probes.hit("archive_verified");
            return Ok(Vec::new());
        };
        self.probes.hit("archive_stopped_a_purge");
        let rewind = log.rewind(contents, files);
        let rewind = rewind.map(|(scn, entry)| Step::SetPosition(scn, entry));
        let fail = Step::Fail(format!("{file} is missing or corrupt"));
        Ok(rewind.into_iter().chain([fail]).collect())
    }
}
