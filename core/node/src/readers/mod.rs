//! Serves the stored binlog: dumps for replicas, and searches and file listings for operators.

pub(crate) mod barriers;
pub(crate) mod cursor;
mod dump_status;
pub(crate) mod dumps;
pub(crate) mod freshness;
pub(crate) mod listing;
pub(crate) mod pacing;
pub(crate) mod search;

use serde::Serialize;

use self::barriers::Barriers;
use self::dumps::Replicas;
use self::freshness::Freshness;
use self::listing::Listings;
use self::search::Searches;

/// The components that read the log.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Readers {
    pub(crate) freshness: Freshness,
    pub(crate) replicas: Replicas,
    pub(crate) searches: Searches,
    pub(crate) listings: Listings,
    pub(crate) barriers: Barriers,
}
