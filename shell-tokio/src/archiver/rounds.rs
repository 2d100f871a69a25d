//! Runs the rounds in which the leader uploads closed binlog files and deletes expired ones.

use std::sync::Arc;
use std::time::Duration;

use kingbus_core::api::search::SearchKey;
use kingbus_core::api::status::Status;
use kingbus_core::archive::{Archiver, Conflict, FORMAT, LastScn, LogState, Manifest, Round, Step};
use kingbus_core::base::types::Index;
use kingbus_core::binlog::gtid::Uuid;
use kingbus_core::binlog::scn::Scn;
use kingbus_core::log::state::consumers::{ARCHIVE, Consumer, ConsumerChange};
use tokio::time::sleep;
use tracing::info;

use super::Shared;
use super::archive_file::FileArchiver;
use crate::archive::{Bucket, Listing};
use crate::node::handle::NODE_UNRESPONSIVE;
use crate::os;
use crate::secret::archive_key::Key;

/// Minimum interval between rounds.
const ROUND_INTERVAL: Duration = Duration::from_millis(500);

/// Executes the decisions of [`Archiver`].
pub(super) struct Rounds {
    shared: Arc<Shared>,
    cluster: Uuid,
    archiver: Archiver,
    /// A separate client, so that readers' connections never wait for this thread.
    bucket: Option<Bucket>,
}

impl Rounds {
    pub(super) fn new(shared: Arc<Shared>, cluster: Uuid) -> Rounds {
        Rounds {
            shared,
            cluster,
            archiver: Archiver::default(),
            bucket: None,
        }
    }

    /// Runs a round after each change, and retries it until it succeeds.
    pub(super) async fn run(mut self) {
        os::set_background_priority();
        while let Some(status) = self.shared.node.next_status().await {
            let error = self.round(&status).await.err();
            let has_failed = error.is_some();
            self.shared.set_error(error);
            if has_failed {
                sleep(Duration::from_millis(self.archiver.retry_ms())).await;
            } else {
                sleep(ROUND_INTERVAL).await;
                self.shared.rounds.wait().await;
            }
        }
    }

    async fn round(&mut self, status: &Status) -> Result<(), String> {
        let archive = self.shared.archive().clone();
        let Some(settings) = archive.settings() else {
            return Ok(());
        };
        let is_reconfigured = self.bucket.as_ref().map(Bucket::settings) != Some(&settings);
        let inventory = archive.seen().map(|seen| seen.inventory);
        let Some(round) = self
            .archiver
            .begin(status.into(), inventory.as_deref(), is_reconfigured)
        else {
            return Ok(());
        };
        if let Some(entry) = round.initial_pin() {
            self.set_position(Scn(0), entry).await?;
        }
        let Some(mut listing) = archive.list(status).await? else {
            return Ok(());
        };
        listing.bucket = match &self.bucket {
            Some(bucket) if bucket.settings() == listing.bucket.settings() => bucket.clone(),
            Some(_) | None => self
                .bucket
                .insert(Bucket::open(listing.bucket.settings())?)
                .clone(),
        };
        self.archive_all(&round, &listing, status).await?;
        self.expire(&round, &listing, status).await?;
        self.archiver.complete(round);
        Ok(())
    }

    async fn archive_all(
        &mut self,
        round: &Round,
        listing: &Listing,
        status: &Status,
    ) -> Result<(), String> {
        let Listing {
            bucket, inventory, ..
        } = listing;
        if inventory.is_of_other_history(&status.executed) {
            return Err(bucket.conflict_error("binlog"));
        }
        // A node with a different key would write files that no other node can read.
        if let Some(last) = inventory.files().last() {
            bucket.check_key(last)?;
        }
        let files = self.shared.node.files().await?;
        for step in round.steps(inventory, &files) {
            let step = step.map_err(|Conflict(name)| bucket.conflict_error(name))?;
            let now = self.shared.node.status().await.ok_or(NODE_UNRESPONSIVE)?;
            // The files may be newer than `status`, which may have had no transaction to compare.
            if inventory.is_of_other_history(&now.executed) {
                return Err(bucket.conflict_error("binlog"));
            }
            let is_reconfigured =
                self.shared.archive().settings().as_ref() != Some(bucket.settings());
            if is_reconfigured || !round.is_current(&LogState::from(&*now)) {
                break;
            }
            self.execute(step, listing).await?;
        }
        self.shared.archive().list(status).await.map(drop)
    }

    async fn execute(&mut self, step: Step<'_>, listing: &Listing) -> Result<(), String> {
        let (shared, bucket) = (&self.shared, &listing.bucket);
        let scn = match step.last {
            LastScn::Known(scn) => scn,
            LastScn::Search(scn) => shared.node.find(SearchKey::Scn(scn)).await?.scn,
        };
        if step.needs_upload {
            check_mounted(listing).await?;
            let manifest = Manifest {
                format: FORMAT,
                cluster: self.cluster,
                name: step.file.file.name.clone(),
                scn,
                before: step.before,
                gtids: step.file.gtids.clone(),
                key: bucket.settings().keys.first().map(Key::fingerprint),
                ..Manifest::default()
            };
            let files = FileArchiver {
                dumps: &shared.dumps,
                throttle: &shared.throttle,
            };
            self.archiver.upload_started();
            files.archive(bucket, manifest).await?;
            self.archiver.upload_succeeded();
            shared.set_error(None);
        }
        self.set_position(scn, step.pin).await
    }

    /// Records in the Raft log that everything before `entry` is archived.
    async fn set_position(&self, scn: Scn, entry: Index) -> Result<(), String> {
        let consumer = Consumer {
            name: ARCHIVE.to_owned(),
            scn,
            entry,
            reported_unix_s: os::unix_time(),
        };
        let recorded = self.shared.node.consume(ConsumerChange::Is(consumer)).await;
        recorded.map_err(|text| format!("binlog is not kept for the archive: {text}"))
    }

    async fn expire(
        &mut self,
        round: &Round,
        listing: &Listing,
        status: &Status,
    ) -> Result<(), String> {
        let (keep_s, now_ms) = (listing.bucket.settings().keep_s, self.shared.now_ms());
        let Some(last) =
            self.archiver
                .expired(round, &listing.inventory, keep_s, os::unix_time(), now_ms)
        else {
            return Ok(());
        };
        match listing.bucket.delete_up_to(last).await {
            Ok(()) => info!(
                "{} and the files before it have expired, and left the archive",
                last.name
            ),
            Err(text) => {
                info!("files that have expired stay for another hour: {text}");
                self.archiver.delete_failed(self.shared.now_ms());
            }
        }
        self.shared.archive().list(status).await.map(drop)
    }
}

/// Checks that the listed archive is still there. An unmounted disk leaves its mount point behind.
async fn check_mounted(seen: &Listing) -> Result<(), String> {
    match seen.inventory.files().last() {
        Some(last) if !seen.bucket.has_manifest(&last.name).await? => {
            Err(seen.bucket.failed(&last.name, "read", "it is gone"))
        }
        Some(_) | None => Ok(()),
    }
}
