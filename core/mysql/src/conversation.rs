//! Runs the statements of one visit to a server.
//!
//! ```text
//! same boot? ── take the lock ── permit ── actions ── release the lock ──┐
//!                                                                        ├──> observe
//! nothing to change ─────────────────────────────────────────────────────┘
//! ```
//!
//! The lock and the permit keep a change from arriving late. A node grants the permit only after a
//! quorum has confirmed that it is still the leader. A session of a deposed leader therefore either
//! never gets its permit, or already holds the lock, where the next leader sees it and kills it.

use std::collections::VecDeque;

use kingbus_source::{Failure, Reply};
use serde::{Deserialize, Serialize};

use crate::QuestionError;
use crate::action::{Action, Dialect, StoreAccount};
use crate::observation::Observation;
use crate::questions::{Details, LOCK, Question, RESCUE_LOCK};
use crate::session::rejection_text;
use crate::{printable, without_literals};

/// The session to kill has already ended, or belongs to an account with `SYSTEM_USER`. The observation shows
/// which sessions are left.
const NOT_KILLED: [u16; 2] = [1094, 1095];

/// Time limits of a whole visit, including the login.
const OBSERVE_MS_MAX: u64 = 5_000;
const CHANGE_MS_MAX: u64 = 10_000;

/// What to do on one connection to a server. It always ends with an observation.
#[derive(Clone, Debug, Serialize)]
pub struct Visit {
    pub change: Option<Change>,
    pub details: Details,
}

/// Actions that were planned for one run of a server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Change {
    /// The actions are skipped if the server has restarted since it was observed.
    pub boot: i64,
    pub dialect: Dialect,
    pub actions: Vec<Action>,
    /// False only for getting rid of the holder of the lock.
    pub needs_lock: bool,
}

/// The result of a [`Visit`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct VisitResult {
    /// Without an observation, any of the actions may have happened or may still happen.
    pub observed: Result<Observation, Unobserved>,
    pub error: Option<ChangeError>,
}

/// Why a visit produced no observation.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Unobserved {
    /// Whether the server sent anything at all, which proves that it is alive.
    pub answered: bool,
    /// Whether it rejected the login as it would if it did not have the account.
    pub may_lack_account: bool,
    pub text: String,
}

/// Why not all actions were executed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeError {
    /// None was: the server has restarted, the lock is held, or the permit was denied.
    Skipped,
    /// The server rejected a statement.
    Rejected { code: u16, text: String },
}

/// The next step of a [`Conversation`].
#[derive(Debug)]
pub enum Next {
    /// Execute this, and pass the reply to [`Conversation::receive`].
    Query(String),
    /// Ask the node for a permit, and pass the answer to [`Conversation::permit`].
    AwaitPermit,
    /// Close the connection.
    Done(Box<VisitResult>),
}

enum Step {
    Ask(Question),
    CheckBoot(i64),
    Lock(&'static str),
    Permit,
    Execute(String),
    Unlock(&'static str),
}

/// The state of a visit after the login.
pub struct Conversation {
    steps: VecDeque<Step>,
    /// The step whose reply is awaited.
    current: Option<Step>,
    seen: Result<Observation, QuestionError>,
    details: Details,
    error: Option<ChangeError>,
}

impl Visit {
    pub fn timeout_ms(&self) -> u64 {
        match self.change {
            Some(_) => CHANGE_MS_MAX,
            None => OBSERVE_MS_MAX,
        }
    }
}

impl Change {
    /// Returns the lock that shows this change to the next leader. A late `KILL` does no harm.
    fn lock(&self) -> Option<&'static str> {
        if self.needs_lock {
            return Some(LOCK);
        }
        let only_kills = self
            .actions
            .iter()
            .all(|action| matches!(action, Action::Kill(_)));
        (!only_kills).then_some(RESCUE_LOCK)
    }
}

impl VisitResult {
    /// Returns the result of a visit whose connection failed or timed out.
    pub fn interrupted(answered: bool, text: &str) -> VisitResult {
        VisitResult::failed(&Failure {
            answered,
            ..text.into()
        })
    }

