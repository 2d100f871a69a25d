//! Checks the settings of the source and the candidates, and whether a failover would be safe.

use kingbus_api::doctor::Verdict;
use kingbus_api::failover::{CandidateStatus, CheckCode, FailoverStatus, Fence};
use kingbus_api::standby;
use kingbus_api::states::Commits;
use kingbus_api::status::SourceStatus;
use kingbus_mysql::{FOREVER_MS, Observation};
use kingbus_protocol::encryption::SslMode;
use kingbus_source::Failure;

use super::service::Service;
use super::{Report, SourceEvidence, binlog_files};

const NO_LEADER: &str = "Only the leader checks the candidates, and it has not reported.";

pub(super) fn check_source(
    report: &mut Report,
    source: &SourceEvidence,
    status: &SourceStatus,
    kingbus_promotes: bool,
) {
    if let Err(error) = &source.connection {
        report.fail("connection", &error.text, "");
    }
    report.otherwise_ok("connection", "This node can log in and read the binlog.");

    let mode = source.definition.encryption.mode;
    if mode < SslMode::VerifyCa {
        let text = format!("ssl_mode is {mode}, so the source's certificate is not verified.");
        let fix = "Run `kingbus source set --ssl-mode verify_ca --ssl-ca FILE`, or use verify_identity if \
            the certificate names the host.";
        report.warn("tls", text, fix);
    }
    report.otherwise_ok("tls", "The source's certificate is verified.");

    let Some(seen) = check_binlog(report, &source.observed) else {
        return;
    };
    check_account(report, seen);
    let format = seen.variable("binlog_format");
    if format != "ROW" {
        let text = format!("binlog_format is {format}, so consumers do not get row changes.");
        report.warn("binlog-format", text, &set(seen, "binlog_format", "'ROW'"));
    }
    let image = seen.variable("binlog_row_image");
    if !["FULL", ""].contains(&image) {
        let text = format!("binlog_row_image is {image}, so consumers get incomplete rows.");
        report.warn(
            "binlog-format",
            text,
            &set(seen, "binlog_row_image", "'FULL'"),
        );
    }
    report.otherwise_ok("binlog-format", "binlog_format is ROW.");

    if matches!(status.commits, Commits::Blocked | Commits::MayBeBlocked) {
        report.fail(
            "semi-sync",
            "Commits on the source may be blocked.",
            "See the alerts.",
        );
    }
    if !kingbus_promotes && seen.has_standby(status.semi_sync) {
        if !source.definition.semi_sync.is_on() {
            let text = "Commits wait for another semi-sync replica. kingbus does not acknowledge.";
            return report.otherwise_ok("semi-sync", text);
        }
        report.warn(standby::CHECK, standby::RISK, standby::REMEDY);
    }
    if let Some(service) = Service::of(seen)
        && seen.semi_sync().is_none()
    {
        let text = format!(
            "Replication from {service} is asynchronous, so kingbus can be missing the latest commits if the \
             source is lost."
        );
        return report.warn(
            "semi-sync",
            text,
            "Use the service's high availability option to protect them.",
        );
    }
    match source.definition.semi_sync.is_on() {
        true => semi_sync(report, seen, status),
        false => report.warn(
            "semi-sync",
            "kingbus does not acknowledge commits, so the latest ones are lost if the source fails.",
            "Run `kingbus source set --semi-sync`.",
        ),
    }
    report.otherwise_ok("semi-sync", "Commits wait until a quorum has them on disk.");
}

fn check_account(report: &mut Report, seen: &Observation) {
    let Some(login) = seen.login else {
        return;
    };
    let account = seen.quoted_account();
    // MySQL 5.7 has no other plugin that 8.4 keeps.
    if login.is_native && !seen.is_mariadb() && seen.release().has_dynamic_privileges() {
        let text = format!(
            "{account} uses mysql_native_password, so kingbus could not log in to a server that is upgraded \
             to MySQL 8.4 or later."
        );
        let fix = format!(
            "Run `ALTER USER {account} IDENTIFIED WITH caching_sha2_password BY 'its password'`."
        );
        report.warn("account", text, &fix);
    }
    if let Some(text) = seen.password_expiry() {
        let fix =
            format!("Rotate it in time, or run `ALTER USER {account} PASSWORD EXPIRE NEVER`.");
        report.warn("account", text, &fix);
    }
    report.otherwise_ok("account", "kingbus's password does not expire soon.");
}

