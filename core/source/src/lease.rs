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
pub const RENEWAL_MS: u64 = 1_000;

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

/// The result of a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Send the next statement at once.
    Pending,
    /// The lease is held. Send the next statement after [`RENEWAL_MS`].
    Held,
    /// The source has no user-level locks, so nothing guards it.
    Unsupported,
}

/// The state of the session that asks for the lease.
#[derive(Debug)]
pub struct Lease {
    claim: Claim,
    has_expiry: bool,
    /// The number of consecutive attempts that found the lease taken.
    attempts: u32,
}

impl Lease {
    pub fn new(claim: Claim) -> Lease {
        Lease {
            claim,
            has_expiry: false,
            attempts: 0,
        }
    }

    /// Starts over in a new session.
    pub fn reconnect(&mut self) {
        self.has_expiry = false;
    }

    /// Whether the lease was taken at the latest attempt.
    pub fn is_contested(&self) -> bool {
        self.attempts > 0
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

    /// Handles the reply to that statement, and returns any rival that it reveals.
    pub fn receive(&mut self, reply: &Reply) -> (Verdict, Option<Rival>) {
        let row = match reply {
            Reply::Done if !self.has_expiry => {
                self.has_expiry = true;
                return (Verdict::Pending, None);
            }
            Reply::Rows { rows, .. } => rows.first().and_then(|row| row.split_first()),
            Reply::Done | Reply::Error { .. } => None,
        };
        let (verdict, holders) = match row.map(|(lease, holders)| (lease.as_str(), holders)) {
            Some(("1", holders)) => (Verdict::Held, holders),
            Some(("0", holders)) => (Verdict::Pending, holders),
            Some(_) | None => return (Verdict::Unsupported, None),
        };
        self.attempts = match verdict {
            Verdict::Held => 0,
            Verdict::Pending | Verdict::Unsupported => self.attempts.saturating_add(1),
        };
        let mut rivals = self.rivals().into_iter().zip(holders);
        let rival = match self.attempts >= ATTEMPTS_MAX {
            true => Some(Rival::Established),
            false => rivals.find_map(|((rival, _), holder)| (!holder.is_empty()).then_some(rival)),
        };
        (verdict, rival)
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

    /// Returns a lock's name, which MySQL limits to 64 characters.
    fn lock(&self, suffix: &str) -> String {
        format!("kingbus:{}{suffix}", self.claim.cluster)
    }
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
        assert_eq!(lease.receive(&Reply::Done), (Verdict::Pending, None));
        lease
    }

    fn row(values: &[&str]) -> Reply {
        Reply::Rows {
            columns: Vec::new(),
            rows: vec![values.iter().map(|value| (*value).to_owned()).collect()],
        }
    }

    #[test]
    fn only_a_lease_that_outlasts_its_expiry_has_a_rival() {
        let mut lease = lease(Standing::Established, None);
        let taken = row(&["0", "", "", "0"]);
        for _ in 0..2 {
            for _ in 1..ATTEMPTS_MAX {
                assert_eq!(lease.receive(&taken), (Verdict::Pending, None));
            }
            assert!(lease.is_contested());
            assert_eq!(
                lease.receive(&row(&["1", "", "", "1"])),
                (Verdict::Held, None)
            );
        }
        let last = (0..ATTEMPTS_MAX).map(|_| lease.receive(&taken)).last();
        assert_eq!(last, Some((Verdict::Pending, Some(Rival::Established))));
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
        assert_eq!(
            stray.receive(&row(&["1", "12", "", ""])).1,
            Some(Rival::Established)
        );
        assert_eq!(
            stray.receive(&row(&["1", "", "12", ""])).1,
            Some(Rival::RecoveredFrom(NodeId(1)))
        );
    }

    #[test]
    fn source_without_locks_is_not_guarded() {
        let error = Reply::Error {
            code: 1235,
            message: String::new(),
        };
        for reply in [error, row(&[""]), row(&[])] {
            assert_eq!(
                lease(Standing::New, None).receive(&reply),
                (Verdict::Unsupported, None)
            );
        }
    }
}
