//! Decides when a Kafka sink fences its earlier producers, and whether it may send without that.
//!
//! The broker favors whichever producer registered last, even that of a deposed node. A new producer
//! therefore sends nothing until a later renewal has shown that its node still holds the sink. The next
//! holder's producer then registers after it.

use bytes::Bytes;
use kingbus_api::sink_tables::{StaleReason, TableSet};
use kingbus_api::stream_position::StreamPosition;
use kingbus_base::backoff::Backoff;
use kingbus_base::injected::{Bug, injected};
use kingbus_log::state::delivery::{CommitId, DeliveryChange, Fencing};
use tracing::debug;

use super::activity::{Activity, shortened};
use super::{Assignment, End, FenceError, Output};
use crate::lease::{Acknowledged, Lease};
use crate::position_record::{self, Recovery, UnstoredRecords};
use crate::{Config, Guarantee};

const BACKOFF: Backoff = Backoff::new(250, 5_000);
/// How long a sink runs without fencing until it tries again.
const DENIED_RETRY_MS: u64 = 30_000;
/// The same without a coordinator, where each attempt suspends delivery until it times out.
const NO_COORDINATOR_RETRY_MS: u64 = 3_600_000;

#[derive(Debug)]
pub(super) struct Producer {
    guarantee: Guarantee,
    state: State,
    /// Includes what is not stored yet.
    fencing: Fencing,
    /// The last transaction that is known to have committed, if others may have followed it.
    last_commit: Option<CommitId>,
    failures: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Disconnected {
        retry_ms: u64,
    },
    Fencing,
    Transactional,
    /// Also a webhook.
    Unfenced {
        retry_ms: Option<u64>,
    },
}

impl Producer {
    pub(super) fn new(config: &Config, claimed: &Assignment, lease: &mut Lease) -> Producer {
        let mut producer = Producer {
            guarantee: config.policy.guarantee,
            state: State::Disconnected { retry_ms: 0 },
            fencing: claimed.delivery.fencing.clone(),
            last_commit: claimed.delivery.in_doubt.map(|in_doubt| in_doubt.after),
            failures: 0,
        };
        if producer.guarantee == Guarantee::Unfenced {
            producer.state = State::Unfenced { retry_ms: None };
            producer.set_fencing(Fencing::Untried, lease);
        }
        if !producer.is_exactly_once() && producer.last_commit.is_some() {
            producer.set_last_commit(None, lease);
        }
        producer
    }

    pub(super) fn is_exactly_once(&self) -> bool {
        self.guarantee == Guarantee::ExactlyOnce
    }

    pub(super) fn is_transactional(&self) -> bool {
        self.state == State::Transactional
    }

    pub(super) fn is_ready(&self) -> bool {
        matches!(self.state, State::Transactional | State::Unfenced { .. })
    }

