//! Describes operators' requests for the timeline. A description never contains a secret.

use kingbus_api::alert::Severity;
use kingbus_api::input::time;
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::timeline::{EventKind, NewEvent, TimelineEvent};
use kingbus_base::types::StreamId;
use kingbus_failover::Request;
use kingbus_log::members::MemberChange;
use kingbus_log::state::cdc::{CdcChange, QueryServer, SinkChange, SinkUpdate};
use kingbus_log::state::consumers::ConsumerChange;
use kingbus_log::state::delivery::DeliveryChange;
use kingbus_log::state::failover_state::{FailoverChange, Policy};
use kingbus_log::state::streams::{RegistryChange, StreamChange};

use super::AdminInput;

/// The infinitive and the past tense.
type Verb = (&'static str, &'static str);

const CHANGE: Verb = ("change", "Changed");
const PURGE: Verb = ("purge", "Purged");
const REMOVE: Verb = ("remove", "Removed");
const SET: Verb = ("set", "Set");
const START: Verb = ("start", "Started");
const TRANSFER: Verb = ("transfer", "Transferred");

/// A change that an operator has requested.
#[derive(Debug)]
pub struct Action {
    verb: Verb,
    object: String,
    is_promotion: bool,
}

impl Action {
    /// Describes a request. Returns `None` if it changes nothing, or is routine.
    pub fn of(input: &AdminInput) -> Option<Action> {
        let (verb, object) = match input {
            AdminInput::SetSource { definition, .. } => match definition {
                Some(source) => (SET, format!("the source to {}", source.server())),
                None => (REMOVE, "the source".to_owned()),
            },
            AdminInput::UpdateSource { update, .. } => {
                let values = update.definition.as_ref().map(|source| {
                    let (user, mode, semi_sync) = (
                        &source.user,
                        source.encryption.mode,
                        source.semi_sync.is_on(),
                    );
                    format!(" to user {user}, ssl_mode {mode}, semi_sync {semi_sync}")
                });
                (
                    CHANGE,
                    format!("the settings of the source{}", values.unwrap_or_default()),
                )
            }
            AdminInput::Follow { follow, .. } => {
                let verb = match follow {
                    true => ("resume", "Resumed"),
                    false => ("pause", "Paused"),
                };
                (verb, "replication from the source".to_owned())
            }
            AdminInput::ChangeAccount { change, .. } => {
                let statement = change.what.statement();
                (("run", "Ran"), format!("{statement} for '{}'", change.name))
            }
            AdminInput::ChangeMembers { changes, .. } => {
                let changes: Vec<_> = changes.iter().map(ToString::to_string).collect();
                (CHANGE, format!("the members ({})", changes.join(", ")))
            }
            AdminInput::ExpectVoters { count, .. } => {
                (SET, format!("the expected number of voters to {count}"))
            }
            AdminInput::FinalizeUpgrade {
                is_dry_run: true, ..
            } => return None,
            AdminInput::FinalizeUpgrade { .. } => {
                (("finalize", "Finalized"), "the upgrade".to_owned())
            }
            AdminInput::Purge { to, .. } => (PURGE, format!("the binlog before {to}")),
            AdminInput::PurgeBefore { unix_s, .. } => {
                let time = time::format(unix_s.saturating_mul(1_000_000));
                (PURGE, format!("the binlog before {time}"))
            }
            AdminInput::TransferLeadership { .. } => (TRANSFER, "leadership".to_owned()),
            AdminInput::TransferLeadershipTo { to, .. } => {
                (TRANSFER, format!("leadership to node {to}"))
            }
            AdminInput::ChangeFailover { change, .. } => failover_change(change)?,
            AdminInput::SetMaintenance { server, is_on, .. } => {
                let verb = if *is_on { START } else { ("end", "Ended") };
                (verb, format!("the maintenance of {server}"))
            }
            AdminInput::AcceptCa { server, key, .. } => {
                (("accept", "Accepted"), format!("the CA {key} for {server}"))
            }
            AdminInput::RecordComparison { server, result, .. } => {
                let count = result.different.len();
                let object =
                    format!("a comparison of {server}, with differences in {count} table(s)");
                (("record", "Recorded"), object)
            }
            AdminInput::Failover { request, .. } => match request {
                Request::Switchover(switchover) if switchover.is_dry_run => return None,
                Request::Switchover(switchover) => {
                    let to = switchover.to.as_ref().map(ToString::to_string);
                    let to = to.as_deref().unwrap_or("the best candidate");
                    let forced = if switchover.force { "forced " } else { "" };
                    (START, format!("a {forced}switchover to {to}"))
                }
                Request::SkipHook => (("skip", "Skipped"), "the failing hook".to_owned()),
                Request::Cancel => (("cancel", "Canceled"), "the switchover".to_owned()),
                Request::Test(_) | Request::Admit(..) => return None,
            },
            AdminInput::SetLimits { limits, .. } => match limits {
                Some(limits) => (SET, format!("the retention to {limits}")),
                None => (REMOVE, "the cluster-wide retention limits".to_owned()),
            },
            AdminInput::SetSchemas { new, .. } => match new {
                Some(new) if new.part.is_some_and(|part| !part.is_last) => return None,
                Some(_) => (("take", "Took"), "a schema snapshot".to_owned()),
                None => (REMOVE, "the schema history".to_owned()),
            },
            AdminInput::Consume { change, .. } => match change {
                ConsumerChange::Is(_) => return None,
                ConsumerChange::Remove(name) => (REMOVE, format!("the consumer '{name}'")),
            },
            AdminInput::ChangeCdc { change, .. } => cdc_change(change)?,
            AdminInput::ChangeRegistry { change, .. } => registry_change(change)?,
            AdminInput::Rejoin { .. } => (START, "a rejoin under a new node ID".to_owned()),
            AdminInput::AcknowledgeArchiveGap { .. } => (
                ("acknowledge", "Acknowledged"),
                "the gap in the archive".to_owned(),
            ),
            AdminInput::AcceptLoss { server, gtids, .. } => (
                ("abandon", "Abandoned"),
                format!("{:.200}, which {server} was missing", gtids.to_string()),
            ),
            AdminInput::ForgetReplica { server_id, .. } => {
                let replica = format!("the replica with server ID {server_id}");
                (("forget", "Forgot"), replica)
            }
            AdminInput::Status { .. }
            | AdminInput::Served { .. }
            | AdminInput::Catalog { .. }
            | AdminInput::Files { .. }
            | AdminInput::Find { .. }
            | AdminInput::Schemas { .. }
            | AdminInput::Configured { .. }
            | AdminInput::StepDown { .. }
            | AdminInput::Archive { .. }
            | AdminInput::ArchiveCorruption(_)
            | AdminInput::BackupAlerts(_)
            | AdminInput::CaReport(_)
            | AdminInput::PasswordExpiry(_)
            | AdminInput::Restore(_)
            | AdminInput::Panics(_)
            | AdminInput::SchemaReport(..)
            | AdminInput::CdcReport(_)
            | AdminInput::Place(..)
            | AdminInput::AdoptVersion(_)
            | AdminInput::OfferLeadership(_)
            | AdminInput::ArchiveVerified { .. }
            | AdminInput::RepairCopies { .. }
            | AdminInput::Timeline { .. } => return None,
        };
        let promotes = |change: &MemberChange| matches!(change, MemberChange::Promote(_));
        let is_promotion = matches!(
            input,
            AdminInput::ChangeMembers { changes, .. } if changes.iter().any(promotes)
        );
        Some(Action {
            verb,
            object,
            is_promotion,
        })
    }

