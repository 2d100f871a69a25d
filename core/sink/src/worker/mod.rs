//! Runs one sink on one node: claims it, holds it for an epoch, releases it, and starts again.
//!
//! ```text
//! Idle ──> Claiming ──> Claimed ──> Holding ──> Releasing ──> Idle
//!                                      └──────> Rewinding ──> Idle
//! ```
//!
//! Call [`Worker::step`], and then [`Worker::poll`] until it returns `None`.

mod activity;
mod epoch;
mod io;
mod pipeline;
mod producer;

use kingbus_api::cdc::SinkReport;
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::stream_position::StreamPosition;
use kingbus_base::backoff::Backoff;
use kingbus_base::types::{Index, NodeId};
use kingbus_binlog::scn::Scn;
use kingbus_log::state::cdc::SinkDefinition;
use kingbus_log::state::delivery::DeliveryChange;
use tracing::debug;

use self::activity::Activity;
pub(crate) use self::activity::shortened;
pub(crate) use self::epoch::End;
use self::epoch::{Epoch, Start};
use self::io::Step;
pub use self::io::{Assignment, Facts, FenceError, Input, Output, Proposal, TICK_MS};
use crate::lease::{Acknowledged, Ending, LEASE_MS, TRANSIT_MS_MAX};
use crate::repairs::Repairs;

/// Spaces out the epochs of an interrupted sink, each of which writes to the Raft log.
const RESTART: Backoff = Backoff::new(500, 8_000);
/// A rewind is proposed again for as long as a partition plausibly lasts.
const REWIND_MS_MAX: u64 = 7 * 86_400_000;

#[derive(Debug)]
pub struct Worker {
    node: NodeId,
    state: State,
    observed: Option<Box<Assignment>>,
    facts: Facts,
    /// The last epoch that is known to be over, although it may still be observed.
    ended_epoch: Option<Index>,
    /// When the sink was last claimed, and with which settings.
    last_claim: Option<(u64, SinkDefinition)>,
    repairs: Repairs,
    activity: Activity,
}

#[derive(Debug, Default)]
enum State {
    #[default]
    Idle,
    /// With the sink as it was before.
    Claiming(Box<Assignment>),
    /// Waits to observe the claim, and for the previous holder's lease to expire.
    Claimed {
        before: Box<Assignment>,
        ready_ms: u64,
    },
    Holding(Box<Epoch>),
    Releasing(Index),
    /// `next_ms` is `None` while a proposal is outstanding.
    Rewinding {
        proposal: Box<Proposal>,
        next_ms: Option<u64>,
        started_ms: u64,
    },
}

impl Worker {
    pub fn new(name: &str, node: NodeId) -> Worker {
        Worker {
            node,
            state: State::Idle,
            observed: None,
            facts: Facts::default(),
            ended_epoch: None,
            last_claim: None,
            repairs: Repairs::default(),
            activity: Activity {
                name: name.to_owned(),
                ..Activity::default()
            },
        }
    }

    /// Takes the facts that belong to the next [`Input::Observed`].
    pub fn inform(&mut self, facts: Facts) {
        self.facts = facts;
    }

    /// `now_ms` is from a monotonic clock.
    pub fn step(&mut self, input: Input, now_ms: u64) {
        match (input, &mut self.state) {
            (Input::Tick, _) => {}
            (Input::Observed(observed), _) => self.observed = observed,
            (input, State::Holding(epoch)) => {
                epoch.step(input, &self.facts, now_ms, &mut self.activity)
            }
            (Input::Proposed(result), _) => self.proposed(result, now_ms),
            _ => unreachable!("the input was not asked for"),
        }
        self.state = match std::mem::take(&mut self.state) {
            State::Idle => self.claim(now_ms),
            State::Claimed { before, ready_ms } => self.await_turn(before, ready_ms, now_ms),
            State::Holding(epoch) => self.hold(epoch, now_ms),
            State::Rewinding {
                proposal,
                next_ms: Some(next_ms),
                started_ms,
            } if now_ms >= next_ms => {
                self.activity
                    .outputs
                    .push_back(Output::Propose(proposal.clone()));
                State::Rewinding {
                    proposal,
                    next_ms: None,
                    started_ms,
                }
            }
            waiting @ (State::Claiming(_) | State::Releasing(_) | State::Rewinding { .. }) => {
                waiting
            }
        };
    }

