//! Another source takes the place of the one that is followed: by itself when that one is gone, or because an
//! operator says so.
//!
//! ```text
//! watched    the leader asks the candidates now and then how they are
//!    │       the source is gone, lost its end, or lets nobody write; or an operator wants another one
//!    v
//! leaving    Switch { left: false }   the source is made read-only, if it is there; what it has still comes
//!    v
//! left       Switch { left: true }    nothing more is acknowledged to it
//!    │       the next one gets from the store what it lacks, and is made writable
//!    v
//! followed   SetSource
//! ```
//!
//! Each step is an entry of the log, so the next leader goes on where this one stopped. What takes too long
//! is given up: `Switch { stays: true }` follows the source again, until it takes writes as before.

mod asked;
mod choice;
pub mod order;
mod status;

use std::collections::BTreeMap;

use kingbus_base::planted::{Bug, planted};
use kingbus_base::types::{Index, TICK_MS, Tick};
use kingbus_base::version::Version;
use kingbus_log::state::catalog::{Command, SourceDefinition};
use kingbus_log::state::succession::{CANDIDATES_MAX, Server, SuccessionChange, Switch, Targets};
use serde::Serialize;

use self::choice::{Seen, Standing};
use super::Node;
use super::ingest::State;
use super::port::{Effect, Order, Outcome, SourceEffect};

/// Candidates are asked so often how they are.
const LOOK_MS: u64 = 5_000;

/// The same while the source is not there, or another one takes its place.
const LOOK_SOON_MS: u64 = 250;

/// A question that was not answered is asked again after this time; a shell gives it up earlier.
const LOOK_MS_MAX: u64 = 15_000;

/// Kinds of orders: a server has one of each at a time.
pub(super) const ORDERS_MAX: usize = 7;

/// What takes longer is given up.
const SWITCH_MS_MAX: u64 = 60_000;

/// Pause after that before the source is replaced by itself.
const AGAIN_MS: u64 = 30_000;

/// The leader's view of the candidates.
#[derive(Debug, Default, Serialize)]
pub(super) struct Failover {
    seen: BTreeMap<Server, Seen>,
    /// Orders that were not answered, by number: at most one of a kind for each server.
    orders: BTreeMap<u64, (Server, Order, Tick)>,
    last: u64,
    looked: Tick,
    /// What is wrong with the source, and since when.
    trouble: Option<(Trouble, Tick)>,
    /// When this leader found that the store goes over to another source.
    since: Option<Tick>,
    /// When everything that the source brought was counted.
    settled: Option<Tick>,
    /// Whether the operators' hook has let it begin.
    begun: bool,
    /// Whether the next source replicates from the store. Told again, it would throw its relay log away.
    catches_up: bool,
    /// Why the last try was given up, and when.
    failed: Option<(String, Tick)>,
    /// What this leader proposed last, with its entry.
    proposed: Option<(Index, SuccessionChange)>,
}

/// Why a source is replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
enum Trouble {
    /// No node gets a connection to it.
    Gone,
    /// It lost transactions of its own.
    Refused,
    /// It lets nobody write.
    ReadOnly,
}

impl Failover {
    /// How many servers and orders there are.
    pub(super) fn known(&self) -> usize {
        self.seen.len() + self.orders.len()
    }
}

