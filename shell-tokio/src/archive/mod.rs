//! Archives each closed binlog file to object storage, byte for byte, and reads it back. See
//! docs/internals/archive.md.
//!
//! ```text
//! leader      archiver ──> Upload ──> NAME.zst ──> read back ──> NAME.json
//! each node   Archive: the manifests ──> archive dump ──> Download ──> Replay ──> client
//! ```

mod blocks;
mod bucket;
mod download;
mod keeper;
mod key;
mod pace;
mod place;
mod recall;
mod spares;
mod upload;
mod watch;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kingbus_core::api::search::{FoundTransaction, Sought};
use kingbus_core::api::status::Status;
use kingbus_core::archive::{Inventory, Lookup, Oldest};
use kingbus_core::log::state::consumers::ARCHIVE;
use tokio::sync::watch::Receiver;

pub use self::bucket::{Bucket, Manifests};
pub use self::download::Download;
pub use self::key::Key;
pub use self::recall::recall;
pub use self::spares::give_spares;
pub use self::watch::{Waiting, watch};
use crate::config::{self, Config};
use crate::node::handle::{Requests, SILENT};

/// A node tracks and serves at most this many archived files, the newest ones. Each uses about 2 kB
/// of memory.
const FILES_MAX: usize = 100_000;

/// Validates an archive URL.
pub fn check_url(text: &str) -> Result<(), String> {
    place::url(text).map(|_| ())
}

/// Formats bytes as lowercase hexadecimal.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// An error reading from the archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// A transient failure: a retry or another node may succeed.
    Away(String),
    /// The data is missing or corrupt.
    Lost(String),
}

impl From<Trouble> for String {
    fn from(trouble: Trouble) -> String {
        match trouble {
            Trouble::Away(text) | Trouble::Lost(text) => text,
        }
    }
}

/// This node's view of the archive. The default value has no archive configured.
#[derive(Default)]
pub struct Archive {
    config: Option<Receiver<Arc<Config>>>,
    /// Locked while the storage is being listed.
    opened: tokio::sync::Mutex<Option<(Bucket, Manifests)>>,
    seen: Mutex<Option<Seen>>,
    /// Why the archiver's last round failed.
    trouble: Mutex<Option<String>>,
    pace: pace::Pace,
}

/// The result of listing the archive.
#[derive(Clone)]
pub struct Seen {
    pub bucket: Bucket,
    pub inventory: Arc<Inventory>,
    /// Errors of the manifests that could not be read.
    pub unreadable: Vec<String>,
    /// The oldest file on the nodes at the time of the listing.
    first_file: Option<String>,
}

impl Seen {
    /// Whether nothing has been purged since the listing.
    pub fn is_current(&self, status: &Status) -> bool {
        self.first_file == status.first_file
    }
}

impl Archive {
    /// Creates a view that follows configuration reloads.
    pub fn new(config: Receiver<Arc<Config>>) -> Archive {
        Archive {
            config: Some(config),
            ..Archive::default()
        }
    }

    /// Returns the archive configuration, or `None` if there is no archive.
    pub fn given(&self) -> Option<config::Archive> {
        self.config.as_ref()?.borrow().archive.clone()
    }

    /// Returns the latest listing without blocking.
    pub fn seen(&self) -> Option<Seen> {
        let given = self.given()?;
        locked(&self.seen)
            .clone()
            .filter(|seen| *seen.bucket.given() == given)
    }

    /// Returns a listing made after the latest purge, or `None` if there is no archive.
    pub async fn current(&self, status: &Status) -> Result<Option<Seen>, String> {
        match self.seen().filter(|seen| seen.is_current(status)) {
            Some(seen) => Ok(Some(seen)),
            None => self.list(status).await,
        }
    }

    /// Lists the storage again. Returns `None` if there is no archive.
    pub async fn list(&self, status: &Status) -> Result<Option<Seen>, String> {
        let mut opened = self.opened.lock().await;
        let Some(given) = self.given() else {
            return Ok(None);
        };
        let (bucket, manifests) = match &mut *opened {
            Some(known) if *known.0.given() == given => known,
            other => other.insert((Bucket::open(&given)?, Manifests::default())),
        };
        manifests.update(bucket, FILES_MAX).await?;
        let inventory = manifests.inventory();
        if inventory.files().is_empty() && noted(status) > Some(0) {
            return Err(format!(
                "{} is empty, and the cluster has archived before: mount it. If it is another archive, run \
                 `kingbus consumers remove {ARCHIVE}`",
                given.url
            ));
        }
        let seen = Seen {
            bucket: bucket.clone(),
            inventory: Arc::new(inventory),
            unreadable: manifests.unreadable(),
            first_file: status.first_file.clone(),
        };
        Ok(Some(locked(&self.seen).insert(seen).clone()))
    }

    /// Extends the binlog range in `status` back to include the archived files.
    pub fn widen(&self, status: &mut Status) {
        if let Some(seen) = self.seen() {
            let Oldest { purged, scn, file } = seen.inventory.widen(&Oldest::from(&*status));
            (status.purged, status.first_scn, status.first_file) = (purged, scn, file);
        }
    }

    /// Locates a transaction on the nodes or in the archive.
    pub async fn find(
        &self,
        requests: &Requests,
        sought: Sought,
    ) -> Result<FoundTransaction, String> {
        let here = requests.find(sought).await;
        let status = requests.status().await.ok_or(SILENT)?;
        let may_be_older = match (&here, sought) {
            (Ok(found), _) => found.is_first && !status.purged.is_empty(),
            (Err(_), Sought::Gtid(gtid)) => status.purged.contains(&gtid),
            (Err(_), Sought::Scn(scn)) => scn.number() < status.first_scn.number(),
            (Err(_), Sought::Time(_)) => status.scn.number() < status.first_scn.number(),
        };
        if !may_be_older {
            return here;
        }
        let Some(Seen {
            bucket, inventory, ..
        }) = self.current(&status).await?
        else {
            return here;
        };
        let oldest = Oldest::from(&*status);
        let Some((file, has_earlier)) = inventory.locate(sought, &oldest) else {
            let is_first = inventory.widen(&oldest).purged == oldest.purged;
            return here.map(|found| FoundTransaction { is_first, ..found });
        };
        let (mut lookup, mut download) = (
            Lookup::new(sought, file.clone()),
            Download::new(&bucket, file)?,
        );
        while let Some(block) = download.next().await? {
            if let Some(mut found) = lookup
                .take(&block)
                .map_err(|text| format!("{}: {text}", file.name))?
            {
                found.is_first &= !has_earlier;
                return Ok(found);
            }
        }
        Err(format!(
            "{} in the archive should have it, and does not: run `kingbus verify`",
            file.name
        ))
    }
}

/// Returns the sequence number of the last transaction that the Raft log records as archived.
fn noted(status: &Status) -> Option<u64> {
    let archive = status.consumers.iter().find(|known| known.name == ARCHIVE);
    archive.map(|known| known.scn.number())
}

fn locked<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}
