//! Compares what the registry records of a stream with that stream's own log, and checks that a host acts
//! only on what the registry has recorded (docs/internals/streams.md).

use kingbus_base::types::{Index, NodeId, StreamId};
use kingbus_host::{Action, Saved};
use kingbus_log::members::Members;
use kingbus_log::state::streams::{Registry, RegistryChange, StreamChange};

use crate::engine::{SimulatedStream, node_id};
use crate::oracles::{Oracles, Verdict, Violation};

/// Checks an action when a host with this registry decides on it.
pub(crate) fn check_action<'a>(
    action: &Action,
    registry: &Registry,
    stream: impl Fn(StreamId) -> Option<&'a SimulatedStream>,
) -> Verdict {
    match action {
        Action::Place(id, ..) if registry.streams[id].is_new() => {
            wrong(*id, "gets its source before its first election is recorded")
        }
        Action::Change(change) => match &**change {
            RegistryChange::Stream(id, _, change) => {
                stream(*id).map_or(Ok(()), |stream| check_report(change, stream))
            }
            _ => Ok(()),
        },
        _ => Ok(()),
    }
}

fn check_report(change: &StreamChange, stream: &SimulatedStream) -> Verdict {
    let oracles = &stream.oracles;
    let text = match change {
        StreamChange::Founded if !oracles.members.have_begun() => {
            "is founded before its members are committed"
        }
        StreamChange::Progress { version, .. }
            if *version > oracles.commands.behind(Index(u64::MAX)).placement_version =>
        {
            "reports a placement that is not in its log"
        }
        StreamChange::Progress {
            members, voters, ..
        } if !is_known_to_quorum(members, voters, oracles) => {
            "reports a membership that no quorum knows to be committed"
        }
        _ => return Ok(()),
    };
    wrong(stream.facts.id, text)
}

fn is_known_to_quorum(ids: &[NodeId], voters: &[NodeId], oracles: &Oracles) -> bool {
    let is_reported = |members: &Members| {
        !members.is_joint()
            && members.iter().map(|member| &member.id).eq(ids)
            && members.voters().eq(voters.iter().copied())
    };
    oracles.members.changes().any(|(entry, members)| {
        let informed = oracles
            .known_commits
            .iter()
            .filter(|(_, commit)| **commit >= entry);
        is_reported(members)
            && members.is_quorum(&Vec::from_iter(informed.map(|(node, _)| node_id(node))))
    })
}

/// Checks the registry after a change of a stream.
pub(crate) fn check_applied(
    change: &StreamChange,
    registry: &Registry,
    stream: &SimulatedStream,
) -> Verdict {
    let id = stream.facts.id;
    let has_source = stream
        .oracles
        .commands
        .behind(Index(u64::MAX))
        .source
        .is_some();
    if matches!(change, StreamChange::Recreate(_)) && registry.rejection.is_none() && has_source {
        return wrong(id, "is created again although it has a source");
    }
    let mut members = stream.oracles.members.last().iter();
    if registry.streams.contains_key(&id)
        && members.any(|member| registry.is_released(id, member.id))
    {
        return wrong(id, "has a member that the registry has released");
    }
    Ok(())
}

/// Checks a host's registry file after it has been written.
pub(crate) fn check_file(written: &Saved, read: &Saved) -> Verdict {
    if written != read {
        return wrong(
            StreamId::DEFAULT,
            "has a registry file that does not read back",
        );
    }
    Ok(())
}

fn wrong(id: StreamId, text: &str) -> Verdict {
    Err(Violation::new(
        "the_registry_is_true",
        format!("stream {id} {text}"),
    ))
}
