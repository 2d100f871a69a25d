//! Runs this node's copy of a stream other than the default one, on the threads that all of them share.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::anyhow;
use kingbus_host::Share;
use kingbus_node::io::DiskInput;
use kingbus_platform::config::Config;
use kingbus_platform::config::stream::StreamCopy;
use kingbus_platform::os;
use kingbus_store::disk::open::{self, OpenError, Opened};
use kingbus_store::disk::{Cache, Disk, DiskResponses, DiskThreads, WindowPool, copies};
use kingbus_store::node::handle::NodeHandle;
use kingbus_store::node::inbox::{self, Inbox};
use tokio::sync::{Semaphore, oneshot, watch};
use tracing::info;

use super::Process;
use super::ports::StreamPorts;
use super::stream::{OpenStream, RunningStream};

/// Maximum number of logs that are recovered at once.
const OPENINGS_MAX: usize = 8;

/// What all copies share. It is created for the first one.
pub(crate) struct Resources {
    threads: DiskThreads,
    windows: WindowPool,
    openings: Semaphore,
}

/// Why a copy is stopped.
#[derive(PartialEq)]
pub(crate) enum Stop {
    Released,
    Shutdown,
}

/// The host's handle to a running copy.
pub(crate) struct CopyHandle {
    pub(crate) node: Arc<NodeHandle>,
    pub(crate) inbox: Inbox,
    pub(crate) ports: StreamPorts,
    cache: Arc<Cache>,
    disk: DiskResponses,
}

pub(crate) struct CopyTask {
    pub(crate) process: Arc<Process>,
    pub(crate) resources: Arc<Resources>,
    pub(crate) copy: StreamCopy,
    pub(crate) directory: PathBuf,
    /// Set once the copy runs.
    pub(crate) handle: Arc<OnceLock<CopyHandle>>,
}

impl Resources {
    pub(crate) fn new() -> Resources {
        Resources {
            threads: DiskThreads::default(),
            windows: WindowPool::default(),
            openings: Semaphore::new(OPENINGS_MAX),
        }
    }
}

impl CopyHandle {
    pub(crate) fn set_share(&self, share: Share) {
        self.cache.set_limit(share.cache_bytes);
        self.node.set_uncommitted_bounds(share);
        for input in [
            DiskInput::SegmentBytes(share.segment_bytes),
            DiskInput::Free(share.free_bytes),
        ] {
            // The send fails only if the node has stopped.
            let _ = self.disk.send(input);
        }
    }
}

impl CopyTask {
    /// Runs the copy until it is stopped or fails. Nothing writes to its directory afterwards.
    pub(crate) async fn run(self, mut stop: oneshot::Receiver<Stop>) -> anyhow::Result<()> {
        let mut reloads = self.process.config.clone();
        // A reload does not move the data directory.
        let own = |config: &Config| {
            Arc::new(Config {
                data: self.directory.clone(),
                ..config.for_stream(&self.copy)
            })
        };
        let config = watch::Sender::new(own(&reloads.borrow_and_update()));
        let (mut stream, handle) = self.start(config.subscribe()).await?;
        let ports = &self.handle.get_or_init(|| handle).ports;
        self.process.ports.add(&self.copy.id.name, ports);
        let result = loop {
            tokio::select! {
                biased;
                why = &mut stop => break Ok(why.unwrap_or(Stop::Released)),
                text = stream.failure() => break Err(anyhow!(text)),
                Ok(()) = reloads.changed() => drop(config.send_replace(own(&reloads.borrow_and_update()))),
            }
        };
        if matches!(result, Ok(Stop::Shutdown)) {
            stream.step_down().await;
        }
        self.process.ports.remove(&self.copy.id.name, ports);
        self.process
            .switchboard
            .inboxes
            .lock()
            .remove(&self.copy.id.stream);
        stream.stop(Duration::MAX).await;
        info!("closed the stream");
        result.map(drop)
    }

    async fn start(
        &self,
        reloads: watch::Receiver<Arc<Config>>,
    ) -> anyhow::Result<(RunningStream, CopyHandle)> {
        let CopyTask {
            process,
            resources,
            copy,
            ..
        } = self;
        let config = reloads.borrow().clone();
        let (identity, data) = (
            process.identity.of_stream(copy.id.stream),
            config.data.clone(),
        );
        let (uuid, turn) = (identity.server_uuid, resources.openings.acquire().await);
        let opened = os::blocking(move || {
            copies::create(&data)?;
            open::open_deferring_index(&data, uuid).map_err(|error| match error {
                OpenError::Corrupt(corruption) => anyhow!("{}: {corruption}", data.display()),
                OpenError::Failed(text) => anyhow!(text),
            })
        });
        let Opened { storage, recovered } = opened
            .await
            .ok_or_else(|| anyhow!("cannot open the Raft log; see the server log"))??;
        drop(turn);
        let (inbox, disk, inputs) = inbox::queues();
        let cache = Arc::new(Cache::new(Share::MIN.cache_bytes));
        let reader = resources
            .windows
            .reader(storage.files.clone(), cache.clone(), disk.clone());
        let ports = process.ports.for_stream(reloads.clone(), &identity, &inbox);
        let open = OpenStream {
            disk: Disk::start_on(
                &resources.threads,
                copy.id.stream,
                storage,
                &reader,
                disk.clone(),
            ),
            ports: ports.clone(),
            inbox: inbox.clone(),
            config,
            reloads,
            identity,
            inputs,
            recovered,
            reader,
        };
        let stream = open.start(process).await?;
        let node = stream.node.clone();
        Ok((
            stream,
            CopyHandle {
                node,
                inbox,
                ports,
                cache,
                disk,
            },
        ))
    }
}
