//! Tracks long-running operations, which one request starts and others poll.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use axum::Json;
use axum::extract::Path;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use kingbus_admin_api::cluster::Operation;
use kingbus_admin_api::request::Endpoint;
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::states::OperationState;
use kingbus_platform::os::{self, timestamp};
use kingbus_platform::tasks::{Tasks, catch_panic};
use kingbus_store::node::audit;
use tracing::{info, warn};

use crate::server::signature::{Matches, Reply};
use crate::{Port, error};

/// Maximum number of operations that a node remembers. The oldest finished one is evicted first.
const REMEMBERED_MAX: usize = 128;

/// A node's running and recently finished operations.
#[derive(Debug)]
pub struct Operations {
    /// A random ID prefix, so that IDs do not repeat after a restart.
    mark: u32,
    all: Mutex<(u64, VecDeque<Operation>)>,
}

impl Default for Operations {
    fn default() -> Operations {
        Operations {
            mark: os::random(),
            all: Mutex::default(),
        }
    }
}

impl Operations {
    /// Starts an operation in the background. Fails if too many are running.
    pub(crate) fn begin<F>(
        self: &Arc<Self>,
        tasks: &Tasks,
        what: String,
        work: F,
    ) -> Result<Operation, Refusal>
    where
        F: Future<Output = Result<String, Refusal>> + Send + 'static,
    {
        let operation = {
            let (last, all) = &mut *self.lock();
            if all.len() >= REMEMBERED_MAX {
                let over = all
                    .iter()
                    .position(|one| one.state != OperationState::Running);
                let over = over.ok_or_else(|| {
                    Refusal::new(
                        ErrorCode::TooManyRequests,
                        "too many operations are running; try again later",
                    )
                })?;
                all.remove(over);
            }
            *last += 1;
            let operation = Operation {
                id: format!("{:08x}-{last}", self.mark),
                what,
                state: OperationState::Running,
                text: None,
                code: None,
                began: timestamp::now(),
                ended: None,
            };
            all.push_back(operation.clone());
            operation
        };
        let (this, id) = (self.clone(), operation.id.clone());
        let work = audit::on_behalf_of(audit::actor(), work);
        tasks.spawn(async move {
            let result = catch_panic("operation", work)
                .await
                .unwrap_or_else(|panicked| Err(Refusal::rejected(panicked.to_string())));
            this.end(&id, result);
        });
        Ok(operation)
    }

    fn end(&self, id: &str, result: Result<String, Refusal>) {
        let (_, all) = &mut *self.lock();
        let Some(one) = all.iter_mut().find(|one| one.id == id) else {
            return;
        };
        one.ended = Some(timestamp::now());
        match result {
            Ok(text) => {
                info!("operation succeeded: {}", one.what);
                one.state = OperationState::Done;
                one.text = Some(text).filter(|text| !text.is_empty());
            }
            Err(Refusal { code, text }) => {
                warn!("operation failed: {}: {text}", one.what);
                one.state = OperationState::Failed;
                (one.code, one.text) = (Some(code), Some(text));
            }
        }
    }

    /// Returns all remembered operations, oldest first.
    pub(crate) fn all(&self) -> Vec<Operation> {
        self.lock().1.iter().cloned().collect()
    }

    fn lock(&self) -> MutexGuard<'_, (u64, VecDeque<Operation>)> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Port {
    /// Starts an operation and responds with its ID and location.
    #[allow(clippy::result_large_err, reason = "handlers return it unchanged")]
    pub(crate) fn begin<F>(&self, what: String, work: F) -> Result<Started, Response>
    where
        F: Future<Output = Result<String, Refusal>> + Send + 'static,
    {
        let started = self.operations.begin(&self.tasks, what, work).map(Started);
        started.map_err(|refusal| error(StatusCode::TOO_MANY_REQUESTS, &refusal.text))
    }
}

/// The reply to a request that has started an operation.
pub(crate) struct Started(Operation);

impl IntoResponse for Started {
    fn into_response(self) -> Response {
        let head = [(header::LOCATION, format!("/v1/operations/{}", self.0.id))];
        (StatusCode::ACCEPTED, head, Json(self.0)).into_response()
    }
}

impl<P, Q, B> Matches<Endpoint<P, Q, B, Operation>> for Started {}

impl Reply for Started {
    #[cfg(feature = "schema")]
    fn describe(endpoint: &mut crate::server::signature::Description) {
        Json::<Operation>::describe(endpoint);
        endpoint.is_accepted = true;
    }
}

pub(crate) async fn operations(port: Port) -> Json<Vec<Operation>> {
    Json(port.operations.all())
}

pub(crate) async fn operation(
    port: Port,
    Path(id): Path<String>,
) -> Result<Json<Operation>, Response> {
    match port.operations.all().into_iter().find(|one| one.id == id) {
        Some(operation) => Ok(Json(operation)),
        None => {
            let text =
                format!("operation {id} is unknown on this node. Query the node that started it");
            Err(error(StatusCode::NOT_FOUND, &text))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use kingbus_api::refusal::ErrorCode;

    use super::*;

    #[tokio::test]
    async fn operation_records_its_result() {
        let all = Arc::<Operations>::default();
        let tasks = Tasks::default();
        let begin = |result: Result<String, Refusal>| {
            let begun = all.begin(&tasks, "a thing".to_owned(), ready(result));
            begun.expect("begun").id
        };
        let ids = [
            begin(Ok(String::new())),
            begin(Err(Refusal::new(ErrorCode::NoLeader, "no leader"))),
        ];
        while all
            .all()
            .iter()
            .any(|one| one.state == OperationState::Running)
        {
            tokio::task::yield_now().await;
        }
        let ended = all.all();
        assert_eq!([&ended[0].id, &ended[1].id], [&ids[0], &ids[1]]);
        assert_eq!(
            (ended[0].state, &ended[0].text),
            (OperationState::Done, &None)
        );
        assert_eq!(ended[1].text.as_deref(), Some("no leader"));
        assert_eq!(
            (ended[0].code, ended[1].code),
            (None, Some(ErrorCode::NoLeader))
        );
    }

    #[tokio::test]
    async fn operation_that_panics_has_failed() {
        let all = Arc::<Operations>::default();
        let work = async { panic!("the panic under test") };
        all.begin(&Tasks::default(), String::new(), work)
            .expect("begun");
        tokio::task::yield_now().await;
        assert_eq!(all.all()[0].state, OperationState::Failed);
    }

    #[tokio::test]
    async fn so_many_are_remembered_and_none_that_runs_is_forgotten() {
        let all = Arc::<Operations>::default();
        let tasks = Tasks::default();
        for _ in 0..REMEMBERED_MAX {
            assert!(all.begin(&tasks, String::new(), pending()).is_ok());
        }
        assert!(all.begin(&tasks, String::new(), pending()).is_err());
        all.end(&all.all()[5].id.clone(), Ok(String::new()));
        assert!(all.begin(&tasks, String::new(), pending()).is_ok());
        assert_eq!(all.all().len(), REMEMBERED_MAX);
    }
}
