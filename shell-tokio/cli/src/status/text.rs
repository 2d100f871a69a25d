//! Formats the status as human-readable text.

use std::fmt::Write as _;

use kingbus_admin_api::binlog::ArchiveStatus;
use kingbus_admin_api::cluster::NodeStatus;
use kingbus_admin_api::source::leaders_source;
use kingbus_api::alert::{AlertStatus, Severity};
use kingbus_api::answers::{Answers, ArchiveState, Level, StatusAnswer};
use kingbus_api::failover::CheckCode;
use kingbus_api::failover_stats::CandidateLag;
use kingbus_api::report::Report;
use kingbus_api::states::{DiskState, NodeRole, SourceState};
use kingbus_api::status::{DiskStatus, ReplicaStatus, Status};
use kingbus_base::text::printable;
use kingbus_base::types::NodeId;
use kingbus_base::version::Version;
use kingbus_log::members::configured;
use kingbus_platform::config::units::{bytes, span};

use super::{archive, cdc};

/// A member is shown as unreachable after this long. Members report once a second.
const UNREACHABLE_MS_SHOWN: u64 = 2_500;
/// Lag below this is normal and is not shown.
const LAG_MS_SHOWN: u64 = 2_000;

/// An answer continues on the next line rather than exceed this width.
const ANSWER_CHARS_MAX: usize = 100;
const CONTINUATION: &str = "\n          ";

pub(crate) fn alerts(all: &[AlertStatus], colours: bool) -> String {
    let mut out = String::new();
    for alert in all {
        let AlertStatus {
            name,
            text,
            for_s,
            means,
            todo,
            ..
        } = alert;
        let (severity, span) = (severity(alert.severity, colours), span(*for_s));
        let (text, indent) = (text.trim_end_matches('.'), " ".repeat(10));
        out +=
            &format!("{severity} {text} (for {span}) [{name}]\n{indent}{means}\n{indent}{todo}\n");
    }
    out
}

/// Formats the four answers, the alerts, the node's own state and the table of nodes.
pub(crate) fn status(
    answer: &NodeStatus,
    archive: Option<&ArchiveStatus>,
    colours: bool,
) -> String {
    let NodeStatus {
        status, admin_open, ..
    } = answer;
    let mut out = answers(answer) + "\n";
    if !status.alerts.is_empty() {
        out += &(alerts(&status.alerts, colours) + "\n");
    }
    let mut line = |name: &str, text: String| {
        writeln!(out, "{name:<9} {text}").expect("text can be written to a string");
    };
    let is_alerted = |error: &&String| {
        status
            .alerts
            .iter()
            .any(|alert| alert.text.contains(*error))
    };
    let reason = |text: &str| match status.disk.error.as_ref().filter(is_alerted) {
        Some(error) => text.replace(error, "see the alert above"),
        None => text.to_owned(),
    };
    let leader = status
        .leader
        .map_or("no leader".to_owned(), |id| format!("leader: node {id}"));
    line(
        "node",
        format!(
            "{}, {} ({leader}, term {})",
            status.node,
            role(status.role),
            status.term
        ),
    );
    line(
        "serving",
        match &status.not_serving_because {
            Some(because) => format!("no: {}", reason(because)),
            None => "yes".to_owned(),
        },
    );
    line(
        "binlog",
        match status.binlog.file.as_str() {
            "" => "none yet".to_owned(),
            file => format!("{file}:{}", status.binlog.position),
        },
    );
    line(
        "executed",
        shortened(&status.executed.position().to_string()),
    );
    let purged = shortened(&status.purged.position().to_string());
    line(
        "purged",
        match &status.first_file {
            Some(file) => format!("{purged}; the oldest file is {file}"),
            None => purged,
        },
    );
    line(
        "raft",
        format!(
            "last {}, committed {}, applied {}, segment {}",
            status.last, status.commit, status.applied, status.disk.segment
        ),
    );
    line(
        "disk",
        match &status.disk.error {
            Some(error) => format!("{}: {}", disk(status.disk.state), reason(error)),
            None => disk(status.disk.state).to_owned(),
        },
    );
    if status.disk.scrub.within_s > 0 {
        line("scrub", scrub(&status.disk));
    }
    line("retention", retention(status));
    if let Some(quota) = answer.quota_bytes {
        line("quota", bytes(quota));
    }
    line("version", version(status));
    for text in status.schema.iter().flat_map(cdc::schema_lines) {
        line("schema", printable(&text).into_owned());
    }
    if let Some(server) = &status.query_server {
        line("queries", cdc::query_server(server));
    }
    for sink in &status.sinks {
        line("sink", cdc::sink(sink));
    }
    if let Some(text) = archive.and_then(archive::describe) {
        line("archive", text);
    }
    if let Some(text) = admin_open {
        line("admin", text.clone());
    }
    for candidate in status.candidate_lags() {
        line("candidate", candidate_lag(candidate));
    }
    for one in &status.replicas {
        line("replica", replica(one));
    }
    for one in &status.disconnected_replicas {
        let (client, id, span) = (&one.client, one.server_id, span(one.disconnected_s));
        line(
            "replica",
            format!("{client} (server ID {id}), disconnected for {span}"),
        );
    }
    out + "\n" + &nodes(answer)
}

