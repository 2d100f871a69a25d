//! Runs the nodes' spare connections, and lets waiting commits keep new logins out of the source.

use std::collections::BTreeMap;

use kingbus_api::facts::SourceFacts;
use kingbus_node::io::{
    Effect, Input, SourceEffect, SourceInput, SpareId, SpareOrder, SpareReport,
};
use kingbus_source::spare::{Gtids, Lockout};
use kingbus_source::{Failure, Retry};

use super::connection::{reachable_history, source_number};
use super::ingest::source_latency_us;
use super::lease::is_lease_free;
use super::servers::source_misbehaves;
use crate::engine::{Channel, Env, PerNode, Workload};
use crate::models::source::mariadb::reported;
use crate::oracles::{Verdict, a_leader_gets_in};
use crate::schedule::{Fault, Misbehavior, What};

/// How soon something that hangs notices that it can continue.
pub(super) const HANG_POLL_US: u64 = 50_000;

#[derive(Default)]
pub(super) struct Spares {
    nodes: PerNode<NodeSpares>,
}

#[derive(Default)]
struct NodeSpares {
    all: BTreeMap<SpareId, Spare>,
    /// The spare of the latest replication connection.
    in_use: Option<(Spare, Gtids)>,
    /// The consecutive attempts to log in to a full source for which a spare was available.
    futile_logins: u32,
}

struct Spare {
    source: u64,
    /// What it read at its login. `None` before that, and once the source has closed it.
    facts: Option<SourceFacts>,
}

/// What the source does with a connection attempt.
pub(super) enum Admission {
    Admitted,
    /// A spare takes over with the facts of its login.
    Resumed(SourceFacts),
    Hangs,
    Refused(Failure),
}

/// Returns what happens to a new login.
pub(super) fn admit_login(env: &Env<'_>, history: usize) -> Admission {
    let source = env.sources.history(history);
    if source_misbehaves(env, Misbehavior::RefuseLogins) {
        return Admission::Refused(Failure {
            retry: Retry::Seldom,
            answered: true,
            .."1045: Access denied".into()
        });
    }
    let all_clients_wait = !source.semi_sync.lets_commit(source.transactions().len());
    if all_clients_wait && source_misbehaves(env, Misbehavior::ConnectionLimit) {
        return Admission::Refused(Failure {
            answered: true,
            lockout: Some(Lockout::TooManyConnections),
            .."1040: Too many connections".into()
        });
    }
    if holds_lock(env, history, Misbehavior::Grants)
        || holds_lock(env, history, Misbehavior::SetGlobals)
    {
        return Admission::Hangs;
    }
    Admission::Admitted
}

/// Returns what happens to a node's replication connection, if that uses a spare.
pub(super) fn admit_spare(env: &Env<'_>, node: usize, history: usize) -> Option<Admission> {
    let (spare, gtids) = env.workload::<Spares>()?.nodes[node].in_use.as_ref()?;
    Some(match (&spare.facts, gtids) {
        (None, _) => Admission::Refused("the spare connection is lost".into()),
        (Some(facts), Gtids::AtLogin) => Admission::Resumed(facts.clone()),
        (Some(_), Gtids::Current) if holds_lock(env, history, Misbehavior::SetGlobals) => {
            Admission::Hangs
        }
        (Some(_), Gtids::Current) => Admission::Admitted,
    })
}

/// Whether one of these statements is waiting with its lock held, which happens only on MySQL.
fn holds_lock(env: &Env<'_>, history: usize, statements: Misbehavior) -> bool {
    let source = env.sources.history(history);
    source_misbehaves(env, statements)
        && !source.is_mariadb()
        && source.semi_sync.is_any_waiting(source.transactions().len())
}

/// Closes the spares on a source. As after a power failure, the nodes notice only when they use them.
pub(super) fn close_spares(env: &mut Env<'_>, source: u64) {
    if env.workload::<Spares>().is_none() {
        return;
    }
    env.after(0, move |spares: &mut Spares, _| {
        for node in spares.nodes.indexes() {
            let NodeSpares { all, in_use, .. } = &mut spares.nodes[node];
            let own = all
                .values_mut()
                .chain(in_use.as_mut().map(|(spare, _)| spare));
            for spare in own.filter(|spare| spare.source == source) {
                spare.facts = None;
            }
        }
        Ok(())
    });
}

