//! Evaluates the alert conditions about the source and the candidates.

use kingbus_api::alert::Kind;
use kingbus_api::failover::Fence;
use kingbus_log::state::abandonment::UNCOMPARED;
use kingbus_log::state::failover_state::Server;
use kingbus_log::state::intents::Operation;
use kingbus_mysql::{ClientSession, Observation, Privilege};

use crate::checks::{self, gtids};
use crate::choice::Verdict;
use crate::readiness;
use crate::reconciler::Reconciler;
use crate::servers::{Reach, Watch};
use crate::topology::Topology;
use crate::view::{Replica, View};

/// An operation may leave no server writable for this long before that raises an alert.
const STEP_MS_MAX: u64 = 10_000;

/// Maximum number of replicas that get an alert about their IDs.
const CONFLICTS_MAX: usize = 8;

/// An alert condition: its kind, the server concerned or an empty string, and its text.
type Condition = (Kind, String, String);

impl Reconciler {
    /// Returns the current alert conditions on the leader.
    pub fn alerts(&self, view: &View<'_>) -> Vec<Condition> {
        let topology = self.topology(view);
        let mut all = Vec::new();
        let mut add =
            |kind, text: Option<String>| all.extend(text.map(|text| (kind, String::new(), text)));
        let runs = self.hook.as_ref();
        add(
            Kind::HookFailed,
            runs.and_then(|runs| {
                let (event, operation) = (runs.hook.event.as_str(), runs.hook.operation);
                Some(format!(
                    "The `{event}` hook of operation {operation} failed: {}",
                    runs.error()?
                ))
            }),
        );
        let Some(source) = view.source() else {
            return all;
        };
        // Any other alert would give advice that trusts the log.
        if let Some(text) = topology.recovery_conflict() {
            add(Kind::FailoverBlocked, Some(text));
            return all;
        }
        add(Kind::FailoverBlocked, self.blocked_failover(view, &source));
        add(
            Kind::NoUsableCandidate,
            readiness::disarmed(self.chooser(view)),
        );
        if let Some(seen) = topology.current(&source) {
            add(Kind::SourceLeftGroup, left_group(&source, seen));
            if view.manages_servers() {
                let read_only = self.no_writable(topology, &source, seen);
                add(
                    Kind::NoWritable,
                    read_only.or_else(|| locked(topology, &source)),
                );
                add(Kind::SemiSyncLost, semi_sync_lost(topology, &source, seen));
                let events = topology.disabled_events();
                add(
                    Kind::EventsDisabled,
                    events.map(|check| format!("{source}: {}", check.text)),
                );
            }
        }
        let emptied = (topology.early_promotion(&source)).map(|text| format!("{source} {text}"));
        all.extend(emptied.map(|text| (Kind::PromotedTooEarly, source.to_string(), text)));
        let risk = readiness::unsafe_promotion(topology);
        all.extend(risk.map(|text| (Kind::SourceMisconfigured, source.to_string(), text)));
        // The list of replicas is a few seconds old, and may still have the one that was promoted.
        if view.ms_since(self.progress.since) > STEP_MS_MAX {
            let conflicts = topology
                .replicas
                .iter()
                .filter(|one| !is_source_itself(topology, &source, one))
                .filter_map(|one| id_conflict(topology, one));
            all.extend(conflicts.take(CONFLICTS_MAX));
        }
        all.extend(readiness::mismatches(topology));
        let has_others = topology.others().next().is_some() || !topology.replicas.is_empty();
        if (has_others || view.safeguards().doubt(&source).is_some())
            && let Some(text) = topology.inherited_difference(&source)
        {
            all.push((Kind::SourceDiffers, source.to_string(), text));
        }
        for (server, watch) in topology.others() {
            if view.is_in_maintenance(server) && !topology.awaits_fence(server) {
                if takes_writes(topology, server, watch) {
                    let text = format!(
                        "The former source {server} takes writes. It is in maintenance, so kingbus does \
                         not make it read-only."
                    );
                    all.push((Kind::MultipleWritable, server.to_string(), text));
                }
                continue;
            }
            let texts = [
                (
                    Kind::MultipleWritable,
                    also_writable(topology, &source, server, watch),
                ),
                (Kind::SourceMisconfigured, unfenced(topology, server, watch)),
                (Kind::CandidateDiverged, diverged(topology, server, watch)),
                (
                    Kind::PromotedTooEarly,
                    (topology.early_promotion(server)).map(|text| format!("{server} {text}")),
                ),
                (Kind::CandidateDiffers, differs(topology, server)),
                (
                    Kind::CandidateNotReplicating,
                    not_replicating(topology, server, watch),
                ),
            ];
            all.extend(
                texts
                    .into_iter()
                    .filter_map(|(kind, text)| Some((kind, server.to_string(), text?))),
            );
        }
        all
    }