fn answers(node: &NodeStatus) -> String {
    // A 1.2 node sends none, but its status has all that the first three need.
    let computed = || Answers::of(&node.status, &ArchiveState::Unreported);
    let answers = node.answers.clone().unwrap_or_else(computed);
    let mut source = source(&node.status);
    if !matches!(answers.writer.level, Level::Ok | Level::Notice) {
        source += &format!("{CONTINUATION}writer {}", answer(&answers.writer));
    }
    let lines = [
        ("source", source),
        ("commits", answer(&answers.commits)),
        ("failover", answer(&answers.failover)),
        ("restore", answer(&answers.restore)),
    ];
    lines
        .map(|(name, text)| format!("{name:<9} {text}\n"))
        .concat()
}

/// Joins an answer's sentences as clauses.
fn answer(answer: &StatusAnswer) -> String {
    let clause = |sentence: &str| {
        let mut text = printable(sentence.trim_end_matches('.')).into_owned();
        if let Some(first) = text.get_mut(..1) {
            first.make_ascii_lowercase();
        }
        text
    };
    let mut text = clause(&answer.summary);
    for (at, detail) in answer.details.iter().enumerate() {
        let width = text.lines().last().map_or(0, str::len) + detail.len();
        text += match at {
            0 => ": ",
            _ if width > ANSWER_CHARS_MAX => CONTINUATION,
            _ => "; ",
        };
        text += &clause(detail);
    }
    text
}

fn candidate_lag(candidate: &CandidateLag) -> String {
    let mut text = candidate.server.clone();
    if let Some(problem) = &candidate.problem {
        text += &format!(" {problem}");
    }
    if let Some(ms) = candidate.lag_ms {
        text += &format!(", apply lag {:.1} s", ms as f64 / 1e3);
    }
    text
}

