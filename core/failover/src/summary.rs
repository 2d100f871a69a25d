//! Sums up each failover and switchover: its cause, its duration, the chosen server and what may be lost.
//!
//! Every node follows the intents, so that the leader that ends an operation knows when it began. Only the
//! leader that began it has seen the servers at that time.

use kingbus_api::failover_stats::FailoverStats;
use kingbus_base::types::{TICK_MS, Tick};
use kingbus_log::state::failover_state::Server;
use kingbus_log::state::intents::{Cause, Operation, Phase, Stage};
use kingbus_source::SECONDS_TIMEOUT_MS_MIN;
use serde::Serialize;

use crate::checks;
use crate::choice::{Chooser, Problem};
use crate::reconciler::Reconciler;
use crate::topology::Topology;
use crate::view::View;

/// Maximum number of candidates that a summary compares with the chosen one.
const RIVALS_MAX: usize = 3;

const EARLIER_CHOICE: &str = "made by an earlier leader";

#[derive(Debug, Default, Serialize)]
pub struct Summarizer {
    current: Option<Record>,
    stats: FailoverStats,
}

/// The account of one failover or switchover.
#[derive(Debug)]
pub struct Summary {
    /// False only for a switchover that has completed without loss.
    pub is_warning: bool,
    pub text: String,
}

/// What this node has seen of an operation, and of those that replace a new source that has failed.
#[derive(Debug, Serialize)]
struct Record {
    id: u64,
    from: Server,
    to: Server,
    kind: Kind,
    cause: &'static str,
    choice: String,
    loss: Loss,
    started: Tick,
    writes_stopped: Option<Tick>,
    writes_resumed: Option<Tick>,
    /// Whether this node led at the start. Otherwise the times are lower bounds.
    led_start: bool,
    /// Whether it led at the latest step. A node that replays its log must not report old operations.
    leads: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
enum Kind {
    Switchover,
    Failover,
    /// This node has seen only the promotion.
    Unknown,
}

/// Why acknowledged writes are or are not at risk, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
enum Loss {
    Drained,
    Group,
    SemiSync,
    /// Semi-sync was last seen before a time without a leader.
    Unwatched,
    Unknown,
    Unprotected,
    Discarded,
    Forced,
}

impl Summarizer {
    /// Follows the intents, and on the leader returns the summary of an operation that has ended. Call it
    /// before the reconciler acts on `view`.
    pub fn observe(
        &mut self,
        reconciler: &Reconciler,
        view: &View<'_>,
        leads: bool,
    ) -> Option<Summary> {
        let ended = self.current.take_if(|record| record.has_ended(view));
        if self.current.is_none() {
            self.current = Record::of_promotion(view).filter(|record| !record.has_ended(view));
        }
        if let Some(operation) = &view.intents.operation {
            let record = self
                .current
                .get_or_insert_with(|| Record::new(reconciler, view, operation, leads));
            record.follow(view, operation);
        }
        if let Some(record) = &mut self.current {
            record.leads = leads;
            record.resume_promotion(view);
            if view.intents.promotion.as_ref().is_some_and(|promotion| {
                promotion.id == record.id && promotion.stage == Stage::Finishing
            }) {
                record.writes_resumed.get_or_insert(view.now);
            }
        }
        let ended = ended.filter(|record| record.leads && leads)?;
        Some(self.finish(&ended, view))
    }

    /// Whether it is following no operation.
    pub fn is_idle(&self) -> bool {
        self.current.is_none()
    }

    /// Returns the counts, without the candidates.
    pub fn stats(&self) -> FailoverStats {
        self.stats.clone()
    }