    fn blocked_failover(&self, view: &View<'_>, source: &Server) -> Option<String> {
        let mut failure = view.intents.failure.as_deref().unwrap_or_default();
        let is_stuck =
            view.intents.blocks_writes() && view.ms_since(self.progress.since) > STEP_MS_MAX;
        let text = match self.chooser(view).automatic() {
            Verdict::Blocked(reason) => {
                // The advice of a failure from before this outage may be harmful by now.
                let (_, outage_since) = self.chooser(view).problem()?;
                if self.progress.since <= outage_since && !is_stuck {
                    failure = "";
                }
                format!("Automatic failover from {source} cannot start. {reason}")
            }
            _ if is_stuck && view.intents.operation.is_none() => {
                let topology = self.topology(view);
                let mut rivals = topology.others().filter(|(server, watch)| {
                    topology.awaits_fence(server) && !watch.is_silent()
                        || watch.writable_since.is_some()
                });
                match rivals.next() {
                    _ if topology
                        .current(source)
                        .is_some_and(|seen| seen.is_writable()) =>
                    {
                        format!("{source} is writable, but its promotion is not complete.")
                    }
                    Some((rival, watch)) => format!(
                        "{source} is not promoted while {rival} may be writable: {}",
                        fence_error(watch)
                    ),
                    None => format!("The promotion of {source} is not complete."),
                }
            }
            Verdict::NotDue => format!(
                "The source {source} is unreachable, and its best candidate {} could not take over. Fix the \
                 cause, and run `kingbus switchover`.",
                self.chooser(view).failed_replacement()?
            ),
            Verdict::Start(_) => return None,
        };
        Some(format!("{text} {failure}").trim_end().to_owned())
    }

    fn no_writable(
        &self,
        topology: Topology<'_>,
        source: &Server,
        seen: &Observation,
    ) -> Option<String> {
        let (view, intents) = (topology.view, topology.view.intents);
        let is_changing = view.is_changing_source();
        // A source that is itself a replica or a secondary is read-only by design. One that
        // kingbus has ever promoted or restored is not such a replica.
        let own = topology.own_channels(source, seen);
        let mut channels = seen.channels.iter().flatten();
        let is_relay = seen.group.is_some()
            || intents.last_id == 0 && channels.any(|one| one.is_running() && !own.contains(&one));
        // The attempt that follows a failed one must not restart the clock.
        let is_recent = |at| view.ms_since(at) <= STEP_MS_MAX;
        let had_writer = self
            .servers
            .values()
            .any(|watch| is_recent(watch.writable_until));
        let is_brief = is_recent(self.progress.since) && (had_writer || intents.failure.is_none());
        if seen.is_writable() || is_relay || is_changing && is_brief {
            return None;
        }
        let rejected = topology
            .source_watch()
            .and_then(|watch| watch.rejected.as_ref());
        let mut others = topology.others();
        Some(
            match (
                rejected,
                others.find(|(_, watch)| watch.current().is_some_and(|seen| seen.is_writable())),
            ) {
                (Some((_, error)), _) => format!("The source {source} is read-only, and {error}."),
                (None, Some((other, _))) => {
                    format!("The source {source} is read-only, and {other} is writable.")
                }
                (None, None) => match &intents.operation {
                    Some(Operation { to, .. }) => format!(
                        "The source {source} is read-only, and is still being replaced by {to}. Do not make \
                         either writable by hand, because semi-sync may be disabled there."
                    ),
                    None if intents.blocks_writes() => format!(
                        "The source {source} is read-only, because its promotion is not complete. Making it \
                         writable by hand neither enables semi-sync nor stops its replication."
                    ),
                    None if topology.is_own_replica(seen) => format!(
                        "The source {source} is a read-only replica of kingbus. Do not make it writable. Run \
                         `kingbus source set` with the server that applications write to."
                    ),
                    None => {
                        format!("The source {source} is read-only, and no candidate is writable.")
                    }
                },
            },
        )
    }
}

/// Whether this replica is the source's own channel, which a promotion has not stopped.
fn is_source_itself(topology: Topology<'_>, source: &Server, replica: &Replica) -> bool {
    topology.current(source).is_some_and(|seen| {
        let channel = topology.own_channel(source, seen);
        channel.is_some_and(|one| one.receiver && topology.is_from_store(one))
            && seen.server_id() == Some(replica.server_id)
            && replica.uuid.is_none_or(|uuid| uuid == seen.uuid)
    })
}

