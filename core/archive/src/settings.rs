//! Names the versions of a stream's settings in the archive.
//!
//! Each change adds an object. A cluster that is recovered from the archive starts with fewer settings, and
//! must not overwrite the ones that the operator has yet to restore.

use crate::{Object, ObjectKind, ObjectName, Objects};

/// Older versions are deleted.
const VERSIONS_MAX: usize = 100;

/// The versions in a listing.
pub struct SettingsVersions<'a>(Vec<(&'a ObjectName, &'a Object)>);

impl<'a> SettingsVersions<'a> {
    pub(crate) fn among(objects: &'a Objects) -> SettingsVersions<'a> {
        SettingsVersions(objects.range(name(0)..=name(u32::MAX)).collect())
    }

    pub fn current(&self) -> Option<(&'a ObjectName, &'a Object)> {
        self.0.last().copied()
    }

    /// Returns the version that was current at a time of the storage's clock.
    pub fn as_of(&self, unix_us: u64) -> Option<(&'a ObjectName, &'a Object)> {
        let mut all = self.0.iter().copied();
        all.rfind(|(_, object)| object.written_us <= unix_us)
    }

    pub fn next(&self) -> ObjectName {
        match self.current().map(|(name, _)| name.kind) {
            Some(ObjectKind::Settings(number)) => name(number.saturating_add(1)),
            _ => name(1),
        }
    }

    pub fn expired(&self) -> Vec<ObjectName> {
        let count = self.0.len().saturating_sub(VERSIONS_MAX);
        self.0[..count]
            .iter()
            .map(|(name, _)| (*name).clone())
            .collect()
    }
}

fn name(number: u32) -> ObjectName {
    ObjectName::new("stream", ObjectKind::Settings(number))
}

#[test]
fn versions_are_found_by_time_and_only_the_oldest_expire() {
    let object = |number: u32| Object {
        written_us: u64::from(number) * 10,
        ..Object::default()
    };
    let mut objects = Objects::from_iter((1..=102).map(|number| (name(number), object(number))));
    objects.insert_mut(ObjectName::new("stream", ObjectKind::Drill), object(500));
    let versions = SettingsVersions::among(&objects);
    assert_eq!(versions.next(), name(103));
    assert_eq!(versions.as_of(39).map(|(name, _)| name), Some(&name(3)));
    assert_eq!(versions.as_of(9), None);
    assert_eq!(versions.expired(), [name(1), name(2)]);
    assert_eq!(SettingsVersions::among(&Objects::default()).next(), name(1));
}
