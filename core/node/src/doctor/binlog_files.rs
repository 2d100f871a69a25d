//! Checks how long a server keeps its binlog files, and how they are named.

use std::collections::BTreeSet;

use kingbus_mysql::{Observation, RDS_RETENTION};

use super::servers::set;
use super::service::Service;
use super::{Evidence, Report};

const EXPIRY: &str = "binlog-expiry";
const NAMES: &str = "binlog-names";

const DAY_S: u64 = 86_400;

/// Long enough for an outage over a weekend.
const DAYS_MIN: u64 = 3;

const GAP: &str = "A longer outage of kingbus leaves a gap in its binlog.";

pub(super) fn check_expiry(report: &mut Report, seen: &Observation) {
    match Service::of(seen) {
        Some(service @ (Service::Rds | Service::Aurora)) => rds_retention(report, seen, service),
        service @ (Some(Service::CloudSql | Service::Azure) | None) => {
            expiry_variables(report, seen, service)
        }
    }
    report.otherwise_ok(
        EXPIRY,
        format!("The binlog is kept for at least {DAYS_MIN} days."),
    );
}

fn rds_retention(report: &mut Report, seen: &Observation, service: Service) {
    let Some(hours) = seen.variables.get(RDS_RETENTION) else {
        let text = format!(
            "{service} purges the binlog after '{RDS_RETENTION}', which this account cannot read. Check it \
             with `CALL mysql.rds_show_configuration`, or grant SELECT on mysql.rds_configuration."
        );
        return report.skip(EXPIRY, text);
    };
    let text = match hours.parse::<u64>() {
        Ok(hours) if hours >= DAYS_MIN * 24 => return,
        Ok(hours) => format!("{service} purges the binlog after {hours} h. {GAP}"),
        Err(_) => format!(
            "'{RDS_RETENTION}' is not set, so {service} can purge the binlog within minutes. {GAP}"
        ),
    };
    let fix = format!("Run `CALL mysql.rds_set_configuration('{RDS_RETENTION}', 168)`.");
    report.warn(EXPIRY, text, &fix);
}

fn expiry_variables(report: &mut Report, seen: &Observation, service: Option<Service>) {
    let number = |name: &str| seen.variable(name).parse::<u64>().ok();
    let seconds = number("binlog_expire_logs_seconds");
    let expiry_s = seconds.unwrap_or(0) + number("expire_logs_days").unwrap_or(0) * DAY_S;
    let expires = seen.variable("binlog_expire_logs_auto_purge") != "OFF";
    let is_azure = service == Some(Service::Azure);
    let fix = if seconds.is_some() || is_azure {
        set(
            seen,
            "binlog_expire_logs_seconds",
            &(DAYS_MIN * DAY_S).to_string(),
        )
    } else {
        set(seen, "expire_logs_days", &DAYS_MIN.to_string())
    };
    let size_limit = ["binlog_space_limit", "max_binlog_total_size"]
        .into_iter()
        .find(|name| number(name) > Some(0));
    if is_azure && seconds == Some(0) {
        let text = format!(
            "binlog_expire_logs_seconds is 0, so Azure can purge the binlog within minutes. {GAP}"
        );
        report.warn(EXPIRY, text, &fix);
    } else if (expires || is_azure) && (1..DAYS_MIN * DAY_S).contains(&expiry_s) {
        report.warn(
            EXPIRY,
            format!("The binlog expires after {expiry_s} s. {GAP}"),
            &fix,
        );
    } else if let Some(service) = service.filter(|_| !is_azure || seconds.is_none()) {
        let text = format!(
            "{service} has its own binlog retention, which SQL does not show. Check in its console that it \
             is at least {DAYS_MIN} days."
        );
        report.skip(EXPIRY, text);
    } else if let Some(name) = size_limit {
        let text = format!(
            "{name} purges the binlog by size. Check that it holds {DAYS_MIN} days of writes."
        );
        report.skip(EXPIRY, text);
    }
}

/// canal searches by time by decrementing the number in the current file's name.
pub(super) fn check_names(
    report: &mut Report,
    evidence: &Evidence<'_>,
    source: Option<&Observation>,
) {
    const EFFECT: &str = "Tools that search the binlog by time, such as canal, cannot go back past a change \
        of the base name.";
    let files = evidence.files.iter().flatten();
    let stored: BTreeSet<&str> = files.map(|name| without_number(name)).collect();
    if stored.len() > 1 {
        let names = Vec::from_iter(stored).join(", ");
        let text = format!("The stored binlog files have different base names: {names}. {EFFECT}");
        let fix = "Start such tools by GTID until the older files are purged, and use the same log_bin base \
            name on all servers.";
        report.warn(NAMES, text, fix);
    }
    if let Some(own) = source.and_then(base_name) {
        for (server, observed) in &evidence.candidates {
            if let Some(other) = observed.as_ref().ok().and_then(base_name)
                && other != own
            {
                let text = format!(
                    "The binlog base name is {own} on the source, but {other} on candidate {server}. {EFFECT}"
                );
                let fix =
                    format!("If you use such a tool, restart the candidate with log_bin = {own}.");
                report.warn(NAMES, text, &fix);
            }
        }
    }
    if evidence.files.is_none() {
        report.skip(NAMES, "Cannot list the stored binlog files.");
    }
    report.otherwise_ok(NAMES, "The stored binlog files have the same base name.");
}

fn without_number(file: &str) -> &str {
    file.rsplit_once('.').map_or(file, |(base, _)| base)
}

fn base_name(seen: &Observation) -> Option<&str> {
    let path = seen.variable("log_bin_basename");
    path.rsplit(['/', '\\'])
        .next()
        .filter(|name| !name.is_empty())
}
