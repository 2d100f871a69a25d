//! Explains beforehand why a failure of the source would not end in a safe failover.

use kingbus_api::alert::Kind;
use kingbus_api::failover::{Check, CheckCode, Fence};

use crate::checks;
use crate::choice::Chooser;
use crate::integrity::Mismatch;
use crate::topology::Topology;
use crate::view::Stream;

/// Explains why the source would not be replaced if it failed now.
pub(crate) fn disarmed(chooser: Chooser<'_>) -> Option<String> {
    no_usable_candidate(chooser.topology).or_else(|| not_current(chooser))
}

fn no_usable_candidate(topology: Topology<'_>) -> Option<String> {
    let (view, source) = (topology.view, topology.view.source());
    let policy = view.policy();
    // Privileges to promote do not matter where another tool or the group promotes.
    let follows =
        policy.after_ms.is_some() && !policy.promotes || topology.source_group().is_some();
    let mut reasons = Vec::new();
    for server in view.candidates().iter().map(|one| one.definition.server()) {
        if Some(&server) == source.as_ref() || server.is_service() {
            continue;
        }
        let checks = checks::candidate(topology, &server);
        // That becomes a blocker as soon as the source dies with a transaction that the candidate is missing.
        let cannot_catch_up = checks
            .warnings
            .iter()
            .filter(|check| policy.promotes && check.code == CheckCode::CatchUp);
        let blocker = checks
            .blockers
            .iter()
            .chain(cannot_catch_up)
            .find(|check| !follows || check.code != CheckCode::Privileges)?;
        if blocker.code == CheckCode::NotChecked {
            return None;
        }
        reasons.push(format!("{server}: {}", blocker.text));
    }
    match reasons.is_empty() {
        true => policy
            .after_ms
            .map(|_| "Automatic failover is enabled, but there is no candidate.".to_owned()),
        false => Some(format!(
            "No failover candidate is usable. {}",
            reasons[..reasons.len().min(3)].join(" ")
        )),
    }
}

fn not_current(chooser: Chooser<'_>) -> Option<String> {
    let topology = chooser.topology;
    let view = topology.view;
    view.policy().after_ms?;
    if view.applied.catalog.paused {
        let text = "Automatic failover is suspended while replication is paused. Run `kingbus source \
                    resume`.";
        return Some(text.to_owned());
    }
    // A failover that is due has its own alert, and a group needs no help.
    let is_moot = chooser.problem().is_some()
        || view.is_changing_source()
        || topology.source_group().is_some();
    if is_moot || chooser.liveness.is_current() {
        return None;
    }
    let cause = if view.stream == Stream::Down {
        "not replicating from"
    } else {
        "lagging behind"
    };
    Some(format!(
        "Automatic failover would wait for an operator, because kingbus is {cause} the source."
    ))
}

/// Explains why an automatic promotion may not be safe.
pub(crate) fn unsafe_promotion(topology: Topology<'_>) -> Option<String> {
    let view = topology.view;
    if !view.policy().promotes || view.is_changing_source() || view.stream == Stream::Down {
        return None;
    }
    let watch = topology.source_watch()?;
    if let Some(error) = watch.error() {
        return Some(format!(
            "kingbus still replicates from the source, but cannot check its fence: {error}. If its account \
             has changed, run `kingbus source set`."
        ));
    }
    watch.current()?;
    let risk = fence(topology).1?;
    if view.policy().allows_data_loss {
        return Some(format!("Automatic failover has no fence. {risk}"));
    }
    Some(format!(
        "Automatic failover has no fence, so it would wait for an operator. {risk} To accept that loss, run \
         `kingbus failover set --allow-data-loss`."
    ))
}

/// Returns the fence that a failover would rely on, and the risk if there is none.
pub(crate) fn fence(topology: Topology<'_>) -> (Fence, Option<String>) {
    let view = topology.view;
    if view.hooks.fences {
        return (Fence::Hook, None);
    }
    if view.applied.catalog.flavor().is_mariadb() {
        let text = "A failover would lose the writes that a source acknowledges while it is cut off from \
                    kingbus. On MariaDB, semi-sync does not stop them: KILL QUERY, which drivers send on a \
                    query timeout, makes a waiting commit succeed. Configure a `fence` hook.";
        return (Fence::None, Some(text.to_owned()));
    }
    if view.intents.source.waits_forever {
        return (Fence::SemiSync, None);
    }
    // The group fences its own members.
    if view.intents.source.group.is_some() {
        return (Fence::ReadOnly, None);
    }
    let source = topology.source_watch().and_then(|watch| watch.current());
    let gap = source.and_then(|seen| seen.semi_sync_gap(1));
    let text = format!(
        "A failover would lose the writes that a source acknowledges while it is cut off from kingbus and \
         the candidates{}. Run `kingbus source enable-semi-sync`, or configure a `fence` hook.",
        gap.map_or_else(String::new, |gap| format!(", because {gap}"))
    );
    (Fence::None, Some(text))
}

/// Returns a warning for each former source that may still be running with clients.
pub(crate) fn unfenced_sources(topology: Topology<'_>) -> impl Iterator<Item = Check> {
    let former = topology.view.intents.demoted.iter();
    former.filter(|demoted| demoted.fence < Fence::Hook).map(|demoted| Check {
        code: CheckCode::NotFenced,
        text: format!(
            "The former source {} is not read-only yet. If it is running, stop it with SIGKILL or cut its \
             power. A clean shutdown reports waiting commits as successful, and they are lost.",
            demoted.definition.server()
        ),
        forceable: true,
    })
}

const ACCOUNT_LOST: &str = "returned from an outage without the kingbus account, so it may have been \
    emptied. If it has its data, restore the account there. Otherwise, stop it and run `kingbus switchover \
    --force`.";

/// Returns an alert condition for each server that is not what the log takes it for.
pub(crate) fn mismatches(topology: Topology<'_>) -> impl Iterator<Item = (Kind, String, String)> {
    let view = topology.view;
    let in_service = topology
        .servers
        .iter()
        .filter(move |(server, _)| view.manages_servers() && !view.is_in_maintenance(server));
    in_service.filter_map(move |(server, watch)| {
        if topology.has_lost_account(server) {
            return Some((
                Kind::NoWritable,
                server.to_string(),
                format!("The source {server} {ACCOUNT_LOST}"),
            ));
        }
        let mismatch = watch.mismatch?;
        // Ingest reports any other problem of the source.
        if view.is_source(server) != (mismatch == Mismatch::Replaced) {
            return None;
        }
        let is_writable = watch.current().is_some_and(|seen| seen.is_writable());
        if mismatch == Mismatch::Unrelated && is_writable && topology.awaits_fence(server) {
            let text = format!(
                "The former source {server} is writable, and has no transaction in common with this stream, \
                 so kingbus does not fence it. If it was emptied, keep applications away and reload it. If \
                 its address now belongs to another server, run `kingbus candidates remove {server}`."
            );
            return Some((Kind::MultipleWritable, server.to_string(), text));
        }
        let kind = match mismatch {
            Mismatch::Replaced => Kind::NoWritable,
            Mismatch::Unrelated | Mismatch::Reloading | Mismatch::MissingTables => {
                Kind::CandidateIncomplete
            }
        };
        let text = checks::mismatch_blocker(topology, server, mismatch).text;
        let (initial, rest) = text.split_at(1);
        let text = format!("{server} {}{rest}", initial.to_lowercase());
        Some((kind, server.to_string(), text))
    })
}
