//! Holds a lease on the source, so that only one cluster with a given server UUID replicates from it.
//!
//! A source ends a dump when another connection with the same UUID requests one. A copy of a cluster
//! would therefore displace the original, and acknowledge its commits. The two may be unable to reach
//! each other, but both reach the source.
//!
//! The lease is a user-level lock, which needs no privilege. It is held by a session of its own with a
//! short `wait_timeout`, so the source releases it when the holder stops renewing it. The holder
//! keeps it, unless a challenger shows with another lock that it has the better claim.

use kingbus_base::types::{DiskId, NodeId};
use kingbus_binlog::gtid::Uuid;
use serde::{Deserialize, Serialize};

use crate::Reply;

/// The interval at which a lease is renewed.
const RENEWAL_MS: u64 = 1_000;

/// After this many failures, a source on which nobody holds the lease is replicated from without it. Until
/// then commits may be waiting, so the retries are quick.
const FAILURES_MAX: u32 = 3;
const QUICK_RETRY_MS: u64 = 200;
const RECONNECT_MS: u64 = 5_000;

/// The errors of a server without user-level locks: `ER_NOT_SUPPORTED_YET` and `ER_SP_DOES_NOT_EXIST`.
const UNSUPPORTED: [u16; 2] = [1235, 1305];

/// `ER_UNKNOWN_ERROR`, with which XtraDB Cluster's strict mode refuses them. It also has transient causes.
const UNKNOWN_ERROR: u16 = 1105;

const ERROR_CHARS_MAX: usize = 512;

/// The source releases a lease that has not been renewed for this long.
const EXPIRY_S: u32 = 5;

/// Each attempt waits on the source for a second. A lease that outlasts this many has a live holder.
const ATTEMPTS_MAX: u32 = 2 * EXPIRY_S;

/// What a cluster knows about itself when it asks for the lease.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Claim {
    /// The server UUID that the cluster presents.
    pub cluster: Uuid,
    /// Identifies the Raft log.
    pub founder: Option<DiskId>,
    /// The founder before the latest `kingbus recover`.
    pub recovered_from: Option<DiskId>,
    pub members: Vec<NodeId>,
    pub standing: Standing,
    /// Whether the previous leader was streaming a moment ago. The lease is then presumed to be that
    /// leader's, and commits do not wait for it to expire.
    pub succeeds_holder: bool,
}

/// How a cluster ranks against one with an unrelated log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub enum Standing {
    /// It is a single node that was probably meant to join another cluster.
    Stray,
    /// It has no binlog yet.
    #[default]
    New,
    Established,
}

/// Another cluster with the same server UUID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rival {
    /// It holds the lease, or is established while this cluster is a stray node.
    Established,
    /// It was recovered from the data of this member.
    RecoveredFrom(NodeId),
}

/// What the node is told about the lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseReport {
    /// The lease is held again, after it was missing.
    Held,
    /// The lease cannot be had, for this reason.
    Missing(String),
    Rival(Rival),
}

/// What the shell does after a reply or a failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// Pass this to the node before acting on [`Lease::permission`].
    pub report: Option<LeaseReport>,
    /// The pause before the next statement or session. `None` ends the lease for good.
    pub pause_ms: Option<u64>,
}

/// Whether a cluster may register on the source and request its binlog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Permission {
    Pending,
    /// The lease's own session fails, which says nothing about other holders. The replication connection has
    /// to find this lock free.
    IfFree(String),
    Granted,
}

/// The state of the session that asks for the lease.
#[derive(Debug)]
pub struct Lease {
    claim: Claim,
    has_expiry: bool,
    permission: Permission,
    /// The number of consecutive attempts that found the lease taken.
    attempts: u32,
    /// The number of statements and sessions that have failed since the lease was last held.
    failures: u32,
    /// The rival that the latest attempt found.
    rival: Option<Rival>,
}

impl Lease {
    pub fn new(claim: Claim) -> Lease {
        Lease {
            permission: if claim.succeeds_holder {
                Permission::Granted
            } else {
                Permission::Pending
            },
            claim,
            has_expiry: false,
            attempts: 0,
            failures: 0,
            rival: None,
        }
    }

    /// Once granted, it stays so.
    pub fn permission(&self) -> &Permission {
        &self.permission
    }

    /// Returns the next statement. Its columns are the lease, the rivals' locks, and our own.
    pub fn statement(&self) -> String {
        if !self.has_expiry {
            return format!("SET SESSION wait_timeout = {EXPIRY_S}");
        }
        let take = |name: &str, wait_s: u32| {
            format!("IF(IS_USED_LOCK('{name}') = CONNECTION_ID(), 1, GET_LOCK('{name}', {wait_s}))")
        };
        let mut text = format!("SELECT {}", take(&self.lock(""), 1));
        for (_, name) in self.rivals() {
            text += &format!(", IS_USED_LOCK('{name}')");
        }
        // Before 5.7.5, taking a second lock releases the first.
        for name in self.own_locks() {
            text += &format!(" /*!50705 , {} */", take(&name, 0));
        }
        text
    }

