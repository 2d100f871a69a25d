//! Plays the source's clients, and what happens to its binlog: crashes, purges, lost tails and promotions.

use super::connection::break_link;
use super::dump::{read_soon, wake_dumps};
use super::lease::end_sessions;
use super::operator::{configure_again, configure_now};
use super::spares::close_spares;
use crate::engine::trace::Note;
use crate::engine::{Env, Workload};
use crate::models::source::{Source, loaded};
use crate::oracles::{Verdict, source_lag};
use crate::rng::Rng;
use crate::schedule::{Fault, Misbehavior, OldSource, Upstream, What};

/// After a shorter outage, a source's new files have the same creation second as the lost ones.
const SAME_SECOND_MS: u64 = 100;
const FIRST_COMMIT_US: u64 = 300_000;

pub(super) struct Servers {
    /// One for each active fault.
    misbehaviors: Vec<Misbehavior>,
    commits: Rng,
}

/// Whether the sources currently misbehave in this way.
pub(super) fn source_misbehaves(env: &Env<'_>, how: Misbehavior) -> bool {
    env.workload::<Servers>()
        .is_some_and(|servers| servers.misbehaviors.contains(&how))
}

impl Workload for Servers {
    fn strike(&mut self, env: &mut Env<'_>, fault: &Fault) -> Verdict {
        match fault.what {
            What::Misbehavior(
                how @ (Misbehavior::RefuseLogins
                | Misbehavior::RefuseDumps
                | Misbehavior::Garble
                | Misbehavior::ConnectionLimit
                | Misbehavior::Grants
                | Misbehavior::SetGlobals),
            ) => {
                self.misbehaviors.push(how);
                env.when_over(fault, move |this: &mut Self, _| {
                    let at = this.misbehaviors.iter().position(|other| *other == how);
                    this.misbehaviors.remove(at.expect("it was added"));
                    Ok(())
                });
            }
            What::Upstream(what) => upstream(env, what, fault),
            _ if !env.sources.primary().up => {}
            What::Misbehavior(Misbehavior::LiveReset) => reset_under_dumps(env),
            What::SourceCrash => crash(env, fault),
            What::Rotate => {
                let is_unread = env.nodes.values().all(|member| member.link.is_none());
                env.probes.hit_if(is_unread, "rotated_while_nobody_reads");
                env.sources.primary_mut().rotate();
                wake_dumps(env);
            }
            What::Transaction { bytes } => commit_now(env, Some(bytes as usize)),
            _ => {}
        }
        Ok(())
    }

    fn heal(&mut self, env: &mut Env<'_>) -> Verdict {
        restart(env);
        if env.oracles.history.files.is_empty() {
            env.sources.restore_beginning(env.settings);
            configure_again(env);
        }
        repair_source(env);
        (0..3).for_each(|_| commit_now(env, None));
        Ok(())
    }

    fn before_poll(&mut self, env: &mut Env<'_>) -> Verdict {
        repair_source(env);
        Ok(())
    }

    fn pending(&mut self, env: &mut Env<'_>) -> Option<String> {
        source_lag(env.sources, env.oracles)
    }
}

impl Servers {
    pub(super) fn start(env: &mut Env<'_>) {
        env.add_workload(Servers {
            misbehaviors: Vec::new(),
            commits: Rng::new(env.seed, "commits", 0),
        });
        env.after(FIRST_COMMIT_US, Servers::commit);
    }

    fn commit(&mut self, env: &mut Env<'_>) -> Verdict {
        let mean = env.settings.commit_us;
        let pause = self.commits.range(mean / 10, 2 * mean);
        if !env.timeline.is_healed() {
            env.after(pause.max(1), Servers::commit);
            let now_us = env.now_us;
            let source = env.sources.primary_mut();
            let up = source.up;
            if up && source.gives_up_waiting(now_us) {
                env.probes.hit("semi_sync_given_up");
                wake_dumps(env);
            }
            if env.sources.primary().may_commit() {
                commit_now(env, None);
            } else {
                env.probes.hit_if(up, "clients_wait");
            }
        }
        Ok(())
    }
}

