//! Checks the cluster's members, its retention, and the configuration of one node.

use std::collections::BTreeSet;

use kingbus_api::alert::{Kind, Severity};
use kingbus_api::states::MemberRole;
use kingbus_api::status::Status;

use super::{Evidence, NodeSettings, Report, StreamKind};
use crate::members::stop_check::report_since;

/// Reports carry whole seconds and are up to a second old, so a smaller skew cannot be measured.
const CLOCK_SKEW_S_MAX: u64 = 5;

const DAY_S: u64 = 86_400;
const FULL_IN_DAYS_MIN: u64 = 7;

pub(super) fn check_cluster(report: &mut Report, evidence: &Evidence<'_>) {
    let (status, settings, stream) = (evidence.status, &evidence.settings, evidence.stream);
    for alert in &status.alerts {
        let text = format!("{}: {}", alert.name, alert.text);
        match alert.severity {
            Severity::Critical => report.fail("alerts", text, &alert.todo),
            Severity::Warning => report.warn("alerts", text, &alert.todo),
            Severity::Notice if alert.name == Kind::NoLease.name() => {
                report.warn("alerts", text, &alert.todo)
            }
            Severity::Notice => {}
        }
    }
    report.otherwise_ok("alerts", "No warning or critical alert is active.");
    let is_up = |id| report_since(status, id, evidence.elapsed_ms).is_some();
    voters(report, status, stream, is_up);
    nodes(report, status, is_up);

    if stream != StreamKind::UnusedDefault {
        retention(report, status, stream);
    }

    if let Some(error) = &settings.config_error {
        let fix = "Correct it, and reload it with SIGHUP. Until then, none of its changes take effect, \
            and the node cannot be restarted.";
        report.warn(
            "configuration",
            format!("The configuration is invalid: {error}"),
            fix,
        );
    }
    if !settings.has_archive {
        let text = "No archive is configured, so purged binlog cannot be used for recovery.";
        let fix = "Add an [archive] section to the configuration of every node.";
        report.warn("archive", text, fix);
    }
    if let Some(error) = &settings.archive_error {
        report.fail(
            "archive",
            error,
            "Every node needs access to the same archive.",
        );
    }
    report.otherwise_ok("archive", "This node can list the archive.");
}

fn retention(report: &mut Report, status: &Status, stream: StreamKind) {
    let limits = status.retention;
    if limits
        .bytes
        .or(limits.seconds)
        .or(limits.free_bytes)
        .is_none()
    {
        let text = "Retention is unlimited, so the disks will fill up and ingest will stop.";
        let fix = "Set a limit, for example with `kingbus retention set --age 7d --free 10%`.";
        report.fail("retention", text, fix);
    }
    report.otherwise_ok("retention", format!("Retention: {limits}."));

    if let StreamKind::Named {
        quota_bytes: Some(quota),
    } = stream
    {
        if let Some(text) = limits.quota_conflict(quota) {
            report.warn("quota", text, "");
        }
        report.otherwise_ok("quota", "The retention size is well below the quota.");
    }
}

fn voters(report: &mut Report, status: &Status, stream: StreamKind, is_up: impl Fn(u64) -> bool) {
    let members = status.members.iter();
    let voters: Vec<_> = members
        .filter(|one| one.role == MemberRole::Voter)
        .collect();
    let count = voters.len();
    if count < 3 {
        let text = "With fewer than 3 voters, the failure of one node loses quorum.";
        let fix = match stream {
            StreamKind::Named { .. } => "Run `kingbus streams move STREAM --copies 3`.",
            StreamKind::Default | StreamKind::UnusedDefault => {
                "Add voters with `kingbus members add`, or promote learners with `kingbus members promote`."
            }
        };
        report.fail("voters", text, fix);
        return;
    }
    if count.is_multiple_of(2) {
        let text = format!(
            "{count} voters tolerate no more failures than {}.",
            count - 1
        );
        let fix = "Add a voter, or turn one into a learner with `kingbus members demote`.";
        report.warn("voters", text, fix);
    }
    let quorum = count / 2 + 1;
    let up = voters.iter().filter(|one| is_up(one.node)).count();
    let has_leader = status.leader.is_some_and(&is_up);
    if up < count || !has_leader {
        let text =
            format!("{up} of {count} voters are known to be up, and {quorum} form a quorum.");
        match (up < quorum, has_leader) {
            (true, _) => report.fail("voters", text, "Start the others, or repair the network."),
            (false, false) => {
                let fix = "Run `kingbus doctor` again after the election.";
                report.fail("voters", format!("No leader responds. {text}"), fix)
            }
            (false, true) => report.warn("voters", text, "Start the others, or replace them."),
        }
    }
    report.otherwise_ok(
        "voters",
        format!("{count} voters are configured, and {quorum} form a quorum."),
    );

    let hosts = voters.iter().filter_map(|one| one.address.rsplit_once(':'));
    let mut seen = BTreeSet::new();
    if let Some(host) = hosts.map(|(host, _)| host).find(|host| !seen.insert(*host)) {
        let text = format!("Several voters run on {host}, so they can fail together.");
        let fix = "Give each voter its own host, with `kingbus members replace`.";
        report.fail("placement", text, fix);
    }
    report.otherwise_ok("placement", "Each voter has its own host.");
}

