//! Runs the failover reconciler's tasks: visits to MySQL servers, DNS lookups and hooks.

mod hooks;
pub(crate) mod liveness;
pub(crate) mod visit;
mod webhook;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kingbus_api::status::Status;
use kingbus_api::streams::STREAM_PASSWORD_VERSION;
use kingbus_failover::{PERMIT_TIMEOUT_MS, Task, TaskResult};
use kingbus_mysql::VisitResult;
use kingbus_node::io::SourceInput;
use kingbus_platform::config::Config;
use kingbus_platform::os::srv;
use kingbus_platform::tasks::{Panicked, catch_panic};
use kingbus_source::Failure;
use kingbus_store::node::handle::NodeHandle;
use kingbus_store::node::inbox::Inbox;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use super::Identity;

const PERMIT_TIMEOUT: Duration = Duration::from_millis(PERMIT_TIMEOUT_MS);

/// The current configuration, which holds the replication account and the hooks. With `None`, no
/// tasks are run.
pub(crate) type ConfigHandle = Option<watch::Receiver<Arc<Config>>>;

/// The tasks that may still ask for a permit.
#[derive(Default)]
pub(crate) struct Tasks {
    permits: BTreeMap<u64, oneshot::Sender<bool>>,
}

/// A task's right to ask the node whether it may act.
pub(crate) struct Permit {
    number: u64,
    inbox: Inbox,
    answer: Option<oneshot::Receiver<bool>>,
}

impl Tasks {
    pub(crate) fn start(
        &mut self,
        identity: &Identity,
        inbox: &Inbox,
        node: Arc<NodeHandle>,
        number: u64,
        task: Task,
    ) {
        let Some(config) = identity
            .config
            .as_ref()
            .map(|changes| changes.borrow().clone())
        else {
            return;
        };
        let (sender, answer) = oneshot::channel();
        self.permits.retain(|_, sender| !sender.is_closed());
        self.permits.insert(number, sender);
        let (identity, inbox, answer) = (identity.clone(), inbox.clone(), Some(answer));
        let tasks = node.tasks.clone();
        tasks.spawn(async move {
            let mut permit = Permit {
                number,
                inbox,
                answer,
            };
            let run = run(&task, identity, &config, &node, &mut permit);
            let result = catch_panic("failover task", run)
                .await
                .unwrap_or_else(|panicked| failed(&task, panicked));
            // The send fails only if the node has stopped.
            let _ = permit
                .inbox
                .source(SourceInput::TaskFinished { number, result })
                .await;
        });
    }

    pub(crate) fn answer(&mut self, number: u64, is_granted: bool) {
        if let Some(sender) = self.permits.remove(&number) {
            let _ = sender.send(is_granted);
        }
    }
}

async fn run(
    task: &Task,
    mut identity: Identity,
    config: &Config,
    node: &NodeHandle,
    permit: &mut Permit,
) -> TaskResult {
    match task {
        Task::Visit(server, visit) => {
            identity.port = node
                .required_port()
                .or(config.replicas.report_port)
                .unwrap_or(identity.port);
            let mut password = config.replicas.password.clone();
            let is_accepted =
                |status: Box<Status>| status.cluster_version >= STREAM_PASSWORD_VERSION;
            if visit.change.is_some() && node.status().await.is_none_or(is_accepted) {
                password = password.for_stream(config.stream_name());
            }
            let mut result =
                visit::run(&identity, config, &password, server, visit, Some(permit)).await;
            // The reconciler changes only servers that it has observed.
            if let Ok(seen) = &result.observed
                && let Err(refusal) = node.check_source(server, Some(seen.uuid))
            {
                *result = VisitResult::interrupted(true, refusal.text.trim_end_matches('.'));
            }
            TaskResult::Visited(result)
        }
        Task::Test(server) => {
            TaskResult::Tested(crate::queries::test_settings(node, server, &identity.keys).await)
        }
        Task::Resolve(name) => TaskResult::Resolved(
            srv::resolve(name, &config.name_servers)
                .await
                .map_err(|error| error.to_string()),
        ),
        Task::Hook(hook) => match permit.request().await {
            true => TaskResult::HookRan(
                hooks::run(config, hook)
                    .await
                    .map_err(|error| error.to_string()),
            ),
            false => TaskResult::HookCancelled,
        },
    }
}

/// Returns the result of a task that has panicked. It must not make a server look unreachable.
fn failed(task: &Task, panicked: Panicked) -> TaskResult {
    let text = panicked.to_string();
    match task {
        Task::Visit(..) => TaskResult::Visited(Box::new(VisitResult::interrupted(true, &text))),
        Task::Test(_) => TaskResult::Tested(Err(Failure {
            answered: true,
            ..text.into()
        })),
        Task::Resolve(_) => TaskResult::Resolved(Err(text)),
        Task::Hook(_) => TaskResult::HookRan(Err(text)),
    }
}

impl Permit {
    /// Returns whether the task may act. Only the first request can succeed.
    pub(crate) async fn request(&mut self) -> bool {
        let (number, Some(answer)) = (self.number, self.answer.take()) else {
            return false;
        };
        let is_asked = self
            .inbox
            .source(SourceInput::AwaitsPermit { number })
            .await
            .is_ok();
        is_asked && matches!(timeout(PERMIT_TIMEOUT, answer).await, Ok(Ok(true)))
    }
}
