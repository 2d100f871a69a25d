//! Keeps a current copy of the stream's settings in the archive, while this node is the leader.

use std::sync::PoisonError;
use std::time::Duration;

use kingbus_admin::export_settings;
use kingbus_api::status::Status;
use kingbus_archive::{Interest, LogState, Object, ObjectName, check_owner};
use kingbus_archive_storage::{ArchiveError, Listing};
use kingbus_binlog::gtid::Uuid;
use tokio::time::sleep;
use tracing::{debug, info};

use super::Shared;

/// How often the settings are compared with the last copy. That needs no request to the storage.
const INTERVAL: Duration = Duration::from_secs(5);

/// An object that is known to have this text.
#[derive(PartialEq)]
struct Archived {
    object: Option<(ObjectName, Object)>,
    text: String,
}

pub(super) async fn run(shared: &Shared, cluster: Uuid) {
    let mut known = None;
    while let Some(status) = shared.node.next_status().await {
        let error = update(shared, &status, cluster, &mut known).await.err();
        let error = error.map(|error| format!("the settings are not archived: {error}"));
        *(shared.settings_error.lock()).unwrap_or_else(PoisonError::into_inner) = error;
        sleep(INTERVAL).await;
    }
}

async fn update(
    shared: &Shared,
    status: &Status,
    cluster: Uuid,
    known: &mut Option<Archived>,
) -> Result<(), ArchiveError> {
    let log = LogState::from(status);
    // A stream that was just imported from the archive has no source, and no settings worth keeping.
    if !log.is_leader || status.source.host.is_none() {
        return Ok(());
    }
    // The rounds report an archive that cannot be listed, or that belongs to another cluster.
    let Some(seen) = shared.archive().seen() else {
        return Ok(());
    };
    let text = export_settings(&shared.stream, &shared.node, &shared.keys).await?;
    if known.as_ref() == Some(&Archived::current(&seen, text.clone()))
        || check_owner(&seen.contents, cluster, &log).is_err()
    {
        return Ok(());
    }
    let Some(mut listing) = shared.archive().refresh(status, Interest::Recent).await? else {
        return Ok(());
    };
    if !has_copy(&listing, &text).await? {
        if let Some(last) = listing.contents.all().files().last() {
            // A node with a different key would write a copy that no other node can read.
            listing.bucket.check_key(last)?;
        }
        let object = listing.contents.settings().next();
        listing.bucket.put_settings(&object, &text).await?;
        info!("Archived the settings as {object}");
        delete_expired(&listing).await;
        listing = shared
            .archive()
            .refresh(status, Interest::Recent)
            .await?
            .unwrap_or(listing);
        // The listing may already show a later version from another node.
        if listing.contents.settings().current().map(|(name, _)| name) != Some(&object) {
            return Ok(());
        }
    }
    *known = Some(Archived::current(&listing, text));
    Ok(())
}

async fn has_copy(listing: &Listing, text: &str) -> Result<bool, ArchiveError> {
    let Some((name, _)) = listing.contents.settings().current() else {
        return Ok(false);
    };
    match listing.bucket.read_settings(name).await {
        Ok(stored) => Ok(stored == text),
        Err(error) if error.is_lost() || error.is_cold() => Ok(false),
        Err(error) => Err(error),
    }
}

async fn delete_expired(listing: &Listing) {
    for object in listing.contents.settings().expired() {
        // The storage may forbid deletes.
        if let Err(error) = listing.bucket.delete(&object).await {
            return debug!("{error}");
        }
    }
}

impl Archived {
    fn current(listing: &Listing, text: String) -> Archived {
        let current = listing.contents.settings().current();
        Archived {
            object: current.map(|(name, object)| (name.clone(), object.clone())),
            text,
        }
    }
}