    /// Whether Kafka may have a later position than the lease.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.is_exactly_once() && !self.is_transactional()
    }

    /// No batch may be in flight.
    pub(super) fn fence_if_due(&mut self, now_ms: u64, activity: &mut Activity) {
        let retry_ms = match self.state {
            State::Disconnected { retry_ms } => Some(retry_ms),
            State::Unfenced { retry_ms } => retry_ms,
            State::Fencing | State::Transactional => None,
        };
        if retry_ms.is_some_and(|ms| ms <= now_ms) {
            self.state = State::Fencing;
            activity.outputs.push_back(Output::Fence);
        }
    }

    /// Fails if the sink cannot continue at the lease's position.
    pub(super) fn fenced(
        &mut self,
        position_record: Option<Bytes>,
        stored: &Assignment,
        lease: &mut Lease,
        config: &Config,
    ) -> Result<(), End> {
        let (name, mask_key) = (&*config.name, config.settings.mask_key.as_deref());
        assert_eq!(self.state, State::Fencing);
        self.set_fencing(Fencing::Active, lease);
        debug!(
            sink = name,
            in_doubt_after = ?self.last_commit,
            has_position_record = position_record.is_some(),
            "fenced the earlier producers"
        );
        if let Some(known) = self
            .last_commit
            .filter(|_| !injected(Bug::KafkaPositionIgnored))
        {
            match position_record::recover(stored, known, position_record.as_deref(), mask_key) {
                Recovery::Current => {}
                // The next epoch opens its stream there.
                Recovery::Ahead(reached) => {
                    lease.adopt(reached);
                    debug!(sink = name, scn = %lease.position().scn, "Kafka has a later position");
                    self.set_last_commit(None, lease);
                    return Err(End::Superseded);
                }
                Recovery::Lost(earlier) => return Err(position_lost(name, earlier, lease)),
            }
        }
        let sequence = stored.sequence();
        if self.is_exactly_once()
            && self
                .last_commit
                .is_none_or(|last| last.sequence != sequence)
        {
            self.set_last_commit(
                Some(CommitId {
                    sequence,
                    number: 0,
                }),
                lease,
            );
        }
        lease.require_renewal();
        self.state = State::Transactional;
        self.failures = 0;
        Ok(())
    }

    pub(super) fn fence_failed(
        &mut self,
        error: FenceError,
        lease: &mut Lease,
        now_ms: u64,
        activity: &mut Activity,
    ) {
        assert_eq!(self.state, State::Fencing);
        let (text, unfenced_ms) = match error {
            FenceError::Denied(text) => (text, Some(DENIED_RETRY_MS)),
            // If there has been one, this is an outage, which is when requests arrive late.
            FenceError::NoCoordinator(text) if self.fencing != Fencing::Active => {
                (text, Some(NO_COORDINATOR_RETRY_MS))
            }
            FenceError::NoCoordinator(text) | FenceError::Failed(text) => (text, None),
        };
        debug!(sink = activity.name, guarantee = ?self.guarantee, unfenced_ms, "fencing failed");
        if let Some(ms) = unfenced_ms.filter(|_| !self.is_exactly_once()) {
            if self.fencing.error().is_none() {
                activity.warn(&format!("runs without fencing: {text}"));
            }
            self.set_fencing(Fencing::Unavailable(shortened(&text)), lease);
            self.state = State::Unfenced {
                retry_ms: Some(now_ms + ms),
            };
        } else {
            activity.fail(&text);
            self.failures = self.failures.saturating_add(1);
            self.state = State::Disconnected {
                retry_ms: now_ms + BACKOFF.delay_ms(self.failures),
            };
        }
    }

    pub(super) fn disconnected(&mut self) {
        assert!(self.is_transactional());
        self.state = State::Disconnected { retry_ms: 0 };
    }

    /// Returns the record for the next transaction.
    pub(super) fn position_record(
        &self,
        reached: Acknowledged,
        last_records: Option<UnstoredRecords>,
        config: &Config,
    ) -> Bytes {
        let key = config.settings.mask_key.as_deref();
        position_record::encode(self.next_commit(), reached, last_records, key)
    }

    pub(super) fn committed(&mut self, lease: &mut Lease) {
        let commit = self.next_commit();
        self.set_last_commit(Some(commit), lease);
        // Until this is stored, a missing position record means that nothing has committed.
        if commit.number == 1 {
            lease.renew_early();
        }
    }

    /// With nothing in doubt, the next epoch does not depend on the position topic.
    pub(super) fn close(&mut self, lease: &mut Lease) {
        if self.is_exactly_once() && !self.is_in_doubt() && !lease.is_sending() {
            self.set_last_commit(None, lease);
        }
    }

    fn next_commit(&self) -> CommitId {
        let last = self.last_commit.expect("it has fenced");
        CommitId {
            number: last.number + 1,
            ..last
        }
    }

    fn set_last_commit(&mut self, commit: Option<CommitId>, lease: &mut Lease) {
        self.last_commit = commit;
        lease.add(DeliveryChange::SetInDoubtAfter(commit));
    }

    fn set_fencing(&mut self, fencing: Fencing, lease: &mut Lease) {
        if self.fencing != fencing {
            self.fencing = fencing.clone();
            lease.add(DeliveryChange::SetFencing(fencing));
        }
    }
}

/// The tables' topics need not have lost as much as the position topic, so no position is known to be right.
fn position_lost(name: &str, earlier: Option<StreamPosition>, lease: &mut Lease) -> End {
    let cause = if earlier.is_some() {
        lease.add(DeliveryChange::Stale {
            tables: TableSet::All,
            reason: StaleReason::TopicChanged,
            scn: lease.position().scn,
        });
        "Kafka has lost its latest transactions"
    } else {
        "The topic was deleted, replaced or not compacted, or the cluster was recovered"
    };
    let mut position = earlier.unwrap_or_else(|| lease.position().clone());
    position.progress = None;
    End::Failed {
        text: format!(
            "its position topic does not match its stored position, so it cannot tell which changes Kafka \
             has. {cause}. To continue, which may repeat changes, run `kingbus sinks reset {name} --after \
             {position}`"
        ),
        obstacle: None,
    }
}