fn upstream(env: &mut Env<'_>, what: Upstream, fault: &Fault) {
    let source = env.sources.primary_mut();
    match what {
        Upstream::Promote { lag, errant, old } => promote(env, lag, errant, old == OldSource::Dead),
        Upstream::Return { source } => {
            env.sources.return_to(source);
            configure_now(env);
        }
        Upstream::CatchUp => {
            catch_up(env);
            if env.sources.primary().lost {
                configure_now(env);
            }
        }
        Upstream::Purge { keep } => purge(env, keep as usize),
        _ if !source.up => {}
        Upstream::LoseTail { transactions } => {
            lose(env, transactions as usize, Source::without_tail, fault)
        }
        Upstream::LoseFile => {
            let lost = source.in_last_file();
            lose(env, lost, Source::without_tail, fault);
        }
        Upstream::Restore { transactions } => {
            env.probes.hit("source_restored_from_a_copy");
            lose(env, transactions as usize, Source::restored, fault);
        }
        Upstream::Reset => {
            source_down(env);
            env.sources
                .rewrite(|source, seed, life| source.reset(seed, env.settings, life));
            env.probes.hit("source_reset");
            env.note(Note::Source { up: true });
        }
        Upstream::SetPurged { gtids } => {
            source.set_purged(&loaded(source.number, gtids));
            env.probes.hit("source_purged_set");
        }
        Upstream::Upgrade => {
            source.upgrade();
            crash(env, fault);
        }
        Upstream::Checksum => {
            source.change_checksum();
            wake_dumps(env);
        }
    }
}

fn crash(env: &mut Env<'_>, fault: &Fault) {
    source_down(env);
    env.when_over(fault, |_: &mut Servers, env| {
        restart(env);
        Ok(())
    });
}

/// Crashes the source. `rewrite` returns what is left of it without its last `lost` transactions.
fn lose(
    env: &mut Env<'_>,
    lost: usize,
    rewrite: fn(&Source, usize, u64, u64) -> Source,
    fault: &Fault,
) {
    crash(env, fault);
    let lost = lost.min(losable_transactions(env));
    env.sources
        .rewrite(|source, seed, life| rewrite(source, lost, seed, life));
    if fault.for_ms >= SAME_SECOND_MS {
        env.sources.primary_mut().pass_a_second();
    }
}

fn commit_now(env: &mut Env<'_>, len: Option<usize>) {
    let source = env.sources.primary_mut();
    let ordinal = source.commit(env.settings, len);
    let len = source.transactions()[ordinal].bytes.len() as u64;
    let gnos = source
        .transactions()
        .last_chunk()
        .map(|[a, b]| (a.gtid(), b.gtid()));
    let is_late = gnos.is_some_and(|(a, b)| a.tsid == b.tsid && b.gno < a.gno);
    env.probes.hit_if(is_late, "gtid_committed_late");
    env.note(Note::Committed {
        transaction: ordinal as u64,
        len,
    });
    wake_dumps(env);
}

fn source_down(env: &mut Env<'_>) {
    let source = env.sources.primary_mut();
    source.up = false;
    let number = source.number;
    end_sessions(env, number);
    close_spares(env, number);
    env.note(Note::Source { up: false });
    for node in env.nodes.indexes() {
        let link = env.nodes[node].link.as_ref();
        if link.is_some_and(|link| link.number == number) {
            break_link(env, node);
        }
    }
}

fn restart(env: &mut Env<'_>) {
    if !env.sources.primary().up {
        env.sources.primary_mut().restart();
        env.note(Note::Source { up: true });
    }
}

/// Returns how many of the primary's transactions another source may be missing.
fn losable_transactions(env: &Env<'_>) -> usize {
    let begin_after = env.settings.begin_after;
    let purged = env.oracles.history.purged();
    env.sources.losable_transactions(purged, begin_after)
}

