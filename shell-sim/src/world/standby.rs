//! Simulates a failover candidate that replicates from the store, if the schedule has one, and
//! executes the failover actions that nodes send to it and to the source.

use kingbus_core::base::types::Index;
use kingbus_core::log::state::catalog::SourceDefinition;
use kingbus_core::log::state::failover_state::{Candidate, FailoverChange, Policy, Server};
use kingbus_core::node::io::{Action, AdminInput, Input, Outcome, SourceInput};

use super::upstream::source_number;
use super::{Event, World};
use crate::operator::{FAILOVER_TOKEN, server};
use crate::oracles::{Violation, a_successor_has_everything, check_action_id_unique};
use crate::source::STANDBY;
use crate::trace::Note;

/// The token offset of switchover requests.
const SWITCHES: u64 = 100;

/// The maximum lag of the standby, in transactions, when it is polled.
const LAG_MAX: u64 = 3;

/// The maximum delay of an action's result.
const LATE_US_MAX: u64 = 4_000_000;

/// The progress of configuring and promoting the standby.
#[derive(Debug, Default)]
pub(super) struct StandbySetup {
    /// The number of standby configuration requests that succeeded.
    requests_done: u64,
    /// The entry that had stopped replication from the old source when a server was last promoted.
    promotes_for: Option<Index>,
}

impl World {
    /// Adds the standby as a candidate and sets the failover policy, retrying until both succeed.
    pub(super) fn configure_standby(&mut self) -> Result<(), Violation> {
        let settings = &self.schedule.settings;
        let done = self.standby.requests_done;
        if settings.standby == 0 || done > 1 || !self.source_setup.is_done() {
            return Ok(());
        }
        let change = match done {
            0 => FailoverChange::Add(Box::new(Candidate {
                definition: match settings.standby {
                    1 => server(STANDBY.to_string(), settings),
                    _ => server("_mysql._tcp.test".to_owned(), settings),
                },
                priority: 1,
                named_by: None,
            })),
            _ => FailoverChange::Policy(Policy {
                after_ms: Some(settings.failover_ms),
                promotes: true,
            }),
        };
        let node = self.runs_as((self.now_us / 1_000_000 % self.schedule.nodes) as usize);
        if self.hosts[node].paused > 0 {
            return Ok(());
        }
        let (life, token) = (self.hosts[node].life, FAILOVER_TOKEN + done);
        let ask = AdminInput::ChangeFailover { token, change };
        self.input(node, life, Input::Admin(ask))
    }

    /// Requests a switchover, regardless of the source's state.
    pub(super) fn ask_switch(&mut self) -> Result<(), Violation> {
        let leader = self.oracles.elections.leader();
        let Some(node) = leader.filter(|node| self.hosts[*node].paused == 0) else {
            return Ok(());
        };
        let (life, token) = (self.hosts[node].life, FAILOVER_TOKEN + SWITCHES);
        let ask = AdminInput::SwitchSource { token, to: None };
        self.input(node, life, Input::Admin(ask))
    }

    /// Handles the reply to a standby configuration request.
    pub(super) fn standby_answered(&mut self, token: u64, done: bool) {
        if done && token == FAILOVER_TOKEN + self.standby.requests_done {
            self.standby.requests_done += 1;
        }
    }

    /// Sends a failover action from a node to a server, with network latency.
    pub(super) fn send_action(
        &mut self,
        node: usize,
        life: u64,
        number: u64,
        (definition, order): (&SourceDefinition, Action),
    ) -> Result<(), Violation> {
        check_action_id_unique(node, number, self.hosts[node].process.orders.insert(number))?;
        let us = 4 * self.source_latency_us(node);
        if matches!(order, Action::Promote { .. }) {
            self.standby.promotes_for = self.oracles.history.left;
        }
        let server = match order {
            Action::Resolve => STANDBY,
            _ => source_number(definition),
        };
        self.after(
            us,
            Event::Action {
                node,
                life,
                number,
                server,
                order,
            },
        );
        Ok(())
    }

