//! Finds what would make a restore fail, hang, or end with wrong data without an error.

use kingbus_binlog::gtid::GtidSet;
use kingbus_mysql::{DifferentSetting, Observation, Privilege, printable};

use crate::error::RestoreError;
use crate::server::{Server, is_of_restore, name_in};
use crate::{Settings, Target, mariadb, series};

const PRIVILEGES: [Privilege; 5] = [
    Privilege::ReplicationClient,
    Privilege::ReplicationSlaveAdmin,
    Privilege::Reload,
    Privilege::Event,
    Privilege::SystemVariablesAdmin,
];

/// Variables with which the applier skips transactions or errors, and their harmless values.
const STRICT: [(&str, &str); 3] = [
    ("replica_skip_errors", "OFF"),
    ("replica_exec_mode", "STRICT"),
    ("sql_replica_skip_counter", "0"),
];

/// Returns each reason not to restore this server, with its remedy.
pub(crate) fn blockers(server: &Server<'_>, target: &Target, settings: &Settings) -> Vec<String> {
    let seen = &server.seen;
    if let Some(blocker) = identity_blocker(seen, target) {
        return vec![blocker];
    }
    let mut all = backup_blockers(server, target, settings);
    // The applier of an interrupted restore logs a transaction before it advances its position.
    if !server.channel().is_some_and(|channel| channel.applier) {
        all.extend(mariadb::binlog_blocker(
            &server.logged,
            &seen.replicated,
            target,
        ));
    }
    if !seen.executed.contains_set(&target.expected) {
        // A binlog or an interrupted restore would show how far the server is.
        if server.logged.is_empty() && server.channel().is_none() && !settings.is_position_confirmed
        {
            all.extend(mariadb::promotion_blocker(&seen.replicated, target));
        }
        all.extend(mariadb::setting_blockers(seen));
        all.extend(server_blockers(seen, target));
        all.extend(server.enabled_event.iter().map(|event| {
            format!(
                "Scheduled events such as {event} would change data during the restore. Run SET GLOBAL \
                 event_scheduler = OFF, and restore the backup again if one has already run."
            )
        }));
    }
    all.extend(channel_blockers(server));
    all
}

pub(crate) fn identity_blocker(seen: &Observation, target: &Target) -> Option<String> {
    if target.known.of_uuid(seen.uuid).is_empty() {
        return None;
    }
    Some(match seen.uuid.as_mariadb() {
        Some((_, id)) => format!(
            "The server's ID {id} occurs in the binlog, so it is a source or a copy of one. Never restore \
             onto a source. If it is a copy, change its server_id."
        ),
        None => format!(
            "The server's UUID {} occurs in the binlog, so it is a source or a copy of one. Never restore \
             onto a source. If it is a copy, delete auto.cnf from its data directory and restart it.",
            seen.uuid
        ),
    })
}

/// Returns the server's GTIDs that are not from this binlog's history.
pub(crate) fn local_gtids(seen: &Observation, target: &Target) -> GtidSet {
    let mut local = seen.executed.clone();
    for tsid in target.known.tsids() {
        local.subtract(&seen.executed.of_uuid(tsid.uuid));
    }
    local
}

fn backup_blockers(server: &Server<'_>, target: &Target, settings: &Settings) -> Vec<String> {
    let (executed, mut all) = (&server.seen.executed, Vec::new());
    let local = local_gtids(&server.seen, target);
    all.extend(later_blocker(&executed.minus(&local), target));
    all.extend(abandoned_blocker(executed, target));
    all.extend(local_blocker(&server.seen, target, settings));
    // The backup of a server that has only just got GTIDs has none.
    let may_lack_gtids =
        settings.allows_local_changes || settings.is_position_confirmed && executed.is_empty();
    if server.has_databases && !executed.intersects(&target.known) && !may_lack_gtids {
        let remedy = match server.seen.is_mariadb() {
            true => {
                "gtid_slave_pos to the backup's position (mariadb-dump does with --gtid --master-data)"
            }
            false => {
                "gtid_purged to the backup's GTID set (mysqldump does with --set-gtid-purged=ON)"
            }
        };
        all.push(format!(
            "The server has databases but none of the source's GTIDs, so it is not known where the backup \
             ends. Give --backup-gtids, or set {remedy}. If a load was interrupted, start again with an \
             empty server."
        ));
    } else {
        all.extend(gap_blocker(executed, target));
    }
    all
}

pub(crate) fn local_blocker(
    seen: &Observation,
    target: &Target,
    settings: &Settings,
) -> Option<String> {
    let local = local_gtids(seen, target);
    if local.is_empty() {
        return None;
    }
    if seen.is_mariadb() {
        return Some(format!(
            "The server has logged transactions of its own, up to {}. If they came from loading the backup, \
             run RESET MASTER and load it again with sql_log_bin = 0.",
            shown(&local)
        ));
    }
    (!settings.allows_local_changes).then(|| {
        format!(
            "The server has transactions that are not from this binlog: {}. Check that the backup is of \
             this source. If they are harmless, such as the creation of an account, use \
             --allow-local-changes.",
            shown(&local)
        )
    })
}

