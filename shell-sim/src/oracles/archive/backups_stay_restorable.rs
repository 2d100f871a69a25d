//! Checks that expiry never removes the last good backup, or binlog that a remaining backup needs
//! (docs/internals/archive.md).

use kingbus_archive::{Backup, DrillResult, ObjectKind, ObjectName};
use kingbus_binlog::gtid::GtidSet;

use crate::models::bucket::Bucket;
use crate::oracles::{Violation, number};

fn wrong(node: usize, text: String) -> Result<(), Violation> {
    let text = format!("node {} {text}", number(node));
    Err(Violation::new("backups_stay_restorable", text))
}

/// Checks a delete that lets these transactions expire.
pub fn binlog_is_not_needed(
    node: usize,
    expired: &GtidSet,
    bucket: &Bucket,
) -> Result<(), Violation> {
    match bucket
        .backups()
        .find(|backup| !backup.gtids.contains_set(expired))
    {
        Some(backup) => wrong(
            node,
            format!("deletes {expired}, which {} needs", backup.name),
        ),
        None => Ok(()),
    }
}

/// Checks the delete of a backup's object. Those that were written before `expiry_us` may expire.
pub fn backup_may_be_deleted(
    node: usize,
    name: &ObjectName,
    expiry_us: u64,
    bucket: &Bucket,
) -> Result<(), Violation> {
    let Some(stored) = bucket.objects.get(name) else {
        return Ok(());
    };
    let is_marker = matches!(name.kind, ObjectKind::Checked | ObjectKind::Corrupt(_));
    if stored.listed.written_us >= expiry_us && !is_marker {
        return wrong(node, format!("deletes {name}, which has not expired"));
    }
    let Some(own) = bucket.backups().find(|backup| backup.name == name.file) else {
        return Ok(());
    };
    if name.kind != ObjectKind::Backup {
        return wrong(node, format!("deletes {name} before its manifest"));
    }
    let mut others = bucket.backups().filter(|other| other.name != own.name);
    let replaces_it = |other: &Backup| {
        other.gtids.contains_set(&own.gtids)
            && is_trusted(other, bucket)
            && (other.inexact.is_none() || own.inexact.is_some())
    };
    if !others.any(replaces_it) {
        return wrong(node, format!("deletes {name}, the last good backup"));
    }
    Ok(())
}

/// Only a drill that passes answers a caveat.
fn is_trusted(backup: &Backup, bucket: &Bucket) -> bool {
    match bucket.drill_of(backup) {
        Some(result) => result == DrillResult::Equal,
        None => backup.caveat.is_none(),
    }
}