fn nodes(report: &mut Report, status: &Status, is_up: impl Fn(u64) -> bool) {
    let nodes = status.nodes.iter().filter(|node| is_up(node.node));
    let nodes: Vec<_> = nodes
        .filter_map(|node| Some((node, node.report.as_ref()?)))
        .collect();
    let is_unknown = |id: &u64| !nodes.iter().any(|(node, _)| node.node == *id);
    if let Some(id) = status
        .members
        .iter()
        .map(|member| member.node)
        .find(is_unknown)
    {
        for check in ["versions", "clocks", "disk-space"] {
            report.warn(
                check,
                format!("Node {id} has no current report, so this is unknown."),
                "",
            );
        }
    }

    let versions: BTreeSet<&str> = nodes.iter().map(|(_, health)| &*health.program).collect();
    let versions = Vec::from_iter(versions);
    if versions.len() > 1 {
        let text = format!("The nodes run different versions: {}.", versions.join(", "));
        report.warn("versions", text, "Finish the rolling upgrade.");
    }
    report.otherwise_ok("versions", "All nodes run the same version.");

    let clocks = nodes.iter();
    let clocks = clocks.filter_map(|(node, health)| Some(health.unix_s? + node.silent_ms / 1_000));
    let skew_s = clocks.clone().max().unwrap_or(0) - clocks.min().unwrap_or(0);
    if skew_s > CLOCK_SKEW_S_MAX {
        let text = format!(
            "The nodes' clocks differ by {skew_s} s, which affects retention by age and the order of events."
        );
        report.warn("clocks", text, "Run NTP on every node.");
    }
    report.otherwise_ok("clocks", "The nodes' clocks agree.");

    let soon = format!("within {FULL_IN_DAYS_MIN} days");
    for (node, health) in &nodes {
        if health
            .full_in_s
            .is_some_and(|s| s < FULL_IN_DAYS_MIN * DAY_S)
        {
            let text = format!("The disk of node {} will be full {soon}.", node.node);
            let fix = "Enlarge it, or retain less with `kingbus retention set`.";
            report.warn("disk-space", text, fix);
        }
    }
    report.otherwise_ok(
        "disk-space",
        format!("No disk is expected to fill up {soon}."),
    );
}

pub(super) fn check_node(report: &mut Report, settings: &NodeSettings) {
    if settings.is_data_in_memory {
        let text =
            "This node's data directory is in memory, so a reboot loses what it has acknowledged.";
        report.warn(
            "data-directory",
            text,
            "Stop the node, move the directory to a disk, and update `data`.",
        );
    }
    if !settings.has_admin_token {
        let text = "The admin port needs no token, so any local user can purge binlog or change the source.";
        report.fail("admin-token", text, "Set admin.token_file.");
    }
    report.otherwise_ok("admin-token", "The admin port requires a token.");

    if !settings.has_monitor_token {
        let text = "There is no read-only token for Prometheus and the web UI.";
        report.warn("monitor-token", text, "Set admin.monitor_token_file.");
    }
    report.otherwise_ok("monitor-token", "A read-only token is configured.");

    for (check, port, section, allows_plaintext) in [
        (
            "admin-tls",
            "admin",
            "admin",
            settings.admin_allows_plaintext,
        ),
        (
            "replica-tls",
            "MySQL",
            "replicas",
            settings.replicas_allow_plaintext,
        ),
    ] {
        if allows_plaintext {
            let text = format!("The {port} port accepts unencrypted connections from other hosts.");
            report.warn(check, text, &format!("Set {section}.require_tls = true."));
        }
        let text = format!("The {port} port requires TLS, or listens only on loopback.");
        report.otherwise_ok(check, text);
    }

    for warning in &settings.certificate_warnings {
        report.warn("certificates", warning, "");
    }
    report.otherwise_ok(
        "certificates",
        "No certificate in the configuration expires soon.",
    );
}