pub(crate) fn later_blocker(executed: &GtidSet, target: &Target) -> Option<String> {
    let later = executed.minus(&target.expected);
    (!later.is_empty()).then(|| {
        format!(
            "The server already has transactions from after the target: {}. Restore an older backup.",
            shown(&later)
        )
    })
}

pub(crate) fn abandoned_blocker(executed: &GtidSet, target: &Target) -> Option<String> {
    let applied = executed.applied_of(&target.abandoned);
    (!applied.is_empty()).then(|| {
        format!(
            "The backup has abandoned transactions, which the source does not: {}. Restore another one.",
            shown(&applied)
        )
    })
}

pub(crate) fn gap_blocker(executed: &GtidSet, target: &Target) -> Option<String> {
    let missing = target.expected.minus(executed).minus(&target.available);
    (!missing.is_empty()).then(|| {
        format!(
            "Neither the backup nor the nodes or the archive have these transactions: {}. If `kingbus \
             archive verify` names a corrupt or missing object, put it back. Otherwise restore a backup that \
             contains them.",
            shown(&missing)
        )
    })
}

pub(crate) fn server_blockers(seen: &Observation, target: &Target) -> Vec<String> {
    let mut all = Vec::new();
    if !seen.is_on("gtid_mode") && !seen.is_mariadb() {
        all.push(
            "GTIDs are off. Start the server with gtid_mode=ON and enforce_gtid_consistency=ON."
                .to_owned(),
        );
    }
    let server_id = seen.variable("server_id").parse().unwrap_or(0);
    if server_id == 0 || target.server_ids.contains(&server_id) {
        all.push(format!(
            "The server has server_id {server_id}, {}. Set another server_id in its option file and \
             restart it.",
            match server_id {
                0 => "with which it cannot replicate",
                _ => "like a source, and would silently skip that source's transactions",
            }
        ));
    }
    if let Some((major, minor)) = target
        .release
        .map(series)
        .filter(|of| *of > series(seen.release()))
    {
        all.push(format!(
            "The binlog is from {} {major}.{minor}, and the server runs {}. \
             Use {major}.{minor} or later.",
            seen.release().flavor(),
            seen.version
        ));
    }
    for (name, strict) in STRICT {
        let value = seen.variable(name);
        if !value.is_empty() && value != strict {
            let name = name_in(seen.release(), name);
            all.push(format!(
                "{name} is {value}, which hides errors. Set it to {strict}."
            ));
        }
    }
    if seen
        .variable("replica_type_conversions")
        .contains("ALL_LOSSY")
    {
        let name = name_in(seen.release(), "replica_type_conversions");
        all.push(format!(
            "{name} lets the server truncate values. Run SET GLOBAL {name} = ''."
        ));
    }
    if seen.semi_sync().is_some() {
        let role = if seen.has_old_semi_sync {
            "master"
        } else {
            "source"
        };
        all.push(format!(
            "Commits would wait for a semi-sync replica. Run SET GLOBAL rpl_semi_sync_{role}_enabled = OFF."
        ));
    }
    let different = DifferentSetting::between(&target.source_variables, &seen.variables);
    for setting in different.iter().filter(|one| one.changes_data()) {
        all.push(format!("The server {setting}, or add --ignore-settings."));
    }
    if let Some(grant) = seen.missing_grant(&PRIVILEGES) {
        all.push(format!(
            "The account is missing privileges. Run SET sql_log_bin = 0; {grant};"
        ));
    }
    all
}

/// Filters show only on a channel, so these checks are repeated once there is one.
pub(crate) fn channel_blockers(server: &Server<'_>) -> Vec<String> {
    let seen = &server.seen;
    let replica = seen.dialect().replica();
    let channels = seen.channels.iter().flatten();
    let blockers = channels.filter_map(|channel| match is_of_restore(channel) {
        true if channel.filters.is_empty() || server.filters.keep_user_data() => None,
        true => Some(format!(
            "Replication filters would leave out changes: {}. Restart the server without them.",
            channel.filters
        )),
        false => Some(format!(
            "The server has a replication channel to {}:{}, which would take it past the target. A backup of \
             a replica has that replica's channel. If it has run, load the backup again and start it with \
             --skip-{}-start. Then run STOP {replica}; RESET {replica} ALL;",
            channel.host, channel.port, replica.to_lowercase()
        )),
    });
    blockers.collect()
}

pub(crate) fn shown(gtids: &GtidSet) -> String {
    printable(&gtids.to_string().replace('\n', ""))
}

pub(crate) fn refuse(blockers: Vec<String>) -> Result<(), RestoreError> {
    if blockers.is_empty() {
        return Ok(());
    }
    Err(RestoreError::Blocked(blockers))
}