impl Node {
    /// Looks how the candidates are, and whether one of them is to take over.
    pub(super) fn failover_tick(&mut self) {
        let leads = self.leads_with_all_applied() && self.disk.damaged.is_none();
        let succession = &self.applied.catalog.succession;
        let has_any = !succession.candidates.is_empty() || succession.switch.is_some();
        if !leads || !has_any || self.applied.speaks < Version::SECOND {
            // An order may still be answered, and must not be taken for one of the next lead.
            let last = if planted(Bug::OrdersNumberedAnew) {
                0
            } else {
                self.failover.last
            };
            self.failover = Failover {
                last,
                ..Failover::default()
            };
            return;
        }
        let now = self.now;
        self.failover.trouble = match (self.trouble(), self.failover.trouble) {
            (Some(Trouble::Gone), _) => Some((Trouble::Gone, self.ingest.away.unwrap_or(now))),
            (Some(is), Some((was, since))) if is == was => Some((is, since)),
            (is, _) => is.map(|is| (is, now)),
        };
        self.look_at_candidates();
        match self.applied.catalog.succession.switch.clone() {
            Some(switch) => self.go_over(&switch),
            None => {
                self.failover.since = None;
                self.failover.settled = None;
                self.failover.begun = false;
                self.failover.catches_up = false;
                if let Some(to) = self.successor() {
                    self.propose_switch(Some(to));
                }
            }
        }
    }

    fn trouble(&self) -> Option<Trouble> {
        let catalog = &self.applied.catalog;
        if catalog.source.is_none() || catalog.paused {
            return None;
        }
        if self.refused().is_some() {
            return Some(Trouble::Refused);
        }
        match self.ingest.away {
            Some(_) => self.is_reached_by_nobody().then_some(Trouble::Gone),
            None => self.ingest.read_only.then_some(Trouble::ReadOnly),
        }
    }

    fn look_at_candidates(&mut self) {
        let is_busy = self.failover.trouble.is_some() || self.failover.since.is_some();
        let pause = if is_busy { LOOK_SOON_MS } else { LOOK_MS };
        let is_first = self.failover.looked == Tick(0);
        if !is_first && self.failover.looked.after_ms(pause) > self.now {
            return;
        }
        self.failover.looked = self.now;
        let catalog = &self.applied.catalog;
        let candidates = catalog.succession.candidates.iter();
        let mut all: Vec<SourceDefinition> = candidates.map(|one| one.definition.clone()).collect();
        let source = catalog.source.clone();
        all.extend(
            source.filter(|source| catalog.succession.candidate(&source.server()).is_none()),
        );
        let known = all.iter().map(SourceDefinition::server).collect::<Vec<_>>();
        self.failover
            .seen
            .retain(|server, _| known.contains(server));
        for definition in all {
            match definition.server().is_service() {
                true => self.order(definition, Order::Resolve),
                false => self.order(definition, Order::Look),
            }
        }
    }

    /// Tells a server to do something, unless it was told so and has not answered.
    fn order(&mut self, definition: SourceDefinition, order: Order) {
        let (now, failover) = (self.now, &mut self.failover);
        failover.orders.retain(|_, (_, order, at)| {
            // An order that is given again would run beside the first one.
            let only_asks = matches!(order, Order::Look | Order::Resolve);
            at.after_ms(if only_asks {
                LOOK_MS_MAX
            } else {
                SWITCH_MS_MAX
            }) >= now
        });
        let server = definition.server();
        let mut orders = failover.orders.values();
        if orders.any(|(to, given, _)| *to == server && *given == order) {
            return;
        }
        failover.last += 1;
        let number = failover.last;
        failover.orders.insert(number, (server, order.clone(), now));
        self.out.push_back(Effect::Source(SourceEffect::Order {
            number,
            definition,
            order,
        }));
    }

