//! Moves events through the queue to the destination, and decides what follows a rejected record.

use std::sync::Arc;

use bytes::Bytes;
use kingbus_api::sink_tables::StaleReason;
use kingbus_binlog::scn::Scn;
use kingbus_cdc::event::Event;
use kingbus_log::state::delivery::{Delivery, DeliveryChange};
use tracing::debug;

use super::activity::{Activity, shortened};
use super::epoch::Start;
use super::producer::Producer;
use super::{Assignment, End, Facts, FenceError, Output};
use crate::comparison::{ReadError, Swept};
use crate::intake::Intake;
use crate::lease::{Acknowledged, Lease};
use crate::queue::{Next, Queue};
use crate::reads::Reads;
use crate::repairs::{Automation, Repairs};
use crate::status_records::StatusRecords;
use crate::topic_watch::{self, Consequences, TopicWatch};
use crate::{Config, OnReject, OnStale, Outcome, Record, RecordCheck, TopicState};

/// A sink that has nothing to send has recovered once it has run for this long.
const IDLE_RECOVERY_MS: u64 = 2_000;

#[derive(Debug)]
pub(super) struct Pipeline {
    config: Arc<Config>,
    intake: Intake,
    queue: Queue,
    producer: Producer,
    topics: TopicWatch,
    status: StatusRecords,
    /// Whether the compared topic existed when its load began. Otherwise, the sink may have just created it.
    was_topic_known: bool,
    opened_ms: u64,
    opened_at: Scn,
    has_advanced: bool,
    awaits_schema: bool,
    /// The serial number of the last stale mark that it has seen.
    last_mark: u64,
    /// The fingerprint of the record that it keeps retrying.
    suspect: Option<u64>,
    /// Takes effect once the records before it are acknowledged.
    end: Option<End>,
}

impl Pipeline {
    pub(super) fn new(
        config: Arc<Config>,
        claimed: &Assignment,
        start: Start,
        lease: &mut Lease,
        now_ms: u64,
    ) -> Pipeline {
        // The log's state machine cannot read the settings.
        let ignores_stale = config.policy.on_stale.ignores_all();
        if claimed.delivery.ignores_stale != ignores_stale {
            lease.add(DeliveryChange::IgnoreStale(ignores_stale));
        }
        let reads = Reads::new(config.clone(), claimed, start == Start::New);
        Pipeline {
            was_topic_known: false,
            topics: TopicWatch::new(claimed, start != Start::TakenOver),
            status: StatusRecords::default(),
            intake: Intake::new(config.clone(), claimed, reads),
            queue: Queue::new(&config),
            producer: Producer::new(&config, claimed, lease),
            config,
            opened_ms: now_ms,
            opened_at: claimed.position.scn,
            has_advanced: false,
            awaits_schema: false,
            last_mark: 0,
            suspect: None,
            end: None,
        }
    }

    /// Reduces each new mark to the sink's tables. The log makes marks without knowing those.
    fn reduce_marks(&mut self, stored: &Assignment, lease: &mut Lease) {
        let seen = self.last_mark;
        for (tables, mark) in stored
            .delivery
            .stale
            .marks()
            .filter(|(_, mark)| mark.serial > seen)
        {
            self.last_mark = self.last_mark.max(mark.serial);
            let to = stored.selection(&self.config).within(tables);
            if !to.contains(tables) {
                lease.add(DeliveryChange::Reduce {
                    tables: tables.clone(),
                    serial: mark.serial,
                    to,
                });
            }
        }
    }

    pub(super) fn share_memory(&mut self, kafka_sinks: usize) {
        self.queue.share_memory(kafka_sinks);
    }

    pub(super) fn wants_events(&self) -> bool {
        self.end.is_none() && !self.queue.is_full()
    }

    pub(super) fn has_records(&self, now_ms: u64) -> bool {
        self.producer.is_ready() && self.queue.is_due(now_ms)
    }

