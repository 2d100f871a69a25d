//! Defines the replicated state of change data capture: the query server, snapshots, sinks and the
//! tables of the row index. The types within [`Cdc`] are stored as they are, from cluster version 4 on.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_api::sink_tables::{StaleReason, TableSet};
use kingbus_api::stream_position::{Job, Progress, StreamPosition};
use kingbus_base::fingerprint::Fingerprint;
use kingbus_base::sealed::Sealed;
use kingbus_base::types::{Index, NodeId};
use kingbus_binlog::scn::Scn;
use serde::{Deserialize, Serialize};

use super::catalog::{Catalog, SourceDefinition};
use super::consumers::{Consumer, ConsumerChange, Consumers};
use super::delivery::{Delivery, DeliveryChange};
use super::stale_tables::EarlierReasons;
use super::stored::{self, v4};

pub const SINKS_MAX: usize = 32;

/// Maximum number of snapshot requests that one consumer has not started.
pub const REQUESTS_MAX: usize = 16;

/// The state is part of every purge entry. Positions can grow it to twice this size.
const STATE_BYTES_MAX: usize = 192 << 10;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cdc {
    pub query_server: Option<QueryServer>,
    pub consumers: BTreeMap<String, ConsumerState>,
    /// Each has a consumer of the same name.
    pub sinks: BTreeMap<String, Sink>,
    /// The table patterns of the row index.
    pub indexed_tables: Option<String>,
    /// Why the last change had no effect.
    pub rejection: Option<Rejection>,
    /// By sink.
    pub deliveries: BTreeMap<String, Delivery>,
    /// The table patterns that each consumer's full snapshot still covers. Since version 7.
    pub snapshot_tables: BTreeMap<String, String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueryServer {
    Fixed(Box<SourceDefinition>),
    /// The current source, with its TLS settings and another account.
    Source {
        user: String,
        password: Sealed,
    },
}

/// What a consumer has besides its SCN.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerState {
    lines: u64,
    pub progress: Option<Progress>,
    /// Requested snapshots by ID, until `progress` includes them. `None` cancels all earlier ones.
    pub requests: BTreeMap<u64, Option<Job>>,
    /// The patterns of all requests so far. The consumer's streams include these tables.
    pub tables: BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sink {
    pub definition: SinkDefinition,
    /// The entry that added or last reset it.
    pub reset: Index,
    /// The entry that last changed who may send, or what. Changes that name an older one are rejected.
    pub epoch: Index,
    /// The node that may still be sending. Its successor has to wait until the lease has expired.
    pub holder: Option<(NodeId, Index)>,
    pub is_paused: bool,
    /// Why it has stopped.
    pub failure: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SinkDefinition {
    /// For the status.
    pub destination: String,
    /// All settings as JSON, including secrets.
    pub settings: Sealed,
}

/// A position to store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    pub position: StreamPosition,
    /// The first log entry that is needed to resume there.
    pub entry: Index,
    pub unix_s: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CdcChange {
    SetQueryServer(Option<QueryServer>),
    SetIndexedTables(Option<String>),
    SavePosition(String, Checkpoint),
    /// Asks a consumer's stream for a snapshot, or with `None` cancels its snapshots.
    RequestSnapshot(String, Option<Job>),
    AddSink(String, SinkDefinition, Checkpoint),
    Sink(String, SinkChange),
    UpdateSink(String, SinkUpdate),
    SetSnapshotTables(String, String),
}

/// Changes a sink and its [`Delivery`] in one step.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SinkUpdate {
    pub change: Option<SinkChange>,
    pub delivery: Vec<DeliveryChange>,
    /// The update is rejected unless the sink still has these settings.
    pub expected_settings: Option<Sealed>,
    /// The patterns to take out of [`ConsumerState::tables`].
    pub removed_tables: BTreeSet<String>,
    /// A snapshot to request.
    pub snapshot: Option<Job>,
    /// Whether the new settings number the lines of a transaction as the old ones did.
    pub keeps_lines: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SinkChange {
    Configure(SinkDefinition),
    Pause,
    Resume,
    Reset(Checkpoint),
    Remove,
    /// Starts a new epoch, in which only this node may send.
    Claim {
        epoch: Index,
        node: NodeId,
    },
    /// Stores what has been acknowledged, and renews the lease.
    Renew {
        epoch: Index,
        at: Checkpoint,
    },
    /// The holder has stopped, and nothing that it sent is still in flight.
    Release {
        epoch: Index,
        at: Checkpoint,
        failure: Option<String>,
    },
    /// Records after this position may have arrived late, so everything after it must be sent again.
    Rewind {
        reset: Index,
        to: Checkpoint,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rejection {
    NoSuchConsumer,
    NoSuchSink,
    NameTaken,
    OwnedBySink,
    LimitReached,
    /// The sink's epoch has ended.
    Superseded,
}

impl Catalog {
    /// Returns the server that is the query server now.
    pub fn query_server(&self) -> Option<SourceDefinition> {
        match self.cdc.query_server.clone()? {
            QueryServer::Fixed(definition) => Some(*definition),
            QueryServer::Source { user, password } => Some(SourceDefinition {
                user,
                password,
                ..self.source.clone()?
            }),
        }
    }

    /// Returns a consumer's stored position.
    pub fn position(&self, name: &str) -> Option<StreamPosition> {
        let ConsumerState {
            lines, progress, ..
        } = self.cdc.consumers.get(name).cloned().unwrap_or_default();
        Some(StreamPosition {
            scn: self.consumers.get(name)?.scn,
            lines,
            progress,
        })
    }

    /// Applies the change of entry `index` completely, or records why it is rejected.
    pub fn change_cdc(&mut self, change: &CdcChange, index: Index) {
        let before = (self.cdc.clone(), self.consumers.clone());
        let bytes_max = match change {
            CdcChange::AddSink(..)
            | CdcChange::RequestSnapshot(_, Some(_))
            | CdcChange::SetSnapshotTables(..) => STATE_BYTES_MAX,
            _ => 2 * STATE_BYTES_MAX,
        };
        let rejection = self
            .cdc
            .apply(&mut self.consumers, change.clone(), index)
            .err();
        let tables = self.cdc.snapshot_tables.iter();
        let tables_bytes: usize = tables
            .map(|(name, patterns)| name.len() + patterns.len())
            .sum();
        let is_too_large =
            stored::encode(&[], &v4::Cdc::from(&self.cdc)).len() + tables_bytes > bytes_max;
        let rejection = rejection.or(is_too_large.then_some(Rejection::LimitReached));
        if rejection.is_some() {
            (self.cdc, self.consumers) = before;
        }
        self.cdc.rejection = rejection;
    }

    /// Stores an SCN or removes a consumer, unless it belongs to a sink.
    pub(super) fn change_consumer(&mut self, change: &ConsumerChange) {
        match change {
            _ if self.cdc.sinks.contains_key(change.name()) => return,
            ConsumerChange::Is(Consumer { name, .. }) => self.cdc.forget_lines(name),
            ConsumerChange::Remove(name) => {
                self.cdc.consumers.remove(name);
                self.cdc.snapshot_tables.remove(name);
            }
        }
        self.consumers.change(change);
    }
}

impl ConsumerState {
    /// Whether it has had snapshots, and has none left.
    pub fn has_ended_snapshots(&self) -> bool {
        self.requests.is_empty()
            && self
                .progress
                .as_ref()
                .is_some_and(|progress| progress.jobs.is_empty())
    }

    /// Describes the progress of its snapshots, if it has had any.
    pub fn snapshot_text(&self) -> Option<String> {
        match self.requests.values().any(Option::is_some) {
            true => Some(Progress::initial().to_string()),
            false => self.progress.as_ref().map(Progress::to_string),
        }
    }
}

impl Sink {
    /// Returns a random number, since the settings are encrypted with a random nonce. The server UUID
    /// would not do, because clusters with the same secret share it.
    pub fn draw_id(&self) -> u64 {
        Fingerprint::of(&self.definition.settings)
    }

    pub fn should_run(&self) -> bool {
        !self.is_paused && self.failure.is_none()
    }
}

impl Cdc {
    /// Returns everything that is encrypted with the cluster secret.
    pub fn sealed_mut(&mut self) -> impl Iterator<Item = &mut Sealed> {
        let of_server = match &mut self.query_server {
            Some(QueryServer::Fixed(server)) => {
                [Some(&mut server.password), server.encryption.key.as_mut()]
            }
            Some(QueryServer::Source { password, .. }) => [Some(password), None],
            None => [None, None],
        };
        let of_sinks = self
            .sinks
            .values_mut()
            .map(|sink| &mut sink.definition.settings);
        of_server.into_iter().flatten().chain(of_sinks)
    }

    fn apply(
        &mut self,
        consumers: &mut Consumers,
        change: CdcChange,
        index: Index,
    ) -> Result<(), Rejection> {
        match change {
            CdcChange::SetQueryServer(server) => self.query_server = server,
            CdcChange::SetIndexedTables(tables) => self.indexed_tables = tables,
            CdcChange::SetSnapshotTables(name, tables) => {
                // A new consumer exists only once it has saved a position, which it may never do.
                self.snapshot_tables
                    .retain(|name, _| consumers.get(name).is_some());
                self.snapshot_tables.insert(name, tables);
            }
            CdcChange::SavePosition(name, at) => {
                require(!self.sinks.contains_key(&name), Rejection::OwnedBySink)?;
                self.save(consumers, name, at)?;
            }
            CdcChange::RequestSnapshot(name, job) => {
                consumers.get(&name).ok_or(Rejection::NoSuchConsumer)?;
                let tracks_tables = self.deliveries.contains_key(&name);
                let state = self.consumers.entry(name).or_default();
                match &job {
                    Some(job) => {
                        require(state.requests.len() < REQUESTS_MAX, Rejection::LimitReached)?;
                        state.tables.insert(job.tables.clone());
                    }
                    // The sink must see the cancelled requests, whose tables become stale.
                    None if tracks_tables => state.requests.retain(|_, job| job.is_some()),
                    None => state.requests.clear(),
                }
                state.requests.insert(index.0, job);
            }
            CdcChange::AddSink(name, definition, at) => {
                require(consumers.get(&name).is_none(), Rejection::NameTaken)?;
                require(self.sinks.len() < SINKS_MAX, Rejection::LimitReached)?;
                let sink = Sink {
                    definition,
                    reset: index,
                    epoch: index,
                    holder: None,
                    is_paused: false,
                    failure: None,
                };
                self.sinks.insert(name.clone(), sink);
                self.save(consumers, name, at)?;
            }
            CdcChange::Sink(name, change) => {
                self.change_sink(consumers, name, change, false, index)?
            }
            CdcChange::UpdateSink(name, update) => {
                self.update_sink(consumers, name, update, index)?
            }
        }
        Ok(())
    }

    fn update_sink(
        &mut self,
        consumers: &mut Consumers,
        name: String,
        update: SinkUpdate,
        index: Index,
    ) -> Result<(), Rejection> {
        let sink = self.sinks.get(&name).ok_or(Rejection::NoSuchSink)?;
        if let Some(expected) = &update.expected_settings {
            require(*expected == sink.definition.settings, Rejection::Superseded)?;
        }
        let state = self.consumers.entry(name.clone()).or_default();
        state
            .tables
            .retain(|patterns| !update.removed_tables.contains(patterns));
        let mut changes = update.delivery;
        match &update.change {
            // Its position is not stored either.
            Some(SinkChange::Release { epoch, .. }) if *epoch != sink.epoch => changes.clear(),
            Some(SinkChange::Reset(Checkpoint { position, .. })) => {
                let stored = consumers
                    .get(&name)
                    .map_or(0, |consumer| consumer.scn.number());
                if (position.scn.number(), position.lines) > (stored, state.lines) {
                    changes.push(skipped_until(position.scn));
                }
                if position.progress.is_some() {
                    changes.push(DeliveryChange::AbandonReads);
                }
                // A full snapshot includes the requested ones, and an earlier cancellation must not end it.
                if position.progress == Some(Progress::initial()) {
                    state.requests.clear();
                }
                changes.push(DeliveryChange::SetObstacle(None));
                changes.push(DeliveryChange::SetInDoubtAfter(None));
                // It is no longer new, even if it was last claimed before version 5.
                changes.push(DeliveryChange::AdvanceSequence { unix_us: 0 });
            }
            Some(SinkChange::Rewind { .. }) => changes.push(DeliveryChange::SetInDoubtAfter(None)),
            Some(_) | None => {}
        }
        let delivery = self.deliveries.entry(name.clone()).or_default();
        delivery.sink_id.get_or_insert_with(|| sink.draw_id());
        let is_mark = |change: &DeliveryChange| matches!(change, DeliveryChange::Stale { .. });
        if matches!(update.change, Some(SinkChange::Configure(_)) | None)
            && changes.iter().any(is_mark)
        {
            delivery.note_outside_marks();
        }
        changes
            .into_iter()
            .for_each(|change| delivery.apply(change));
        if update.snapshot.is_some() {
            self.apply(
                consumers,
                CdcChange::RequestSnapshot(name.clone(), update.snapshot),
                index,
            )?;
        }
        match update.change {
            Some(change) => self.change_sink(consumers, name, change, update.keeps_lines, index),
            None => Ok(()),
        }
    }

    /// Returns the reasons of stale tables that cluster version 5 cannot store, by sink.
    pub(super) fn earlier_reasons(&self) -> BTreeMap<String, EarlierReasons> {
        let all = self
            .deliveries
            .iter()
            .map(|(name, delivery)| (name.clone(), delivery.stale.earlier_reasons()));
        all.filter(|(_, reasons)| !reasons.is_empty()).collect()
    }

    pub(super) fn set_earlier_reasons(&mut self, mut all: BTreeMap<String, EarlierReasons>) {
        for (name, delivery) in &mut self.deliveries {
            delivery
                .stale
                .set_earlier_reasons(&all.remove(name).unwrap_or_default());
        }
    }

    /// Records that the source has transactions that the cluster will never have. It ends the epochs, so
    /// that rows which were read earlier cannot repair the gap.
    pub fn note_gap(&mut self, scn: Scn, index: Index) {
        for (name, sink) in &mut self.sinks {
            sink.epoch = index;
            let delivery = self.deliveries.entry(name.clone()).or_default();
            delivery.apply(skipped_until(scn));
            delivery.note_outside_marks();
        }
    }

    fn change_sink(
        &mut self,
        consumers: &mut Consumers,
        name: String,
        change: SinkChange,
        keeps_lines: bool,
        index: Index,
    ) -> Result<(), Rejection> {
        let sink = self.sinks.get_mut(&name).ok_or(Rejection::NoSuchSink)?;
        match change {
            SinkChange::Configure(definition) => {
                (sink.definition, sink.epoch, sink.failure) = (definition, index, None);
                if !keeps_lines {
                    self.forget_lines(&name);
                }
            }
            SinkChange::Pause => sink.is_paused = true,
            SinkChange::Resume => (sink.is_paused, sink.failure) = (false, None),
            SinkChange::Reset(at) => {
                (sink.reset, sink.epoch, sink.failure) = (index, index, None);
                self.save(consumers, name, at)?;
            }
            SinkChange::Remove => {
                self.sinks.remove(&name);
                self.deliveries.remove(&name);
                self.consumers.remove(&name);
                consumers.change(&ConsumerChange::Remove(name));
            }
            SinkChange::Claim { epoch, node } => {
                require(
                    sink.epoch == epoch && sink.should_run(),
                    Rejection::Superseded,
                )?;
                (sink.epoch, sink.holder) = (index, Some((node, index)));
            }
            SinkChange::Renew { epoch, at } => {
                require(sink.epoch == epoch, Rejection::Superseded)?;
                self.save(consumers, name, at)?;
            }
            SinkChange::Release { epoch, at, failure } => {
                sink.holder.take_if(|(_, claim)| *claim == epoch);
                if sink.epoch == epoch {
                    (sink.epoch, sink.failure) = (index, failure);
                    self.save(consumers, name, at)?;
                }
            }
            SinkChange::Rewind { reset, mut to } => {
                require(sink.reset == reset, Rejection::Superseded)?;
                sink.epoch = index;
                let stored = consumers.get(&name).map(|one| one.scn.number());
                if Some(to.position.scn.number()) <= stored {
                    (to.position.lines, to.position.progress) = (0, None);
                    self.save(consumers, name, to)?;
                }
            }
        }
        Ok(())
    }

    /// Stores a position. One without snapshot progress keeps the stored progress.
    fn save(
        &mut self,
        consumers: &mut Consumers,
        name: String,
        at: Checkpoint,
    ) -> Result<(), Rejection> {
        require(consumers.has_capacity_for(&name), Rejection::LimitReached)?;
        let StreamPosition {
            scn,
            lines,
            progress,
        } = at.position;
        let state = self.consumers.entry(name.clone()).or_default();
        state.lines = lines;
        if let Some(progress) = progress {
            state.requests.retain(|id, _| *id > progress.last_request);
            state.progress = Some(progress);
        }
        consumers.change(&ConsumerChange::Is(Consumer {
            name,
            scn,
            entry: at.entry,
            reported_unix_s: at.unix_s,
        }));
        Ok(())
    }

    fn forget_lines(&mut self, name: &str) {
        if let Some(state) = self.consumers.get_mut(name) {
            state.lines = 0;
        }
        if let Some(delivery) = self.deliveries.get_mut(name)
            && let Some(in_doubt) = &mut delivery.in_doubt
        {
            in_doubt.is_renumbered = true;
        }
    }
}

fn skipped_until(scn: Scn) -> DeliveryChange {
    DeliveryChange::Stale {
        tables: TableSet::All,
        reason: StaleReason::Skipped,
        scn,
    }
}

fn require(condition: bool, otherwise: Rejection) -> Result<(), Rejection> {
    condition.then_some(()).ok_or(otherwise)
}
