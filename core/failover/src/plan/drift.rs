//! Keeps the servers in their roles between operations: the source writable, and all others read-only.

use kingbus_api::failover::{CheckCode, Fence};
use kingbus_base::injected::{Bug, injected};
use kingbus_log::state::failover_state::Server;
use kingbus_log::state::intents::{ChannelGoal, Demoted, Promotion, SourceRecord, Stage};
use kingbus_mysql::{Action, Observation};
use tracing::debug;

use super::Planner;
use super::fence::{has_xa, needs_eviction};
use crate::checks;
use crate::view::Stream;

impl Planner<'_> {
    /// Records what a failover will need to know about the source, and repairs it after a restart.
    pub(super) fn watch_source(&mut self) {
        let (view, source) = (self.view, self.source());
        let watch = self
            .watch(&source)
            .filter(|watch| watch.is_as_of(self.state.progress.since));
        let Some(seen) = watch.and_then(|watch| watch.current()).cloned() else {
            if view.skips_acknowledgements && view.intents.source.waits_forever {
                self.intents().source.waits_forever = false;
            }
            return;
        };
        let record = &view.intents.source;
        let has_restarted =
            record.uuid == Some(seen.uuid) && record.boot.is_some_and(|boot| boot != seen.boot);
        let wanted = self
            .topology()
            .wanted_semi_sync(&source)
            .filter(|_| seen.has_semi_sync_plugin());
        let has_drifted = !seen.is_writable() || wanted.is_some() && seen.semi_sync().is_none();
        // A change without a restart is somebody's intention, and is only reported.
        let repairs = view.policy().promotes
            && has_restarted
            && has_drifted
            && record.writable
            && seen.group.is_none();
        if !repairs {
            let next = self.source_record(&source, &seen);
            if next == *record {
                return self.align_persisted_role(&source, &seen);
            }
            debug!(%source, record = ?next, gap = seen.semi_sync_gap(1), "recording the source");
            self.intents().source = next;
            return;
        }
        if view.stream != Stream::Down && !self.has_successor() {
            let rival = self.fence_others(&source);
            if rival.is_none() {
                debug!(%source, writable = seen.is_writable(), "restoring the source after its restart");
                let intents = self.intents();
                intents.last_id += 1;
                intents.promotion = Some(Promotion {
                    id: intents.last_id,
                    stage: Stage::Promoting,
                    origin: None,
                    force: false,
                    persist: None,
                });
                return;
            }
        }
        if record.waits_forever && seen.semi_sync_gap(1).is_some() {
            self.intents().source.waits_forever = false;
        }
    }

    fn has_successor(&self) -> bool {
        let topology = self.topology();
        let mut others = topology.others();
        others.any(|(server, watch)| {
            watch
                .current()
                .is_some_and(|seen| topology.was_promoted(server, seen))
        })
    }

    pub(super) fn source_record(&self, source: &Server, seen: &Observation) -> SourceRecord {
        let record = &self.view.intents.source;
        let uses_semi_sync = self
            .view
            .definition(source)
            .is_some_and(|one| one.semi_sync.is_on());
        // A single semi-sync client proves nothing unless it is known to be kingbus.
        let asked_at = self.watch(source).and_then(|watch| watch.asked_at);
        let is_ours = self
            .view
            .semi_sync_since
            .is_some_and(|since| Some(since) < asked_at);
        let may_be_ours = is_ours || record.waits_forever;
        let waits_forever = seen.semi_sync_gap(may_be_ours.into()).is_none();
        SourceRecord {
            uuid: Some(seen.uuid),
            boot: Some(seen.boot),
            writable: seen.is_writable(),
            semi_sync: seen
                .semi_sync()
                .or(record.semi_sync)
                .filter(|_| uses_semi_sync),
            waits_forever: uses_semi_sync && waits_forever,
            binlog_filters: seen
                .binlog_filters
                .clone()
                .unwrap_or_else(|| record.binlog_filters.clone()),
            group: seen.group.as_ref().map(|group| group.name.clone()),
        }
    }

    /// Fences servers that must not be writable, and completes what earlier operations have left.
    pub(super) fn correct_drift(&mut self) {
        let intents = self.view.intents;
        let target = intents.operation.as_ref().map(|operation| &operation.to);
        let others = self.topology().others().map(|(server, _)| server.clone());
        for server in others
            .filter(|server| Some(server) != target && self.topology().may_change(server))
            .collect::<Vec<_>>()
        {
            let Some(seen) = self
                .topology()
                .current(&server)
                .filter(|seen| seen.group.is_none())
                .cloned()
            else {
                continue;
            };
            let demoted = intents.demoted(&server);
            let is_rival = seen.is_writable() && !self.topology().was_promoted(&server, &seen);
            let must_fence = match demoted {
                Some(_) if injected(Bug::OldSourceNotFenced) => false,
                Some(demoted) => is_rival || demoted.fence != Fence::ReadOnly,
                // Until the source has been identified, this could be another address of it.
                None => {
                    is_rival
                        && self.view.policy().promotes
                        && self.topology().source_uuid().is_some()
                }
            };
            if must_fence {
                let is_fenced = self.fence(&server);
                if !is_fenced {
                    continue;
                }
            }
            if seen.is_writable() && demoted.is_some() {
                continue;
            }
            match (
                demoted,
                intents.channels.iter().find(|(one, _)| *one == server),
            ) {
                (_, Some((_, goal))) if target.is_none() => {
                    if self.reach_channel_goal(&server, *goal) {
                        self.intents().channels.retain(|(one, _)| *one != server);
                    }
                }
                (Some(demoted), _) => self.retire(&server, demoted, &seen),
                (None, _) => {}
            }
        }
    }

    /// Takes the next step with a former source that is read-only.
    fn retire(&mut self, server: &Server, demoted: &Demoted, seen: &Observation) {
        let (view, mut next) = (self.view, demoted.clone());
        let is_calm = view.intents.operation.is_none() && view.intents.promotion.is_none();
        let is_held = self.is_kept_offline(server);
        if demoted.fence != Fence::ReadOnly {
            // A visit that began before it was replaced has not listed its transactions.
            let since = self.state.progress.since;
            if seen.uses_xa()
                && !self
                    .watch(server)
                    .is_some_and(|watch| watch.is_as_of(since))
            {
                return;
            }
            (next.fence, next.offline) = (Fence::ReadOnly, demoted.offline || has_xa(seen));
        } else if is_held && needs_eviction(seen) {
            return self.keep_offline(demoted, seen);
        } else if demoted.offline && !is_held {
            match self.settle(server) {
                Some(seen) if seen.is_on("offline_mode") => {
                    self.change(server, &seen, vec![Action::SetOffline(false)])
                }
                Some(_) => next.offline = false,
                None => {}
            }
        } else if demoted.attaches && is_calm && view.stream != Stream::Down {
            next.attaches = false;
            let history = [
                CheckCode::ErrantGtids,
                CheckCode::LostGtids,
                CheckCode::PurgedGtids,
                CheckCode::MissingTables,
            ];
            let mut blockers = checks::candidate(self.topology(), server)
                .blockers
                .into_iter();
            match blockers.find(|check| history.contains(&check.code)) {
                Some(check) => self.log(
                    true,
                    format!("{server} is not attached as a replica. {}", check.text),
                ),
                None => self
                    .intents()
                    .set_channel_goal(server, ChannelGoal::RUNNING),
            }
        } else if is_calm && self.move_to_this_node(server).is_some() {
            // The intent restarts the receiver if the move is interrupted.
            self.intents()
                .set_channel_goal(server, ChannelGoal::RUNNING);
        } else if is_calm && !demoted.attaches && seen.is_fenced() {
            self.keep_applying(server);
            // DNS no longer lists it, and its fence needs no further attention.
            if view
                .applied
                .catalog
                .failover_state
                .candidate(server)
                .is_none()
                && !is_held
            {
                self.intents().forget(server);
            }
        }
        if next != *demoted
            && let Some(entry) = self.intents().demoted_mut(server)
        {
            *entry = next;
        }
    }
}
