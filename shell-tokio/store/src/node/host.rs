//! Shares the core's [`Host`] between the task that drives it and those that ask about streams.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use kingbus_base::buffers::Buffers;
use kingbus_base::types::NodeId;
use kingbus_host::Host;
use kingbus_platform::tasks::Tasks;
use kingbus_sql_client::logins::Logins;
use tokio::sync::Notify;

#[derive(Debug, Default)]
pub struct HostHandle {
    host: Mutex<Host>,
    /// Each node's latest report, until the next round. The node thread must not wait for `host`.
    pub reports: SharedMap<NodeId, Bytes>,
    /// Starts the next round early.
    pub wake: Notify,
    /// The chunk buffers of all connections to sources and nodes.
    pub buffers: Buffers,
    pub logins: Logins,
    /// The tasks of the process that belong to no stream.
    pub tasks: Tasks,
}

impl HostHandle {
    pub fn new(host: Host) -> HostHandle {
        HostHandle {
            host: Mutex::new(host),
            ..HostHandle::default()
        }
    }

    pub fn lock(&self) -> MutexGuard<'_, Host> {
        self.host.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A map that all its clones share, such as that of a port's open streams.
#[derive(Clone, Debug)]
pub struct SharedMap<K, V>(Arc<Mutex<BTreeMap<K, V>>>);

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        SharedMap(Arc::default())
    }
}

impl<K: Ord, V: Clone> SharedMap<K, V> {
    pub fn get(&self, key: &K) -> Option<V> {
        self.lock().get(key).cloned()
    }

    pub fn lock(&self) -> MutexGuard<'_, BTreeMap<K, V>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
