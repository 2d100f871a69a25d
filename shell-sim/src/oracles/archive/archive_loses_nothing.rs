//! Checks the archive against the record of the log (docs/internals/archive.md): manifests are true,
//! a required archive has everything that is purged, and nothing is deleted before it expires.

use kingbus_archive::{Contents, Manifest, ObjectKind, ObjectName, RetainedStart};
use kingbus_base::types::Index;
use kingbus_binlog::gtid::GtidSet;

use crate::models::bucket::{Body, Bucket};
use crate::oracles::{OneHistory, Violation, number};

fn wrong(node: usize, text: String) -> Result<(), Violation> {
    let text = format!("node {} {text}", number(node));
    Err(Violation::new("archive_loses_nothing", text))
}

/// Checks a node whose log now starts at the entry `first`, under `archive.required`.
pub fn purged_is_archived(
    node: usize,
    first: Index,
    bucket: &Bucket,
    history: &OneHistory,
) -> Result<(), Violation> {
    let purged = history.executed_before(first).minus(&history.never_had());
    match purged.minus(&bucket.restorable()).minus(&bucket.expired) {
        lost if lost.is_empty() => Ok(()),
        lost => wrong(
            node,
            format!("has purged {lost}, which is missing from the archive"),
        ),
    }
}

/// Checks a manifest that a node writes for the file that starts at the entry `first`.
pub fn manifest_is_true(
    node: usize,
    (file, first): (&Manifest, Index),
    bucket: &Bucket,
    history: &OneHistory,
) -> Result<(), Violation> {
    let (name, never_had) = (file.object(), history.never_had());
    let before = history.executed_before(first).minus(&never_had);
    if file.before.minus(&never_had) != before {
        return wrong(
            node,
            format!("puts {name} after {}, not {before}", file.before),
        );
    }
    match bucket.content_of(file) {
        Some(content) if content != file.gtids => wrong(
            node,
            format!("lists {} in {name}, not {content}", file.gtids),
        ),
        Some(_) | None => Ok(()),
    }
}

/// Checks a delete, and returns the transactions that it lets expire. Files that were archived before
/// `expiry_us` may expire, if they are `purged`.
pub fn delete_is_allowed(
    node: usize,
    name: &ObjectName,
    (expiry_us, purged): (u64, &GtidSet),
    bucket: &Bucket,
) -> Result<GtidSet, Violation> {
    let manifest = bucket
        .objects
        .get(&ObjectName::new(&name.file, ObjectKind::Manifest));
    match (
        name.kind,
        manifest.map(|one| (&one.body, one.listed.written_us)),
    ) {
        // The nodes have these. A run converges only if the store can restore them, too.
        (ObjectKind::Part(_) | ObjectKind::PartialManifest(_), _) => Ok(GtidSet::new()),
        _ if !bucket.objects.contains_key(name) => Ok(GtidSet::new()),
        (_, Some((Body::Manifest(file), written_us)))
            if written_us < expiry_us && purged.contains_set(&file.gtids) =>
        {
            Ok(file.gtids.clone())
        }
        _ => wrong(node, format!("deletes {name}, which has not expired")).map(|()| GtidSet::new()),
    }
}

/// Checks a node that writes or deletes an object.
pub fn archive_is_own(node: usize, has_listed_foreign_file: bool) -> Result<(), Violation> {
    if has_listed_foreign_file {
        return wrong(
            node,
            "changes an archive that holds another history".to_owned(),
        );
    }
    Ok(())
}

/// Checks a manifest that a node plans to write against the files of other clusters that it has listed.
pub fn histories_stay_apart(
    node: usize,
    new: &Manifest,
    listed: &Contents,
    start: &RetainedStart,
) -> Result<(), Violation> {
    let order = |file: &Manifest| {
        let number = file.name.rsplit('.').next().map(str::parse::<u64>);
        (number.and_then(Result::ok), file.name.clone())
    };
    let next = listed
        .closed()
        .files()
        .iter()
        .find(|file| order(file) >= order(new));
    let overlapping = next.filter(|file| !file.before.contains_set(&new.gtids));
    let last = listed.all().files().last();
    let before_gap = last.filter(|file| {
        start.starts_after(&file.name) && file.scn.number() + 1 < start.scn.number()
    });
    for file in overlapping.into_iter().chain(before_gap) {
        if file.cluster != new.cluster {
            return wrong(
                node,
                format!("puts {} next to {} of another history", new.name, file.name),
            );
        }
    }
    Ok(())
}
