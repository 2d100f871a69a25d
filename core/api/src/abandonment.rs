//! Decides who may read past abandoned transactions: stored ones that a promoted server was missing, and
//! that an operator has given up. Their bytes stay in the log.

use kingbus_binlog::gtid::{GtidSet, Uuid};
use serde::{Deserialize, Serialize};

use crate::dump::{DumpRequest, OnAbandoned};
use crate::refusal::{ErrorCode, Refusal};
use crate::status::Status;

/// Transactions that were given up with `kingbus source accept-loss`.
// It is stored as it is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Abandonment {
    /// Their GTIDs.
    pub gtids: GtidSet,
    /// The number of GTIDs that the cluster had at that time.
    pub executed_count: u64,
    /// The binlog file that was current at that time.
    pub last_file: String,
    /// The server with empty transactions for them, if kingbus was already replicating from it.
    #[cfg_attr(feature = "schema", schemars(with = "Option<String>"))]
    pub source_uuid: Option<Uuid>,
}

/// The abandoned transactions of a stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Abandoned {
    pub gtids: GtidSet,
    last_files: Vec<String>,
}

impl Abandoned {
    /// A log that was imported from the archive has no record, but has the markers.
    pub fn new(recorded: &[Abandonment], executed: &GtidSet) -> Abandoned {
        let mut gtids = executed.emptied();
        recorded.iter().for_each(|one| gtids.union(&one.gtids));
        Abandoned {
            gtids,
            last_files: recorded.iter().map(|one| one.last_file.clone()).collect(),
        }
    }

    /// Returns why a dump must not start.
    pub fn refusal(&self, request: &DumpRequest) -> Option<String> {
        if request.on_abandoned != OnAbandoned::Refuse {
            return None;
        }
        let applied = request.executed.applied_of(&self.gtids);
        if !applied.is_empty() {
            return Some(format!(
                "This client has received abandoned transactions, which the source does not have. Reload \
                 it, or run `kingbus replicas rebuild`. Their GTIDs are '{applied}'"
            ));
        }
        if let Some(place) = &request.place {
            return self
                .barring(request)?
                .refusal_in(&place.file, &GtidSet::new());
        }
        let mut missing = self.gtids.minus(&request.executed);
        if let Some(only) = &request.only {
            missing = missing.intersection(only);
        }
        (!missing.is_empty()).then(|| {
            format!(
                "This client must skip abandoned transactions, which the source does not have. Run `kingbus \
                 replicas attach`, or reload it. Their GTIDs are '{missing}'"
            )
        })
    }

    /// Returns what a dump from a binlog position must not reach.
    pub fn barring(&self, request: &DumpRequest) -> Option<Abandoned> {
        let is_barred = request.on_abandoned == OnAbandoned::Refuse
            && request.place.is_some()
            && !request.executed.contains_set(&self.gtids);
        is_barred.then(|| self.clone())
    }

    /// Returns why such a dump must end at these transactions of a file. A client that is after them in the
    /// former source's binlog has their rows.
    pub fn refusal_in(&self, file: &str, gtids: &GtidSet) -> Option<String> {
        let is_last = self.last_files.iter().any(|last| last == file);
        (is_last || gtids.intersects(&self.gtids)).then(|| {
            format!(
                "Cannot read '{file}' by position, because the source does not have its last transactions. \
                 Run FLUSH BINARY LOGS on the source and reload this client, or use `kingbus dump`. The \
                 abandoned GTIDs are '{}'",
                self.gtids
            )
        })
    }
}

impl Status {
    pub fn abandoned(&self) -> Abandoned {
        Abandoned::new(&self.abandonments, &self.executed)
    }

    /// Fails if a consumer of changes that has received these transactions was sent abandoned rows. One that
    /// is past them has started later, or was sent those transactions without their rows.
    pub fn check_consumer(&self, received: &GtidSet) -> Result<(), Refusal> {
        let received = received.intersection(&self.executed);
        for one in &self.abandonments {
            let applied = received.applied_of(&one.gtids);
            if !applied.is_empty() && received.count() <= one.executed_count {
                let text = format!(
                    "this position includes the abandoned transactions {applied}, which the source does not \
                     have. Discard the consumer's copy and its stored position, and start again with a \
                     snapshot"
                );
                return Err(Refusal::new(ErrorCode::Diverged, text));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(numbers: &str) -> GtidSet {
        let text = format!("3e11fa47-71ca-11e1-9e33-c80aa9429562:{numbers}");
        text.parse().expect("a set")
    }

    fn recorded() -> [Abandonment; 1] {
        [Abandonment {
            gtids: set("4-5"),
            executed_count: 5,
            last_file: "b.2".to_owned(),
            source_uuid: None,
        }]
    }

    fn by_position(file: &str) -> DumpRequest {
        DumpRequest {
            on_abandoned: OnAbandoned::Refuse,
            ..DumpRequest::from_file("repl", file)
        }
    }

    fn by_gtids(executed: GtidSet) -> DumpRequest {
        DumpRequest {
            executed,
            place: None,
            ..by_position("")
        }
    }

    #[test]
    fn replica_by_gtid_needs_empty_transactions_also_after_an_import() {
        let mut emptied = set("1-3");
        emptied.union(&set("4-5").with_markers());
        for abandoned in [
            Abandoned::new(&recorded(), &set("1-5")),
            Abandoned::new(&[], &emptied),
        ] {
            let refusal = |executed| abandoned.refusal(&by_gtids(executed));
            assert!(refusal(set("1-4")).is_some_and(|text| text.contains("rebuild")));
            assert!(refusal(set("1-3")).is_some_and(|text| text.contains("attach")));
            assert_eq!(refusal(emptied.clone()), None);
            let mut restore = by_gtids(set("1"));
            restore.limit_to(set("1-3"));
            assert_eq!(abandoned.refusal(&restore), None);
        }
    }

    #[test]
    fn replica_by_position_reads_only_earlier_and_later_files() {
        let abandoned = Abandoned::new(&recorded(), &set("1-5"));
        let refused = ["b.1", "b.2", "b.3"].map(|file| abandoned.refusal(&by_position(file)));
        assert_eq!(refused.map(|text| text.is_some()), [false, true, false]);
        let barring = abandoned
            .barring(&by_position("b.1"))
            .expect("it is barred");
        assert_eq!(barring.refusal_in("b.1", &set("3")), None);
        assert!(barring.refusal_in("b.1", &set("3-4")).is_some());
        let archiver = DumpRequest::from_file("archive", "b.2");
        assert_eq!(abandoned.refusal(&archiver), None);
        assert_eq!(abandoned.barring(&archiver), None);
    }
}
