//! Resolves a position of any form to a transaction.

use kingbus_api::input::position::Position;
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::search::{FoundTransaction, SearchKey};
use kingbus_api::status::Status;
use kingbus_archive::{RetainedStart, Splitter};
use kingbus_binlog::gtid::{Gtid, GtidSet};
use kingbus_binlog::scn::Scn;
use kingbus_source::number;
use kingbus_store::node::handle::{NODE_UNRESPONSIVE, NodeHandle};

use super::{Archive, Download};

/// A transaction is recognized within this many bytes of its start.
const GTID_EVENT_BYTES_MAX: u64 = 4_096;

impl Archive {
    /// Returns the transaction that a position names: the first one at or after a time or file
    /// offset, and the last one of a GTID set.
    pub async fn locate(
        &self,
        requests: &NodeHandle,
        position: &Position,
    ) -> Result<FoundTransaction, Refusal> {
        let status = async || {
            requests
                .status()
                .await
                .ok_or_else(|| Refusal::unavailable(NODE_UNRESPONSIVE))
        };
        let search_key = match position {
            Position::Scn(scn) => SearchKey::Scn(*scn),
            Position::Gtid(gtid) => SearchKey::Gtid(*gtid),
            Position::Time(us) => SearchKey::Time(*us),
            Position::Earliest => SearchKey::Time(0),
            Position::Latest => SearchKey::Scn(status().await?.scn),
            Position::Gtids(gtids) => return self.last_of(requests, gtids).await,
            Position::File { name, offset } => {
                let status = status().await?;
                let offset = offset.unwrap_or(0);
                if !RetainedStart::from(&*status).starts_after(name) {
                    return first_from(requests, &status, name, offset).await;
                }
                SearchKey::Scn(self.archived_scn(&status, name, offset).await?)
            }
        };
        self.find(requests, search_key).await
    }

    /// Scans an archived file for the number of the first transaction at or after an offset.
    async fn archived_scn(&self, status: &Status, name: &str, offset: u64) -> Result<Scn, Refusal> {
        let listing = self.current(status).await.map_err(Refusal::unavailable)?;
        let purged = || {
            Refusal::new(
                ErrorCode::Purged,
                format!("{name} is purged and not in the archive"),
            )
        };
        let listing = listing.ok_or_else(purged)?;
        let file = listing.file(name).await.map_err(Refusal::unavailable)?;
        let file = file.ok_or_else(purged)?;
        let mut download = Download::new(&listing.bucket, &file).map_err(Refusal::unavailable)?;
        let (mut splitter, mut earlier, mut read) = (Splitter::default(), file.before.count(), 0);
        while read < offset.saturating_add(GTID_EVENT_BYTES_MAX)
            && let Some(block) = download.next().await.map_err(Refusal::unavailable)?
        {
            read += block.len() as u64;
            let counted = splitter.take(&block, |piece| {
                earlier += u64::from(piece.begins().is_some_and(|begun| begun.position < offset));
                Ok(())
            });
            counted.map_err(|text| Refusal::unavailable(format!("{name}: {text}")))?;
        }
        Ok(Scn(earlier + 1))
    }

    /// Returns the transaction of the set that was committed first.
    pub async fn first_of(
        &self,
        requests: &NodeHandle,
        gtids: &GtidSet,
    ) -> Result<FoundTransaction, Refusal> {
        let (mut earlier, mut first) = (gtids.clone(), None);
        // Each round leaves fewer GTIDs, and usually none.
        while let Some((tsid, gno, _)) = { earlier.ranges().next() } {
            let found = self
                .find(requests, SearchKey::Gtid(Gtid { tsid, gno }))
                .await?;
            earlier = earlier.intersection(&first.insert(found).before);
        }
        first.ok_or_else(|| Refusal::new(ErrorCode::InvalidRequest, "the GTID set is empty"))
    }

    /// Returns the stored transaction of the set that was committed last.
    pub async fn last_of(
        &self,
        requests: &NodeHandle,
        gtids: &GtidSet,
    ) -> Result<FoundTransaction, Refusal> {
        let purged = requests.current_status().await?.purged;
        let mut later = gtids.clone();
        let mut last = Err(Refusal::new(
            ErrorCode::InvalidRequest,
            "the GTID set is empty",
        ));
        // A transaction that is found rules out all earlier ones, and the stored ones are quicker to find.
        while let Some((tsid, _, gno)) = {
            later
                .minus(&purged)
                .ranges()
                .last()
                .or(later.ranges().last())
        } {
            match self
                .find(requests, SearchKey::Gtid(Gtid { tsid, gno }))
                .await
            {
                Ok(found) => {
                    later.subtract(&found.before);
                    last = Ok(found);
                }
                Err(refusal) if refusal.code == ErrorCode::Purged => last = last.or(Err(refusal)),
                Err(refusal) => return Err(refusal),
            }
            let mut done = GtidSet::new();
            done.add_range(tsid, 1, gno);
            later.subtract(&done);
        }
        last
    }
}

/// Bisects the node's transactions for the first one that starts at or after an offset in a file.
async fn first_from(
    requests: &NodeHandle,
    status: &Status,
    file: &str,
    offset: u64,
) -> Result<FoundTransaction, Refusal> {
    if !requests
        .files()
        .await?
        .iter()
        .any(|listed| listed.file.name == file)
    {
        let text = format!("Binlog file {file} not found. See `kingbus binlogs`.");
        return Err(Refusal::new(ErrorCode::NotFound, text));
    }
    let (mut low, mut high) = (status.first_scn.number(), status.scn.number() + 1);
    let mut first = None;
    while low < high {
        let middle = low.midpoint(high);
        let found = requests.find(SearchKey::Scn(Scn(middle))).await?;
        if (number(&found.file), found.position) < (number(file), offset) {
            low = middle + 1;
        } else {
            (high, first) = (middle, Some(found));
        }
    }
    first.ok_or_else(|| {
        let text = format!("no transaction starts at or after {file}:{offset} yet");
        Refusal::new(ErrorCode::NotReceived, text)
    })
}