    pub fn poll(&mut self) -> Option<Output> {
        self.activity.outputs.pop_front()
    }

    pub fn wants_events(&self) -> bool {
        matches!(&self.state, State::Holding(epoch) if epoch.wants_events())
    }

    /// Whether it has nothing to do or to release, and can be dropped.
    pub fn is_finished(&self) -> bool {
        self.observed.is_none() && matches!(self.state, State::Idle)
    }

    /// Returns its report without the lag and the rate, and the last acknowledged transaction. Returns `None`
    /// while it is starting.
    pub fn report(&self) -> Option<(SinkReport, Scn)> {
        let observed = self.observed.as_ref()?;
        let report = self.activity.report.clone();
        if let State::Holding(epoch) = &self.state
            && let Some(scn) = epoch.acknowledged()
        {
            return Some((report, scn));
        }
        (report.error.is_some() || !observed.sink.should_run())
            .then_some((report, observed.position.scn))
    }

    fn claim(&mut self, now_ms: u64) -> State {
        let Some(observed) = self
            .observed
            .as_ref()
            .filter(|observed| observed.sink.should_run())
        else {
            self.activity.recover();
            return State::Idle;
        };
        let sink = &observed.sink;
        if Some(sink.epoch) <= self.ended_epoch || self.is_backing_off(&sink.definition, now_ms) {
            return State::Idle;
        }
        debug!(
            sink = self.activity.name,
            epoch = sink.epoch.0,
            holder = ?sink.holder,
            scn = %observed.position.scn,
            interruptions = self.activity.interruptions,
            "claiming the sink"
        );
        self.last_claim = Some((now_ms, sink.definition.clone()));
        let step = Step::Claim {
            epoch: sink.epoch,
            node: self.node,
        };
        self.activity
            .outputs
            .push_back(Output::Propose(proposal(step, observed.position.clone())));
        State::Claiming(observed.clone())
    }

    /// New settings are tried at once.
    fn is_backing_off(&self, definition: &SinkDefinition, now_ms: u64) -> bool {
        let interruptions = self.activity.interruptions;
        self.last_claim
            .as_ref()
            .is_some_and(|(claimed_ms, previous)| {
                interruptions > 0
                    && previous == definition
                    && now_ms < claimed_ms + RESTART.delay_ms(interruptions)
            })
    }

    fn await_turn(&mut self, before: Box<Assignment>, ready_ms: u64, now_ms: u64) -> State {
        let Some(observed) = &self.observed else {
            return State::Idle;
        };
        let sink = &observed.sink;
        let has_seen_claim = sink.epoch > before.sink.epoch;
        if has_seen_claim && sink.holder != Some((self.node, sink.epoch)) {
            debug!(sink = self.activity.name, holder = ?sink.holder, "the claim was superseded");
            return State::Idle;
        }
        if !has_seen_claim || now_ms < ready_ms {
            return State::Claimed { before, ready_ms };
        }
        self.activity
            .outputs
            .push_back(Output::Open(observed.clone()));
        self.repairs.restart_round(now_ms);
        let start = if before.sink.epoch == before.sink.reset && before.delivery.sequence == 0 {
            Start::New
        } else if before.sink.holder.is_none() {
            Start::Released
        } else {
            Start::TakenOver
        };
        State::Holding(Box::new(Epoch::new(observed.clone(), start)))
    }

