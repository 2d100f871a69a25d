//! Names the objects of an archive. Any other object in the same location is ignored.
//!
//! Older versions list only `.json`, `.zst` and `.zst.enc`, so they never see the other kinds.

use std::fmt;

use kingbus_base::shared::SharedMap;

/// The name of an object that belongs to a binlog file, a backup, a drill, a summary or the settings.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectName {
    pub file: String,
    pub kind: ObjectKind,
}

/// What an object holds. The IDs are random, so that an upload never overwrites another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ObjectKind {
    /// `NAME.json`: the manifest of a closed file.
    Manifest,
    /// `NAME.zst`: a closed file.
    Plain,
    /// `NAME.zst.enc`: a closed file, encrypted.
    Encrypted,
    /// `NAME.ID.partial`: the manifest of the open file, up to the end of the part with this ID.
    PartialManifest(u32),
    /// `NAME.ID.part`: a range of the open file.
    Part(u32),
    /// `NAME.ID.schemas`: the schema history that covers the file.
    Schemas(u32),
    /// `NAME.backup`: the manifest of a backup. Its objects are deleted in this order.
    Backup,
    /// `NAME.NUMBER.piece`: a range of a backup.
    Piece(u32),
    /// `NAME.checked`: the leader has read the whole backup at this time.
    Checked,
    /// `NAME.NUMBER.corrupt`: a reader has found that piece corrupt, or with 0 the data of that binlog file.
    Corrupt(u32),
    /// `NAME.started`: what was known of a backup at its start.
    Started,
    /// `NAME.drill`: the record of a drill.
    Drill,
    /// `stream.NUMBER.settings`: the stream's settings. The highest number is the current version.
    Settings(u32),
    /// `summary.BLOCK.FINGERPRINT.summary`: one manifest for a thousand files.
    Summary(u32),
    /// `summary.BLOCK.FINGERPRINT.manifests`: a copy of their manifests, compressed.
    Manifests(u32),
}

/// An object as the storage lists it. Any change to the object changes this value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Object {
    pub bytes: u64,
    /// Last modification by the storage's clock, in Unix microseconds.
    pub written_us: u64,
    /// A hash of the ETag, or the inode of a file.
    pub etag: u64,
}

/// A listing of the storage.
pub type Objects = SharedMap<ObjectName, Object>;

impl ObjectName {
    pub fn new(file: &str, kind: ObjectKind) -> ObjectName {
        ObjectName {
            file: file.to_owned(),
            kind,
        }
    }

    /// Names the marker of a closed binlog file whose data is corrupt.
    pub fn corruption_marker(file: &str) -> ObjectName {
        ObjectName::new(file, ObjectKind::Corrupt(0))
    }

    /// Returns `None` if kingbus never writes an object of this name.
    pub fn parse(name: &str) -> Option<ObjectName> {
        let (stem, suffix) = name.rsplit_once('.')?;
        let with_id = |kind: fn(u32) -> ObjectKind| {
            let (file, id) = stem.rsplit_once('.')?;
            Some((file, kind(u32::from_str_radix(id, 16).ok()?)))
        };
        let (file, kind) = match suffix {
            "json" => (stem, ObjectKind::Manifest),
            "zst" => (stem, ObjectKind::Plain),
            "enc" => (stem.strip_suffix(".zst")?, ObjectKind::Encrypted),
            "partial" => with_id(ObjectKind::PartialManifest)?,
            "part" => with_id(ObjectKind::Part)?,
            "schemas" => with_id(ObjectKind::Schemas)?,
            "backup" => (stem, ObjectKind::Backup),
            "piece" => with_id(ObjectKind::Piece)?,
            "checked" => (stem, ObjectKind::Checked),
            "corrupt" => with_id(ObjectKind::Corrupt)?,
            "started" => (stem, ObjectKind::Started),
            "drill" => (stem, ObjectKind::Drill),
            "settings" => with_id(ObjectKind::Settings)?,
            "summary" => with_id(ObjectKind::Summary)?,
            "manifests" => with_id(ObjectKind::Manifests)?,
            _ => return None,
        };
        Some(ObjectName::new(file, kind)).filter(|parsed| parsed.to_string() == name)
    }

    pub fn is_manifest(&self) -> bool {
        matches!(
            self.kind,
            ObjectKind::Manifest | ObjectKind::PartialManifest(_) | ObjectKind::Backup
        )
    }

    /// Whether it belongs to a binlog file.
    pub fn is_binlog(&self) -> bool {
        self.kind < ObjectKind::Backup
    }

    /// Returns the name that encryption binds the object's blocks to.
    pub fn encryption_context(&self) -> String {
        match self.kind {
            ObjectKind::Encrypted => self.file.clone(),
            _ => self.to_string(),
        }
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let file = &self.file;
        match self.kind {
            ObjectKind::Manifest => write!(f, "{file}.json"),
            ObjectKind::Plain => write!(f, "{file}.zst"),
            ObjectKind::Encrypted => write!(f, "{file}.zst.enc"),
            ObjectKind::PartialManifest(id) => write!(f, "{file}.{id:08x}.partial"),
            ObjectKind::Part(id) => write!(f, "{file}.{id:08x}.part"),
            ObjectKind::Schemas(id) => write!(f, "{file}.{id:08x}.schemas"),
            ObjectKind::Backup => write!(f, "{file}.backup"),
            ObjectKind::Piece(number) => write!(f, "{file}.{number:08x}.piece"),
            ObjectKind::Checked => write!(f, "{file}.checked"),
            ObjectKind::Corrupt(number) => write!(f, "{file}.{number:08x}.corrupt"),
            ObjectKind::Started => write!(f, "{file}.started"),
            ObjectKind::Drill => write!(f, "{file}.drill"),
            ObjectKind::Settings(number) => write!(f, "{file}.{number:08x}.settings"),
            ObjectKind::Summary(id) => write!(f, "{file}.{id:08x}.summary"),
            ObjectKind::Manifests(id) => write!(f, "{file}.{id:08x}.manifests"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_names_round_trip_and_others_are_ignored() {
        use ObjectKind::*;
        for file in ["binlog.000001", "a.b", "x.json", "bïn #1%.0000abcd"] {
            for kind in [Manifest, Plain, Encrypted] {
                let name = ObjectName::new(file, kind);
                assert_eq!(ObjectName::parse(&name.to_string()), Some(name));
            }
            let later = [
                Backup,
                Piece(2),
                Checked,
                Corrupt(2),
                Started,
                Drill,
                Settings(2),
                Summary(2),
                Manifests(2),
            ];
            for kind in [PartialManifest(1), Part(u32::MAX), Schemas(0)]
                .into_iter()
                .chain(later)
            {
                let name = ObjectName::new(file, kind);
                let text = name.to_string();
                assert_eq!(ObjectName::parse(&text), Some(name));
                let is_seen_by_older_versions = [".json", ".zst", ".zst.enc"]
                    .iter()
                    .any(|suffix| text.ends_with(suffix));
                assert!(!is_seen_by_older_versions, "{text}");
            }
        }
        for name in ["notes", "a.enc", "binlog.000001.part", "a.0000ABCD.part"] {
            assert_eq!(ObjectName::parse(name), None, "{name}");
        }
    }
}