/// Formats the table of nodes from their latest health reports, with the totals of all streams.
pub(crate) fn nodes(answer: &NodeStatus) -> String {
    let status = &answer.status;
    let rows = status.members.iter().map(|member| {
        let said = status.nodes.iter().find(|said| said.node == member.node);
        let report = said.and_then(|said| said.report.as_ref());
        let silent_ms = said.map_or(0, |said| said.silent_ms);
        let mut totals = answer.overview.iter().flat_map(|all| &all.nodes);
        let total = totals.find(|node| node.node == configured(NodeId(member.node)).0);
        let is_own = member.node == status.node;
        let is_silent = !is_own && silent_ms > UNREACHABLE_MS_SHOWN;
        let role = match report {
            _ if is_silent => format!("unreachable for {}", span(silent_ms / 1_000)),
            // A report may predate the last election.
            _ if status.leader == Some(member.node) => "leader".to_owned(),
            Some(report) if report.role == NodeRole::Leader => "?".to_owned(),
            Some(report) => role(report.role).to_owned(),
            None => "?".to_owned(),
        };
        let change = match (member.outgoing, member.becomes_voter) {
            (true, _) => ", changing",
            (false, true) => ", future voter",
            (false, false) => "",
        };
        let text = |of: fn(&Report) -> String| match report {
            Some(_) if is_silent => "?".to_owned(),
            report => report.map_or_else(String::new, of),
        };
        [
            format!("{}{}", member.node, if is_own { "*" } else { "" }),
            member.address.clone(),
            member.role.to_string() + change,
            role,
            match report {
                Some(report) if !is_silent => match report.behind_ms {
                    ..=LAG_MS_SHOWN => "none".to_owned(),
                    ms => span(ms / 1_000),
                },
                Some(_) | None => "?".to_owned(),
            },
            text(|report| disk(report.disk).to_owned()),
            total
                .and_then(|node| node.retained_bytes)
                .map_or_else(|| text(|report| bytes(report.kept_bytes)), bytes),
            text(|report| report.free_bytes.map_or_else(String::new, bytes)),
            total.and_then(|node| node.replicas).map_or_else(
                || text(|report| report.replicas.len().to_string()),
                |count| count.to_string(),
            ),
        ]
    });
    let heads = [
        "NODE", "ADDRESS", "MEMBER", "ROLE", "LAG", "DISK", "BINLOG", "FREE", "REPLICAS",
    ];
    table(heads, &rows.collect::<Vec<_>>())
}

/// Names a role. Two of the released JSON values are not the usual terms.
fn role(role: NodeRole) -> &'static str {
    match role {
        NodeRole::Corrupt => "corrupt",
        NodeRole::Outside => "not a member",
        NodeRole::Candidate => "electing",
        other => other.as_str(),
    }
}

fn disk(state: DiskState) -> &'static str {
    match state {
        DiskState::Corrupt => "corrupt",
        other => other.as_str(),
    }
}

/// Formats rows under their headings, sizing each column to fit.
pub(crate) fn table<const N: usize>(heads: [&str; N], rows: &[[String; N]]) -> String {
    let heads = heads.map(str::to_owned);
    // Cells hold names that clients and the source have chosen.
    let escaped = |row: &[String; N]| row.each_ref().map(|cell| printable(cell).into_owned());
    let all: Vec<_> = std::iter::once(&heads).chain(rows).map(escaped).collect();
    let widths: [usize; N] = std::array::from_fn(|column| {
        let each = all.iter().map(|row| row[column].chars().count());
        each.max().unwrap_or(0)
    });
    let line = |row: &[String; N]| {
        let cells = row.iter().zip(widths);
        let line: String = cells
            .map(|(cell, width)| format!("{cell:<width$}  "))
            .collect();
        line.trim_end().to_owned() + "\n"
    };
    all.iter().map(line).collect()
}

/// Formats a severity, in color if enabled.
fn severity(severity: Severity, colours: bool) -> String {
    let (name, colour) = match severity {
        Severity::Critical => ("CRITICAL", "1;31"),
        Severity::Warning => ("WARNING", "1;33"),
        Severity::Notice => ("NOTICE", "1"),
    };
    match colours {
        true => format!("\x1b[{colour}m{name:<9}\x1b[0m"),
        false => format!("{name:<9}"),
    }
}

/// Formats an alert as one line.
pub(crate) fn alert_line(alert: &AlertStatus) -> String {
    let AlertStatus { text, for_s, .. } = alert;
    let (text, severity) = (text.trim_end_matches('.'), severity(alert.severity, false));
    format!("{severity} {text} (for {})", span(*for_s))
}

/// Shortens a GTID set with very many server UUIDs.
fn shortened(gtids: &str) -> String {
    const SHOWN_MAX: usize = 20;
    let all: Vec<&str> = gtids.split(',').collect();
    match all.len().saturating_sub(SHOWN_MAX) {
        0 => or_none(gtids),
        more => format!(
            "{} and {more} more; --json shows all",
            all[..SHOWN_MAX].join(",")
        ),
    }
}