    /// Whether this result is not worth an event. Commands repeat a promotion until the learner has caught
    /// up, and the leader may promote it first.
    pub fn is_routine(&self, result: &Result<(), Refusal>) -> bool {
        use ErrorCode::{AlreadyVoter, InProgress, NotCaughtUp};
        let code = result.as_ref().err().map(|refusal| refusal.code);
        self.is_promotion && matches!(code, Some(NotCaughtUp | InProgress | AlreadyVoter))
    }

    /// Returns the event for the request's result, which is `None` if no answer was received.
    pub fn event(&self, actor: &str, result: Option<&Result<(), Refusal>>) -> NewEvent {
        let ((infinitive, past), object) = (self.verb, &self.object);
        let (severity, text) = match result {
            Some(Ok(())) => (Severity::Notice, format!("{past} {object}.")),
            Some(Err(refusal)) if refusal.code != ErrorCode::Timeout => {
                let lines: Vec<&str> = refusal.text.lines().map(str::trim).collect();
                let text = format!("Failed to {infinitive} {object}: {}", lines.join(" "));
                (Severity::Warning, text)
            }
            Some(Err(_)) | None => {
                let text = format!("Tried to {infinitive} {object}. The outcome is unknown.");
                (Severity::Warning, text)
            }
        };
        NewEvent {
            actor: Some(actor.to_owned()),
            ..NewEvent::new(EventKind::Operator, severity, text)
        }
    }
}

