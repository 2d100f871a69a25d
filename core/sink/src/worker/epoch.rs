//! Keeps the lease while a node holds a sink, and decides when that ends.

use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_binlog::scn::Scn;
use tracing::debug;

use super::activity::Activity;
use super::io::Step;
use super::pipeline::Pipeline;
use super::{Assignment, Facts, Input, Output, Proposal, is_final};
use crate::lease::{Ending, Lease};
use crate::repairs::Repairs;

#[derive(Debug)]
pub(super) struct Epoch {
    /// The sink as it was last observed in this epoch.
    claimed: Box<Assignment>,
    start: Start,
    lease: Lease,
    is_renewing: bool,
    phase: Phase,
    /// Set once no further batch may start.
    end: Option<End>,
}

/// What has preceded an epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Start {
    /// The sink has never sent anything.
    New,
    /// The previous epoch has ended with nothing in flight.
    Released,
    TakenOver,
}

#[derive(Debug)]
enum Phase {
    Opening,
    Open(Box<Pipeline>),
    Closing,
    Closed,
}

/// Why an epoch ends. An obstacle is the fingerprint of what an operator could skip.
#[derive(Debug)]
pub(crate) enum End {
    /// An operator or an election has ended it, it has used up its numbers, or Kafka was ahead of it.
    Superseded,
    /// The next epoch tries again.
    Interrupted {
        text: String,
        obstacle: Option<u64>,
    },
    Failed {
        text: String,
        obstacle: Option<u64>,
    },
}

impl From<Refusal> for End {
    fn from(Refusal { code, text }: Refusal) -> End {
        let obstacle = None;
        match code {
            ErrorCode::Purged => {
                let text =
                    format!("{text}. Run `kingbus sinks reset` with --after latest and --snapshot");
                End::Failed { text, obstacle }
            }
            ErrorCode::Rejected | ErrorCode::Diverged | ErrorCode::InvalidRequest => {
                End::Failed { text, obstacle }
            }
            _ => End::Interrupted { text, obstacle },
        }
    }
}

impl Epoch {
    pub(super) fn new(claimed: Box<Assignment>, start: Start) -> Epoch {
        Epoch {
            lease: Lease::new(claimed.position.clone()),
            claimed,
            start,
            is_renewing: false,
            phase: Phase::Opening,
            end: None,
        }
    }

    pub(super) fn step(
        &mut self,
        input: Input,
        facts: &Facts,
        now_ms: u64,
        activity: &mut Activity,
    ) {
        if let Err(end) = self.take(input, facts, now_ms, activity) {
            self.stop(end);
        }
    }

    fn take(
        &mut self,
        input: Input,
        facts: &Facts,
        now_ms: u64,
        activity: &mut Activity,
    ) -> Result<(), End> {
        let (stored, lease) = (&*self.claimed, &mut self.lease);
        match (input, &mut self.phase) {
            (Input::Proposed(result), _) => self.renewed(result, activity),
            (Input::Opened(config), Phase::Opening) => {
                let pipeline = Pipeline::new(config?, stored, self.start, lease, now_ms);
                self.phase = Phase::Open(Box::new(pipeline));
            }
            (Input::Events(events), Phase::Open(pipeline)) => {
                pipeline.take(events, stored, activity)
            }
            (Input::Fenced(result), Phase::Open(pipeline)) => {
                pipeline.fenced(result, stored, lease, now_ms, activity)?
            }
            (Input::KafkaSinks(count), Phase::Open(pipeline)) => pipeline.share_memory(count),
            (Input::Stalled(text), Phase::Open(_)) => activity.fail(&text),
            (Input::Sent(outcome), Phase::Open(pipeline)) => {
                lease.sent(now_ms);
                pipeline.sent(outcome, &stored.delivery, facts, lease, now_ms, activity)?;
            }
            (Input::Disconnected(failure), Phase::Open(pipeline)) => {
                pipeline.disconnected();
                self.take(Input::Sent(Err(failure)), facts, now_ms, activity)?;
            }
            (Input::SentWithout(rows), Phase::Open(_)) => {
                self.take(Input::Sent(Ok(())), facts, now_ms, activity)?;
                activity.report.records -= rows as u64;
            }
            // A batch may still be in flight, but no read may end.
            (Input::TopicLoaded(_) | Input::Swept(_), Phase::Open(_)) if self.end.is_some() => {}
            (Input::TopicLoaded(result), Phase::Open(pipeline)) => {
                pipeline.topic_loaded(result, stored, facts, lease, activity)?
            }
            (Input::Swept(result), Phase::Open(pipeline)) => {
                pipeline.swept(result, stored, activity)?
            }
            (Input::Topic(state), Phase::Open(pipeline)) => {
                pipeline.observe_topic(&state, stored, facts, lease, activity)?;
            }
            (Input::RecordsChecked(lost), Phase::Open(pipeline)) => {
                pipeline.records_checked(&lost, stored, facts, lease, activity)?;
            }
            (Input::Closed, Phase::Closing) => self.phase = Phase::Closed,
            (_, Phase::Opening | Phase::Open(_) | Phase::Closing | Phase::Closed) => {
                unreachable!("the input was not asked for")
            }
        }
        Ok(())
    }

