//! Queries a MariaDB source, and checks what kingbus requires of it.

use std::collections::BTreeMap;

use kingbus_api::facts::{SourceFacts, SourceVariables};
use kingbus_binlog::gtid::{Gtid, GtidSet, Uuid};

use crate::reply::Value;
use crate::setup::parsed;
use crate::{Failure, Misconfiguration, Release};

/// An empty name stands for the oldest file, whose start tells what has been purged.
pub(crate) const FACTS: &str = "SELECT VERSION(), @@GLOBAL.SERVER_ID, @@GLOBAL.BINLOG_CHECKSUM, \
    BINLOG_GTID_POS('', 4), @@GLOBAL.GTID_SLAVE_POS, @@GLOBAL.GTID_BINLOG_STATE";
pub(crate) const VARIABLES: [&str; 6] = [
    "binlog_storage_engine",
    "gtid_domain_id",
    "gtid_strict_mode",
    WAIT_POINT,
    "sync_binlog",
    "wsrep_on",
];
const WAIT_POINT: &str = "rpl_semi_sync_master_wait_point";
const OLDEST: Release = Release([10, 11, 0]);

/// Each jump of the sequence number and each change of the writing server adds an interval to the stored GTID
/// set for good. A Raft entry has to hold that set twice.
const INTERVALS_MAX: usize = 20_000;
const INTERVALS_ALERT: usize = INTERVALS_MAX / 10;
const INTERVALS_REMEDY: &str = "Give each server that writes its own gtid_domain_id, and do not filter \
    replication to the source";

/// Why a GTID cannot follow the earlier ones.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SequenceError {
    #[error(
        "{gtid} follows {end}, so it was written without gtid_strict_mode. Sequence numbers must rise. \
         Create a new stream with --after latest"
    )]
    NotRising { gtid: Gtid, end: Gtid },
    #[error(
        "the GTIDs have jumped or changed server {INTERVALS_MAX} times, which is the limit. \
         {INTERVALS_REMEDY}. Then create a new stream with --after latest"
    )]
    TooManyIntervals,
}

/// Parses the reply to [`FACTS`].
pub(crate) fn facts(row: &[Value]) -> Result<SourceFacts, Failure> {
    let [version, server_id, checksum, purged, replicated, state] = row else {
        return Err("malformed response from the source to the version query".into());
    };
    let (version, server_id): (String, u32) =
        (parsed("version", version)?, parsed("server_id", server_id)?);
    if Release::of(&version) < OLDEST {
        return Err(format!(
            "the source is {version:.50}, but kingbus requires MariaDB 10.11 or later"
        )
        .into());
    }
    if purged.is_none() {
        let text = "the source has no binlog files. kingbus requires log_bin, and does not support \
                    binlog_storage_engine";
        return Err(Failure::from(text).caused_by(Misconfiguration::BinlogOff));
    }
    Ok(SourceFacts {
        version,
        server_id,
        server_uuid: Uuid::of_mariadb_server(server_id),
        binlog_checksum: parsed("binlog_checksum", checksum)?,
        owned: parsed("gtid_slave_pos", replicated)?,
        executed: parsed("gtid_binlog_state", state)?,
        purged: parsed("first GTID position", purged)?,
        ..SourceFacts::default()
    })
}

/// Explains why a server with these variables cannot be a source.
pub fn unsupported(variables: &BTreeMap<String, String>) -> Option<&'static str> {
    let is_set = |name| {
        variables
            .get(name)
            .is_some_and(|value| !matches!(&**value, "" | "OFF"))
    };
    if is_set("wsrep_on") {
        Some(
            "Galera (wsrep_on) is not supported. Use an asynchronous replica of the Galera cluster",
        )
    } else if is_set("binlog_storage_engine") {
        Some("binlog_storage_engine is not supported. Remove it from my.cnf and restart the server")
    } else if !is_set("gtid_strict_mode") {
        Some("gtid_strict_mode is OFF. Run SET GLOBAL gtid_strict_mode = ON, and add it to my.cnf")
    } else {
        None
    }
}

