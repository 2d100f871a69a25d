//! Tracks the tests of connection settings that operators are about to store. They run on the leader, because
//! its address is the one that the server will see.

use std::collections::{BTreeMap, VecDeque};

use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_binlog::Flavor;
use kingbus_log::state::catalog::SourceDefinition;
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::{Details, Visit};
use kingbus_source::Failure;
use serde::Serialize;

use crate::admission::Role;
use crate::reconciler::Output;
use crate::task::Task;

const TRIALS_MAX: usize = 32;

/// The requests, by the number of their task.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Trials(BTreeMap<u64, Trial>);

#[derive(Debug, Serialize)]
struct Trial {
    token: u64,
    /// The server to admit, unless only the connection is tested.
    admission: Option<(Server, Role)>,
}

impl Trials {
    pub(crate) fn start(
        &mut self,
        number: u64,
        token: u64,
        server: Box<SourceDefinition>,
    ) -> Output {
        let admission = None;
        self.run(number, Trial { token, admission }, Task::Test(server))
    }

    pub(crate) fn start_admission(
        &mut self,
        number: u64,
        token: u64,
        definition: Box<SourceDefinition>,
        role: Role,
    ) -> Output {
        let admission = Some((definition.server(), role));
        let visit = Visit {
            change: None,
            details: Details::default(),
        };
        self.run(
            number,
            Trial { token, admission },
            Task::Visit(definition, visit),
        )
    }

    /// Returns the token and the subject of the request, if the visit was for one.
    pub(crate) fn finish_admission(&mut self, number: u64) -> Option<(u64, Server, Role)> {
        let trial = self.0.remove(&number)?;
        let (server, role) = trial.admission?;
        Some((trial.token, server, role))
    }

    fn run(&mut self, number: u64, trial: Trial, task: Task) -> Output {
        if self.0.len() >= TRIALS_MAX {
            let refusal = Refusal::new(
                ErrorCode::TooManyRequests,
                "Too many connection tests are running.",
            );
            return Output::Answer(trial.token, Some(refusal));
        }
        self.0.insert(number, trial);
        Output::Run(number, task)
    }

    pub(crate) fn finish(
        &mut self,
        number: u64,
        result: Result<Flavor, Failure>,
        stored: Option<Flavor>,
    ) -> Option<Output> {
        let refusal = judge_test(result, stored).err();
        Some(Output::Answer(self.0.remove(&number)?.token, refusal))
    }

    pub(crate) fn abandon(&mut self, out: &mut VecDeque<Output>) {
        let refusal = || Refusal::new(ErrorCode::NoLeader, "The leader changed. Try again.");
        let tokens = std::mem::take(&mut self.0)
            .into_values()
            .map(|trial| trial.token);
        out.extend(tokens.map(|token| Output::Answer(token, Some(refusal()))));
    }
}

/// Judges the result of a connection test. `stored` is the flavor of the stored binlog, if there is any.
///
/// Fails with `rejected` if the server has answered, and with `unavailable` if it may only be down.
pub fn judge_test(result: Result<Flavor, Failure>, stored: Option<Flavor>) -> Result<(), Refusal> {
    match result {
        Ok(flavor) => flavor.check_stored(stored).map_err(Refusal::rejected),
        Err(failure) if failure.answered => Err(Refusal::rejected(failure.text)),
        Err(failure) => Err(Refusal::unavailable(failure.text)),
    }
}
