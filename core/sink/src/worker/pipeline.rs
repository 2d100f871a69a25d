//! Moves events through the outbox to the destination, and decides what follows a rejected record.

use std::sync::Arc;

use kingbus_cdc::event::Event;
use kingbus_log::state::delivery::{Delivery, DeliveryChange};

use super::activity::{Activity, shortened};
use super::{Assignment, End, Output};
use crate::intake::Intake;
use crate::lease::Lease;
use crate::outbox::{Next, Outbox};
use crate::reads::Reads;
use crate::repairs::Repairs;
use crate::{Config, OnReject, OnStale, Outcome, Record};

/// A sink that has nothing to send has recovered once it has run for this long.
const IDLE_RECOVERY_MS: u64 = 2_000;

#[derive(Debug)]
pub(super) struct Pipeline {
    config: Arc<Config>,
    intake: Intake,
    outbox: Outbox,
    opened_ms: u64,
    has_advanced: bool,
    awaits_schema: bool,
    /// The serial number of the last stale mark that it has seen.
    last_mark: u64,
    /// Takes effect once the records before it are acknowledged.
    end: Option<End>,
}

impl Pipeline {
    pub(super) fn new(
        config: Arc<Config>,
        claimed: &Assignment,
        is_new: bool,
        now_ms: u64,
    ) -> Pipeline {
        let reads = Reads::new(config.clone(), claimed, is_new);
        Pipeline {
            intake: Intake::new(config.clone(), &claimed.position, reads),
            outbox: Outbox::new(config.policy.batch_records_max),
            config,
            opened_ms: now_ms,
            has_advanced: false,
            awaits_schema: false,
            last_mark: 0,
            end: None,
        }
    }

    /// Brings the stored state in line with the settings, which the nodes cannot read.
    pub(super) fn adopt_settings(&self, claimed: &Assignment, lease: &mut Lease) {
        let ignores_stale = self.config.policy.on_stale == OnStale::Ignore;
        if claimed.delivery.ignores_stale != ignores_stale {
            lease.add(DeliveryChange::IgnoreStale(ignores_stale));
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

    pub(super) fn wants_events(&self) -> bool {
        self.end.is_none() && !self.outbox.is_full()
    }

    pub(super) fn has_records(&self, now_ms: u64) -> bool {
        self.outbox.is_due(now_ms)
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

            if let Err(end) = self.intake.take(event, &stored.delivery, &mut self.outbox) {
                self.end = Some(end);
                break;
            }
        }
        activity.report.warning = self
            .intake
            .warning(stored.cluster_version)
            .as_deref()
            .map(shortened);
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
        let before = lease.position().scn;
        while !lease.is_full()
            && let Some(advance) = self.outbox.pop_advance()
        {
            lease.advance(advance);
        }
        if !self.has_advanced && lease.position().scn != before {
            self.has_advanced = true;
            if stored.delivery.obstacle.is_some() {
                lease.add(DeliveryChange::SetObstacle(None));
            }
        }
        if self.outbox.is_empty() {
            if let Some(end) = self.end.take() {
                return Err(end);
            }
            let is_working = self.has_advanced || now_ms >= self.opened_ms + IDLE_RECOVERY_MS;
            if is_working && !self.awaits_schema {
                activity.recover();
            }
        }
        Ok(())
    }

    pub(super) fn send(&mut self, lease: &mut Lease, now_ms: u64, activity: &mut Activity) {
        // With a full lease, a rejected record's mark could overtake the advances before it.
        let is_ready = self.outbox.is_due(now_ms) && !lease.is_sending() && !lease.is_full();
        if is_ready && lease.try_send(now_ms) {
            activity
                .outputs
                .push_back(Output::Send(self.outbox.start_batch(now_ms)));
        }
    }

    pub(super) fn sent(
        &mut self,
        outcome: Outcome,
        stored: &Delivery,
        lease: &mut Lease,
        now_ms: u64,
        activity: &mut Activity,
    ) -> Result<(), End> {
        let (acknowledged, next) = self.outbox.finish_batch(outcome, now_ms);
        activity.report.records += acknowledged as u64;
        match next {
            Next::Send => activity.report.error = None,
            Next::Retry(error) => activity.fail(&error),
            Next::Rejected(record, cause) => {
                let loss = record.loss();
                self.reject(record, &cause, stored, activity)?;
                if let Some(mark) = loss {
                    lease.add(mark);
                }
            }
        }
        Ok(())
    }

    pub(super) fn repair(
        &self,
        stored: &Assignment,
        repairs: &mut Repairs,
        now_ms: u64,
        activity: &mut Activity,
    ) {
        let policy = &self.config.policy;
        let unfinished = stored.jobs().count();
        let is_reading = unfinished > 0 && stored.delivery.snapshot_error.is_none();
        if is_reading || unfinished != self.intake.jobs() || self.outbox.is_retrying() {
            return;
        }
        let jobs = repairs.next_round(&stored.delivery.stale, &stored.job_tables(), policy, now_ms);
        if !jobs.is_empty() {
            activity.outputs.push_back(Output::Reread(jobs));
        }
    }

    /// Skips a record, or replaces it with its dead letter. Fails if neither is allowed.
    fn reject(
        &mut self,
        record: Record,
        cause: &str,
        stored: &Delivery,
        activity: &mut Activity,
    ) -> Result<(), End> {
        let text = format!("the destination rejected {}: {cause}", record.describe());
        let config = &self.config;
        let dead_letter_topic = config
            .settings
            .dead_letter_topic
            .as_ref()
            .filter(|topic| **topic != record.route.topic);
        let obstacle = record.fingerprint();
        let advice = match (obstacle, dead_letter_topic) {
            (None, _) => format!(
                ", or run `kingbus sink set {} --markers=false`",
                config.name
            ),
            (Some(_), Some(topic)) => {
                activity.warn(&format!("sends a dead letter: {text}"));
                activity.report.dead_letters += 1;
                self.outbox
                    .replace_rejected(record.dead_letter(topic, cause));
                return Ok(());
            }
            (Some(obstacle), None)
                if config.policy.on_reject == OnReject::Skip
                    || stored.skipped.contains(&obstacle) =>
            {
                activity.warn(&format!("skips a record: {text}"));
                return Ok(());
            }
            (Some(_), None) if config.topics.is_some() => {
                format!(
                    ", or set --max-record-size or --dead-letter-topic. {}",
                    config.skip_advice()
                )
            }
            (Some(_), None) => format!(". {}", config.skip_advice()),
        };
        self.outbox.replace_rejected(record);
        Err(End::Failed {
            text: format!("{text}. Make the destination accept it{advice}"),
            obstacle,
        })
    }
}