fn semi_sync(report: &mut Report, seen: &Observation, status: &SourceStatus) {
    let is_old = match seen.has_semi_sync_plugin() {
        true => seen.has_old_semi_sync,
        false => !seen.release().has_replica_variables(),
    };
    let (source, replica) = match is_old {
        true => ("master", "slave"),
        false => ("source", "replica"),
    };
    let change =
        |name: &str, value: &str| set(seen, &format!("rpl_semi_sync_{source}_{name}"), value);
    let Some(settings) = seen.semi_sync() else {
        let mut fix = change("enabled", "ON");
        if !seen.has_semi_sync_plugin() {
            let plugin = format!("rpl_semi_sync_{source} SONAME 'semisync_{source}.so'");
            fix = format!("Load the plugin with `INSTALL PLUGIN {plugin}`. {fix}");
        }
        let text = "Semi-sync is disabled, so the latest commits are lost if the source fails.";
        return report.fail("semi-sync", text, &fix);
    };
    if settings.timeout_ms < FOREVER_MS {
        let text = format!(
            "Commits stop waiting for kingbus after {} ms, and can then be lost.",
            settings.timeout_ms
        );
        report.warn(
            "semi-sync",
            text,
            &change("timeout", &FOREVER_MS.to_string()),
        );
    }
    if !settings.waits_without_replica {
        let text = "Commits do not wait while kingbus is disconnected.";
        report.warn(
            "semi-sync",
            text,
            &change(&format!("wait_no_{replica}"), "ON"),
        );
    }
    if settings.after_commit {
        let text = "Other sessions can see a commit before kingbus has it.";
        report.warn("semi-sync", text, &change("wait_point", "'AFTER_SYNC'"));
    }

    if seen.has_standby(status.semi_sync) {
        let text = "Other semi-sync replicas can acknowledge a commit before kingbus has it.";
        let fix = "Unless another tool may promote them, disable semi-sync on them, or let them \
            replicate from kingbus.";
        report.warn("semi-sync", text, fix);
    }
    if Service::of(seen).is_none() && seen.shows_origins() && !seen.semi_sync_survives_restart() {
        let (text, fix) = match seen.is_mariadb() {
            true => (
                "Semi-sync was set with SET GLOBAL, so kingbus cannot tell whether it survives a restart.",
                "Add the settings to my.cnf. This warning ends at the next restart.",
            ),
            false => (
                "The semi-sync settings would be lost when the source restarts.",
                "Set them again with SET PERSIST.",
            ),
        };
        report.warn("semi-sync", text, fix);
    }
    if !status.semi_sync {
        let text = "kingbus is not connected as a semi-sync replica.";
        report.fail("semi-sync", text, "See `kingbus status` for the reason.");
    }
}

/// Runs the checks that apply to every server that is or may become the source.
fn check_binlog<'a>(
    report: &mut Report,
    observed: &'a Result<Observation, Failure>,
) -> Option<&'a Observation> {
    let unreadable = |error| report.skip("settings", format!("Cannot read the settings: {error}"));
    let seen = observed.as_ref().map_err(unreadable).ok()?;
    let service = Service::of(seen);
    if let Some(service) = service {
        report.otherwise_ok("service", format!("The server is managed by {service}."));
    }
    for name in ["sync_binlog", "innodb_flush_log_at_trx_commit"] {
        let value = seen.variable(name);
        if value != "1" {
            let text = format!(
                "{name} is {value}, so a power failure can lose transactions that kingbus has stored."
            );
            report.fail("durability", text, &set(seen, name, "1"));
        }
    }
    if service == Some(Service::Aurora) {
        report.skip(
            "durability",
            "Amazon Aurora has its own storage layer, which kingbus cannot check.",
        );
    }
    report.otherwise_ok("durability", "Every commit is flushed to disk.");
    binlog_files::check_expiry(report, seen);
    Some(seen)
}

