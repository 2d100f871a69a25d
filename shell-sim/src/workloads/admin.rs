//! Plays an operator who sends all other admin requests to random nodes at random times: pausing, limits,
//! consumers, the schema history, purges and searches by time, and failover candidates.

use kingbus_api::alert::AlertStatus;
use kingbus_api::retention::Limits;
use kingbus_api::search::SearchKey;
use kingbus_api::states::{NodeRole, SourceState};
use kingbus_api::status::Status;
use kingbus_base::types::{Index, NodeId};
use kingbus_binlog::scn::Scn;
use kingbus_failover::{Request, Switchover};
use kingbus_log::state::catalog::SourceUpdate;
use kingbus_log::state::consumers::{ARCHIVE, Consumer, ConsumerChange};
use kingbus_log::state::failover_state::{Candidate, FailoverChange, Server};
use kingbus_log::state::schemas::NewSchemas;
use kingbus_node::io::{AdminEffect, AdminInput, Input};

use super::Registration;
use crate::engine::shell::clock::HEALTH_CHECK_TICKS;
use crate::engine::{Env, PerNode, Workload, refusal};
use crate::models::operator::{definition, server};
use crate::oracles::{HealthChecks, Verdict, check_leadership_transferred, found_by_time_is_true};
use crate::rng::Rng;

pub(crate) const WORKLOAD: Registration = Registration::new(|env| {
    if env.settings.admin + env.settings.lease > 0 {
        env.add_workload(Admin {
            polls: 0,
            health: PerNode::default(),
            is_unarchived: PerNode::default(),
            rng: Rng::new(env.seed, "admin", 0),
        });
    }
});

/// The share of status polls that are followed by a request.
const ASKS_PPM: u64 = 200_000;
/// A source number that no server has.
const NOBODY: u64 = 99;

struct Admin {
    polls: u64,
    health: PerNode<HealthChecks>,
    /// Whether each node was notified that the archive is lagging.
    is_unarchived: PerNode<bool>,
    rng: Rng,
}

/// Whether an operator learns that a request has succeeded. Some replies are lost.
pub(crate) fn is_confirmed(env: &mut Env<'_>, node: usize, reply: &AdminEffect) -> bool {
    if refusal(reply).is_some() {
        return false;
    }
    let lost_ppm = env.settings.lost_reply_ppm;
    let is_lost = lost_ppm > 0 && !env.timeline.is_healed() && env.nodes[node].rng.chance(lost_ppm);
    env.probes.hit_if(is_lost, "reply_lost");
    !is_lost
}

/// Whether a recovered cluster waits to check the candidate that does not exist. Without the failover
/// workload, no server answers a check.
fn awaits_absent_candidate(status: &Status) -> bool {
    let is_waiting = |alert: &AlertStatus| alert.text.starts_with("The recovered log");
    status.role == NodeRole::Leader && status.alerts.iter().any(is_waiting)
}

impl Workload for Admin {
    /// May send a request. After the fault phase, resumes whatever was paused.
    fn on_status(&mut self, env: &mut Env<'_>, node: usize, status: &Status) -> Verdict {
        self.polls += 1;
        let token = env.next_token();
        let is_healed = env.timeline.is_healed();
        let repairs = is_healed || self.rng.chance(ASKS_PPM);
        let request = if repairs
            && status.role == NodeRole::Leader
            && status.source.state == SourceState::Paused
        {
            env.probes.hit("source_resumed");
            AdminInput::Follow {
                token,
                follow: true,
            }
        } else if repairs && awaits_absent_candidate(status) {
            let absent = server(NOBODY.to_string(), env.settings).server();
            let change = FailoverChange::Remove(absent);
            AdminInput::ChangeFailover { token, change }
        } else if env.settings.admin == 0 {
            return Ok(());
        } else if is_healed && self.is_unarchived[node] {
            AdminInput::Archive { error: None }
        } else if !is_healed && self.rng.chance(ASKS_PPM) {
            self.any_request(env, token, status)
        } else {
            return Ok(());
        };
        let sent = request.clone();
        env.query(
            node,
            1,
            |_| sent,
            move |_: &mut Self, env, reply| check_reply(env, node, &request, &reply),
        );
        Ok(())
    }

    /// Compares the alerts that a health check raises with the status before and after it.
    fn around_health_check(&mut self, env: &mut Env<'_>, node: usize) {
        if env.settings.admin == 0 {
            return;
        }
        env.inspect(node, move |this: &mut Self, env, status| {
            let ticks = env.nodes[node].process.ticks;
            if ticks.is_multiple_of(HEALTH_CHECK_TICKS) {
                return this.health[node].after(
                    ticks / HEALTH_CHECK_TICKS,
                    status,
                    this.is_unarchived[node],
                );
            }
            this.health[node].before(status, this.is_unarchived[node]);
            Ok(())
        });
    }

    fn on_input(&mut self, _: &mut Env<'_>, node: usize, input: &Input) {
        if let Input::Admin(AdminInput::Archive { error }) = input {
            self.is_unarchived[node] = error.is_some();
        }
    }

    fn on_stop(&mut self, _: &mut Env<'_>, node: usize) {
        self.health[node] = HealthChecks::default();
        self.is_unarchived[node] = false;
    }
}

impl Admin {
    fn any_request(&mut self, env: &mut Env<'_>, token: u64, status: &Status) -> AdminInput {
        let settings = env.settings;
        let unix_s = env.unix_s();
        let rng = &mut self.rng;
        let history = &env.oracles.history;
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
                        _ => env
                            .oracles
                            .commands
                            .behind(Index(u64::MAX))
                            .schemas
                            .map(|(at, _)| at),
                    },
                    history: vec![7; rng.below(3_000) as usize],
                    part: None,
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
                change: if rng.chance(600_000) {
                    FailoverChange::Add(Box::new(Candidate {
                        definition: server(NOBODY.to_string(), settings),
                        priority: 0,
                        named_by: None,
                    }))
                } else {
                    FailoverChange::Remove(named(NOBODY))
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
                let definition = if self.polls % 3 == 1 {
                    server(NOBODY.to_string(), settings)
                } else {
                    definition(settings, env.sources, &mut env.oracles.history)
                };
                let update = Box::new(SourceUpdate {
                    definition: Some(definition),
                    ..SourceUpdate::default()
                });
                AdminInput::UpdateSource { token, update }
            }
            (23, _) if self.polls % 2 == 1 => AdminInput::TransferLeadershipTo {
                token,
                to: NodeId(self.polls / 2 % env.schedule.nodes + 1),
            },
            (23, _) if self.polls % 4 == 2 && status.applied > 0 => AdminInput::Rejoin { token },
            _ => AdminInput::Schemas { token },
        }
    }
}

fn check_reply(
    env: &mut Env<'_>,
    node: usize,
    request: &AdminInput,
    answer: &AdminEffect,
) -> Verdict {
    let Env {
        oracles, probes, ..
    } = env;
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
