//! Simulates an operator who sends all other admin requests to random nodes at random times:
//! pausing, limits, consumers, the schema history, purges and searches by time, and failover
//! candidates.

use kingbus_api::retention::Limits;
use kingbus_api::search::SearchKey;
use kingbus_api::states::{NodeRole, SourceState};
use kingbus_api::status::Status;
use kingbus_base::types::{Index, TICK_MS};
use kingbus_binlog::scn::Scn;
use kingbus_failover::{Request, Switchover};
use kingbus_log::state::catalog::SourceUpdate;
use kingbus_log::state::consumers::{ARCHIVE, Consumer, ConsumerChange};
use kingbus_log::state::failover_state::{Candidate, FailoverChange, Server};
use kingbus_log::state::schemas::NewSchemas;
use kingbus_node::io::{AdminEffect, AdminInput, Input};

use super::{Event, World};
use crate::models::operator::{ADMIN_TOKENS, definition, server};
use crate::oracles::{Violation, check_leadership_transferred, found_by_time_is_true};
use crate::rng::Rng;

/// The tokens of the status requests immediately before and after a node's health check.
pub(super) const BEFORE_HEALTH_CHECK: u64 = ADMIN_TOKENS;
pub(super) const AFTER_HEALTH_CHECK: u64 = ADMIN_TOKENS + 1;

/// The interval between a node's health checks.
const HEALTH_CHECK_TICKS: u64 = 1_000 / TICK_MS;

/// The share of status polls that are followed by a request.
const ASKS_PPM: u64 = 200_000;

/// A source number that no server has.
const NOBODY: u64 = 99;

/// The state of the simulated operator.
pub(super) struct Admin {
    token: u64,
    rng: Rng,
}

impl Admin {
    pub(super) fn new(seed: u64) -> Admin {
        Admin {
            token: AFTER_HEALTH_CHECK,
            rng: Rng::new(seed, "admin", 0),
        }
    }
}

impl World {
    /// May send a request to the node that reported this status. After the fault phase, resumes
    /// whatever was paused.
    pub(super) fn admin_on_status(&mut self, node: usize, life: u64, status: &Status) {
        let has_requests = self.schedule.settings.admin > 0;
        if !has_requests && self.schedule.settings.lease == 0 {
            return;
        }
        self.admin.token += 1;
        let (token, is_healed) = (self.admin.token, self.timeline.is_healed());
        let repairs = is_healed || self.admin.rng.chance(ASKS_PPM);
        let request = if repairs
            && status.role == NodeRole::Leader
            && status.source.state == SourceState::Paused
        {
            self.probes.hit("source_resumed");
            let follow = true;
            AdminInput::Follow { token, follow }
        } else if !has_requests {
            return;
        } else if is_healed && self.hosts[node].process.is_unarchived {
            AdminInput::Archive { error: None }
        } else if !is_healed && self.admin.rng.chance(ASKS_PPM) {
            self.any_request(token, status)
        } else {
            return;
        };
        let input = Box::new(Input::Admin(request));
        self.after(1, Event::Input { node, life, input });
    }