impl Workload for Spares {
    fn strike(&mut self, env: &mut Env<'_>, fault: &Fault) -> Verdict {
        use Misbehavior::{ConnectionLimit, Grants, SetGlobals};
        if let What::Misbehavior(ConnectionLimit | Grants | SetGlobals) = fault.what {
            env.when_over(fault, |_: &mut Self, env| {
                let has_dump = env
                    .nodes
                    .values()
                    .flat_map(|node| &node.link)
                    .any(|link| link.begun);
                env.probes
                    .hit_if(!has_dump, "lockout_ended_by_the_operator");
                Ok(())
            });
        }
        Ok(())
    }

    fn on_stop(&mut self, _: &mut Env<'_>, node: usize) {
        self.nodes[node] = NodeSpares::default();
    }

    fn on_effect(&mut self, env: &mut Env<'_>, node: usize, effect: &Effect) -> Verdict {
        match effect {
            Effect::Source(SourceEffect::Spare { id, order }) => {
                self.carry_out(env, node, *id, order)
            }
            Effect::Source(SourceEffect::Connect {
                definition,
                takeover,
                ..
            }) => {
                let own = &mut self.nodes[node];
                let source = source_number(definition);
                own.in_use = takeover.map(|takeover| {
                    let spare = own
                        .all
                        .remove(&takeover.spare)
                        .expect("a spare is used once");
                    assert_eq!(spare.source, source, "the spare leads to the source");
                    env.probes.hit(match takeover.gtids {
                        Gtids::Current => "spare_used",
                        Gtids::AtLogin => "spare_used_without_a_query",
                    });
                    (spare, takeover.gtids)
                });
                let is_full = reachable_history(env, node, source).is_some_and(|history| {
                    matches!(
                        admit_login(env, history),
                        Admission::Refused(Failure {
                            lockout: Some(_),
                            ..
                        })
                    )
                });
                let has_spare = own.all.values().any(|spare| spare.facts.is_some());
                if takeover.is_none() && is_full && has_spare && is_lease_free(env, source) {
                    own.futile_logins += 1;
                } else {
                    own.futile_logins = 0;
                }
                a_leader_gets_in(node, own.futile_logins)?;
            }
            _ => {}
        }
        Ok(())
    }
}

impl Spares {
    fn carry_out(&mut self, env: &mut Env<'_>, node: usize, id: SpareId, order: &SpareOrder) {
        let round_trip_us = 2 * source_latency_us(env, node);
        match order {
            SpareOrder::Open(definition) => {
                let source = source_number(definition);
                self.nodes[node].all.insert(
                    id,
                    Spare {
                        source,
                        facts: None,
                    },
                );
                run_after(env, node, id, 2 * round_trip_us, Spare::open);
            }
            SpareOrder::Check => run_after(env, node, id, round_trip_us, Spare::check),
            SpareOrder::Close => {
                self.nodes[node]
                    .all
                    .remove(&id)
                    .expect("a spare is closed once");
            }
        }
    }
}

/// An operation on a node's spare. It returns `None` while it hangs.
type Operation = fn(&mut Spare, &Env<'_>, usize) -> Option<SpareReport>;

fn run_after(env: &mut Env<'_>, node: usize, id: SpareId, us: u64, operation: Operation) {
    env.deliver(
        env.process(node),
        Channel::FromSource,
        us,
        move |spares: &mut Spares, env| {
            let Some(spare) = spares.nodes[node].all.get_mut(&id) else {
                return Ok(());
            };
            match operation(spare, env, node) {
                Some(report) => env.tell(node, Input::Source(SourceInput::Spare { id, report })),
                None => run_after(env, node, id, HANG_POLL_US, operation),
            }
            Ok(())
        },
    );
}

impl Spare {
    fn open(&mut self, env: &Env<'_>, node: usize) -> Option<SpareReport> {
        let Some(history) = reachable_history(env, node, self.source) else {
            return Some(SpareReport::Failed("connection refused".to_owned()));
        };
        match admit_login(env, history) {
            Admission::Hangs => None,
            Admission::Refused(failure) => Some(SpareReport::Failed(failure.text)),
            Admission::Admitted | Admission::Resumed(_) => {
                let facts = reported(env.sources.history(history).facts());
                let server = self.facts.insert(facts).server_uuid;
                Some(SpareReport::Opened { server })
            }
        }
    }

    fn check(&mut self, env: &Env<'_>, node: usize) -> Option<SpareReport> {
        reachable_history(env, node, self.source)?;
        Some(match self.facts {
            Some(_) => SpareReport::Checked {
                is_lease_free: is_lease_free(env, self.source),
            },
            None => SpareReport::Failed("connection reset".to_owned()),
        })
    }
}