/// Warns of a semi-sync source that waits only after the commit, which is MariaDB's default.
pub fn wait_point_warning(variables: &SourceVariables) -> Option<&'static str> {
    (variables.get(WAIT_POINT)? == "AFTER_COMMIT").then_some(
        "Other sessions can see a commit before kingbus has it. Run SET GLOBAL \
         rpl_semi_sync_master_wait_point = AFTER_SYNC, and add it to my.cnf",
    )
}

/// Warns of a source that can lose the end of its binlog, which is MariaDB's default too.
pub fn sync_warning(variables: &SourceVariables) -> Option<&'static str> {
    (variables.get("sync_binlog")? != "1").then_some(
        "After a power failure it can reuse GTIDs. Run SET GLOBAL sync_binlog = 1, and add it to my.cnf",
    )
}

/// Warns of a stored GTID set that approaches its limit.
pub fn fragmentation_warning(executed: &GtidSet) -> Option<String> {
    (executed.intervals() > INTERVALS_ALERT).then(|| {
        format!(
            "Its GTIDs have jumped or changed server over {INTERVALS_ALERT} times, and ingest stops at \
             {INTERVALS_MAX}. {INTERVALS_REMEDY}"
        )
    })
}

/// Checks that incoming GTIDs keep the order that positions rely on.
#[derive(Debug, Default)]
pub(crate) struct Sequences {
    ends: BTreeMap<u32, Gtid>,
    intervals: usize,
}

impl Sequences {
    pub(crate) fn after(executed: &GtidSet) -> Sequences {
        Sequences {
            ends: executed.domain_ends(),
            intervals: executed.intervals(),
        }
    }

    pub(crate) fn add(&mut self, domain: u32, gtid: Gtid) -> Result<(), Box<SequenceError>> {
        match self.ends.insert(domain, gtid) {
            Some(end) if end.gno >= gtid.gno => {
                Err(Box::new(SequenceError::NotRising { gtid, end }))
            }
            Some(end) if (end.tsid, end.gno + 1) == (gtid.tsid, gtid.gno) => Ok(()),
            _ if self.intervals >= INTERVALS_MAX => Err(Box::new(SequenceError::TooManyIntervals)),
            _ => {
                self.intervals += 1;
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequence_numbers_must_rise() {
        let mut sequences = Sequences::after(&"0-1-1..213,1-1-5".parse().unwrap());
        assert_eq!(sequences.add(1, "1-2-9".parse().unwrap()), Ok(()));
        let error = sequences.add(0, "0-2-213".parse().unwrap()).unwrap_err();
        assert!(
            error.to_string().starts_with("0-2-213 follows 0-1-213"),
            "{error}"
        );
    }

    #[test]
    fn alternating_writers_reach_the_limit_after_a_warning() {
        let mut sequences = Sequences::default();
        let gtids = (1..99_999).filter_map(|gno| Gtid::mariadb(0, gno as u32 % 2, gno));
        let accepted: GtidSet = gtids
            .take_while(|gtid| sequences.add(0, *gtid).is_ok())
            .collect();
        assert_eq!(accepted.intervals(), INTERVALS_MAX);
        assert!(fragmentation_warning(&accepted).is_some());
    }

    #[test]
    fn unsupported_settings_are_named() {
        let strict = BTreeMap::from([("gtid_strict_mode".to_owned(), "ON".to_owned())]);
        assert_eq!(unsupported(&strict), None);
        for (name, value) in [("wsrep_on", "ON"), ("binlog_storage_engine", "innodb")] {
            let mut variables = strict.clone();
            variables.insert(name.to_owned(), value.to_owned());
            assert!(unsupported(&variables).unwrap().contains(name));
        }
    }
}