    pub(super) fn take(
        &mut self,
        events: Vec<Event>,
        stored: &Assignment,
        activity: &mut Activity,
    ) {
        assert!(self.wants_events());
        for event in events {
            self.awaits_schema = matches!(event, Event::AwaitingSchema(_));
            if let Event::AwaitingSchema(error) = &event {
                let cause = error.as_deref().unwrap_or("the read has not finished");
                activity.fail(&format!(
                    "it is waiting for table definitions from the source: {cause}"
                ));
            }
            if let Err(end) = self.intake.take(event, stored, &mut self.queue) {
                self.end = Some(end);
                break;
            }
        }
        self.report_intake(stored, activity);
    }

    pub(super) fn topic_loaded(
        &mut self,
        result: Result<TopicState, ReadError>,
        stored: &Assignment,
        facts: &Facts,
        lease: &mut Lease,
        activity: &mut Activity,
    ) -> Result<(), End> {
        let mut result = without_outage(result)?;
        if let Ok(state) = &mut result
            && self.was_topic_known
        {
            let records = std::mem::take(&mut state.last_records);
            self.observe_topic(state, stored, facts, lease, activity)?;
            if let Some(change) = self.topics.loaded(&state.name, records, facts.version) {
                lease.add(change);
            }
        }
        self.intake.reads().topic_loaded(result.map(drop));
        self.intake.resume(stored, &mut self.queue);
        self.report_intake(stored, activity);
        Ok(())
    }

    pub(super) fn swept(
        &mut self,
        result: Result<Swept, ReadError>,
        stored: &Assignment,
        activity: &mut Activity,
    ) -> Result<(), End> {
        self.intake.swept(without_outage(result)?);
        self.intake.resume(stored, &mut self.queue);
        self.report_intake(stored, activity);
        Ok(())
    }

    pub(super) fn observe_topic(
        &mut self,
        state: &TopicState,
        stored: &Assignment,
        facts: &Facts,
        lease: &mut Lease,
        activity: &mut Activity,
    ) -> Result<(), End> {
        let consequences = self.topics.observe(
            state,
            stored,
            &self.config,
            facts.version,
            self.producer.is_transactional(),
        );
        self.act_on_topic(consequences, lease, activity)
    }

    pub(super) fn records_checked(
        &mut self,
        lost: &RecordCheck,
        stored: &Assignment,
        facts: &Facts,
        lease: &mut Lease,
        activity: &mut Activity,
    ) -> Result<(), End> {
        let consequences = self
            .topics
            .checked(lost, stored, &self.config, facts.version);
        self.act_on_topic(consequences, lease, activity)
    }

    /// Fails if a comparison may have seen the topic as it was before. The next epoch starts another.
    fn act_on_topic(
        &mut self,
        (changes, check): Consequences,
        lease: &mut Lease,
        activity: &mut Activity,
    ) -> Result<(), End> {
        activity.outputs.extend(check.map(Output::CheckRecords));
        let mut has_changed = false;
        for change in changes {
            if let DeliveryChange::Stale { tables, reason, .. } = &change {
                // What could not be checked has happened before this epoch's comparisons.
                has_changed |= *reason == StaleReason::TopicChanged;
                activity.warn(&topic_watch::notice(tables, *reason));
                // Once new records have replaced the lost ones, a later epoch may not notice the loss.
                lease.renew_early();
            }
            lease.add(change);
        }
        if !has_changed || !self.config.policy.compares() {
            return Ok(());
        }
        self.queue.abandon_reads();
        if self.intake.reads().read_back.table().is_some() {
            return Err(End::Superseded);
        }
        Ok(())
    }

    fn report_intake(&mut self, stored: &Assignment, activity: &mut Activity) {
        if self.intake.take_resumption() {
            activity.outputs.push_back(Output::ResumeSnapshot);
        }
        for notice in self.intake.reads().take_notices() {
            activity.warn(&notice);
        }
        activity.report.warning = self.intake.warning(stored).as_deref().map(shortened);
    }