    fn hold(&mut self, mut epoch: Box<Epoch>, now_ms: u64) -> State {
        epoch.drive(
            self.observed.as_deref(),
            &self.facts,
            &mut self.repairs,
            now_ms,
            &mut self.activity,
        );
        if !epoch.is_over() {
            return State::Holding(epoch);
        }
        let (claimed, end, ending) = epoch.finish();
        debug!(
            sink = self.activity.name,
            epoch = claimed.sink.epoch.0,
            reason = ?end,
            releases = matches!(ending, Ending::Release(_)),
            "the sink's epoch has ended"
        );
        let (failure, obstacle) = match end {
            End::Superseded => (None, None),
            End::Interrupted { text, obstacle } => {
                self.interrupt(&text);
                (None, obstacle)
            }
            End::Failed { text, obstacle } => {
                self.activity.warn(&format!("has stopped: {text}"));
                (Some(text), obstacle)
            }
        };
        match ending {
            Ending::Expire => State::Idle,
            Ending::Release(mut acknowledged) => {
                acknowledged
                    .changes
                    .push(DeliveryChange::SetObstacle(obstacle));
                let epoch = claimed.sink.epoch;
                let step = Step::Release { epoch, failure };
                let proposal = Proposal { step, acknowledged };
                self.activity
                    .outputs
                    .push_back(Output::Propose(Box::new(proposal)));
                State::Releasing(epoch)
            }
            Ending::Rewind(position) => {
                let scn = position.scn;
                self.activity.warn(&format!(
                    "abandoned a request, so it repeats the changes after SCN {scn}"
                ));
                State::Rewinding {
                    proposal: proposal(
                        Step::Rewind {
                            reset: claimed.sink.reset,
                        },
                        position,
                    ),
                    next_ms: Some(now_ms + TRANSIT_MS_MAX),
                    started_ms: now_ms,
                }
            }
        }
    }

    fn proposed(&mut self, result: Result<(), Refusal>, now_ms: u64) {
        match (std::mem::take(&mut self.state), result) {
            (State::Claiming(before), Ok(())) => {
                let wait_ms = before.sink.holder.map_or(0, |_| LEASE_MS + TRANSIT_MS_MAX);
                debug!(
                    sink = self.activity.name,
                    wait_ms, "claimed the sink; it starts once no earlier lease is valid"
                );
                self.state = State::Claimed {
                    before,
                    ready_ms: now_ms + wait_ms,
                };
            }
            (State::Claiming(_), Err(refusal)) if is_final(&refusal) => {
                self.activity.interruptions += 1
            }
            (State::Claiming(_), Err(refusal)) => self.interrupt(&refusal.text),
            (State::Releasing(epoch), Ok(())) => self.ended_epoch = Some(epoch),
            // The next holder waits for the lease to expire.
            (State::Releasing(_), Err(_)) => {}
            (
                State::Rewinding {
                    proposal,
                    started_ms,
                    ..
                },
                result,
            ) => {
                if result.is_err_and(|refusal| !is_final(&refusal))
                    && now_ms < started_ms + REWIND_MS_MAX
                {
                    self.state = State::Rewinding {
                        proposal,
                        next_ms: Some(now_ms + TRANSIT_MS_MAX),
                        started_ms,
                    };
                }
            }
            (State::Idle | State::Claimed { .. } | State::Holding(_), _) => {
                unreachable!("nothing was proposed")
            }
        }
    }

    fn interrupt(&mut self, text: &str) {
        self.activity.fail(text);
        self.activity.interruptions += 1;
    }
}

fn proposal(step: Step, position: StreamPosition) -> Box<Proposal> {
    Box::new(Proposal {
        step,
        acknowledged: Acknowledged::at(position),
    })
}

/// Whether the log has rejected a change.
fn is_final(refusal: &Refusal) -> bool {
    matches!(refusal.code, ErrorCode::Rejected | ErrorCode::NotFound)
}
