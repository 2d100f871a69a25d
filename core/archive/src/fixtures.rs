//! Builds logs and archives for unit tests. File `n` is called `b.n`, has the transactions `10n - 9`
//! to `10n`, and starts at entry `100n`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use kingbus_base::types::{Index, SegmentId, Span};
use kingbus_binlog::gtid::GtidSet;
use kingbus_binlog::scn::Scn;
use kingbus_log::state::index::{BinlogFile, ListedFile};

use super::{
    Contents, LogState, Manifest, ManifestRead, Object, ObjectName, Objects, Part, RetainedStart,
    SummaryPolicy,
};

pub(crate) fn gtids(first: u64, last: u64) -> GtidSet {
    let text = format!("3e11fa47-71ca-11e1-9e33-c80aa9429562:{first}-{last}");
    text.parse().unwrap_or_default()
}

pub(crate) fn files(numbers: RangeInclusive<u64>) -> Vec<ListedFile> {
    let file = |n| ListedFile {
        file: BinlogFile {
            ordinal: n,
            name: format!("b.{n}"),
            raise: 0,
            first: Index(100 * n),
            span: Span {
                segment: SegmentId(1),
                offset: 0,
                len: 0,
            },
            events_from: 0,
            format_len: 0,
            header_len: 0,
            mark: Default::default(),
            checksum: true,
            log_bytes: 0,
        },
        bytes: 1_000,
        gtids: gtids(10 * n - 9, 10 * n),
        last_commit_us: Some(n),
        commit_times: None,
    };
    numbers.map(file).collect()
}

/// A leader that has purged the files before `n`, and is writing file 9.
pub(crate) fn leader_from(n: u64) -> LogState {
    LogState {
        is_leader: true,
        term: 1,
        first: Index(100 * n),
        start: RetainedStart {
            purged: gtids(1, 10 * n - 10),
            scn: Scn(10 * n - 9),
            file: Some(format!("b.{n}")),
        },
        current_file: "b.9".to_owned(),
        executed: gtids(1, 90),
        abandoned: GtidSet::new(),
        is_streaming: true,
        source_version: None,
        archived: None,
    }
}

/// File `n` was archived at second `1000n`.
pub(crate) fn manifest(n: u64) -> Manifest {
    Manifest {
        name: format!("b.{n}"),
        before: gtids(1, 10 * n - 10).into(),
        gtids: gtids(10 * n - 9, 10 * n),
        scn: Scn(10 * n),
        object_bytes: Some(100),
        archived_s: 1_000 * n,
        ..Manifest::default()
    }
}

/// The objects of an archive. Each has 100 bytes.
#[derive(Clone, Default)]
pub(crate) struct Storage {
    objects: Objects,
    manifests: BTreeMap<ObjectName, ManifestRead>,
    pub(crate) unreadable: BTreeSet<ObjectName>,
    now_us: u64,
}

impl Storage {
    pub(crate) fn of(numbers: &[u64]) -> Storage {
        let mut storage = Storage::default();
        numbers.iter().for_each(|n| storage.close(*n));
        storage
    }

    pub(crate) fn name(text: &str) -> ObjectName {
        ObjectName::parse(text).expect("an object name")
    }

    pub(crate) fn set_clock_s(&mut self, seconds: u64) {
        self.now_us = seconds * 1_000_000;
    }

    pub(crate) fn close(&mut self, n: u64) {
        self.add(manifest(n));
    }

    /// Adds a partial manifest of file `n`, with one transaction per part.
    pub(crate) fn with_partial(mut self, n: u64, ids: &[u32]) -> Storage {
        let (parts, count) = (ids.iter().zip(1..), ids.len() as u64);
        let parts = parts.map(|(&id, nth)| Part {
            id,
            bytes: 100,
            object_bytes: 100,
            end: 100 * nth,
            ..Part::default()
        });
        self.add(Manifest {
            bytes: 100 * count,
            gtids: gtids(10 * n - 9, 10 * n - 10 + count),
            scn: Scn(10 * n - 10 + count),
            parts: parts.collect(),
            ..manifest(n)
        });
        self
    }

    pub(crate) fn add(&mut self, file: Manifest) {
        for (name, _) in file.objects() {
            if !self.objects.contains_key(&name) {
                self.put(&name.to_string(), None);
            }
        }
        let name = file.object().to_string();
        self.put(&name, Some(ManifestRead::Valid(Arc::new(file))));
    }

    /// Does what the leader does after a full listing.
    pub(crate) fn summarize(&mut self, contents: &Contents, policy: &SummaryPolicy) {
        let changes = contents.summary_changes(policy);
        for (summary, _) in changes.new {
            let name = summary.object().to_string();
            self.put(
                &(name.trim_end_matches("summary").to_owned() + "manifests"),
                None,
            );
            self.add(summary);
        }
        for name in changes.outdated {
            self.remove(&name.to_string());
        }
    }

    pub(crate) fn put(&mut self, name: &str, read: Option<ManifestRead>) {
        self.now_us += 1;
        let object = Object {
            bytes: 100,
            written_us: self.now_us,
            etag: 0,
        };
        self.objects.insert_mut(Storage::name(name), object);
        self.manifests
            .extend(read.map(|read| (Storage::name(name), read)));
    }

    pub(crate) fn object(&mut self, name: &str) -> &mut Object {
        self.objects.get_mut(&Storage::name(name)).expect(name)
    }

    pub(crate) fn remove(&mut self, name: &str) {
        assert!(self.objects.remove_mut(&Storage::name(name)), "{name}");
    }

    pub(crate) fn listing(&self) -> Vec<(ObjectName, Object)> {
        let objects = self.objects.iter();
        objects
            .map(|(name, object)| (name.clone(), object.clone()))
            .collect()
    }

    pub(crate) fn read(&self, name: &ObjectName) -> ManifestRead {
        self.manifests[name].clone()
    }

    pub(crate) fn contents(&self) -> Contents {
        let names = self
            .objects
            .keys()
            .filter(|name| Contents::must_read(name, &self.objects));
        let manifests = names.map(|name| (name, &self.manifests[name]));
        Contents::new(self.objects.clone(), manifests, &self.unreadable)
    }
}
