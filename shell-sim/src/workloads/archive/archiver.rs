//! Executes the steps of each node's archiver one at a time, as `shell-tokio/daemon/src/archiver/` does.

use std::collections::BTreeMap;

use kingbus_api::status::Status;
use kingbus_archive::{Conflict, LogState, Object, ObjectName};
use kingbus_base::types::Index;
use kingbus_log::state::consumers::{ARCHIVE, Consumer, ConsumerChange};
use kingbus_node::io::{AdminEffect, AdminInput, Effect, Input};

use super::plans::{NextSteps, NodeArchiver, Step, Task};
use super::store::{ArchiverError, FOREIGN_FILE, Request, Store};
use crate::engine::{Channel, Env, PerNode, ProcessId, Workload};
use crate::models::bucket::Bucket;
use crate::oracles::{
    Verdict, archive_is_own, expiry_is_in_order, histories_stay_apart, position_is_archived,
};

#[derive(Default)]
pub(crate) struct Archivers {
    nodes: PerNode<NodeArchiver>,
}

impl Workload for Archivers {
    fn on_stop(&mut self, _: &mut Env<'_>, node: usize) {
        self.nodes[node] = NodeArchiver::default();
    }

    fn on_status(&mut self, env: &mut Env<'_>, node: usize, status: &Status) -> Verdict {
        self.nodes[node].log = Some(LogState::from(status));
        for task in [Task::Rounds, Task::Verification] {
            if self.nodes[node].wake(task, env, env.clock_ms(node)) {
                step_after(env, env.process(node), task, 1);
            }
        }
        Ok(())
    }

    fn on_input(&mut self, env: &mut Env<'_>, node: usize, input: &Input) {
        if let Input::Admin(AdminInput::ArchiveVerified { .. }) = input {
            self.nodes[node].verified_at = Index(env.oracles.state.next(node).0 - 1);
        }
    }

    fn on_effect(&mut self, _: &mut Env<'_>, node: usize, effect: &Effect) -> Verdict {
        if let Effect::Admin(AdminEffect::VerifyArchive { before }) = effect {
            self.nodes[node].requested = Some(*before);
        }
        Ok(())
    }
}

impl Archivers {
    /// Returns a node's applied index when it last received the result of a verification.
    pub(crate) fn verified_at(&self, node: usize) -> Index {
        self.nodes[node].verified_at
    }

    /// Executes a task's first step. It stays in the queue until its result is known.
    fn step(&mut self, env: &mut Env<'_>, node: usize, task: Task) -> Verdict {
        let own = &mut self.nodes[node];
        match own.tasks[task as usize]
            .steps
            .front()
            .expect("a step is due")
            .clone()
        {
            Step::AwaitStatus => {}
            Step::SetPosition(scn, entry) => {
                let position = Consumer {
                    name: ARCHIVE.to_owned(),
                    scn,
                    entry,
                    reported_unix_s: env.wall_clock_s(node),
                };
                let first = env.oracles.purges.first(node);
                position_is_archived(node, &position, first, bucket(env), &env.oracles.history)?;
                let change = ConsumerChange::Is(position);
                ask_node(env, node, task, |token| AdminInput::Consume {
                    token,
                    change,
                });
            }
            Step::ListFiles(from) => {
                if from == Index(0) {
                    own.tasks[task as usize].files.clear();
                }
                ask_node(env, node, task, |token| AdminInput::Files { token, from });
            }
            Step::Store(request) => {
                let is_foreign = own.tasks[task as usize]
                    .contents
                    .all()
                    .get(FOREIGN_FILE)
                    .is_some();
                env.probes.hit_if(is_foreign, "archive_of_another_history");
                if matches!(
                    request,
                    Request::PutData(..) | Request::PutManifest { .. } | Request::Delete(_)
                ) {
                    archive_is_own(node, is_foreign)?;
                }
                if let Request::Delete(name) = &request {
                    expiry_is_in_order(
                        node,
                        name,
                        &own.tasks[task as usize].contents,
                        bucket(env),
                    )?;
                }
                ask_store(env, node, task, request, own.unreadable.clone());
            }
            Step::Plan(plan) => {
                let next = plan(own, env, node);
                let listed = &own.tasks[task as usize].contents;
                let start = &own.log.as_ref().expect("a status").start;
                for step in next.iter().flatten() {
                    if let Step::Store(Request::PutManifest { file, .. }) = step {
                        histories_stay_apart(node, file, listed, start)?;
                    }
                }
                if let Err(ArchiverError::Conflict(conflict)) = &next {
                    env.probes.hit(match conflict {
                        Conflict::Diverged(_) => "archive_diverged",
                        Conflict::Overlap(_) => "archive_overlaps",
                        Conflict::OtherCluster(_) => "archive_of_another_cluster",
                    });
                }
                self.end_step(env, node, task, next);
            }
            Step::Fail(error) => self.end_step(env, node, task, Err(error)),
        }
        Ok(())
    }

    fn end_step(&mut self, env: &mut Env<'_>, node: usize, task: Task, next: NextSteps) {
        let process = env.process(node);
        let own = &mut self.nodes[node];
        if let Some(report) = own.end_step(task, next, env.clock_ms(node)) {
            env.input(process, Channel::Local, 1, Input::Admin(report));
        } else if !matches!(own.tasks[task as usize].steps[0], Step::AwaitStatus) {
            env.after(0, move |store: &mut Store, env| {
                let us = store.latency_us(env);
                step_after(env, process, task, us.max(1));
                Ok(())
            });
        }
    }
}

fn bucket<'a>(env: &'a Env<'_>) -> &'a Bucket {
    &env.workload::<Store>().expect("it is enabled").bucket
}

fn step_after(env: &mut Env<'_>, process: ProcessId, task: Task, us: u64) {
    env.deliver(
        process,
        Channel::Local,
        us,
        move |archivers: &mut Archivers, env| archivers.step(env, process.node, task),
    );
}

fn ask_node(env: &mut Env<'_>, node: usize, task: Task, request: impl FnOnce(u64) -> AdminInput) {
    let process = env.process(node);
    env.request(
        node,
        0,
        request,
        move |archivers: &mut Archivers, env, reply| {
            let next = match reply {
                _ if !env.runs(process) => return Ok(()),
                AdminEffect::Files { files, next, .. } => {
                    archivers.nodes[node].tasks[task as usize]
                        .files
                        .extend(files);
                    Ok(Vec::from_iter(next.map(Step::ListFiles)))
                }
                AdminEffect::Refused { refusal, .. } => Err(ArchiverError::Refused(refusal.text)),
                _ => Ok(Vec::new()),
            };
            archivers.end_step(env, node, task, next);
            Ok(())
        },
    );
}

fn ask_store(
    env: &mut Env<'_>,
    node: usize,
    task: Task,
    request: Request,
    unreadable: BTreeMap<ObjectName, Object>,
) {
    let process = env.process(node);
    env.send(
        node,
        Channel::ToService,
        0,
        move |store: &mut Store, env| {
            let reply = store.execute(env, node, request, &unreadable)?;
            env.deliver(
                process,
                Channel::FromService,
                0,
                move |archivers: &mut Archivers, env| {
                    let result = reply.map(|response| {
                        archivers.nodes[node].receive(task, response, env.clock_ms(node))
                    });
                    archivers.end_step(env, node, task, result.map(|()| Vec::new()));
                    Ok(())
                },
            );
            Ok(())
        },
    );
}