/// Whether an event of the timeline records that a stream with this name was deleted.
pub fn is_stream_deletion(event: &TimelineEvent, name: &str) -> bool {
    let change = RegistryChange::Stream(StreamId::DEFAULT, name.to_owned(), StreamChange::Delete);
    registry_change(&change).is_some_and(|(verb, object)| {
        let deletion = Action {
            verb,
            object,
            is_promotion: false,
        };
        deletion.event("", Some(&Ok(()))).text == event.text
    })
}

fn registry_change(change: &RegistryChange) -> Option<(Verb, String)> {
    Some(match change {
        RegistryChange::Create(stream) => (
            ("create", "Created"),
            format!("the stream '{}'", stream.name),
        ),
        RegistryChange::Stream(_, name, change) => match change {
            StreamChange::Delete => (("delete", "Deleted"), format!("the stream '{name}'")),
            StreamChange::Move { .. } => (START, format!("a move of the stream '{name}'")),
            StreamChange::Set { .. } => (CHANGE, format!("the settings of the stream '{name}'")),
            StreamChange::Rebuild(member) => (
                START,
                format!("a rebuild of member {member} of the stream '{name}'"),
            ),
            StreamChange::Progress { .. } | StreamChange::Founded | StreamChange::Recreate(_) => {
                return None;
            }
        },
        RegistryChange::Drain(node, true) => (START, format!("draining node {node}")),
        RegistryChange::Drain(node, false) => (("undrain", "Undrained"), format!("node {node}")),
        RegistryChange::Zone(..)
        | RegistryChange::GiveUp(_)
        | RegistryChange::Restore(_)
        | RegistryChange::Replace(_)
        | RegistryChange::Merge(_) => return None,
    })
}

fn cdc_change(change: &CdcChange) -> Option<(Verb, String)> {
    Some(match change {
        CdcChange::SetQueryServer(server) => match server {
            Some(QueryServer::Fixed(one)) => (SET, format!("the query server to {}", one.server())),
            Some(QueryServer::Source { .. }) => (SET, "the query server to the source".to_owned()),
            None => (REMOVE, "the query server".to_owned()),
        },
        CdcChange::SetIndexedTables(Some(tables)) => (SET, format!("the row index to {tables}")),
        CdcChange::SetIndexedTables(None) => (REMOVE, "the row index".to_owned()),
        CdcChange::SavePosition(..) | CdcChange::SetSnapshotTables(..) => return None,
        CdcChange::RequestSnapshot(name, Some(job))
        | CdcChange::UpdateSink(
            name,
            SinkUpdate {
                snapshot: Some(job),
                ..
            },
        ) => (START, format!("a snapshot of {} for '{name}'", job.tables)),
        CdcChange::RequestSnapshot(name, None) => (
            ("cancel", "Cancelled"),
            format!("the snapshots of '{name}'"),
        ),
        CdcChange::AddSink(name, sink, _) => (
            ("add", "Added"),
            format!("the sink '{name}' to {}", sink.destination),
        ),
        CdcChange::UpdateSink(name, update)
            if matches!(update.delivery[..], [DeliveryChange::Skip(_)]) =>
        {
            (
                ("skip", "Skipped"),
                format!("a record of the sink '{name}'"),
            )
        }
        CdcChange::UpdateSink(name, update)
            if matches!(update.delivery[..], [DeliveryChange::RequestRepair(_), ..]) =>
        {
            (START, format!("a repair of the sink '{name}'"))
        }
        CdcChange::UpdateSink(name, SinkUpdate { change: None, .. }) => (
            ("acknowledge", "Acknowledged"),
            format!("stale tables of the sink '{name}'"),
        ),
        CdcChange::Sink(name, change)
        | CdcChange::UpdateSink(
            name,
            SinkUpdate {
                change: Some(change),
                ..
            },
        ) => {
            let verb = match change {
                SinkChange::Configure(_) => CHANGE,
                SinkChange::Pause => ("pause", "Paused"),
                SinkChange::Resume => ("resume", "Resumed"),
                SinkChange::Reset(_) => ("reset", "Reset"),
                SinkChange::Remove => REMOVE,
                SinkChange::Claim { .. }
                | SinkChange::Renew { .. }
                | SinkChange::Release { .. }
                | SinkChange::Rewind { .. } => return None,
            };
            (verb, format!("the sink '{name}'"))
        }
    })
}