/// A direct connection would fail. This one is not refused, because `replicate-same-server-id` makes it
/// work, and only the replica knows whether it has that option.
fn id_conflict(topology: Topology<'_>, replica: &Replica) -> Option<Condition> {
    let client = &replica.client;
    // This node's last connection may precede a change of the source.
    let ids = topology.view.source_ids;
    let (server_id, uuid) = ids.filter(|(_, uuid)| Some(*uuid) == topology.source_uuid())?;
    let text = if replica.server_id == server_id {
        format!(
            "Replica {client} has the source's server_id {server_id}, so it discards the source's \
             transactions."
        )
    } else if replica.uuid == Some(uuid) {
        format!("Replica {client} has the source's server_uuid {uuid}.")
    } else {
        return None;
    };
    Some((Kind::ReplicaIdConflict, client.clone(), text))
}

fn locked(topology: Topology<'_>, source: &Server) -> Option<String> {
    if topology.is_source_stalled() {
        return Some(format!(
            "The source {source} cannot commit, because writes to its binlog hang. Check whether its disk \
             is full."
        ));
    }
    let since = topology.source_watch()?.locked_since?;
    (topology.view.ms_since(since) > STEP_MS_MAX).then(|| {
        format!(
            "The source {source} cannot commit, because a session holds FLUSH TABLES WITH READ LOCK or a \
             backup lock. Find it with SHOW PROCESSLIST."
        )
    })
}

fn left_group(source: &Server, seen: &Observation) -> Option<String> {
    let group = seen
        .group
        .as_ref()
        .filter(|group| group.is_online == Some(false))?;
    Some(format!(
        "The source {source} is not an online member of the replication group {}.",
        group.name
    ))
}

fn semi_sync_lost(topology: Topology<'_>, source: &Server, seen: &Observation) -> Option<String> {
    topology
        .wanted_semi_sync(source)
        .filter(|_| seen.semi_sync().is_none() && seen.is_writable())?;
    Some(match seen.has_semi_sync_plugin() {
        true => format!("Semi-sync is disabled on the source {source}."),
        false => format!("The source {source} has no semi-sync plugin."),
    })
}

fn also_writable(
    topology: Topology<'_>,
    source: &Server,
    server: &Server,
    watch: &Watch,
) -> Option<String> {
    let writable = |seen: &&std::sync::Arc<Observation>| seen.is_writable();
    let Some(seen) = watch.current() else {
        let may_be = topology.awaits_fence(server) && matches!(watch.reach, Reach::Answered(_));
        return may_be.then(|| {
            format!(
                "The former source {server} may be writable: {}",
                fence_error(watch)
            )
        });
    };
    let others = topology.others().filter(|(other, _)| *other != server);
    let mut rivals = others.chain(topology.source_watch().map(|watch| (source, watch)));
    let rival = rivals.rfind(|(_, watch)| watch.current().filter(writable).is_some());
    if !seen.is_writable() {
        return open_to_xa(topology, server, seen)
            .or_else(|| open_to_events(topology, server, seen));
    } else if topology.is_in_source_group(seen) {
        return None;
    }
    let why = (watch.rejected.is_some() || unkillable(seen).is_some())
        .then(|| format!(" {server} cannot be made read-only: {}", fence_error(watch)));
    match rival {
        Some((rival, _)) if rival == source && topology.promoted_without(server).is_some() => {
            Some(format!(
                "{server} and the source {source} are both writable. {server} was promoted and has the newer \
             writes, so make {source} read-only."
            ))
        }
        Some((rival, _)) => Some(format!(
            "{server} and {}{rival} are both writable.{}",
            if rival == source { "the source " } else { "" },
            why.unwrap_or_default()
        )),
        // It keeps every other server from being made writable.
        None => Some(format!(
            "{server} is writable, and is not the source.{}",
            why?
        )),
    }
}

/// Whether a former source has committed transactions of its own since it became writable, as it does if
/// clients still use it. A reload also needs a writable server, but creates no GTIDs.
fn takes_writes(topology: Topology<'_>, server: &Server, watch: &Watch) -> bool {
    topology.view.intents.demoted(server).is_some()
        && (watch.writable_since).is_some_and(|since| watch.progressed_at > since)
        && (watch.current()).is_some_and(|seen| !topology.errant(server, seen).is_empty())
}

/// This is only a warning, because an unreachable former source is usually dead.
fn unfenced(topology: Topology<'_>, server: &Server, watch: &Watch) -> Option<String> {
    let fence = topology.view.intents.demoted(server)?.fence;
    (fence == Fence::None && watch.is_silent()).then(|| {
        format!(
            "The former source {server} is unreachable and has no fence. If it is running, writes to it are \
             lost: stop it with SIGKILL or cut its power. If it is gone for good, run `kingbus candidates \
             remove {server}`."
        )
    })
}

