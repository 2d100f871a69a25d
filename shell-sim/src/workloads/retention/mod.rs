//! Plays the operator who purges binlog and sets the retention period, and checks every purge.

mod limits;
mod pins;

use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::retention::Limits;
use kingbus_api::status::Status;
use kingbus_base::types::Index;
use kingbus_base::version::Version;
use kingbus_log::state::base::Base;
use kingbus_log::state::catalog::Command;
use kingbus_node::io::{AdminInput, Input};

use self::limits::{check_space, latest_unix_s, pending_deletion, pending_purge};
use self::pins::check_pins;
use super::Registration;
use super::admin::is_confirmed;
use crate::engine::trace::Note;
use crate::engine::{AppliedEntry, Env, PerNode, Workload, refusal};
use crate::oracles::{PurgeRequests, Verdict, is_beyond_limits, recent_binlog_is_retained};
use crate::schedule::{Fault, What};

pub(crate) const WORKLOAD: Registration = Registration::new(|env| {
    env.add_workload(Retention::default());
    if env.settings.retain_s > 0 {
        env.after(FIRST_ATTEMPT_US, Retention::set_period);
    }
});

const FIRST_ATTEMPT_US: u64 = 50_000;
const RETRY_US: u64 = 1_000_000;

#[derive(Default)]
struct Retention {
    has_set_period: bool,
    requests: PurgeRequests,
    /// The applied index of each node's process over time.
    progress: PerNode<Vec<(u64, Index)>>,
}

impl Workload for Retention {
    fn strike(&mut self, env: &mut Env<'_>, fault: &Fault) -> Verdict {
        if let What::Purge { keep } = fault.what {
            request_purge(env, keep);
        }
        Ok(())
    }

    fn pending(&mut self, env: &mut Env<'_>) -> Option<String> {
        pending_purge(env).or_else(|| pending_deletion(env))
    }

    fn on_stop(&mut self, _: &mut Env<'_>, node: usize) {
        self.progress[node].clear();
    }

    fn on_status(&mut self, env: &mut Env<'_>, node: usize, status: &Status) -> Verdict {
        self.progress[node].push((env.now_us, Index(status.applied)));
        Ok(())
    }

    fn on_input(&mut self, _: &mut Env<'_>, _: usize, input: &Input) {
        if let Input::Admin(request) = input {
            self.requests.asked(request);
        }
    }

    fn on_proposal(
        &mut self,
        env: &mut Env<'_>,
        leader: usize,
        since_us: u64,
        body: &[u8],
    ) -> Verdict {
        let Ok(Command::Purge { by, base, .. }) = Command::decode(body, Version::LAST) else {
            return check_space(env, leader, since_us, body);
        };
        let earlier = self.progress[leader]
            .iter()
            .rfind(|(us, _)| *us <= since_us);
        let applied = earlier.map_or(Index(0), |(_, applied)| *applied);
        check_pins(env, leader, since_us, applied, by, &base)
    }

    fn on_applied(&mut self, env: &mut Env<'_>, entry: &AppliedEntry<'_>) -> Verdict {
        match &entry.command {
            Some(Command::Purge { by, base, .. }) if entry.is_first => {
                self.check_eligible(env, *by, base)
            }
            _ => Ok(()),
        }
    }
}

impl Retention {
    /// Sets the retention period, retrying until the cluster has accepted it.
    fn set_period(&mut self, env: &mut Env<'_>) -> Verdict {
        if self.has_set_period {
            return Ok(());
        }
        env.after(RETRY_US, Retention::set_period);
        let node = env.node_on((env.now_us / RETRY_US) as usize % env.machines.len());
        if env.is_awake(node) && env.timeline.converged_us.is_none() {
            let limits = Some(Limits {
                seconds: Some(env.settings.retain_s),
                held_seconds: env.settings.grace_s,
                ..Limits::default()
            });
            let request = |token| AdminInput::SetLimits { token, limits };
            env.request(node, 0, request, move |this: &mut Self, env, reply| {
                this.has_set_period |= is_confirmed(env, node, &reply);
                Ok(())
            });
        }
        Ok(())
    }

    /// Checks the purge, in the log's last entry, of everything before `base`. `by` is the node
    /// that an operator asked, or 0 for an automatic purge.
    fn check_eligible(&mut self, env: &mut Env<'_>, by: u64, base: &Base) -> Verdict {
        let ordinal = base
            .applied
            .file
            .as_ref()
            .map_or(1, |file| file.ordinal + 1);
        let first = env.oracles.history.files.by_ordinal(ordinal);
        let first = first.expect("it was applied");
        if by > 0 {
            return self.requests.granted(first, base, env.oracles);
        }
        is_beyond_limits(
            base,
            env.settings.limits(),
            env.was_short_of_space(),
            env.oracles,
        )?;
        let settings = env.settings;
        if settings.retain_s == 0 || settings.retain_bytes > 0 {
            return Ok(());
        }
        env.probes.hit("purged_by_age");
        recent_binlog_is_retained(
            base.first(),
            latest_unix_s(env) - settings.retain_s,
            &env.oracles.history,
        )
    }
}

/// Requests a purge of everything before one of the newest files, sometimes from a follower.
fn request_purge(env: &mut Env<'_>, keep: u64) {
    let Some((to, leader)) = env
        .oracles
        .history
        .files
        .newest(keep)
        .zip(env.oracles.elections.leader())
    else {
        return;
    };
    let other = env.node_on((leader + keep as usize) % env.machines.len());
    let node = if env.is_awake(other) { other } else { leader };
    if env.is_awake(node) {
        env.probes.machine = env.machine_of(leader);
        env.probes.hit("purge_requested");
        let request = |token| AdminInput::Purge { token, to };
        env.request(node, 0, request, move |_: &mut Retention, env, reply| {
            purge_answered(env, node, refusal(&reply));
            Ok(())
        });
    }
}

fn purge_answered(env: &mut Env<'_>, node: usize, refused: Option<&Refusal>) {
    let probes = &mut env.probes;
    probes.hit_if(refused.is_none(), "purge_done");
    let leads = env.oracles.elections.leader() == Some(node);
    probes.hit_if(refused.is_none() && !leads, "request_passed_on");
    let waits = refused.is_some_and(|refusal| refusal.code == ErrorCode::PurgeBlocked);
    probes.hit_if(waits, "purge_waits_for_a_reader");
    env.note(Note::Purge {
        node: node as u64 + 1,
        done: refused.is_none(),
    });
}