    fn finish(&mut self, record: &Record, view: &View<'_>) -> Summary {
        let Record {
            id,
            from,
            to,
            cause,
            choice,
            ..
        } = record;
        let (kind, completed) = match record.kind {
            Kind::Switchover => ("Switchover", &mut self.stats.switchovers),
            Kind::Failover => ("Failover", &mut self.stats.failovers),
            Kind::Unknown => ("Source change", &mut self.stats.failovers),
        };
        let title = format!("{kind} from {from} to {to} (operation {id})");
        let duration = record.seconds(view.ms_since(record.started));
        if view.source().as_ref() != Some(to) || from == to {
            self.stats.abandoned += 1;
            let failure = view.intents.failure.as_deref().unwrap_or_default();
            let text = format!("{title} was abandoned after {duration}. Cause: {cause}. {failure}");
            return Summary {
                is_warning: true,
                text: text.trim_end().to_owned(),
            };
        }
        *completed += 1;
        let stopped = record.writes_stopped.unwrap_or(record.started);
        let resumed = record.writes_resumed.unwrap_or(view.now);
        let downtime_ms = resumed.0.saturating_sub(stopped.0) * TICK_MS;
        self.stats.last_downtime_ms = Some(downtime_ms);
        let loss = match view.differing_tables(to) {
            None => record.loss.text().to_owned(),
            Some(tables) if record.loss <= Loss::SemiSync => {
                format!("possible, because {to} differed from the old source in {tables}")
            }
            Some(tables) => format!("{}. {to} also differed in {tables}", record.loss.text()),
        };
        Summary {
            is_warning: record.kind != Kind::Switchover || view.differing_tables(to).is_some(),
            text: format!(
                "{title} took {duration}. Cause: {cause}. Write downtime: {}. Data loss: {loss}. Choice: \
                 {choice}.",
                record.seconds(downtime_ms)
            ),
        }
    }
}

impl Record {
    fn new(reconciler: &Reconciler, view: &View<'_>, operation: &Operation, leads: bool) -> Record {
        let problem = reconciler.chooser(view).problem();
        let led_start = leads && reconciler.watched() > 0;
        let request = reconciler
            .request
            .as_ref()
            .filter(|request| request.operation == Some(operation.id));
        let is_named = request.is_some_and(|request| request.switchover.to.is_some());
        // An automatic switchover only follows a promotion by somebody else.
        let is_requested =
            request.is_some() || operation.cause == Cause::Switchover && operation.promotes;
        let choice = if !led_start {
            EARLIER_CHOICE.to_owned()
        } else if is_named {
            "named by the operator".to_owned()
        } else if !operation.promotes {
            "promoted by another tool or by its group".to_owned()
        } else {
            comparison(reconciler.chooser(view), &operation.to)
        };
        let topology = reconciler.topology(view);
        let mut loss = Loss::of(view, operation);
        if loss == Loss::SemiSync && reconciler.chooser(view).liveness.has_gap() {
            loss = Loss::Unwatched;
        }
        // The server that has the source's address may not have its semi-sync settings.
        if topology.is_source_replaced() || view.applied.catalog.is_source_possibly_empty() {
            loss = loss.max(Loss::Discarded);
        }
        let cause = if topology.is_source_replaced() {
            "the source was emptied or replaced by another server"
        } else {
            cause_text(
                operation.cause,
                is_requested,
                problem.map(|(problem, _)| problem),
            )
        };
        Record {
            id: operation.id,
            from: operation.origin.clone(),
            to: operation.to.clone(),
            kind: match operation.cause {
                Cause::Switchover => Kind::Switchover,
                Cause::Unreachable | Cause::Unusable => Kind::Failover,
            },
            cause,
            choice,
            loss,
            started: view.now,
            writes_stopped: outage_start(topology, problem),
            writes_resumed: None,
            led_start,
            leads,
        }
    }

    /// Picks up a promotion whose operation this node has missed, usually because it has restarted.
    fn of_promotion(view: &View<'_>) -> Option<Record> {
        let promotion = view.intents.promotion.as_ref()?;
        Some(Record {
            id: promotion.id,
            from: promotion.origin.clone()?,
            to: view.source()?,
            kind: Kind::Unknown,
            cause: "unknown, because this node missed the start",
            choice: EARLIER_CHOICE.to_owned(),
            loss: if promotion.force {
                Loss::Forced
            } else {
                Loss::Unknown
            },
            started: view.now,
            writes_stopped: Some(view.now),
            writes_resumed: None,
            led_start: false,
            leads: false,
        })
    }

    fn follow(&mut self, view: &View<'_>, operation: &Operation) {
        if operation.id != self.id || operation.to != self.to {
            self.choice = format!("a fallback, because the promotion of {} failed", self.to);
            self.id = operation.id;
            self.to = operation.to.clone();
            // A new source whose promotion never began has taken no writes.
            if operation.cause != Cause::Unusable || operation.force {
                self.loss = self.loss.max(Loss::of(view, operation));
            }
        }
        if operation.phase > Phase::Preparing || operation.cause != Cause::Switchover {
            self.writes_stopped.get_or_insert(view.now);
        }
    }

    /// Returns to the new source if the operation that would have replaced it was abandoned.
    fn resume_promotion(&mut self, view: &View<'_>) {
        if view.intents.operation.is_none()
            && let Some(promotion) = &view.intents.promotion
            && promotion.origin.as_ref() == Some(&self.from)
            && let Some(source) = view.source().filter(|source| *source != self.to)
        {
            self.choice = format!("kept, because the change to {} was abandoned", self.to);
            self.id = promotion.id;
            self.to = source;
        }
    }

    fn has_ended(&self, view: &View<'_>) -> bool {
        let intents = view.intents;
        let Some(operation) = &intents.operation else {
            // A node that catches up can skip from one promotion to a later one.
            return intents
                .promotion
                .as_ref()
                .is_none_or(|promotion| promotion.origin.is_some() && promotion.id > self.id);
        };
        let is_fallback =
            operation.origin == self.from && view.source().as_ref() != Some(&self.from);
        operation.id != self.id && !is_fallback
    }