pub(super) fn check_failover(
    report: &mut Report,
    status: Option<&FailoverStatus>,
    candidates: usize,
    service: Option<Service>,
) {
    if let Some(service) = service
        && candidates == 0
    {
        let text = format!(
            "{service} handles failover. Check that its high availability option is enabled, and that the \
             source's host is the writer endpoint."
        );
        return report.skip("candidates", text);
    }
    if candidates == 0 {
        let text = "No candidate can replace the source.";
        return report.warn("candidates", text, "Add one with `kingbus candidates add`.");
    }
    report.otherwise_ok("candidates", format!("Candidates: {candidates}."));
    let Some(status) = status else {
        return report.skip("automatic", NO_LEADER);
    };
    if status.after_ms.is_none() {
        let fix = "Run `kingbus failover enable --after 5s --promote`.";
        report.warn("automatic", "Automatic failover is disabled.", fix);
    }
    let text = if status.promotes {
        "Automatic failover is enabled."
    } else {
        "Automatic failover is enabled without --promote, so another tool must promote a candidate."
    };
    report.otherwise_ok("automatic", text);

    if status.failover_fence == Fence::None {
        let verdict = if status.after_ms.is_none() || status.allows_data_loss {
            Verdict::Warning
        } else {
            Verdict::Failed
        };
        let risk = status.fence_risk.as_deref();
        let text = risk.unwrap_or("An unreachable source would not be fenced.");
        let fix = "Configure a `fence` hook. On MySQL 8.0 and later, semi-sync is a fence too, with a \
                   persisted timeout of at least one hour and kingbus as the only semi-sync replica.";
        report.add("fence", verdict, text, fix);
    }
    let fence = status.failover_fence.as_str();
    report.otherwise_ok(
        "fence",
        format!("An unreachable source would be fenced ({fence})."),
    );

    for blocker in &status.source_blockers {
        // A source is meant to run its events until just before a switchover.
        let verdict = if blocker.code == CheckCode::Events {
            Verdict::Warning
        } else {
            Verdict::Failed
        };
        report.add("switchover", verdict, &blocker.text, "");
    }
    report.otherwise_ok("switchover", "Nothing on the source blocks a switchover.");
}

pub(super) fn check_candidate(
    report: &mut Report,
    status: Option<&CandidateStatus>,
    observed: &Result<Observation, Failure>,
) {
    match status {
        None => report.skip("promotion", NO_LEADER),
        Some(status) => {
            for blocker in &status.blockers {
                if blocker.code == CheckCode::Maintenance {
                    report.warn("promotion", &blocker.text, "");
                } else {
                    report.fail("promotion", &blocker.text, "");
                }
            }
            for warning in &status.warnings {
                report.warn("promotion", &warning.text, "");
            }
            if status.blockers.is_empty() && !status.ready {
                let fix = "Check its replication threads with SHOW REPLICA STATUS.";
                report.warn("promotion", "Has not caught up with the cluster.", fix);
            }
        }
    }
    report.otherwise_ok("promotion", "Can be promoted.");
    check_binlog(report, observed);
}

/// Says how to change a global variable permanently.
pub(super) fn set(seen: &Observation, name: &str, value: &str) -> String {
    if let Some(service) = Service::of(seen) {
        return format!(
            "Set {name} to {value} in the {}, if {service} allows it.",
            service.settings()
        );
    }
    match seen.release().has_set_persist() {
        true => format!("Run `SET PERSIST {name} = {value}`."),
        false => format!("Run `SET GLOBAL {name} = {value}`, and add it to my.cnf."),
    }
}
