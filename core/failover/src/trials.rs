//! Tracks the tests of connection settings that operators are about to store. They run on the leader, because
//! its address is the one that the server will see.

use std::collections::{BTreeMap, VecDeque};

use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_binlog::Flavor;
use kingbus_log::state::catalog::SourceDefinition;
use kingbus_source::Failure;
use serde::Serialize;

use crate::reconciler::Output;
use crate::task::Task;

const TRIALS_MAX: usize = 32;

/// The token of each request, by the number of its task.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Trials(BTreeMap<u64, u64>);

impl Trials {
    pub(crate) fn start(
        &mut self,
        number: u64,
        token: u64,
        server: Box<SourceDefinition>,
    ) -> Output {
        if self.0.len() >= TRIALS_MAX {
            let refusal = Refusal::new(
                ErrorCode::TooManyRequests,
                "Too many connection tests are running.",
            );
            return Output::Answer(token, Some(refusal));
        }
        self.0.insert(number, token);
        Output::Run(number, Task::Test(server))
    }

    /// `stored` is the flavor of the stored binlog, if there is any.
    pub(crate) fn finish(
        &mut self,
        number: u64,
        result: Result<Flavor, Failure>,
        stored: Option<Flavor>,
    ) -> Option<Output> {
        let refusal = match (result, stored) {
            (Err(failure), _) => Some(test_refusal(failure)),
            (Ok(found), Some(stored)) if found != stored => Some(Refusal::rejected(format!(
                "the server is {found}, but the stored binlog is from {stored}"
            ))),
            (Ok(_), _) => None,
        };
        Some(Output::Answer(self.0.remove(&number)?, refusal))
    }

    pub(crate) fn abandon(&mut self, out: &mut VecDeque<Output>) {
        let refusal = || Refusal::new(ErrorCode::NoLeader, "The leader changed. Try again.");
        let tokens = std::mem::take(&mut self.0).into_values();
        out.extend(tokens.map(|token| Output::Answer(token, Some(refusal()))));
    }
}

/// Returns `rejected` if the server has answered a test, and `unavailable` if it may only be down.
pub fn test_refusal(failure: Failure) -> Refusal {
    match failure.answered {
        true => Refusal::rejected(failure.text),
        false => Refusal::unavailable(failure.text),
    }
}