    /// Passes what the destination has acknowledged on to the lease.
    pub(super) fn advance(
        &mut self,
        stored: &Assignment,
        lease: &mut Lease,
        now_ms: u64,
        activity: &mut Activity,
    ) -> Result<(), End> {
        self.reduce_marks(stored, lease);
        if self.producer.is_in_doubt() {
            return Ok(());
        }
        while !lease.is_full()
            && let Some(advance) = self.queue.pop_advance()
        {
            lease.advance(advance);
        }
        if !self.has_advanced && lease.position().scn != self.opened_at {
            self.has_advanced = true;
            if stored.delivery.obstacle.is_some() && self.suspect.is_none() {
                lease.add(DeliveryChange::SetObstacle(None));
            }
        }
        if self.queue.is_drained() {
            if let Some(end) = self.end.take() {
                return Err(end);
            }
            let is_working = self.has_advanced || now_ms >= self.opened_ms + IDLE_RECOVERY_MS;
            if is_working && !self.awaits_schema && self.producer.is_ready() {
                activity.recover();
            }
        }
        Ok(())
    }

    pub(super) fn fenced(
        &mut self,
        result: Result<Option<Bytes>, FenceError>,
        stored: &Assignment,
        lease: &mut Lease,
        now_ms: u64,
        activity: &mut Activity,
    ) -> Result<(), End> {
        match result {
            Ok(record) => self.producer.fenced(record, stored, lease, &self.config)?,
            Err(error) => self.producer.fence_failed(error, lease, now_ms, activity),
        }
        Ok(())
    }

    pub(super) fn send(
        &mut self,
        stored: &Assignment,
        facts: &Facts,
        lease: &mut Lease,
        now_ms: u64,
        activity: &mut Activity,
    ) {
        if lease.is_sending() {
            return;
        }
        self.producer.fence_if_due(now_ms, activity);
        // Fencing has ended the transactions of earlier producers.
        let read_back = &mut self.intake.reads().read_back;
        if self.producer.is_ready()
            && let Some(call) = read_back.call(lease.position().scn, &self.queue)
        {
            if let Output::LoadTopic(request) = &call {
                self.was_topic_known = self.topics.knows(&request.topic);
            }
            activity.outputs.push_back(call);
        }
        self.queue.set_compared(read_back.filters());
        // With a full lease, a rejected record's mark could overtake the advances before it.
        if !self.has_records(now_ms) || lease.is_full() {
            return;
        }
        if self.producer.is_exactly_once() && lease.has_unstored_changes() {
            return lease.renew_early();
        }
        let is_transaction = self.producer.is_transactional();
        if !lease.try_send(is_transaction, now_ms) {
            return;
        }
        let mut batch = self.queue.start_batch(is_transaction, now_ms);
        if self.producer.is_exactly_once() {
            let mut reached = Acknowledged::at(lease.position().clone());
            for advance in self.queue.batch_advances() {
                reached.advance(advance.clone());
            }
            let last_records = self.topics.unstored_records(stored, facts.version);
            batch.position_record = Some(self.producer.position_record(
                reached,
                last_records,
                &self.config,
            ));
        }
        activity.outputs.push_back(Output::Send(batch));
    }

    pub(super) fn disconnected(&mut self) {
        self.producer.disconnected();
    }

    pub(super) fn close(&mut self, lease: &mut Lease) {
        self.producer.close(lease);
    }