/// Formats the cluster version, and what remains to be done in an upgrade.
pub(super) fn version(status: &Status) -> String {
    let Status {
        cluster_version,
        supported_version,
        ..
    } = status;
    if cluster_version >= supported_version {
        return format!("cluster version {cluster_version}");
    }
    if *cluster_version < Version::MINIMUM.0 {
        return "unknown until this node has a leader".to_owned();
    }
    let older = status.members.iter().filter_map(|member| {
        let is = member
            .supported_version
            .filter(|is| is < supported_version)?;
        Some(format!("; node {} supports only {is}", member.node))
    });
    let older: String = older.collect();
    if older.is_empty() {
        return format!(
            "cluster version {cluster_version}; upgrade pending: run `kingbus upgrade finalize` to move to \
             {supported_version}"
        );
    }
    format!("cluster version {cluster_version}; upgrade to {supported_version} in progress{older}")
}

fn scrub(disk: &DiskStatus) -> String {
    let ended = match disk.scrub.ended_unix_s {
        Some(unix_s) => format!(
            "last pass completed {:.19}Z",
            kingbus_platform::os::timestamp::text(unix_s * 1_000_000)
        ),
        None => "no pass completed yet".to_owned(),
    };
    format!(
        "{}% of the current pass; {ended}; repairs since startup: {}",
        disk.scrub.percent, disk.repaired
    )
}

/// Formats the retention limits and where they are set.
pub(crate) fn retention(status: &Status) -> String {
    let by = match status.retention_agreed {
        true => "set for the whole cluster",
        false => "from this node's configuration",
    };
    format!("{}; {by}", status.retention)
}

/// Formats the source's state as one line.
pub(crate) fn source(status: &Status) -> String {
    let source = leaders_source(status);
    let (Some(host), Some(port)) = (&source.host, source.port) else {
        return match status.leader {
            Some(_) => "none; configure one with `kingbus source set`".to_owned(),
            None => "unknown until a leader is elected".to_owned(),
        };
    };
    if port == 0 {
        return "none; an import is running or did not finish".to_owned();
    }
    let state = match source.state {
        SourceState::OnLeader if status.leader.is_none() => "stopped (no quorum)",
        SourceState::OnLeader => "replicated by the leader",
        state => state.as_str(),
    };
    let mut text = format!(
        "{}@{host}:{port}, {state}",
        source.user.as_deref().unwrap_or("?")
    );
    if let Some(version) = &source.version {
        write!(text, ", version {version}").expect("text can be written to a string");
    }
    if source.semi_sync && source.semi_sync_enabled != Some(false) {
        text.push_str(", semi-synchronous");
    }
    if source.encrypted {
        text.push_str(", over TLS");
    }
    if let Some(operation) = source
        .failover_state
        .as_ref()
        .and_then(|status| status.operation.as_ref())
    {
        text += &format!(
            "\n          switching to {}: {}",
            operation.to, operation.step
        );
    }
    let warnings = source
        .failover_state
        .iter()
        .flat_map(|status| &status.source_warnings);
    for warning in warnings.filter(|check| check.code == CheckCode::NotFenced) {
        text += &format!("\n          {}", warning.text);
    }
    if let Some(error) = &source.error {
        write!(text, "\n          {error}").expect("text can be written to a string");
    }
    text
}

fn replica(replica: &ReplicaStatus) -> String {
    let mut text = format!(
        "{} (server ID {}), {}, sent up to entry {}",
        replica.client, replica.server_id, replica.state, replica.sent_index
    );
    if let Some(at) = &replica.acknowledged {
        write!(text, ", acknowledged up to {}:{}", at.file, at.position)
            .expect("text can be written to a string");
    }
    if !replica.ahead.is_empty() {
        write!(text, ", errant GTIDs: {}", replica.ahead).expect("text can be written to a string");
    }
    text
}

fn or_none(text: &str) -> String {
    if text.is_empty() {
        "none".to_owned()
    } else {
        text.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_they_need_to_be() {
        let rows = [
            ["a".to_owned(), "1".to_owned()],
            ["bcd".to_owned(), String::new()],
        ];
        assert_eq!(table(["X", "Y"], &rows), "X    Y\na    1\nbcd\n");
    }

    #[test]
    fn cells_cannot_break_lines() {
        assert_eq!(table(["X"], &[["a\nb".to_owned()]]), "X\na\\nb\n");
    }
}