    /// A server has done what it was told to, or not.
    pub(super) fn obeyed(&mut self, number: u64, result: Result<Outcome, String>) {
        let Some((server, order, _)) = self.failover.orders.remove(&number) else {
            return;
        };
        match (order, result) {
            (Order::Look, Ok(Outcome::Facts(facts))) => {
                let (at, facts) = (self.now, Some(facts));
                self.failover.seen.insert(
                    server,
                    Seen {
                        at,
                        facts,
                        error: None,
                    },
                );
            }
            (Order::Resolve, Ok(Outcome::Targets(targets))) => self.resolved(server, targets),
            (Order::Look | Order::Resolve, result) => {
                self.failover.seen.entry(server).or_default().error = result.err();
            }
            (Order::Begins { .. }, Ok(_)) => self.failover.begun = true,
            (Order::Begins { .. }, Err(text)) => {
                self.give_up(&format!("the command before a switch failed: {text}"));
            }
            (Order::Retire, Err(text)) => {
                self.give_up(&format!(
                    "{server} cannot be made read-only: {text}. Make it so yourself, or grant \
                     SYSTEM_VARIABLES_ADMIN to the account"
                ));
            }
            (Order::Promote { .. }, Err(text)) => {
                self.give_up(&format!("{server} cannot be made writable: {text}"));
            }
            (Order::Stay, Err(text)) => {
                let text = format!(
                    "{server} stays the source, and cannot be made writable again: {text}. Run SET GLOBAL \
                     read_only = OFF there"
                );
                self.failover.failed = Some((text, self.now));
            }
            (Order::Stay, Ok(_)) => self.propose_switch(None),
            // The next look says what has become of it.
            (Order::Retire | Order::Promote { .. }, Ok(_)) => self.failover.looked = Tick(0),
            (Order::CatchUp, Ok(_)) => self.failover.catches_up = true,
            (Order::CatchUp, Err(text)) => {
                self.give_up(&format!(
                    "{server} cannot be made a replica of this store: {text}"
                ));
            }
            (Order::Ends { .. }, _) => {}
        }
    }

    /// Has the log say what SRV records name, if that is news. The list stays as it is during a switch.
    fn resolved(&mut self, service: Server, mut targets: Targets) {
        self.failover.seen.insert(service.clone(), Seen::default());
        targets.sort_by_key(|(server, priority)| (*priority, server.clone()));
        targets.truncate(CANDIDATES_MAX);
        let change = SuccessionChange::Named(service, targets);
        let before = &self.applied.catalog.succession;
        let mut after = before.clone();
        after.change(&change);
        if after != *before && before.switch.is_none() {
            self.propose_succession(change);
        }
    }

    /// Who takes over by itself now.
    fn successor(&self) -> Option<Switch> {
        let policy = self.applied.catalog.succession.policy;
        let (trouble, since) = self.failover.trouble?;
        let is_due = since.after_ms(policy.after_ms?) <= self.now;
        let failed = self.failover.failed.as_ref();
        let failed_lately = failed.is_some_and(|(_, at)| at.after_ms(AGAIN_MS) > self.now);
        if !is_due || failed_lately {
            return None;
        }
        // What the store lacks nobody else may have, and it would be lost.
        if trouble == Trouble::Gone && !self.had_all_of_source() {
            return None;
        }
        // Who is read-only and alive is so on purpose: somebody is about to name another one.
        let promotes = policy.promotes && trouble != Trouble::ReadOnly;
        let to = self.best_candidate(promotes)?;
        Some(Switch {
            to,
            promotes,
            left: false,
            retires: false,
            stays: false,
        })
    }

    fn propose_switch(&mut self, switch: Option<Switch>) {
        self.propose_succession(SuccessionChange::Switch(switch));
    }

    fn propose_succession(&mut self, change: SuccessionChange) {
        // Each tick comes to the same until it is applied, also if it is not taken now.
        let is_under_way =
            |(entry, last): &(Index, _)| *entry > self.applied.index && *last == change;
        if !self.failover.proposed.as_ref().is_some_and(is_under_way)
            && self.propose_command(&Command::Succeed {
                by: 0,
                number: 0,
                change: change.clone(),
            })
        {
            self.failover.proposed = Some((Index(self.raft.raft.raft_log.last_index()), change));
        }
    }

