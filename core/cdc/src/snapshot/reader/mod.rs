//! Executes a snapshot's requests on one connection to the query server, without I/O.
//!
//! ```text
//! Changes::next_read ──> Reader::start ──> Step::Call ──> the caller ──> Reader::answer ──> Step::Call ...
//! Changes::complete_read <── Step::Done
//! ```
//!
//! The reader paces and retries. Each `Attempt` orders its statements and watermarks.

mod attempt;
mod call;
mod queries;
#[cfg(test)]
mod tests;

use std::fmt::Display;

use kingbus_api::refusal::{ErrorCode, Refusal};

use self::attempt::{Attempt, Session};
pub use self::call::{Answer, Call, Query, Server, Watermark};
pub use self::queries::{
    DENIED, INTERRUPTED, NO_TABLE, OUTDATED, SCAN_SESSION, SESSION, parse_owned,
};
use super::{Delay, Found, Read, Reply, Request};

/// A read fails after this long without progress, which outlasts a failover. The caller must also
/// fail a call to a server that is silent for this long.
pub const STALL_MS_MAX: u64 = 60_000;
const RETRY_PAUSE_MS: u64 = 1_000;

#[derive(Debug)]
pub enum Step {
    Call(Call),
    Done(Result<Reply, Refusal>),
}

/// The caller may close the connection between requests.
#[derive(Debug, Default)]
pub struct Reader {
    rows_per_s_max: Option<u64>,
    next_read_ms: u64,
    /// `None` during an attempt, which has it.
    session: Option<Session>,
    attempt: Option<Attempt>,
    /// The result, while the connection is being closed.
    outcome: Option<Result<Reply, Refusal>>,
    /// When the request was due, or the lagging server last applied a transaction.
    progressed_ms: u64,
    /// The size of the server's GTID set at that time.
    applied: u64,
}

impl Reader {
    pub fn new(rows_per_s_max: Option<u64>) -> Reader {
        assert_ne!(rows_per_s_max, Some(0));
        Reader {
            rows_per_s_max,
            ..Reader::default()
        }
    }

    pub fn start(&mut self, request: Request, now_ms: u64) -> Step {
        assert!(
            self.attempt.is_none() && self.outcome.is_none(),
            "the reader is busy"
        );
        let until_ms = self.next_read_ms.max(now_ms + request.pause_ms);
        self.progressed_ms = until_ms;
        self.applied = 0;
        let mut first = Vec::new();
        // An abandoned scan blocks DDL, and with it a replica.
        if self.session.as_ref().is_some_and(Session::is_scanning)
            && !matches!(request.read, Read::Fetch { .. })
        {
            self.session = None;
            first.push(Call::Disconnect);
        }
        if until_ms > now_ms {
            first.push(Call::Wait { until_ms });
        }
        let attempt = Attempt::new(request, self.session.take(), first);
        self.advance(attempt, now_ms)
    }

    /// Takes the result of the last call.
    pub fn answer(&mut self, answer: Result<Answer, Refusal>, now_ms: u64) -> Step {
        if let Some(outcome) = self.outcome.take() {
            return Step::Done(outcome);
        }
        let mut attempt = self.attempt.take().expect("a call is outstanding");
        match attempt.answer(answer, now_ms) {
            Ok(()) => self.advance(attempt, now_ms),
            Err(refusal) => self.retry(attempt, refusal, now_ms),
        }
    }

    fn advance(&mut self, mut attempt: Attempt, now_ms: u64) -> Step {
        if let Some(call) = attempt.next_call(now_ms) {
            self.attempt = Some(attempt);
            return Step::Call(call);
        }
        let found = attempt.found.expect("the read has a result");
        if let (Found::Chunk(chunk), Some(rate)) = (&found, self.rows_per_s_max) {
            self.next_read_ms = attempt.selected_ms + (chunk.rows() * 1_000).div_ceil(rate);
        }
        self.session = attempt.session;
        Step::Done(Ok(Reply {
            watermarks: attempt.watermarks,
            found,
        }))
    }

    fn retry(&mut self, attempt: Attempt, refusal: Refusal, now_ms: u64) -> Step {
        let Attempt {
            request,
            watermarks,
            is_lagging,
            may_have_expired,
            ..
        } = attempt;
        if is_lagging && !request.is_urgent && watermarks.low.count() > self.applied {
            self.applied = watermarks.low.count();
            self.progressed_ms = now_ms;
        }
        if refusal.code != ErrorCode::Unavailable
            || matches!(request.read, Read::Check)
            || now_ms >= self.progressed_ms + STALL_MS_MAX
        {
            return self.give_up(Err(refusal));
        }
        if let Read::Fetch { .. } = request.read {
            let found = Found::Interrupted(refusal.text);
            return self.give_up(Ok(Reply { watermarks, found }));
        }
        let mut first = vec![Call::Disconnect];
        if !may_have_expired {
            first.push(Call::Report(Delay {
                text: format!("The snapshot is waiting. {}", refusal.text),
                is_lag: is_lagging,
            }));
            first.push(Call::Wait {
                until_ms: now_ms + RETRY_PAUSE_MS,
            });
        }
        self.advance(Attempt::new(request, None, first), now_ms)
    }

    fn give_up(&mut self, outcome: Result<Reply, Refusal>) -> Step {
        self.outcome = Some(outcome);
        Step::Call(Call::Disconnect)
    }
}

fn unavailable(cause: impl Display) -> Refusal {
    Refusal::unavailable(format!("Cannot use the query server: {cause}"))
}
