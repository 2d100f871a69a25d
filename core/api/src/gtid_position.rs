//! Finds a MariaDB client's GTID position in the stored binlog.

use std::fmt;

use kingbus_binlog::gtid::{Gtid, GtidSet};

use crate::refusal::{ErrorCode, Refusal};

/// A GTID of a position that is not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unresolved {
    /// It may still arrive.
    Ahead(Gtid),
    /// Its sequence number was skipped, or belongs to another server's transaction.
    Diverged(Gtid),
}

/// Returns the transactions of a client at this position. As in MariaDB, it may have domains from other
/// sources. A MySQL GTID set is returned as it is.
pub fn resolve(position: &GtidSet, stored: &GtidSet) -> Result<GtidSet, Unresolved> {
    let ends = stored.domain_ends();
    for (domain, gtid) in position.domain_ends() {
        let Some(end) = ends.get(&domain).filter(|_| !stored.contains(&gtid)) else {
            continue;
        };
        if gtid.gno > end.gno {
            return Err(Unresolved::Ahead(gtid));
        }
        // The binlog of a source that was restored from a backup starts right after that backup.
        let ranges = stored
            .ranges()
            .filter(|(tsid, ..)| tsid.domain() == Some(domain));
        if ranges.map(|(_, first, _)| first).min() != Some(gtid.gno + 1) {
            return Err(Unresolved::Diverged(gtid));
        }
    }
    Ok(stored.through(position))
}

impl From<Unresolved> for Refusal {
    fn from(error: Unresolved) -> Refusal {
        match error {
            Unresolved::Ahead(gtid) => Refusal::new(
                ErrorCode::NotReceived,
                format!("{gtid} has not been received yet"),
            ),
            Unresolved::Diverged(gtid) => Refusal::new(
                ErrorCode::Diverged,
                format!("{gtid} is not in this stream's history"),
            ),
        }
    }
}

/// MariaDB's wording, which clients match on.
impl fmt::Display for Unresolved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Unresolved::Ahead(gtid) | Unresolved::Diverged(gtid)) = self;
        write!(
            f,
            "Error: connecting slave requested to start from GTID {gtid}, "
        )?;
        f.write_str("which is not in the master's binlog")?;
        match self {
            Unresolved::Ahead(_) => Ok(()),
            Unresolved::Diverged(_) => f.write_str(
                ". Since the master's binlog contains GTIDs with higher sequence numbers, it probably means \
                 that the slave has diverged due to executing extra erroneous transactions",
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_is_stored_ahead_or_diverged() {
        let stored = "0-1-501..600,0-2-601..610,0-2-700".parse().unwrap();
        let resolve =
            |text: &str| resolve(&text.parse().unwrap(), &stored).map(|set| set.to_string());
        assert_eq!(
            resolve("0-2-601,9-9-1").unwrap(),
            "0-1-501..600,0-2-601,9-9-1"
        );
        assert_eq!(resolve("0-7-500").unwrap(), "");
        assert!(matches!(resolve("0-3-701"), Err(Unresolved::Ahead(_))));
        for text in ["0-1-601", "0-2-650", "0-1-499", "0-3-700"] {
            assert_eq!(
                resolve(text),
                Err(Unresolved::Diverged(text.parse().unwrap()))
            );
        }
    }
}
