//! Benchmarks the events whose cost must not depend on an installation's size, at two sizes.

use std::collections::BTreeSet;
use std::sync::Arc;

use kingbus_archive::{BackupPolicy, ListingCache, Manifest, ManifestRead, Object, Recovery};
use kingbus_base::version::Version;
use kingbus_binlog::Flavor;
use kingbus_binlog::gtid::GtidSet;
use kingbus_binlog::scn::Scn;
use kingbus_schema::{EncodedTables, History, Statement};

use crate::count;
use crate::gtids::{SOURCES, executed, tsid};

const TIMES: u64 = 10;

pub(crate) fn cases() {
    for size in [200, 2_000] {
        archived_file(size);
        expiry(size);
        ddl(size);
        upload(size);
    }
}

fn archive(files: u64) -> ListingCache {
    let mut cache = ListingCache::default();
    (1..=files).for_each(|number| add_file(&mut cache, number));
    cache
}

fn archived_file(files: u64) {
    let mut cache = archive(files);
    cache.contents(BTreeSet::new());
    count(
        &format!("archive: evaluate a file after {files}"),
        TIMES,
        || {
            for number in files + 1..=files + TIMES {
                add_file(&mut cache, number);
                assert!(cache.contents(BTreeSet::new()).problems(None).is_empty());
            }
        },
    );
}

/// Each round and each status asks this.
fn expiry(files: u64) {
    let contents = archive(files).contents(BTreeSet::new());
    let policy = BackupPolicy {
        keep_s: Some(86_400),
        ..BackupPolicy::default()
    };
    count(
        &format!("archive: check the expiry of {files} files"),
        TIMES,
        || {
            for _ in 0..TIMES {
                assert!(Recovery::new(&contents, None).alerts(policy, 0).is_empty());
            }
        },
    );
}

fn add_file(cache: &mut ListingCache, number: u64) {
    let mut gtids = GtidSet::new();
    gtids.add_range(tsid(SOURCES), number + 1, number + 1);
    let file = Manifest {
        name: format!("binlog.{number:06}"),
        scn: Scn(number),
        before: executed(number).into(),
        gtids,
        ..Manifest::default()
    };
    for name in [file.data_object(), file.object()] {
        cache.set(name, Some(Object::default()));
    }
    cache.set_read(file.object(), ManifestRead::Valid(Arc::new(file)));
}

fn history(tables: u64) -> History {
    let table = |n| {
        (
            ("d".to_owned(), format!("t{n}")),
            "CREATE TABLE t (id INT)".to_owned(),
        )
    };
    let mut history = History::default();
    history.read(
        Flavor::MySql,
        false,
        &[],
        &Vec::from_iter((0..tables).map(table)),
    );
    history.forget_before(1);
    history
}

/// Each upload stores the history.
fn upload(tables: u64) {
    let history = history(tables);
    let mut encoded = EncodedTables::default();
    history.encode_reusing(Version::LAST, &mut encoded);
    count(
        &format!("schema: encode {tables} unchanged tables"),
        TIMES,
        || {
            for _ in 0..TIMES {
                assert!(
                    history
                        .encode_reusing(Version::LAST, &mut encoded)
                        .is_some()
                );
            }
        },
    );
}

/// A stream holds the history from before each statement.
fn ddl(tables: u64) {
    let mut history = history(tables);
    count(
        &format!("schema: rename one of {tables} tables"),
        TIMES,
        || {
            for n in 0..TIMES {
                let held = history.clone();
                let statement = Statement {
                    text: format!("RENAME TABLE d.t{n} TO d.u{n}").into(),
                    ..Statement::default()
                };
                history.follow(2 + n, &statement);
                history.forget_before(1);
                drop(held);
            }
        },
    );
}