    fn any_request(&mut self, token: u64, status: &Status) -> AdminInput {
        let (settings, unix_s) = (&self.schedule.settings, self.unix_s());
        let (rng, history) = (&mut self.admin.rng, &self.oracles.history);
        let stored = history.transactions();
        let at = rng.below(stored.len() as u64);
        let stored = stored.get(at as usize);
        let name = (*rng.pick(&["search", ARCHIVE])).to_owned();
        match (rng.below(24), stored) {
            (0, _) => AdminInput::Follow {
                token,
                follow: rng.chance(200_000),
            },
            (1 | 2, _) if settings.retain_s == 0 => AdminInput::SetLimits {
                token,
                limits: Some(any_limits(rng)).filter(|_| rng.chance(800_000)),
            },
            (3 | 4, Some(stored)) => {
                let change = ConsumerChange::Is(Consumer {
                    name,
                    scn: Scn::new(0, history.purged().count() + at + 1),
                    entry: stored.index,
                    reported_unix_s: unix_s,
                });
                AdminInput::Consume { token, change }
            }
            (5, _) => AdminInput::Consume {
                token,
                change: ConsumerChange::Remove(name),
            },
            (6 | 7, _) => {
                let new = NewSchemas {
                    needs: Index(status.applied),
                    replaces: match rng.below(3) {
                        0 => None,
                        1 => Some(Index(1)),
                        _ => self
                            .oracles
                            .commands
                            .behind(Index(u64::MAX))
                            .schemas
                            .map(|(at, _)| at),
                    },
                    history: vec![7; rng.below(3_000) as usize],
                };
                let new = Some(new).filter(|_| rng.chance(700_000));
                AdminInput::SetSchemas { token, new }
            }
            (8 | 9, _) => AdminInput::PurgeBefore {
                token,
                unix_s: unix_s - rng.below(8),
            },
            (10, _) => AdminInput::Purge {
                token,
                to: "other.000001".to_owned(),
            },
            (11, _) => AdminInput::Archive {
                error: rng.chance(700_000).then(|| "no bucket".to_owned()),
            },
            (12, _) if rng.chance(300_000) => AdminInput::StepDown { token },
            (13 | 14, _) => AdminInput::ChangeFailover {
                token,
                change: match rng.chance(600_000) {
                    true => FailoverChange::Add(Box::new(Candidate {
                        definition: server(NOBODY.to_string(), settings),
                        priority: 0,
                        named_by: None,
                    })),
                    false => FailoverChange::Remove(named(NOBODY)),
                },
            },
            (15, _) => AdminInput::Failover {
                token,
                request: Request::Switchover(Switchover {
                    to: Some(named(NOBODY)),
                    ..Switchover::default()
                }),
            },
            (16..=21, Some(stored)) => AdminInput::Find {
                token,
                search_key: SearchKey::Time(stored.committed_us() + rng.below(3) - 1),
            },
            (22, _) => {
                // Some updates are meant for a server that is not the source.
                let definition = match token.is_multiple_of(3) {
                    true => server(NOBODY.to_string(), settings),
                    false => definition(settings, &self.sources, &mut self.oracles.history),
                };
                let update = Box::new(SourceUpdate {
                    definition: Some(definition),
                    ..SourceUpdate::default()
                });
                AdminInput::UpdateSource { token, update }
            }
            _ => AdminInput::Schemas { token },
        }
    }

    pub(super) fn admin_answered(
        &mut self,
        node: usize,
        request: &AdminInput,
        answer: &AdminEffect,
    ) -> Result<(), Violation> {
        let (oracles, probes) = (&self.oracles, &mut self.probes);
        let first = oracles.purges.first(node);
        match (request, answer) {
            (
                AdminInput::Find {
                    search_key: SearchKey::Time(us),
                    ..
                },
                AdminEffect::Found { found, .. },
            ) => {
                probes.hit("found_by_time");
                found_by_time_is_true(found, *us, first, &oracles.history)
            }
            (_, AdminEffect::Schemas { schemas, .. }) => {
                let applied = Index(oracles.state.next(node).0 - 1);
                oracles.commands.schemas(schemas, applied, first)
            }
            (AdminInput::StepDown { .. }, AdminEffect::Done { .. }) => {
                check_leadership_transferred(node, &oracles.elections)
            }
            _ => Ok(()),
        }
    }

    /// Ticks a node's clock. If the tick triggers a health check, compares the resulting alerts
    /// with the status.
    pub(super) fn tick_and_check_health(
        &mut self,
        node: usize,
        life: u64,
    ) -> Result<(), Violation> {
        let looks = (self.hosts[node].process.ticks + 1).is_multiple_of(HEALTH_CHECK_TICKS);
        if self.schedule.settings.admin == 0 || !looks {
            return self.input(node, life, Input::Tick);
        }
        let status = |token| Input::Admin(AdminInput::Status { token });
        [
            status(BEFORE_HEALTH_CHECK),
            Input::Tick,
            status(AFTER_HEALTH_CHECK),
        ]
        .into_iter()
        .try_for_each(|input| self.input(node, life, input))
    }

    pub(super) fn on_health_check_status(
        &mut self,
        node: usize,
        token: u64,
        status: &Status,
    ) -> Result<(), Violation> {
        let process = &mut self.hosts[node].process;
        if token == BEFORE_HEALTH_CHECK {
            process.looks.before(status, process.is_unarchived);
            return Ok(());
        }
        let second = process.ticks / HEALTH_CHECK_TICKS;
        process.looks.after(second, status, process.is_unarchived)
    }
}

fn any_limits(rng: &mut Rng) -> Limits {
    Limits {
        bytes: *rng.pick(&[None, Some(0), Some(4 << 10), Some(64 << 10)]),
        free_bytes: rng.chance(200_000).then_some(1 << 30),
        held_bytes: *rng.pick(&[0, 32 << 10, 1 << 40]),
        ..Limits::default()
    }
}

fn named(number: u64) -> Server {
    Server {
        host: number.to_string(),
        port: 3306,
    }
}
