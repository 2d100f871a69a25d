//! Runs a node that has a disk but no network, with an [`Import`] as its source.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use kingbus_api::facts::SourceFacts;
use kingbus_api::refusal::Refusal;
use kingbus_api::retention::Limits;
use kingbus_api::status::Status;
use kingbus_archive::Import;
use kingbus_base::sealed::Sealed;
use kingbus_base::types::{Epoch, Index, TICK_MS};
use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_daemon::recovery::open_log;
use kingbus_log::members::Members;
use kingbus_log::state::applied::Applied;
use kingbus_log::state::catalog::{SemiSync, SourceDefinition, Start};
use kingbus_log::state::schemas::NewSchemas;
use kingbus_log::state::streams::{Registry, RegistryChange};
use kingbus_node::Node;
use kingbus_node::io::{
    AdminEffect, AdminInput, DiskInput, Effect, Input, SourceEffect, SourceInput,
};
use kingbus_platform::config::Config;
use kingbus_store::disk::open::Opened;
use kingbus_store::disk::{Cache, Disk, Reader};
use kingbus_store::node::identity::Identity;
use tokio::sync::mpsc::{self, UnboundedReceiver};
use tokio::time::{Instant, timeout};

/// The import fails if the node makes no progress for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The placeholder source host during an import. The status still shows it after a killed import.
/// It cannot be connected to.
const HOST: &str = "an unfinished import";

pub(super) struct OfflineNode {
    node: Node,
    disk: Disk,
    answers: UnboundedReceiver<DiskInput>,
    status: Option<Box<Status>>,
    /// The source connection that the node has requested.
    epoch: Option<Epoch>,
    import: Option<Import>,
    /// Number of chunks given to the node, and number committed.
    given: u64,
    committed: u64,
    failure: Option<String>,
}

/// Whether a stream has a source, or binlog that was not imported.
pub(super) fn has_source(state: &Applied) -> bool {
    state
        .catalog
        .source
        .as_ref()
        .is_some_and(|source| source.host != HOST)
        || state.file.is_some() && state.file_source != Some(Uuid::default())
}

impl OfflineNode {
    /// Opens the node as the sole member of a store that contains only imported data.
    pub(super) fn open(config: &Config, identity: &Identity) -> Result<OfflineNode> {
        let opened = open_log(config, identity)?;
        let applied = &opened.recovered.applied;
        if has_source(applied)
            || applied
                .members
                .iter()
                .any(|member| member.id.0 != config.node())
        {
            let data = config.data.display();
            bail!(
                "data = {data}: this node already has a source or other members. Use an empty data directory"
            );
        }
        OfflineNode::start(config, identity, opened)
    }

    /// Commits a registry to the default stream, of which this node must be the sole member.
    pub(super) async fn replace_registry(
        config: &Config,
        identity: &Identity,
        registry: Registry,
    ) -> Result<()> {
        let mut node = OfflineNode::start(config, identity, open_log(config, identity)?)?;
        node.lead().await?;
        let version = registry.version;
        let change = Box::new(RegistryChange::Replace(registry));
        node.step(Input::Admin(AdminInput::ChangeRegistry {
            token: 0,
            change,
        }));
        let committed = node
            .until(|this| this.node.copy_status().registry_version > version)
            .await;
        node.disk.stop().await;
        committed
    }

    fn start(config: &Config, identity: &Identity, opened: Opened) -> Result<OfflineNode> {
        let mut given = kingbus_daemon::node_config(config, identity);
        let own = given.members.get(given.id).cloned();
        given.members = Members::new(vec![own.context(
            "an import starts a new cluster. Remove cluster.join from the configuration",
        )?]);
        given.limits = Limits::default();
        let (to, answers) = mpsc::unbounded_channel();
        let reader = Reader::new(
            opened.storage.files.clone(),
            Arc::new(Cache::new(0)),
            to.clone(),
        );
        Ok(OfflineNode {
            disk: Disk::start(opened.storage, &reader, to),
            node: Node::new(given, opened.recovered),
            answers,
            status: None,
            epoch: None,
            import: None,
            given: 0,
            committed: 0,
            failure: None,
        })
    }

    /// Waits until the node leads, and has applied its whole log.
    async fn lead(&mut self) -> Result<()> {
        self.until(|this| {
            let status = this.status();
            status.is_ready_leader() && status.applied == status.last
        })
        .await
    }

    /// Makes the node request a dump. Returns the file in which the store ends.
    pub(super) async fn begin(&mut self, mut facts: SourceFacts) -> Result<Option<String>> {
        self.lead().await?;
        let status = self.status();
        let stored = status.first_file.is_some().then_some(status.binlog.file);
        if stored.is_some() {
            let missing = status
                .executed
                .through(&facts.purged)
                .minus(&status.executed);
            ensure!(
                missing.is_empty(),
                "there is a gap between the stored binlog and these files: {missing}"
            );
            facts.executed = status.executed;
        }
        if status.source.host.is_none() {
            self.set_source(Some(SourceDefinition {
                host: HOST.to_owned(),
                port: 0,
                user: String::new(),
                password: Sealed(Vec::new()),
                start: Start::Earliest,
                semi_sync: SemiSync::Off,
                compression: Default::default(),
                encryption: Default::default(),
            }));
        }
        self.until(|this| this.epoch.is_some()).await?;
        let epoch = self.epoch.expect("it has come");
        self.step(Input::Source(SourceInput::Established { epoch, facts }));
        self.until(|this| this.import.is_some()).await?;
        Ok(stored)
    }