fn failover_change(change: &FailoverChange) -> Option<(Verb, String)> {
    Some(match change {
        FailoverChange::Add(candidate) => {
            let (server, priority) = (candidate.definition.server(), candidate.priority);
            let object = format!("the candidate {server} with priority {priority}");
            (("add", "Added"), object)
        }
        FailoverChange::Remove(server) => (REMOVE, format!("the candidate {server}")),
        FailoverChange::Policy(Policy {
            after_ms,
            promotes,
            attaches,
            allows_data_loss,
        }) => match after_ms {
            Some(ms) => {
                let options = match (promotes, attaches) {
                    (true, true) => "with --promote and --attach-old-source",
                    (true, false) => "with --promote",
                    (false, _) => "without --promote",
                };
                let mut object =
                    format!("automatic failover after {} s, {options}", *ms as f64 / 1e3);
                if *allows_data_loss {
                    object += ", allowing data loss";
                }
                (("enable", "Enabled"), object)
            }
            None => (("disable", "Disabled"), "automatic failover".to_owned()),
        },
        FailoverChange::UpdatePolicy(update) => {
            let options = [
                update
                    .after_ms
                    .map(|ms| format!(" --after {}s", ms as f64 / 1e3)),
                update.promotes.map(|is_on| format!(" --promote={is_on}")),
                update
                    .attaches
                    .map(|is_on| format!(" --attach-old-source={is_on}")),
                update
                    .allows_data_loss
                    .then(|| " --allow-data-loss".to_owned()),
            ];
            let options: String = options.into_iter().flatten().collect();
            (
                ("change", "Changed"),
                format!("automatic failover:{options}"),
            )
        }
        FailoverChange::Switch(_) | FailoverChange::Resolved(..) => return None,
    })
}

#[cfg(test)]
mod tests {
    use kingbus_failover::Switchover;

    use super::*;

    #[test]
    fn event_distinguishes_failure_from_an_unknown_outcome() {
        let (token, to) = (0, "binlog.000007".to_owned());
        let action = Action::of(&AdminInput::Purge { token, to }).expect("a change");
        let text = |result: Option<_>| action.event("ann", result.as_ref()).text;
        let refused = |code| Some(Err(Refusal::new(code, "No.\n  Never.")));
        assert_eq!(
            [Some(Ok(())), refused(ErrorCode::NoLeader)].map(text),
            [
                "Purged the binlog before binlog.000007.",
                "Failed to purge the binlog before binlog.000007: No. Never."
            ]
        );
        for result in [refused(ErrorCode::Timeout), None] {
            assert!(text(result).ends_with("The outcome is unknown."));
        }
    }

    #[test]
    fn dry_run_is_not_an_action() {
        let is_action = |is_dry_run| {
            let request = Request::Switchover(Switchover {
                to: None,
                force: false,
                attaches: false,
                is_dry_run,
            });
            Action::of(&AdminInput::Failover { token: 0, request }).is_some()
        };
        assert_eq!([true, false].map(is_action), [false, true]);
    }
}
