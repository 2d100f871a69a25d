//! Plays the operator, who configures the cluster and requests switchovers. After the faults, the operator
//! does what an alert says, and only where kingbus cannot be expected to.

use kingbus_api::alert::{AlertStatus, Kind};
use kingbus_api::states::NodeRole;
use kingbus_api::status::Status;
use kingbus_failover::{Request, Switchover};
use kingbus_log::state::catalog::SourceDefinition;
use kingbus_log::state::failover_state::{Candidate, FailoverChange, Policy};
use kingbus_node::io::AdminInput;

use super::checks::{Checks, checks};
use super::faults::{begin_outage, end_outage};
use super::hooks::power_cycle;
use super::{ATTACHES, BROKEN_AFTER_HOOK, FAILOVER_MS, REQUIRES_FENCE, semi_sync_variables};
use crate::engine::trace::Note;
use crate::engine::{Env, Workload, refusal};
use crate::models::fleet::{KINGBUS, Outage, Quirk, ServerId};
use crate::oracles::Verdict;
use crate::oracles::failover::leader;

/// The operator reacts to an alert once it is this old, and looks at this interval.
const REACTION_S: u64 = 3;

#[derive(Default)]
pub(super) struct Operator {
    /// The number of requests that have succeeded: one for each server, and then the policy.
    configured: usize,
    /// The node that has not answered the next one. A repeat that arrived late would undo a failover.
    asked: Option<usize>,
}

impl Workload for Operator {
    fn on_status(&mut self, env: &mut Env<'_>, node: usize, status: &Status) -> Verdict {
        if status.role != NodeRole::Leader {
            return Ok(());
        }
        self.configure(env, node);
        for alert in &status.alerts {
            kill_as_advised(env, alert);
            confirm_as_advised(env, alert);
        }
        if checks(env).is_healed(env) && env.now_us.is_multiple_of(REACTION_S * 1_000_000) {
            for alert in status.alerts.iter().filter(|old| old.for_s >= REACTION_S) {
                env.note(Note::Text(format!("alert {}: {}", alert.name, alert.text)));
                follow_alert(env, alert, status);
            }
        }
        Ok(())
    }

    fn on_stop(&mut self, _: &mut Env<'_>, node: usize) {
        self.asked.take_if(|asked| *asked == node);
    }
}

impl Operator {
    pub(crate) fn is_done(&self, env: &Env<'_>) -> bool {
        self.configured > env.servers.hosts.len()
    }

    fn configure(&mut self, env: &mut Env<'_>, node: usize) {
        if self.asked.is_some() || self.is_done(env) || !env.is_awake(node) {
            return;
        }
        self.asked = Some(node);
        let step = self.configured;
        let after_ms = Some(FAILOVER_MS.get(env.settings)).filter(|ms| *ms > 0);
        let change = if step < env.servers.hosts.len() {
            FailoverChange::Add(Box::new(Candidate {
                definition: definition(ServerId(step)),
                priority: step as u32,
                named_by: None,
            }))
        } else {
            FailoverChange::Policy(Policy {
                after_ms,
                promotes: after_ms.is_some(),
                attaches: after_ms.is_some() && ATTACHES.get(env.settings) > 0,
                allows_data_loss: after_ms.is_some() && REQUIRES_FENCE.get(env.settings) == 0,
            })
        };
        let definition = Some(definition(ServerId::FIRST));
        let request = |token| match step {
            0 => AdminInput::SetSource { token, definition },
            _ => AdminInput::ChangeFailover { token, change },
        };
        env.request(node, 1, request, move |this: &mut Self, env, reply| {
            this.asked = None;
            if refusal(&reply).is_none() && this.configured == step {
                this.configured += 1;
                this.configure(env, node);
            }
            Ok(())
        });
    }
}

pub(super) fn switch_over(env: &mut Env<'_>, to: Option<ServerId>, attaches: bool, force: bool) {
    if let Some(server) = to {
        env.after(0, move |checks: &mut Checks, _| checks.named(server));
    }
    let switchover = Switchover {
        to: to.map(|server| definition(server).server()),
        force,
        attaches,
        is_dry_run: false,
    };
    ask_leader(env, Request::Switchover(switchover));
}

fn ask_leader(env: &mut Env<'_>, request: Request) {
    let Some(node) = leader(env) else { return };
    let request = |token| AdminInput::Failover { token, request };
    env.request(node, 1, request, |_: &mut Operator, env, reply| {
        env.note(Note::Text(format!("the operator gets {reply:?}")));
        Ok(())
    });
}

/// Ends an administrator's session that keeps a former source writable.
fn kill_as_advised(env: &mut Env<'_>, alert: &AlertStatus) {
    if alert.name == Kind::MultipleWritable.name()
        && alert.for_s >= REACTION_S
        && let Some((_, rest)) = alert.text.split_once("Run KILL ")
        && let Some((id, _)) = rest.split_once(' ')
    {
        env.servers[named_server(alert)].administer(&format!("KILL {id}"));
    }
}