    /// Returns the result of a visit that could not log in.
    pub fn failed(failure: &Failure) -> VisitResult {
        VisitResult {
            observed: Err(Unobserved {
                answered: failure.answered,
                may_lack_account: failure.may_lack_account(),
                text: printable(&failure.text),
            }),
            error: None,
        }
    }
}

impl Conversation {
    pub fn new(visit: &Visit, store: &StoreAccount) -> Conversation {
        let mut steps = VecDeque::from([Step::Ask(Question::Session)]);
        if let Some(change) = &visit.change {
            let statements = change
                .actions
                .iter()
                .flat_map(|one| one.statements(change.dialect, store));
            steps.extend(Question::BOOT.map(Step::Ask));
            steps.push_back(Step::CheckBoot(change.boot));
            steps.extend(change.lock().map(Step::Lock));
            steps.push_back(Step::Permit);
            steps.extend(statements.map(Step::Execute));
            steps.extend(change.lock().map(Step::Unlock));
        }
        steps.push_back(Step::Ask(Question::Admission));
        steps.extend(Question::BOOT.map(Step::Ask));
        steps.extend(Question::STATE.map(Step::Ask));
        Conversation {
            steps,
            current: None,
            seen: Ok(Observation::default()),
            details: visit.details,
            error: None,
        }
    }

    /// Adds the durability and expiry settings to the observation.
    pub fn include_settings(&mut self) {
        self.steps.extend(
            [
                Question::Settings,
                Question::RdsRetention,
                Question::Account,
                Question::PasswordAge,
            ]
            .map(Step::Ask),
        );
    }

    /// Returns what to do next.
    pub fn advance(&mut self) -> Next {
        assert!(
            !matches!(self.current, Some(Step::Permit)),
            "a change waits for the answer to its permit request"
        );
        while let Ok(seen) = &self.seen
            && let Some(step) = self.steps.pop_front()
        {
            let next = match &step {
                Step::Ask(question) => question.sql(seen, self.details).map(Next::Query),
                Step::Unlock(name) => Some(Next::Query(format!("DO RELEASE_LOCK('{name}')"))),
                _ if self.error.is_some() => None,
                Step::CheckBoot(boot) => {
                    self.error = (*boot != seen.boot).then_some(ChangeError::Skipped);
                    None
                }
                Step::Lock(name) => Some(Next::Query(format!("SELECT GET_LOCK('{name}', 0)"))),
                Step::Permit => Some(Next::AwaitPermit),
                Step::Execute(statement) => Some(Next::Query(statement.clone())),
            };
            if let Some(next) = next {
                self.current = Some(step);
                return next;
            }
        }
        let observed = self.seen.clone().map_err(|error| Unobserved {
            answered: true,
            may_lack_account: false,
            text: error.to_string(),
        });
        let error = self.error.clone();
        Next::Done(Box::new(VisitResult { observed, error }))
    }

    /// Handles the reply to [`Next::Query`].
    pub fn receive(&mut self, reply: Reply) {
        let (Some(step), Ok(seen)) = (self.current.take(), &mut self.seen) else {
            return;
        };
        match (step, reply) {
            (Step::Ask(question), reply) => {
                if let Err(text) = question.record(seen, reply) {
                    self.seen = Err(text);
                }
            }
            (Step::Lock(_), Reply::Rows { rows, .. }) if rows == [["1"]] => {}
            (Step::Lock(_), Reply::Error { code, message }) => {
                self.reject("SELECT GET_LOCK()", code, &message)
            }
            (Step::Lock(_), _) => self.error = Some(ChangeError::Skipped),
            (Step::Execute(statement), Reply::Error { code, message })
                if !NOT_KILLED.contains(&code) =>
            {
                self.reject(&statement, code, &message);
            }
            (Step::Execute(_) | Step::Unlock(_) | Step::CheckBoot(_) | Step::Permit, _) => {}
        }
    }

    /// Handles the answer to [`Next::AwaitPermit`].
    pub fn permit(&mut self, is_granted: bool) {
        let step = self.current.take();
        assert!(
            matches!(step, Some(Step::Permit)),
            "a permit is requested before it is answered"
        );
        if !is_granted {
            self.error = Some(ChangeError::Skipped);
        }
    }

    fn reject(&mut self, statement: &str, code: u16, message: &str) {
        let message = rejection_text(code, message.trim_end_matches('.'));
        let statement = without_literals(statement);
        let text = format!("`{statement}` failed with error {code}: {message}");
        self.error = Some(ChangeError::Rejected { code, text });
        // The sessions show what blocked the statement.
        self.details.sessions = true;
    }
}