    fn seconds(&self, ms: u64) -> String {
        let bound = if self.led_start { "" } else { "at least " };
        format!("{bound}{:.1} s", ms as f64 / 1e3)
    }
}

impl Loss {
    fn of(view: &View<'_>, operation: &Operation) -> Loss {
        let source = &view.intents.source;
        match operation.cause {
            _ if operation.force => Loss::Forced,
            Cause::Switchover => Loss::Drained,
            Cause::Unreachable if source.group.is_some() && !operation.promotes => Loss::Group,
            Cause::Unreachable if source.waits_forever => Loss::SemiSync,
            Cause::Unreachable => Loss::Unprotected,
            Cause::Unusable => Loss::Discarded,
        }
    }

    fn text(self) -> &'static str {
        match self {
            Loss::Drained => "none, because the old source was drained",
            Loss::Group => "none, because the group had every commit",
            Loss::SemiSync => "none, because commits waited for kingbus",
            Loss::Unwatched => "possible, if semi-sync was turned off while kingbus had no leader",
            Loss::Unknown => "unknown",
            Loss::Unprotected => "possible, because commits could succeed without kingbus",
            Loss::Discarded => "possible, if the old source took writes after it became unusable",
            Loss::Forced => "possible, because --force was given",
        }
    }
}

/// Returns when the source stopped taking writes, which can be well before its problem was certain.
fn outage_start(topology: Topology<'_>, problem: Option<(Problem, Tick)>) -> Option<Tick> {
    let watch = topology.source_watch()?;
    // Answers from another server have hidden the start.
    if topology.view.applied.catalog.is_source_possibly_empty() {
        return Some(watch.writable_until);
    }
    let (problem, since) = problem?;
    // A hung source counts as alive until its dump times out, but checks fail earlier.
    let was_hung = problem == Problem::Unreachable
        && watch.reach_since.after_ms(SECONDS_TIMEOUT_MS_MIN) >= since;
    Some(if was_hung { watch.reach_since } else { since })
}

/// `problem` is seen after the start, so it can only refine the stored cause: a read-only source, for
/// example, may be the result of the operation's own fence.
fn cause_text(cause: Cause, is_requested: bool, problem: Option<Problem>) -> &'static str {
    match (cause, problem) {
        (Cause::Switchover, _) if is_requested => "an operator's request",
        (Cause::Switchover, Some(Problem::Demoted)) => {
            "the source was read-only or had left its group"
        }
        (Cause::Switchover, _) => "a change of the writable server",
        (Cause::Unreachable, Some(Problem::Unreachable)) => "the source was unreachable",
        (Cause::Unreachable, Some(Problem::Stalled)) => "the source could not write its binlog",
        (Cause::Unreachable, _) => "the source was unavailable",
        (Cause::Unusable, Some(Problem::Refused)) => "the source had lost transactions",
        (Cause::Unusable, _) => "the source was unusable",
    }
}

/// Describes the chosen candidate beside the others.
fn comparison(chooser: Chooser<'_>, chosen: &Server) -> String {
    let rivals: Vec<String> = chooser
        .topology
        .others()
        .filter(|(server, _)| *server != chosen)
        .filter_map(|(server, _)| describe(chooser, server))
        .take(RIVALS_MAX)
        .collect();
    if rivals.is_empty() {
        return "the only candidate".to_owned();
    }
    let chosen = describe(chooser, chosen).unwrap_or_else(|| chosen.to_string());
    format!("{chosen} over {}", rivals.join(", "))
}

/// Returns the main facts by which a candidate is ranked, or `None` if the server is not one.
fn describe(chooser: Chooser<'_>, server: &Server) -> Option<String> {
    let topology = chooser.topology;
    let priority = topology
        .view
        .applied
        .catalog
        .failover_state
        .candidate(server)?
        .priority;
    if let Some(blocker) = checks::candidate(topology, server).blockers.first() {
        return Some(format!("{server} (blocked: {})", blocker.code));
    }
    let seen = topology.current(server)?;
    let progress = match (topology.ahead(seen).count(), topology.missing(seen).count()) {
        (0, 0) => "up to date".to_owned(),
        (0, missing) => format!("missing GTIDs: {missing}"),
        (ahead, _) => format!("GTIDs ahead of kingbus: {ahead}"),
    };
    let priority = match priority {
        u32::MAX => "last".to_owned(),
        number => number.to_string(),
    };
    let penalty = chooser
        .penalized_since(server)
        .map_or("", |_| ", failed recently");
    Some(format!(
        "{server} ({}, priority {priority}, {progress}{penalty})",
        seen.version
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_only_source_is_blamed_only_for_a_switchover_that_nobody_requested() {
        let cases = [
            (Cause::Switchover, true, "an operator's request"),
            (
                Cause::Switchover,
                false,
                "the source was read-only or had left its group",
            ),
            (Cause::Unreachable, false, "the source was unavailable"),
            (Cause::Unusable, false, "the source was unusable"),
        ];
        for (cause, is_requested, text) in cases {
            assert_eq!(
                cause_text(cause, is_requested, Some(Problem::Demoted)),
                text
            );
        }
    }
}