fn open_to_xa(topology: Topology<'_>, server: &Server, seen: &Observation) -> Option<String> {
    let is_held = topology.view.intents.demoted(server)?.offline;
    (is_held && seen.may_commit_xa() && !seen.can_go_offline()).then(|| {
        format!(
            "The former source {server} has open XA transactions, which can commit although it is read-only. \
             Keep clients away from it, and see XA RECOVER there."
        )
    })
}

fn open_to_events(topology: Topology<'_>, server: &Server, seen: &Observation) -> Option<String> {
    topology.view.intents.demoted(server)?;
    let events = checks::unfenced_events(seen).filter(|_| !seen.enabled_events.is_empty())?;
    Some(format!("The former source {server} {events}"))
}

fn not_replicating(topology: Topology<'_>, server: &Server, watch: &Watch) -> Option<String> {
    let since = watch.failing_since?;
    let error = topology.own_channel(server, watch.current()?)?.error()?;
    (topology.view.ms_since(since) > STEP_MS_MAX)
        .then(|| format!("{server} does not replicate: {error}"))
}

/// Returns a session that holds up an eviction.
fn unkillable(seen: &Observation) -> Option<&ClientSession> {
    let mut sessions = seen.sessions.iter().flatten();
    sessions.find(|one| seen.is_on("offline_mode") && !one.is_killed && one.may_be_committing)
}

fn diverged(topology: Topology<'_>, server: &Server, watch: &Watch) -> Option<String> {
    let errant = topology.errant(server, watch.current()?);
    let is_explained = errant.is_empty()
        || topology.promoted_without(server).is_some()
        || topology.early_writer_of(&errant).is_some();
    (!is_explained).then(|| format!("{server} has errant GTIDs: {}", gtids(&errant)))
}

fn differs(topology: Topology<'_>, server: &Server) -> Option<String> {
    let tables = topology.view.differing_tables(server)?;
    // While the source itself is in doubt, the advice to rebuild could erase the only correct rows.
    let source = topology.view.source()?;
    if topology.view.differing_tables(&source).is_some() {
        return None;
    }
    Some(if tables == UNCOMPARED {
        format!("{server} may have {tables}, and has not been compared")
    } else {
        format!("{server} differs from the source in {tables}")
    })
}

/// Explains why a server could not be made read-only, and what to do about it.
pub(crate) fn fence_error(watch: &Watch) -> String {
    if watch.stalled_since().is_some() {
        return "writes to its binlog hang. Stop it with SIGKILL, and check whether its disk is \
                full."
            .to_owned();
    }
    if let Some(ClientSession { id, client, .. }) =
        watch.current().and_then(|seen| unkillable(seen))
    {
        return format!(
            "session {id} ({client}) may be committing, and kingbus needs SYSTEM_USER to end it. Run KILL \
             {id} as an administrator."
        );
    }
    let (Some((_, error)), Some(seen)) = (&watch.rejected, &watch.seen) else {
        return format!(
            "{}.",
            watch.error().unwrap_or("it does not respond in time")
        );
    };
    if seen.is_mariadb() && watch.is_lock_blocked() && seen.waiting_commits() > 0 {
        return format!(
            "{error}. Commits are waiting for semi-sync. Stop the server with SIGKILL; killing their \
             sessions could acknowledge them."
        );
    }
    let to_evict = seen.missing_grant(&[Privilege::Process, Privilege::ConnectionAdmin]);
    if let Some(grant) = to_evict.filter(|_| watch.is_lock_blocked() && seen.waiting_commits() > 0)
    {
        return format!(
            "{error}. Commits are waiting for semi-sync. To let kingbus end them, run {grant};"
        );
    }
    let remedy = match (
        seen.long_write(1),
        seen.missing_grant(&[Privilege::Process]),
    ) {
        _ if !watch.is_lock_blocked() => {
            let grant =
                seen.missing_grant(&[Privilege::SystemVariablesAdmin, Privilege::ConnectionAdmin]);
            grant.map_or_else(String::new, |grant| format!(" Run {grant};"))
        }
        (Some(session), _) => format!(
            " It is busy: {session}. Wait for it to end, or run KILL {}.",
            session.id
        ),
        (None, Some(grant)) => format!(
            " A running write or a table lock is blocking it. Check SHOW PROCESSLIST. To let kingbus \
             identify the session, run {grant};"
        ),
        (None, None) => {
            " A table lock or a backup is blocking it. Check SHOW PROCESSLIST.".to_owned()
        }
    };
    format!("{error}.{remedy}")
}
