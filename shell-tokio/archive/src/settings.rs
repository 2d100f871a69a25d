//! Writes and reads a version of a stream's settings: one zstd frame of TOML, encrypted like a block if the
//! archive has a key.

use kingbus_archive::ObjectName;
use object_store::{ObjectStoreExt, PutMode};

use crate::blocks::{self, BLOCK_BYTES_MAX};
use crate::{ArchiveError, Bucket, ObjectFault};

impl Bucket {
    /// Fails unless the object then has this text. Another node may have written it first.
    pub async fn put_settings(&self, name: &ObjectName, text: &str) -> Result<(), ArchiveError> {
        let mut bytes =
            blocks::pack(text.as_bytes()).map_err(|error| self.write_error(name, error.into()))?;
        if let Some(key) = self.settings().keys.first() {
            bytes = key.seal((&name.encryption_context(), 0), &bytes);
        }
        let written = self.put(name, bytes.into(), PutMode::Create).await;
        written.map_err(|error| self.write_error(name, ObjectFault::from(&error)))?;
        if self.read_settings(name).await? != text {
            let why = "it reads back differently".to_owned();
            return Err(self.write_error(name, ObjectFault::StoredCorrupt { why }));
        }
        Ok(())
    }

    pub async fn read_settings(&self, name: &ObjectName) -> Result<String, ArchiveError> {
        let failed = |error| self.read_error(name, &error);
        let unreadable =
            || self.failed(format_args!("read {name}"), ObjectFault::CorruptOrEncrypted);
        let object = self.store.get(&self.path(name)).await.map_err(failed)?;
        if object.meta.size > BLOCK_BYTES_MAX as u64 {
            return Err(unreadable());
        }
        let bytes = object.bytes().await.map_err(failed)?;
        let mut keys = self.settings().keys.iter();
        let decrypted = keys.find_map(|key| key.open((&name.encryption_context(), 0), &bytes));
        let text = blocks::unpack(decrypted.as_deref().unwrap_or(&bytes));
        text.and_then(|text| String::from_utf8(text).ok())
            .ok_or_else(unreadable)
    }
}