    pub(super) fn sent(
        &mut self,
        outcome: Outcome,
        stored: &Delivery,
        facts: &Facts,
        lease: &mut Lease,
        now_ms: u64,
        activity: &mut Activity,
    ) -> Result<(), End> {
        let has_failed = outcome.is_err();
        let has_committed = outcome.is_ok() && self.producer.is_exactly_once();
        let committed_advances = has_committed.then(|| self.queue.batch_advances().count());
        let has_dead_letter = self.queue.starts_with_dead_letter();
        let (acknowledged, next) = self.queue.finish_batch(outcome, now_ms);
        debug!(
            sink = activity.name,
            acknowledged,
            has_committed,
            retries = matches!(next, Next::Retry(_)),
            "the destination has answered"
        );
        if let Some(change) = self
            .topics
            .sent(has_failed, acknowledged > 0, facts.version)
        {
            lease.add(change);
        }
        activity.report.records += acknowledged as u64;
        activity.report.dead_letters += u64::from(has_dead_letter && acknowledged > 0);
        // What has committed together is stored together, even if the lease is full.
        if let Some(count) = committed_advances {
            for _ in 0..count {
                lease.advance(self.queue.pop_advance().expect("its records are done"));
            }
            self.producer.committed(lease);
        }
        match next {
            Next::Send => {
                activity.report.error = None;
                if acknowledged > 0 && self.suspect.take().is_some() {
                    lease.add(DeliveryChange::SetObstacle(None));
                }
            }
            Next::RetrySuspect(record, error) => {
                self.offer_skip(&record, &error, stored, lease, activity)
            }
            Next::Retry(error) => activity.fail(&error),
            Next::NeedsKey(topic) if self.config.outbox.is_some() => {
                return Err(End::Failed {
                    text: format!(
                        "topic {topic} is compacted, so it loses events. Set its cleanup.policy to delete"
                    ),
                    obstacle: None,
                });
            }
            Next::NeedsKey(topic) => {
                activity.warn(&format!(
                    "withholds the rows without a key from the compacted topic {topic}. Give their table a \
                     primary key, or set the topic's cleanup.policy to delete and repair the table"
                ));
                self.intake.withhold_keyless(topic, &mut self.queue);
            }
            Next::Stop(text) => {
                return Err(End::Failed {
                    text,
                    obstacle: None,
                });
            }
            Next::Rejected(record, cause) => {
                let loss = self.intake.reads().lose(&record);
                self.reject(record, &cause, stored, lease, activity)?;
                if let Some(mark) = loss {
                    lease.add(mark);
                }
            }
        }
        Ok(())
    }

    pub(super) fn report_status(&mut self, stored: &Assignment, facts: &Facts, now_ms: u64) {
        if self.end.is_none()
            && self.intake.is_at_boundary()
            && let Some(record) =
                (self.status).take(&self.config, stored, facts, &self.queue, now_ms)
        {
            self.intake.insert(record, &mut self.queue);
        }
    }

    pub(super) fn repair(
        &mut self,
        stored: &Assignment,
        facts: &Facts,
        repairs: &mut Repairs,
        lease: &mut Lease,
        now_ms: u64,
        activity: &mut Activity,
    ) {
        repairs.cancel(std::mem::take(&mut self.intake.reads().cancelled), now_ms);
        if !repairs.take_turn(now_ms) {
            return;
        }
        let (policy, stale) = (&self.config.policy, &stored.delivery.stale);
        let mut selection = stored.selection(&self.config);
        if let Some(history) = &facts.history {
            selection.follow_renames(history.renames(), u64::MAX);
        }
        let automation = Automation {
            policy,
            selection: &selection,
            history: facts.history.as_deref(),
            has_query_server: facts.has_query_server,
        };
        let unfinished = stored.jobs().count();
        let is_reading = unfinished > 0 && stored.delivery.snapshot_error.is_none();
        activity.report.is_repairing = repairs.is_on_time(stale, is_reading, &automation, now_ms)
            && (policy.on_stale.has(OnStale::Repair) || policy.on_stale.has(OnStale::Resnapshot));
        let is_busy = self.intake.is_waiting() || self.queue.is_retrying();
        if is_reading || is_busy || unfinished != self.intake.jobs() {
            return;
        }
        if let Some(change) = automation.split_group(stale) {
            lease.add(change);
        }
        let jobs = repairs.next_round(stale, &stored.job_tables(), &automation, now_ms);
        if !jobs.is_empty() {
            debug!(
                sink = activity.name,
                tables = ?Vec::from_iter(jobs.iter().map(|job| &job.tables)),
                on_stale = ?policy.on_stale,
                "reading stale tables again"
            );
            self.intake.reads().expect_repairs(&jobs);
            activity.outputs.push_back(Output::Reread(jobs));
        }
    }

