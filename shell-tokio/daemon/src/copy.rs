//! Runs this node's copy of a stream of the registry, for as long as the host wants it.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{anyhow, bail};
use kingbus_platform::config::Config;
use kingbus_platform::config::stream::StreamCopy;
use kingbus_platform::os;
use kingbus_store::disk::copies;
use kingbus_store::disk::open::OpenError;
use kingbus_store::node::inbox;
use tokio::sync::{oneshot, watch};
use tracing::info;

use super::Process;
use super::stream::{NewStream, RunningStream, StreamHandle};

/// Why a copy is stopped.
#[derive(PartialEq)]
pub(crate) enum Stop {
    Released,
    Shutdown,
}

pub(crate) struct CopyTask {
    pub(crate) process: Arc<Process>,
    pub(crate) copy: StreamCopy,
    pub(crate) directory: PathBuf,
    /// Set once the copy runs.
    pub(crate) handle: Arc<OnceLock<StreamHandle>>,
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
        stream.stop(Duration::MAX).await;
        info!("closed the stream");
        result.map(drop)
    }

    async fn start(
        &self,
        reloads: watch::Receiver<Arc<Config>>,
    ) -> anyhow::Result<(RunningStream, StreamHandle)> {
        let process = &self.process;
        let directory = self.directory.clone();
        os::blocking(move || copies::create(&directory))
            .await
            .ok_or_else(|| anyhow!("cannot create its directory; see the server log above"))??;
        let (inbox, answers, inputs) = inbox::queues();
        let identity = process.identity.of_stream(self.copy.id.stream);
        let config = reloads.borrow().clone();
        let stream = NewStream {
            ports: process.ports.for_stream(reloads.clone(), &identity, &inbox),
            config,
            reloads,
            identity,
            inbox,
            answers,
            inputs,
        };
        match stream.open(&process.resources).await {
            Ok(opened) => stream.start(process, opened).await,
            Err(OpenError::Corrupt(corruption)) => {
                bail!("{}: {corruption}", self.directory.display())
            }
            Err(OpenError::Failed(text)) => bail!(text),
        }
    }
}