fn named_server(alert: &AlertStatus) -> ServerId {
    let mut words = alert.text.split(' ');
    ServerId::at(
        words
            .find(|word| word.starts_with("db"))
            .expect("it names one"),
    )
}

fn follow_alert(env: &mut Env<'_>, alert: &AlertStatus, status: &Status) {
    let is = |kind: Kind| alert.name == kind.name();
    let primary = env.servers.primary;
    let is_alive = env.servers[primary].mysql.is_up();
    let is_manual = FAILOVER_MS.get(env.settings) == 0;
    // Without --promote, kingbus only reports that a restart has changed the source.
    let only_reports = is_alive && is_manual && checks(env).has_primary_restarted();
    let is_gone =
        !is_alive && (alert.text.contains("--force") || is(Kind::SourceLost) && is_manual);
    let failover = status.source.failover_state.as_ref();
    let excuse = if let Some((_, rest)) = alert.text.split_once(" On ")
        && rest.contains("Access denied")
        && env.servers[ServerId::at(rest)].has(Quirk::Unprivileged)
    {
        let host = &mut env.servers[ServerId::at(rest)];
        host.quirks.retain(|quirk| *quirk != Quirk::Unprivileged);
        host.update_account();
        "excused_operator_granted_privileges"
    } else if !is_alive
        && alert
            .text
            .contains("accept the loss with `kingbus switchover`")
    {
        env.after(0, Checks::forced);
        switch_over(env, None, false, false);
        "excused_operator_accepted_a_loss"
    } else if is_gone && let Some(next) = failover.and_then(|failover| failover.next.as_ref()) {
        env.after(0, Checks::forced);
        switch_over(env, Some(ServerId::at(next)), false, true);
        "excused_operator_forced_a_switchover"
    } else if is(Kind::HookFailed) && BROKEN_AFTER_HOOK.get(env.settings) > 0 {
        env.after(0, Checks::hook_skipped);
        ask_leader(env, Request::SkipHook);
        "excused_operator_skipped_a_hook"
    } else if is(Kind::NoWritable) && only_reports {
        env.servers[primary].administer("SET GLOBAL read_only = OFF");
        "excused_operator_restored_settings"
    } else if is(Kind::SemiSyncLost) && only_reports {
        for (name, value) in semi_sync_variables(env.settings) {
            env.servers[primary].mysql.assign(name, &value);
        }
        "excused_operator_restored_settings"
    } else if is(Kind::MultipleWritable) && alert.text.contains("server with SIGKILL") {
        power_cycle(env, named_server(alert));
        "excused_operator_killed_a_former_source"
    } else if alert.text.contains("Too many connections") || alert.text.contains("max_connections")
    {
        for host in &mut env.servers.hosts {
            host.mysql.max_connections = usize::MAX;
        }
        "excused_operator_raised_max_connections"
    } else if let Some(server) = hung_server(env, alert) {
        begin_outage(env, server, Outage::Killed);
        env.after(1_000_000, move |_: &mut Operator, env| {
            end_outage(env, server, Outage::Killed)
        });
        "excused_operator_restarted_a_hung_server"
    } else if alert.text.contains("GRANT ") {
        for host in &mut env.servers.hosts {
            host.quirks.retain(|quirk| *quirk != Quirk::MinimalGrants);
            if is(Kind::MultipleWritable) && host.mysql.is_writable() {
                host.quirks.retain(|quirk| *quirk != Quirk::Unprivileged);
            }
            host.update_account();
        }
        "excused_operator_granted_privileges"
    } else {
        return;
    };
    env.probes.hit(excuse);
    env.probes.hit("operator_intervened");
}

/// Confirms the source after a recovery. The manual has the operator stay until that is done.
fn confirm_as_advised(env: &mut Env<'_>, alert: &AlertStatus) {
    let advice = "`kingbus source set` with the server that applications last wrote to";
    let is_due = alert.for_s >= REACTION_S && env.now_us.is_multiple_of(REACTION_S * 1_000_000);
    if !is_due || !alert.text.contains(advice) {
        return;
    }
    env.probes.hit("excused_operator_confirmed_the_source");
    let Some(node) = leader(env) else { return };
    let definition = Some(definition(env.servers.primary));
    let request = |token| AdminInput::SetSource { token, definition };
    env.request(node, 1, request, |_: &mut Operator, _, _| Ok(()));
}

/// Returns a server that an alert names, and to which the operator cannot log in either.
fn hung_server(env: &Env<'_>, alert: &AlertStatus) -> Option<ServerId> {
    let mut named = env
        .servers
        .ids()
        .filter(|server| alert.text.contains(&server.to_string()));
    named.find(|server| env.servers[*server].mysql.blocks_logins())
}

pub(super) fn definition(server: ServerId) -> SourceDefinition {
    SourceDefinition {
        user: KINGBUS.to_owned(),
        ..crate::models::operator::server(server.to_string(), &Default::default())
    }
}
