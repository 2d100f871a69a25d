//! Derives the configuration of a stream from that of its node.

use std::path::{Path, PathBuf};

use kingbus_api::streams::DEFAULT;
use kingbus_base::types::StreamId;
use kingbus_host::{CopyId, Share};
use kingbus_log::state::streams::Addresses;

use super::{Archive, Config};

/// Holds the streams, both in the data directory and in the archive.
pub const DIRECTORY: &str = "streams";

/// A node's copy of a stream other than the default one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamCopy {
    pub id: CopyId,
    /// The initial members, if it is one of them.
    pub founders: Addresses,
}

pub fn copy_directory(data: &Path, copy: &CopyId) -> PathBuf {
    data.join(DIRECTORY).join(copy.to_string())
}

impl Config {
    pub fn for_stream(&self, copy: &StreamCopy) -> Config {
        let CopyId { stream, name, .. } = &copy.id;
        let mut config = Config {
            data: copy_directory(&self.data, &copy.id),
            segment_bytes: self.segment_bytes.min(Share::MIN.segment_bytes),
            archive: self
                .archive
                .as_ref()
                .map(|archive| archive.of_stream(name, *stream)),
            stream: Some(copy.clone()),
            source: None,
            ..self.clone()
        };
        // The registry issues the member IDs.
        config.options.rejoins = false;
        config.options.shared = None;
        config.options.logins.is_private = !self.replicas.all_streams;
        config.admin.readers.retain(|reader| reader.stream == *name);
        config.admin.readers.shrink_to_fit();
        config
    }

    pub fn stream_name(&self) -> &str {
        self.stream.as_ref().map_or(DEFAULT, |copy| &copy.id.name)
    }

    pub fn stream_id(&self) -> StreamId {
        self.stream
            .as_ref()
            .map_or(StreamId::DEFAULT, |copy| copy.id.stream)
    }
}

impl Archive {
    /// The ID keeps a stream apart from a deleted one of the same name.
    pub fn of_stream(&self, name: &str, id: StreamId) -> Archive {
        Archive {
            url: format!("{}/{DIRECTORY}/{name}-{id}", self.url.trim_end_matches('/')),
            is_of_stream: true,
            ..self.clone()
        }
    }
}