    pub(super) fn action_arrives(
        &mut self,
        node: usize,
        life: u64,
        number: u64,
        (server, order): (u64, Action),
    ) -> Result<(), Violation> {
        let history = self.sources.of_number(server);
        let history = history.filter(|_| !self.hosts[node].source_unreachable);
        let is_there = history.filter(|history| self.sources.history(*history).up);
        // An action cannot be recalled. An operator who configures a source in the meantime has to
        // fence the candidate.
        let is_overruled =
            self.standby.promotes_for.is_some() && self.oracles.history.left.is_none();
        let trouble_ppm = self.schedule.settings.order_trouble_ppm;
        let mut has_error = || {
            !self.timeline.is_healed()
                && trouble_ppm > 0
                && self.hosts[node].rng.chance(trouble_ppm)
        };
        let (fails, is_late) = (has_error(), has_error());
        let result = match (is_there, order) {
            (_, order) if fails => {
                self.probes.hit_if(
                    !matches!(order, Action::Probe | Action::Resolve),
                    "order_failed",
                );
                Err("access denied".to_owned())
            }
            (_, Action::BeforeSwitch { .. } | Action::AfterSwitch { .. }) => Ok(Outcome::Done),
            (_, Action::Resolve) => self.name_server_answers(),
            (None, _) => Err("connection refused".to_owned()),
            (_, Action::Promote { .. }) if is_overruled => {
                Err("the operator has fenced it".to_owned())
            }
            (Some(_), order) => {
                self.execute_action(server, &order)?;
                let present = self.sources.of_number(server).expect("it is there");
                Ok(Outcome::Facts(Box::new(
                    self.sources.history(present).facts(),
                )))
            }
        };
        let input = Input::Source(SourceInput::Executed { number, result });
        if !is_late {
            return self.input(node, life, input);
        }
        let (us, input) = (self.hosts[node].rng.below(LATE_US_MAX), Box::new(input));
        self.after(us, Event::Input { node, life, input });
        Ok(())
    }

    /// Answers an SRV lookup with the standby and usually the first source. Occasionally fails
    /// during the fault phase.
    fn name_server_answers(&mut self) -> Result<Outcome, String> {
        let numbers: &[u64] = match self.commits.below(8) {
            _ if self.timeline.is_healed() => &[STANDBY, 1],
            0 => return Err("no answer in time".to_owned()),
            1 => &[STANDBY],
            _ => &[STANDBY, 1],
        };
        self.probes.hit("service_resolved");
        let target = |number: &u64| {
            (
                Server {
                    host: number.to_string(),
                    port: 3306,
                },
                0,
            )
        };
        Ok(Outcome::Targets(numbers.iter().map(target).collect()))
    }

    fn execute_action(&mut self, server: u64, order: &Action) -> Result<(), Violation> {
        match order {
            Action::Probe if self.schedule.settings.standby_lags > 0 => {}
            Action::Probe => {
                let lag = self.commits.below(LAG_MAX + 1) as usize;
                self.sources
                    .replica_reads(server, &self.oracles.history, lag);
            }
            Action::CatchUp => self.sources.replica_reads(server, &self.oracles.history, 0),
            Action::Fence => {
                self.sources.set_read_only(server, true);
                self.probes.hit("source_retired");
            }
            Action::Unfence => self.sources.set_read_only(server, false),
            Action::Promote { .. } => {
                if self.sources.primary().number != server {
                    let history = self.sources.of_number(server).expect("it is there");
                    let lacks = self.sources.history(history);
                    let lacks = lacks.lacks(self.oracles.history.executed());
                    a_successor_has_everything(server, &lacks)?;
                    self.probes.hit("standby_promoted");
                    self.note(Note::Source { up: true });
                }
                self.sources.set_read_only(server, false);
                self.sources.return_to(server);
            }
            Action::Resolve | Action::BeforeSwitch { .. } | Action::AfterSwitch { .. } => {}
        }
        Ok(())
    }
}