    /// Does whatever has become possible or necessary.
    pub(super) fn drive(
        &mut self,
        observed: Option<&Assignment>,
        facts: &Facts,
        repairs: &mut Repairs,
        now_ms: u64,
        activity: &mut Activity,
    ) {
        self.observe(observed);
        if let Phase::Open(pipeline) = &mut self.phase
            && let Err(end) = pipeline.advance(&self.claimed, &mut self.lease, now_ms, activity)
        {
            self.stop(end);
        }
        let must_abort = self.lease.must_abort(now_ms);
        if must_abort {
            self.stop(Refusal::unavailable("its lease was not renewed in time").into());
        }
        match &mut self.phase {
            Phase::Open(pipeline) if self.end.is_none() => {
                pipeline.report_status(&self.claimed, facts, now_ms);
                pipeline.send(&self.claimed, facts, &mut self.lease, now_ms, activity);
                pipeline.repair(
                    &self.claimed,
                    facts,
                    repairs,
                    &mut self.lease,
                    now_ms,
                    activity,
                );
                let has_records = pipeline.has_records(now_ms);
                self.renew(has_records, now_ms, activity);
            }
            // A batch in flight may finish within the lease.
            Phase::Opening | Phase::Open(_)
                if self.end.is_some() && (must_abort || !self.lease.is_sending()) =>
            {
                if let Phase::Open(pipeline) = &mut self.phase {
                    pipeline.close(&mut self.lease);
                }
                activity.outputs.push_back(Output::Close);
                self.phase = Phase::Closing;
            }
            Phase::Opening | Phase::Open(_) | Phase::Closing | Phase::Closed => {}
        }
    }

    pub(super) fn wants_events(&self) -> bool {
        self.end.is_none()
            && matches!(&self.phase, Phase::Open(pipeline) if pipeline.wants_events())
    }

    /// Returns `None` unless it delivers.
    pub(super) fn acknowledged(&self) -> Option<Scn> {
        matches!(self.phase, Phase::Open(_)).then(|| self.lease.position().scn)
    }

    pub(super) fn is_over(&self) -> bool {
        matches!(self.phase, Phase::Closed) && !self.is_renewing
    }

    pub(super) fn finish(self) -> (Box<Assignment>, End, Ending) {
        (
            self.claimed,
            self.end.expect("it is over"),
            self.lease.end(),
        )
    }

    fn observe(&mut self, observed: Option<&Assignment>) {
        let is_current = |observed: &&Assignment| {
            observed.sink.should_run() && observed.sink.epoch == self.claimed.sink.epoch
        };
        let Some(observed) = observed.filter(is_current) else {
            return self.stop(End::Superseded);
        };
        if *observed != *self.claimed {
            *self.claimed = observed.clone();
        }
    }

    fn renew(&mut self, has_records: bool, now_ms: u64, activity: &mut Activity) {
        let Some(acknowledged) = self.lease.propose(now_ms, has_records) else {
            return;
        };
        self.is_renewing = true;
        activity
            .outputs
            .push_back(Output::Propose(Box::new(Proposal {
                step: Step::Renew {
                    epoch: self.claimed.sink.epoch,
                },
                acknowledged,
            })));
    }

    fn renewed(&mut self, result: Result<(), Refusal>, activity: &mut Activity) {
        assert!(self.is_renewing, "a renewal was proposed");
        self.is_renewing = false;
        match result {
            Ok(()) => self.lease.renewed(),
            Err(refusal) if is_final(&refusal) => {
                debug!(
                    sink = activity.name,
                    reason = refusal.text,
                    "the lease was not renewed"
                );
                self.lease.rejected();
                // The next one could be rejected too, for example because the state is too large.
                activity.interruptions += 1;
                self.stop(End::Superseded);
            }
            Err(Refusal { text, .. }) => self.stop(End::Interrupted {
                text,
                obstacle: None,
            }),
        }
    }

    fn stop(&mut self, end: End) {
        self.end.get_or_insert(end);
    }
}