/// Promotes a replica of the source and configures it as the new source.
fn promote(env: &mut Env<'_>, lag: u64, errant: u64, dead: bool) {
    let lag = (lag as usize).min(losable_transactions(env));
    if dead {
        source_down(env);
    }
    env.sources.promote(env.settings, lag, errant as usize);
    let ahead = env.sources.primary().lacks(env.oracles.history.executed());
    env.probes.hit("source_promoted");
    env.probes
        .hit_if(!ahead.is_empty(), "promoted_source_lags_behind_the_store");
    env.note(Note::Source { up: true });
    configure_now(env);
}

/// Gives the source the stored transactions that it is missing.
fn catch_up(env: &mut Env<'_>) {
    if env.sources.catch_up(&env.oracles.history) {
        env.probes.hit("source_caught_up");
        wake_dumps(env);
    }
}

/// Purges the source's files that no connection is reading.
fn purge(env: &mut Env<'_>, keep: usize) {
    let history = env.sources.primary_history();
    let links = env.nodes.values().filter_map(|member| member.link.as_ref());
    let reads = links.filter(|link| link.history == history && !link.broken);
    let used = reads.filter_map(|link| link.needs_file()).min();
    let source = env.sources.primary_mut();
    let purged = source.purged().count();
    source.purge(keep, used.unwrap_or(usize::MAX));
    let more = source.purged().count() > purged;
    let needed = source
        .purged_from_files()
        .minus(env.oracles.history.executed());
    env.probes.hit_if(more, "source_purged");
    env.probes
        .hit_if(more && !needed.is_empty(), "source_purged_what_is_needed");
}

/// After healing, does what the manual advises for a source that cannot be replicated from. The source
/// gets its data from other servers, so that the store still has to fetch everything. Only
/// transactions that no server has any more come from a replica of the store.
fn repair_source(env: &mut Env<'_>) {
    if !env.timeline.is_healed() {
        return;
    }
    let settings = env.settings;
    let lags = |env: &Env<'_>| {
        !env.sources
            .primary()
            .lacks(env.oracles.history.executed())
            .is_empty()
    };

    let has_caught_up = lags(env) && env.sources.recover_from_other_servers();
    if has_caught_up {
        env.probes.hit("source_caught_up");
        wake_dumps(env);
    }
    let history = &env.oracles.history;
    if history.files.is_empty() {
        // The starting point may still move, unless the operator has fixed it.
        if settings.begin_after == 0 || !env.sources.has_purged_too_much(history) {
            return;
        }
        env.sources.promote(settings, 0, 0);
    } else if lags(env) || env.sources.has_diverged(history) {
        let mut lost = env.sources.primary().lacks(history.executed());
        for recipe in &env.sources.primary().lost_transactions {
            lost.add(recipe.gtid);
        }
        env.sources.promote_follower(settings, history);
        env.excuse("excused_source_rebuilt_from_a_replica", lost);
    } else if env.sources.has_purged_too_much(history) {
        env.sources.promote(settings, 0, 0);
    } else {
        return;
    }
    env.probes.hit("source_replaced");
    configure_again(env);
}

fn reset_under_dumps(env: &mut Env<'_>) {
    let old = env.sources.primary_history();
    let settings = env.settings;
    env.sources
        .rewrite(|source, seed, life| source.reset(seed, settings, life));
    env.note(Note::Source { up: true });
    let new = env.sources.primary_history();
    let number = env.sources.primary().number;
    for node in env.nodes.indexes() {
        let Some(link) = env.nodes[node]
            .link
            .as_mut()
            .filter(|link| link.number == number)
        else {
            continue;
        };
        if link.history == old && link.continue_in(new, env.sources.primary()) {
            env.probes.hit("source_reset_under_a_dump");
            read_soon(env, node);
        } else {
            break_link(env, node);
        }
    }
}
