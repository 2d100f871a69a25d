//! Runs a pass-through session on each node, against a replica that lags.

use std::collections::{BTreeMap, VecDeque};

use kingbus_api::status::Status;
use kingbus_binlog::gtid::GtidSet;
use kingbus_node::io::{AdminEffect, AdminInput};
use kingbus_server::{Action, CatchUp, CatchUpStep, Holds, ServerProgress, Wait};

use super::Registration;
use crate::engine::probe::Rate;
use crate::engine::{AppliedEntry, Channel, Env, ProcessId, Workload};
use crate::oracles::{Verdict, check_answer_is_current, check_may_wait};
use crate::rng::Rng;
use crate::schedule::Setting;

/// How long the query server takes to apply a transaction, until the faults end. 0 disables the workload.
const LAG_MS: Setting = Setting {
    name: "pass_through_lag_ms",
    default: 0,
    max: 600_000,
};

const SCHEDULES_PPM: u64 = 150_000;

pub(crate) const WORKLOAD: Registration = Registration {
    settings: &[LAG_MS],
    probes: &[
        ("statement_kept_its_state", Rate::Expected),
        ("statement_timed_out", Rate::Rare),
        ("statement_waited", Rate::Expected),
        ("statement_waited_for_its_node", Rate::Expected),
    ],
    extend: Some(|schedule, rng| {
        if schedule.settings.steady == 0 && rng.chance(SCHEDULES_PPM) {
            LAG_MS.set(
                &mut schedule.settings,
                *rng.pick(&[1, 20, 300, 3_000, 60_000]),
            );
        }
    }),
    ..Registration::new(|env| {
        if LAG_MS.get(env.settings) > 0 {
            env.add_workload(PassThrough {
                sessions: BTreeMap::new(),
                relay_log: VecDeque::new(),
                applied: GtidSet::new(),
                has_recovered: false,
                rng: Rng::new(env.seed, "pass-through", 0),
            });
        }
    })
};

/// What a session holds after a statement, according to MySQL's manual.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Held {
    Nothing,
    Transaction,
    Snapshot,
    Lock,
}