    pub(super) fn import(&mut self) -> &mut Import {
        self.import.as_mut().expect("it has begun")
    }

    /// Ingests bytes of the file and waits until the node can accept more.
    pub(super) async fn take(&mut self, bytes: &[u8]) -> Result<()> {
        self.import().take(bytes)?;
        self.until(|this| this.import().wants_input()).await
    }

    /// Waits until all complete transactions are durable.
    pub(super) async fn wait_committed(&mut self) -> Result<()> {
        self.until(|this| this.committed == this.given).await
    }

    /// Stores an encoded schema history that covers everything imported.
    pub(super) async fn set_schemas(&mut self, history: &[u8]) -> Result<()> {
        let is_applied = |this: &mut OfflineNode| this.status().applied == this.status().last;
        self.until(is_applied).await?;
        let needs = Index(self.status().applied);
        for new in NewSchemas::split(history, needs, None).map(Some) {
            let applied = self.status().applied;
            self.step(Input::Admin(AdminInput::SetSchemas { token: 0, new }));
            self.until(|this| this.status().applied > applied).await?;
        }
        Ok(())
    }

    /// Removes the source, stops the disk and returns the executed GTID set.
    pub(super) async fn end(mut self) -> Result<GtidSet> {
        let settled = self.wait_committed().await;
        self.epoch = None;
        self.set_source(None);
        let left = self.until(|this| this.status().source.host.is_none()).await;
        let executed = self.status().executed;
        self.disk.stop().await;
        settled.and(left).map(|()| executed)
    }

    fn set_source(&mut self, definition: Option<SourceDefinition>) {
        self.step(Input::Admin(AdminInput::SetSource {
            token: 0,
            definition,
        }));
    }

    fn status(&mut self) -> Status {
        self.step(Input::Admin(AdminInput::Status { token: 0 }));
        *self.status.take().expect("it is answered at once")
    }

    async fn until(&mut self, is_done: impl Fn(&mut OfflineNode) -> bool) -> Result<()> {
        let began = Instant::now();
        loop {
            while let Some(epoch) = self.epoch
                && let Some((seq, body)) = self.import.as_mut().and_then(Import::poll)
            {
                self.given = seq + 1;
                self.step(Input::Source(SourceInput::Chunk { epoch, seq, body }));
            }
            if is_done(self) {
                return Ok(());
            }
            if began.elapsed() > STALL_TIMEOUT {
                let disk = self.status().disk;
                self.failure = Some(format!(
                    "the import has stalled; the disk state is {}",
                    disk.state
                ));
            }
            if let Some(text) = self.failure.clone() {
                bail!(self.status().source.error.unwrap_or(text));
            }
            match timeout(Duration::from_millis(TICK_MS), self.answers.recv()).await {
                Ok(Some(DiskInput::Corrupt { text } | DiskInput::IndexFailed(text))) => {
                    self.failure = Some(text)
                }
                Ok(Some(answer)) => self.step(Input::Disk(answer)),
                Ok(None) => self.failure = Some("the disk is not responding".to_owned()),
                Err(_) => {
                    self.disk.tick();
                    self.step(Input::Tick);
                }
            }
        }
    }

    fn step(&mut self, input: Input) {
        self.node.step(input);
        while let Some(effect) = self.node.poll() {
            match effect {
                Effect::Disk(effect) => {
                    let is_taken = self.disk.carry_out(effect);
                    if !is_taken {
                        self.failure = Some("a disk thread exited".to_owned());
                    }
                }
                Effect::Admin(AdminEffect::Status { status, .. }) => self.status = Some(status),
                Effect::Admin(AdminEffect::Refused {
                    refusal: Refusal { text, .. },
                    ..
                }) => self.failure = Some(text),
                Effect::Source(SourceEffect::Connect { epoch, .. }) => self.epoch = Some(epoch),
                Effect::Source(SourceEffect::Dump {
                    epoch,
                    executed,
                    stored,
                    ..
                }) => {
                    self.import = Some(Import::new(epoch, executed, stored));
                }
                Effect::Source(SourceEffect::Committed { seq, .. }) => {
                    self.committed = seq + 1;
                    self.import().committed(seq);
                }
                Effect::Source(SourceEffect::Disconnect { .. }) if self.epoch.is_some() => {
                    self.failure = Some("the Raft log rejected the binlog".to_owned());
                }
                // There are no peers or clients to notify.
                _ => {}
            }
        }
    }
}