    /// Takes the next step to another source.
    fn go_over(&mut self, switch: &Switch) {
        let since = *self.failover.since.get_or_insert(self.now);
        if switch.stays {
            return self.stay(since);
        }
        let catalog = &self.applied.catalog;
        let Some(next) = catalog.succession.candidate(&switch.to) else {
            return self.give_up(&format!("{} is no candidate any more", switch.to));
        };
        let next = next.definition.clone();
        if since.after_ms(SWITCH_MS_MAX) < self.now {
            let text = format!(
                "{} was not ready in time: {}",
                switch.to,
                self.standing_text(&switch.to)
            );
            return self.give_up(&text);
        }
        // What was proposed last is on its way.
        if !self.settled() {
            return;
        }
        if !self.failover.begun {
            let from = catalog.source.as_ref().map(SourceDefinition::server);
            return self.order(next, Order::Begins { from });
        }
        if !switch.left {
            if self.may_leave(switch) {
                let left = true;
                self.propose_switch(Some(Switch {
                    left,
                    ..switch.clone()
                }));
            }
            return;
        }
        let settled = *self.failover.settled.get_or_insert(self.now);
        match self.standing(&switch.to, settled) {
            Standing::Writable => self.follow_next(next),
            Standing::ReadOnly if switch.promotes => self.promote(next),
            Standing::Lacks(_) if planted(Bug::PromotedBehind) => self.promote(next),
            Standing::Lacks(_) if switch.promotes && !self.failover.catches_up => {
                self.order(next, Order::CatchUp)
            }
            Standing::Diverged(set) => {
                let text = format!("{} has transactions that the store lacks: {set}", switch.to);
                self.give_up(&text);
            }
            Standing::Lost(set) => self.give_up(&format!(
                "{} has lost transactions of its own: {set}",
                switch.to
            )),
            Standing::ReadOnly | Standing::Lacks(_) | Standing::Unknown(_) => {}
        }
    }

    /// Whether the source has brought all that it ever will. One that is there is made read-only for that.
    fn may_leave(&mut self, switch: &Switch) -> bool {
        let Some(source) = self.applied.catalog.source.clone() else {
            return true;
        };
        let is_there = matches!(self.ingest.state, State::Streaming(_));
        match self.failover.trouble {
            Some((Trouble::Gone | Trouble::Refused, _)) if !is_there => return true,
            _ => {}
        }
        let server = source.server();
        let Some(seen) = self.failover.seen.get(&server) else {
            return false;
        };
        match &seen.facts {
            Some(facts) if facts.read_only => {
                let mut has = facts.executed.clone();
                has.union(&facts.owned);
                self.applied.executed.contains_set(&has)
            }
            Some(_) => {
                if switch.retires {
                    self.order(source, Order::Retire);
                } else {
                    // The next leader must know that it is to be made writable again if this fails.
                    self.propose_switch(Some(Switch {
                        retires: true,
                        ..switch.clone()
                    }));
                }
                false
            }
            None => false,
        }
    }

    fn promote(&mut self, server: SourceDefinition) {
        let semi_sync = server.semi_sync && self.had_semi_sync_source();
        self.order(server, Order::Promote { semi_sync });
    }

    fn follow_next(&mut self, next: SourceDefinition) {
        let from = self.applied.catalog.source.as_ref();
        let from = from.map(SourceDefinition::server);
        let command = Command::SetSource {
            by: 0,
            number: 0,
            definition: Some(next.clone()),
        };
        if self.propose_command(&command) {
            self.order(next, Order::Ends { from });
        }
    }

    /// The source is followed again, and is writable if it was.
    fn give_up(&mut self, why: &str) {
        let succession = &self.applied.catalog.succession;
        let Some(switch) = succession.switch.clone() else {
            return;
        };
        self.failover.failed = Some((why.to_owned(), self.now));
        self.failover.since = None;
        let stays = switch.retires && !switch.stays;
        self.propose_switch(stays.then_some(Switch {
            left: false,
            stays,
            ..switch
        }));
    }

    /// Has the source take writes again, which was told to take none.
    fn stay(&mut self, since: Tick) {
        match self.applied.catalog.source.clone() {
            Some(source) if since.after_ms(SWITCH_MS_MAX) > self.now => {
                if self.now.0.is_multiple_of(LOOK_SOON_MS / TICK_MS) {
                    self.order(source, Order::Stay);
                }
            }
            Some(_) | None => self.propose_switch(None),
        }
    }
}