/// A statement, whether it sees the server's data, and what the session then holds.
type Statement = (&'static str, bool, Held);

const SCRIPTS: [&[Statement]; 4] = [
    &[
        ("SELECT * FROM t", true, Held::Nothing),
        ("SHOW COLUMNS FROM t", true, Held::Nothing),
    ],
    &[
        (
            "START TRANSACTION WITH CONSISTENT SNAPSHOT",
            true,
            Held::Snapshot,
        ),
        ("SELECT * FROM t", true, Held::Snapshot),
        ("COMMIT", false, Held::Nothing),
    ],
    &[
        ("BEGIN", false, Held::Transaction),
        ("SELECT 1", false, Held::Transaction),
        ("SELECT * FROM t", true, Held::Snapshot),
        ("SELECT * FROM u", true, Held::Snapshot),
        ("ROLLBACK", false, Held::Nothing),
    ],
    &[
        ("FLUSH TABLES WITH READ LOCK", true, Held::Lock),
        ("SELECT * FROM t", true, Held::Lock),
        ("UNLOCK TABLES", false, Held::Nothing),
    ],
];

struct PassThrough {
    sessions: BTreeMap<usize, Session>,
    /// The query server's next states, each with the time at which it is due.
    relay_log: VecDeque<(u64, GtidSet)>,
    applied: GtidSet,
    /// Whether a wait has succeeded since the faults ended.
    has_recovered: bool,
    rng: Rng,
}

struct Session {
    holds: Holds,
    held: Held,
    script: &'static [Statement],
    is_waiting: bool,
}

/// A statement that waits.
struct Waiting {
    process: ProcessId,
    since_ms: u64,
    /// What it is promised to see.
    served: GtidSet,
}

impl Workload for PassThrough {
    fn on_applied(&mut self, env: &mut Env<'_>, entry: &AppliedEntry<'_>) -> Verdict {
        if entry.is_first {
            let due_us = env.now_us + 1_000 * LAG_MS.get(env.settings);
            self.relay_log
                .push_back((due_us, env.oracles.history.executed().clone()));
        }
        Ok(())
    }

    fn on_status(&mut self, env: &mut Env<'_>, node: usize, status: &Status) -> Verdict {
        if self
            .sessions
            .get(&node)
            .is_some_and(|session| session.is_waiting)
        {
            return Ok(());
        }
        if !status.serving || self.has_recovered {
            self.sessions.remove(&node);
            return Ok(());
        }
        self.start_statement(env, node, status)
    }

    fn on_stop(&mut self, _: &mut Env<'_>, node: usize) {
        self.sessions.remove(&node);
    }

    fn pending(&mut self, _: &mut Env<'_>) -> Option<String> {
        (!self.has_recovered).then(|| "no pass-through statement is answered".to_owned())
    }
}

impl PassThrough {
    fn start_statement(&mut self, env: &mut Env<'_>, node: usize, status: &Status) -> Verdict {
        let session = self.sessions.entry(node).or_insert(Session {
            holds: Holds::default(),
            held: Held::Nothing,
            script: &[],
            is_waiting: false,
        });
        if session.script.is_empty() {
            session.script = *self.rng.pick(&SCRIPTS);
        }
        // The manual names this limit.
        let served = if env.settings.serves_alone > 0 {
            status.executed.clone()
        } else {
            env.oracles.history.executed().clone()
        };
        let actions = Action::of_request(session.script[0].0);
        if session.holds.wait(&actions, session.held.is_transaction()) == Wait::No {
            return self.execute(env, node, &served);
        }
        check_may_wait(node, session.held.has_own_state(), 0)?;
        session.is_waiting = true;
        env.probes
            .hit_if(served != status.executed, "statement_waited_for_its_node");
        let waiting = Waiting {
            process: env.process(node),
            since_ms: env.clock_ms(node),
            served,
        };
        let request = |token| AdminInput::Served { token };
        env.query(node, 1, request, move |this: &mut Self, env, reply| {
            let AdminEffect::Served { gtids, .. } = reply else {
                this.sessions.remove(&node);
                return Ok(());
            };
            this.poll(env, waiting, CatchUp::new(gtids))
        });
        Ok(())
    }

    fn poll(&mut self, env: &mut Env<'_>, waiting: Waiting, mut wait: CatchUp) -> Verdict {
        let node = waiting.process.node;
        let waited_ms = env.clock_ms(node) - waiting.since_ms;
        match wait.step(&self.replicate(env), waited_ms) {
            CatchUpStep::Done => {
                self.has_recovered = env.timeline.is_healed();
                self.execute(env, node, &waiting.served)
            }
            CatchUpStep::Poll(ms) => {
                env.probes.hit("statement_waited");
                let process = waiting.process;
                env.deliver(
                    process,
                    Channel::FromService,
                    1_000 * ms,
                    |this: &mut Self, env| this.poll(env, waiting, wait),
                );
                check_may_wait(node, false, waited_ms)
            }
            CatchUpStep::TimedOut(_) => {
                env.probes.hit("statement_timed_out");
                self.sessions.remove(&node);
                Ok(())
            }
        }
    }

    /// Lets the query server apply what is due, unless a lock blocks it.
    fn replicate(&mut self, env: &Env<'_>) -> ServerProgress {
        let is_locked = self
            .sessions
            .values()
            .any(|session| session.held == Held::Lock);
        while let Some((due_us, _)) = self.relay_log.front()
            && !is_locked
            && (*due_us <= env.now_us || env.timeline.is_healed())
        {
            self.applied = self.relay_log.pop_front().expect("it has a front").1;
        }
        let mut progress = ServerProgress {
            gtids: self.applied.clone(),
            ..ServerProgress::default()
        };
        if env.sources.primary().is_mariadb() {
            progress.gtids = self.applied.state().into_iter().collect();
            progress.replicated = Some(self.applied.position());
        }
        progress
    }

    fn execute(&mut self, env: &mut Env<'_>, node: usize, served: &GtidSet) -> Verdict {
        let session = self
            .sessions
            .get_mut(&node)
            .expect("it has sent a statement");
        let (text, sees_data, held) = session.script[0];
        if session.held.has_own_state() {
            env.probes.hit("statement_kept_its_state");
        } else if sees_data {
            check_answer_is_current(node, served, &self.applied)?;
        }
        session
            .holds
            .record(&Action::of_request(text), held.is_transaction());
        session.held = held;
        session.script = &session.script[1..];
        session.is_waiting = false;
        Ok(())
    }
}

impl Held {
    fn is_transaction(self) -> bool {
        matches!(self, Held::Transaction | Held::Snapshot)
    }

    fn has_own_state(self) -> bool {
        matches!(self, Held::Snapshot | Held::Lock)
    }
}
