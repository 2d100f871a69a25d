//! Opens the data of a stopped node, for the commands that work on its files.

use std::path::{Path, PathBuf};

use anyhow::Result;
use kingbus_host::CopyId;
use kingbus_platform::config::Config;
use kingbus_platform::config::stream::{StreamCopy, copy_directory};
use kingbus_store::disk::copies;
use kingbus_store::disk::data_dir::Directory;
use kingbus_store::node::identity::Identity;

use crate::client::node_args::StreamArg;

/// One stream's view of a locked data directory.
pub(crate) struct StoppedNode {
    pub(crate) config: Config,
    pub(crate) identity: Identity,
    pub(crate) lock: Directory,
}

impl StoppedNode {
    /// Opens it for the default stream.
    pub(crate) fn open(node: &Config) -> Result<StoppedNode> {
        StreamArg { stream: None }.open(node)
    }
}

/// Returns the configuration with which a copy is the only member of its stream.
pub(crate) fn config_of(node: &Config, id: CopyId) -> Config {
    let founders = [(id.member, String::new())].into();
    node.for_stream(&StreamCopy { id, founders })
}

impl StreamArg {
    /// Returns the stream's directory within a node's.
    pub(crate) fn directory(&self, data: &Path) -> Result<PathBuf> {
        self.other().map_or(Ok(data.to_owned()), |name| {
            Ok(copy_directory(data, &copies::find(data, name)?))
        })
    }

    pub(crate) fn config(&self, node: &Config) -> Result<Config> {
        let Some(name) = self.other() else {
            return Ok(node.clone());
        };
        Ok(config_of(node, copies::find(&node.data, name)?))
    }

    pub(crate) fn open(&self, node: &Config) -> Result<StoppedNode> {
        let lock = Directory::open(&node.data)?;
        let config = self.config(node)?;
        let identity = Identity::find(node, &lock)?.of_stream(config.stream_id());
        Ok(StoppedNode {
            config,
            identity,
            lock,
        })
    }
}
