//! Checks the archive against the record of the log (docs/internals/archive.md): manifests and positions
//! are true, a required archive has everything that is purged, and nothing is deleted before it expires.

use kingbus_archive::{Contents, Manifest, ObjectKind, ObjectName, RetainedStart};
use kingbus_base::types::Index;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::consumers::Consumer;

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
    if file.before.to_set().minus(&never_had) != before {
        return wrong(
            node,
            format!("puts {name} after {}, not {before}", file.before.to_set()),
        );
    }
    let number = history.purged().count() + before.count() + file.gtids.count();
    if file.scn.number() != number {
        return wrong(
            node,
            format!("ends {name} at {}, not {number}", file.scn.number()),
        );
    }
    let json = serde_json::to_vec(file).expect("it has no maps");
    let read = serde_json::from_slice::<Manifest>(&json);
    if !read.is_ok_and(|read| read == *file && read.check(&name).is_ok()) {
        return wrong(node, format!("puts {name}, which does not read back"));
    }
    match bucket.content_of(file) {
        Some(content) if content != file.gtids => wrong(
            node,
            format!("lists {} in {name}, not {content}", file.gtids),
        ),
        Some(_) | None => Ok(()),
    }
}

/// Checks a position that a node is about to store, while its log starts at the entry `first`.
pub fn position_is_archived(
    node: usize,
    position: &Consumer,
    first: Index,
    bucket: &Bucket,
    history: &OneHistory,
) -> Result<(), Violation> {
    let Consumer { scn, entry, .. } = *position;
    let stored = history.transactions();
    let passed = &stored[..stored.partition_point(|stored| stored.index < entry)];
    let number = history.purged().count() + passed.len() as u64;
    // The initial pin has no SCN.
    if ![0, number].contains(&scn.number()) {
        return wrong(
            node,
            format!("stores {scn} for entry {entry}, which follows {number}"),
        );
    }
    for stored in passed.iter().filter(|stored| stored.index >= first) {
        let gtid = stored.recipe.gtid;
        if !bucket.archived.contains(&gtid) {
            return wrong(node, format!("releases {gtid} before it is archived"));
        }
    }
    Ok(())
}

/// Checks that the range which a listing offers for a restore has no gap, and no visible corruption.
pub fn recoverable_is_true(
    node: usize,
    listed: &Contents,
    bucket: &Bucket,
    history: &OneHistory,
) -> Result<(), Violation> {
    let Some(range) = listed.recoverable() else {
        return Ok(());
    };
    let mut missing = range
        .gtids
        .minus(&bucket.restorable())
        .minus(&bucket.silently_corrupt());
    let newest_first = history
        .transactions()
        .iter()
        .rev()
        .map(|stored| stored.recipe.gtid);
    for gtid in newest_first.skip_while(|gtid| !range.gtids.contains(gtid)) {
        if !range.gtids.contains(&gtid) && !range.before.contains(&gtid) {
            missing.add(gtid);
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    wrong(
        node,
        format!("offers {range:?} for a restore, without {missing}"),
    )
}

/// Checks that expiry deletes the oldest file first, and its manifest last.
pub fn expiry_is_in_order(
    node: usize,
    name: &ObjectName,
    listed: &Contents,
    bucket: &Bucket,
) -> Result<(), Violation> {
    if name.kind != ObjectKind::Manifest {
        return Ok(());
    }
    let files = listed.closed().lineage().iter().rev();
    for file in files.skip_while(|file| file.name != name.file) {
        // A deposed leader may have uploaded it again since the listing.
        let data = bucket.objects.get(&file.data_object());
        if data.is_some_and(|data| data.listed.written_us / 1_000_000 <= file.archived_s) {
            return wrong(
                node,
                format!("deletes {name} before {}", file.data_object()),
            );
        }
    }
    Ok(())
}

/// Checks that the delete of a part or its manifest has left the transactions `restorable` in other objects.
pub fn part_was_superseded(
    node: usize,
    name: &ObjectName,
    restorable: &GtidSet,
    bucket: &Bucket,
) -> Result<(), Violation> {
    let lost = restorable
        .minus(&bucket.restorable())
        .minus(&bucket.expired);
    if lost.is_empty() {
        return Ok(());
    }
    wrong(node, format!("deletes {name}, the only copy of {lost}"))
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