    /// Handles the reply to that statement. An error leaves the session and its locks intact.
    pub fn receive(&mut self, reply: &Reply) -> Step {
        let row = match reply {
            Reply::Done if !self.has_expiry => {
                self.has_expiry = true;
                return Step {
                    report: None,
                    pause_ms: Some(0),
                };
            }
            Reply::Error { code, message } if is_unsupported(*code, message) => {
                self.permission = Permission::Granted;
                let text = "the source has no user-level locks".to_owned();
                return Step {
                    report: Some(LeaseReport::Missing(text)),
                    pause_ms: None,
                };
            }
            Reply::Error { code, message } => {
                return self.failed(&format!("error {code}: {message}"), RENEWAL_MS);
            }
            Reply::Rows { rows, .. } => rows.first().and_then(|row| row.split_first()),
            Reply::Done => None,
        };
        match row.map(|(lease, holders)| (lease.as_str(), holders)) {
            Some((lease @ ("0" | "1"), holders)) => self.attempted(lease == "1", holders),
            // GET_LOCK returns NULL if it is killed.
            Some(_) | None => self.failed("GET_LOCK returned no result", RENEWAL_MS),
        }
    }

    /// Handles the loss of the session, or the failure to open one.
    pub fn session_failed(&mut self, error: &str) -> Step {
        self.has_expiry = false;
        self.failed(error, RECONNECT_MS)
    }

    fn attempted(&mut self, is_held: bool, holders: &[String]) -> Step {
        let was_missing = self.failures >= FAILURES_MAX;
        match is_held {
            true => (self.attempts, self.failures) = (0, 0),
            false => self.attempts = self.attempts.saturating_add(1),
        }
        let mut rivals = self.rivals().into_iter().zip(holders);
        let rival = match self.attempts >= ATTEMPTS_MAX {
            true => Some(Rival::Established),
            false => rivals.find_map(|((rival, _), holder)| (!holder.is_empty()).then_some(rival)),
        };
        // The node may dismiss a recovered rival. Otherwise it has disconnected by the next renewal.
        let before = std::mem::replace(&mut self.rival, rival);
        let is_dismissed = rival == before && rival != Some(Rival::Established);
        if is_held && (rival.is_none() || is_dismissed) {
            self.permission = Permission::Granted;
        }
        let held = (was_missing && is_held).then_some(LeaseReport::Held);
        Step {
            report: rival.map(LeaseReport::Rival).or(held),
            pause_ms: Some(if is_held { RENEWAL_MS } else { 0 }),
        }
    }

    fn failed(&mut self, error: &str, pause_ms: u64) -> Step {
        self.failures = self.failures.saturating_add(1);
        if self.failures < FAILURES_MAX {
            return Step {
                report: None,
                pause_ms: Some(QUICK_RETRY_MS),
            };
        }
        // A source without a second free connection must not stop replication.
        if self.permission == Permission::Pending && self.attempts == 0 && self.rival.is_none() {
            self.permission = Permission::IfFree(self.lock(""));
        }
        let error = error.chars().take(ERROR_CHARS_MAX).collect();
        Step {
            report: Some(LeaseReport::Missing(error)),
            pause_ms: Some(pause_ms),
        }
    }

    /// Returns the rivals that outrank this cluster, each with the lock that it holds.
    fn rivals(&self) -> Vec<(Rival, String)> {
        let recovered = self.recovery_locks(self.claim.founder);
        let mut all: Vec<_> = recovered
            .map(|(member, name)| (Rival::RecoveredFrom(member), name))
            .collect();
        if self.claim.standing == Standing::Stray {
            all.insert(0, (Rival::Established, self.lock(":established")));
        }
        all
    }

    fn own_locks(&self) -> Vec<String> {
        let recovered = self.recovery_locks(self.claim.recovered_from);
        let mut all: Vec<_> = recovered.map(|(_, name)| name).collect();
        if self.claim.standing == Standing::Established {
            all.push(self.lock(":established"));
        }
        all
    }

    /// Returns, for each member, the lock that says that it was recovered from this founder's log.
    fn recovery_locks(&self, founder: Option<DiskId>) -> impl Iterator<Item = (NodeId, String)> {
        self.claim.members.iter().filter_map(move |member| {
            let suffix = format!(":{}:{}", founder?, member.0 as u32);
            Some((*member, self.lock(&suffix)))
        })
    }

    fn lock(&self, suffix: &str) -> String {
        lock_name(self.claim.cluster, suffix)
    }
}

/// Returns the name of one of a cluster's locks, which MySQL limits to 64 characters. The lease itself
/// has no suffix.
pub(crate) fn lock_name(cluster: Uuid, suffix: &str) -> String {
    format!("kingbus:{cluster}{suffix}")
}

/// Returns the query for the ID of the connection that holds a lock.
pub(crate) fn holder_query(lock: &str) -> String {
    format!("SELECT IS_USED_LOCK('{lock}') LIMIT 1")
}