    /// An outage looks the same, so only an operator can give up on a record that keeps failing.
    fn offer_skip(
        &mut self,
        record: &Record,
        error: &str,
        stored: &Delivery,
        lease: &mut Lease,
        activity: &mut Activity,
    ) {
        let text = format!("{} keeps failing: {error}", record.describe());
        let Some(obstacle) = record.fingerprint() else {
            return activity.fail(&text);
        };
        if stored.skipped.contains(&obstacle) {
            activity.warn(&format!("skips a record: {text}"));
            self.queue.skip_suspect();
            if let Some(mark) = self.intake.reads().lose(record) {
                lease.add(mark);
            }
            return;
        }
        if self.suspect.replace(obstacle) != Some(obstacle) {
            lease.add(DeliveryChange::SetObstacle(Some(obstacle)));
        }
        activity.fail(&format!(
            "{text}. Check whether the destination accepts others. {}",
            self.config.skip_advice()
        ));
    }

    /// Skips a record, or replaces it with its dead letter. Fails if neither is allowed.
    fn reject(
        &mut self,
        record: Record,
        cause: &str,
        stored: &Delivery,
        lease: &mut Lease,
        activity: &mut Activity,
    ) -> Result<(), End> {
        let (text, remedy) = match record.route.rejection {
            Some(_) => (
                format!("{} is not a valid event: {cause}", record.describe()),
                "Change the outbox settings",
            ),
            None => (
                format!("the destination rejected {}: {cause}", record.describe()),
                "Make the destination accept it",
            ),
        };
        let config = &self.config;
        let dead_letter_topic = config
            .settings
            .dead_letter_topic
            .as_ref()
            .filter(|topic| **topic != record.route.topic);
        let obstacle = record.fingerprint();
        let advice = match (obstacle, dead_letter_topic) {
            (None, _) => format!(
                ", or run `kingbus sinks set {} --markers=false`",
                config.name
            ),
            (Some(_), Some(topic)) => {
                activity.warn(&format!("sends a dead letter: {text}"));
                lease.add(DeliveryChange::SetDeadLetter(Some(shortened(&text))));
                self.queue.replace_rejected(record.dead_letter(
                    topic,
                    cause,
                    config.producer.record_bytes_max,
                ));
                return Ok(());
            }
            (Some(obstacle), None)
                if config.policy.on_reject == OnReject::Skip
                    || stored.skipped.contains(&obstacle) =>
            {
                activity.warn(&format!("skips a record: {text}"));
                return Ok(());
            }
            (Some(_), None)
                if config.topics.is_some() && config.settings.dead_letter_topic.is_none() =>
            {
                format!(", or set --dead-letter-topic. {}", config.skip_advice())
            }
            (Some(_), None) => format!(". {}", config.skip_advice()),
        };
        self.queue.replace_rejected(record);
        Err(End::Failed {
            text: format!("{text}. {remedy}{advice}"),
            obstacle,
        })
    }
}

/// Fails if the brokers are unreachable. The next epoch compares the table again.
fn without_outage<T>(result: Result<T, ReadError>) -> Result<Result<T, String>, End> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(ReadError::Impossible(reason)) => Ok(Err(reason)),
        Err(ReadError::Outage(text)) => Err(End::Interrupted {
            text,
            obstacle: None,
        }),
    }
}