/// Whether an error means that the server has no user-level locks.
pub(crate) fn is_unsupported(code: u16, message: &str) -> bool {
    UNSUPPORTED.contains(&code) || code == UNKNOWN_ERROR && message.contains("pxc_strict_mode")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lease(standing: Standing, recovered_from: Option<DiskId>) -> Lease {
        let mut lease = Lease::new(Claim {
            founder: DiskId::new(if recovered_from.is_some() { 8 } else { 7 }),
            recovered_from,
            members: vec![NodeId(1), NodeId(u64::MAX)],
            standing,
            ..Claim::default()
        });
        assert_eq!(lease.statement(), "SET SESSION wait_timeout = 5");
        assert_eq!(lease.receive(&Reply::Done).report, None);
        lease
    }

    impl Lease {
        fn may_dump(&self) -> bool {
            self.permission == Permission::Granted
        }
    }

    fn row(values: &[&str]) -> Reply {
        Reply::Rows {
            columns: Vec::new(),
            rows: vec![values.iter().map(|value| (*value).to_owned()).collect()],
        }
    }

    fn error(code: u16) -> Reply {
        let message = "refused".to_owned();
        Reply::Error { code, message }
    }

    fn rival(rival: Rival) -> Option<LeaseReport> {
        Some(LeaseReport::Rival(rival))
    }

    #[test]
    fn strict_xtradb_cluster_is_asked_only_once() {
        let mut lease = lease(Standing::New, None);
        assert!(lease.receive(&error(1105)).pause_ms.is_some() && !lease.may_dump());
        let message = "prohibits use of GET_LOCK with pxc_strict_mode = ENFORCING".to_owned();
        assert_eq!(
            lease
                .receive(&Reply::Error {
                    code: 1105,
                    message
                })
                .pause_ms,
            None
        );
        assert!(lease.may_dump());
    }

    #[test]
    fn only_a_lease_that_outlasts_its_expiry_has_a_rival() {
        let mut lease = lease(Standing::Established, None);
        let taken = row(&["0", "", "", "0"]);
        for round in 0..2 {
            for _ in 1..ATTEMPTS_MAX {
                assert_eq!(lease.receive(&taken).report, None);
            }
            assert_eq!(lease.may_dump(), round > 0);
            assert_eq!(lease.receive(&row(&["1", "", "", "1"])).report, None);
        }
        let last = (0..ATTEMPTS_MAX).map(|_| lease.receive(&taken).report);
        assert_eq!(last.last(), Some(rival(Rival::Established)));
    }

    #[test]
    fn each_side_watches_the_lock_that_the_other_takes() {
        let watches =
            |lease: &Lease, lock: &String| lease.rivals().iter().any(|(_, one)| one == lock);
        let outranks = |a: &Lease, b: &Lease| a.own_locks().iter().any(|lock| watches(b, lock));
        let old = lease(Standing::Established, None);
        let recovered = lease(Standing::Established, DiskId::new(7));
        let (new, mut stray) = (lease(Standing::New, None), lease(Standing::Stray, None));
        assert!(outranks(&recovered, &old) && !outranks(&old, &recovered));
        assert!(outranks(&old, &stray) && !outranks(&stray, &old));
        assert!(!outranks(&new, &stray) && !outranks(&old, &old));
        assert!(recovered.own_locks().iter().all(|name| name.len() <= 64));
        for _ in 0..2 {
            let step = stray.receive(&row(&["1", "12", "", ""]));
            assert_eq!(step.report, rival(Rival::Established));
            assert!(!stray.may_dump());
        }
        for is_dismissed in [false, true] {
            let step = stray.receive(&row(&["1", "", "12", ""]));
            assert_eq!(step.report, rival(Rival::RecoveredFrom(NodeId(1))));
            assert_eq!(stray.may_dump(), is_dismissed);
        }
    }

    #[test]
    fn source_without_locks_is_not_asked_again() {
        let mut lease = lease(Standing::New, None);
        let step = lease.receive(&error(1235));
        assert!(matches!(step.report, Some(LeaseReport::Missing(_))));
        assert!(step.pause_ms.is_none() && lease.may_dump());
    }

    #[test]
    fn other_failures_are_retried_and_reported_if_they_last() {
        let mut lease = lease(Standing::New, None);
        for reply in [error(1317), row(&[""])] {
            let step = lease.receive(&reply);
            assert!(step.report.is_none() && step.pause_ms.is_some() && !lease.may_dump());
        }
        let step = lease.session_failed("too many connections");
        let missing = LeaseReport::Missing("too many connections".to_owned());
        assert_eq!(step.report, Some(missing));
        assert!(step.pause_ms.is_some());
        assert_eq!(*lease.permission(), Permission::IfFree(lease.lock("")));
        assert!(lease.statement().starts_with("SET"));
        lease.receive(&Reply::Done);
        assert_eq!(lease.receive(&row(&["1"])).report, Some(LeaseReport::Held));
    }

    #[test]
    fn failures_never_override_another_holder() {
        let mut lease = lease(Standing::Established, None);
        lease.receive(&row(&["0"]));
        for _ in 0..2 * FAILURES_MAX {
            lease.session_failed("too many connections");
        }
        assert_eq!(*lease.permission(), Permission::Pending);
    }
}
