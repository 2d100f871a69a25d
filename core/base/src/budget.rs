//! Accounts for the memory that clients make a node hold, against one limit for the whole node.
//!
//! ```text
//! Budget: the node ──> Share: one account or token ──> Reservation: the buffers of one connection
//! ```
//!
//! A reservation has an *allowance* that is never counted or denied, so a client with ordinary
//! needs takes no lock and works however full the budget is. Beyond that, an account may hold at
//! most twice as much as remains free. One account therefore gets up to two thirds of the budget,
//! and there is always something left for the next one.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// An account may hold this many times the free memory.
const SHARE_FACTOR: usize = 2;

/// Memory that only saves time is granted while less than 1/n of the budget is in use.
const OPTIONAL_DIVISOR: usize = 4;

/// Reservations are rounded up to this, so that a growing buffer rarely takes the lock.
const GRANULE_BYTES: usize = 16 << 10;

/// The memory budget of a node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Budget(Arc<Mutex<Ledger>>);

#[derive(Debug, Default)]
struct Ledger {
    usage: Usage,
    /// Bytes by account. No value is 0.
    accounts: BTreeMap<Arc<str>, usize>,
}

/// The state of a [`Budget`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub limit_bytes: usize,
    pub used_bytes: usize,
    /// How often memory has been denied.
    pub denials: u64,
}

/// One account's access to a [`Budget`]. The default is unlimited.
#[derive(Clone, Debug, Default)]
pub struct Share(Option<(Budget, Arc<str>)>);

/// Memory that is counted against a [`Share`] until this is dropped. The default is unlimited.
#[derive(Debug, Default)]
pub struct Reservation {
    share: Share,
    allowance_bytes: usize,
    /// Bytes beyond the allowance.
    counted_bytes: usize,
}

/// The error for memory that the budget denies.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct Exhausted {
    account: Arc<str>,
    wanted_bytes: usize,
    /// What the account's other reservations hold.
    held_bytes: usize,
    usage: Usage,
}

impl Budget {
    pub fn new(limit_bytes: usize) -> Budget {
        let budget = Budget(Arc::default());
        budget.set_limit(limit_bytes);
        budget
    }

    /// Changes the limit. Existing reservations stay valid.
    pub fn set_limit(&self, limit_bytes: usize) {
        self.lock().usage.limit_bytes = limit_bytes;
    }

    pub fn usage(&self) -> Usage {
        self.lock().usage
    }

    /// Returns the bytes that each account holds, omitting those that hold none.
    pub fn accounts(&self) -> Vec<(Arc<str>, usize)> {
        self.lock().accounts.clone().into_iter().collect()
    }

    /// Returns the share of an account, which is named as in messages: `user repl`, `token search`.
    pub fn share(&self, account: &str) -> Share {
        Share(Some((self.clone(), account.into())))
    }

    fn lock(&self) -> MutexGuard<'_, Ledger> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Share {
    /// Creates an empty reservation whose first `allowance_bytes` are not counted.
    pub fn reservation(&self, allowance_bytes: usize) -> Reservation {
        Reservation {
            share: self.clone(),
            allowance_bytes,
            counted_bytes: 0,
        }
    }

    /// Reserves `bytes`, all of which are counted.
    pub fn reserve(&self, bytes: usize) -> Result<Reservation, Exhausted> {
        let mut reservation = self.reservation(0);
        reservation.resize(bytes).map(|()| reservation)
    }
}

impl Reservation {
    /// Changes the size to `bytes`. Shrinking always succeeds, and a failure changes nothing.
    #[inline]
    pub fn resize(&mut self, bytes: usize) -> Result<(), Exhausted> {
        self.change(bytes, false)
    }

    /// Like [`resize`](Self::resize), for memory that the client can do without, such as a cache.
    /// Returns whether it was granted, which it is only while the budget is mostly unused.
    #[inline]
    pub fn resize_optional(&mut self, bytes: usize) -> bool {
        self.change(bytes, true).is_ok()
    }

    /// Reduces the size to at most `bytes`.
    #[inline]
    pub fn shrink_to(&mut self, bytes: usize) {
        if self.count(bytes) < self.counted_bytes {
            self.resize(bytes).expect("shrinking always succeeds");
        }
    }

    /// Whether it exceeds its allowance, and so holds memory that others could use.
    pub fn is_counted(&self) -> bool {
        self.counted_bytes > 0
    }

    pub fn share(&self) -> &Share {
        &self.share
    }

    #[inline]
    fn count(&self, bytes: usize) -> usize {
        let beyond = bytes.saturating_sub(self.allowance_bytes);
        beyond.div_ceil(GRANULE_BYTES).saturating_mul(GRANULE_BYTES)
    }

    #[inline]
    fn change(&mut self, bytes: usize, is_optional: bool) -> Result<(), Exhausted> {
        let wanted = self.count(bytes);
        if wanted != self.counted_bytes
            && let Some((budget, account)) = &self.share.0
        {
            let change = (self.counted_bytes, wanted);
            budget.lock().change(account, change, is_optional)?;
            self.counted_bytes = wanted;
        }
        Ok(())
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

impl Ledger {
    fn change(
        &mut self,
        account: &Arc<str>,
        (from, to): (usize, usize),
        is_optional: bool,
    ) -> Result<(), Exhausted> {
        let held_bytes = self.accounts.get(account).copied().unwrap_or(0) - from;
        let held = held_bytes.saturating_add(to);
        let used = (self.usage.used_bytes - from).saturating_add(to);
        let limit = self.usage.limit_bytes;
        let fits = match is_optional {
            true => used <= limit / OPTIONAL_DIVISOR,
            false => is_within_share(held, used, limit),
        };
        if to > from && !fits {
            self.usage.denials += u64::from(!is_optional);
            return Err(Exhausted {
                account: account.clone(),
                wanted_bytes: to,
                held_bytes,
                usage: self.usage,
            });
        }
        self.usage.used_bytes = used;
        match held {
            0 => self.accounts.remove(account),
            _ => self.accounts.insert(account.clone(), held),
        };
        Ok(())
    }
}

/// Whether an account may hold `held` bytes when all accounts together hold `used`.
fn is_within_share(held: usize, used: usize, limit: usize) -> bool {
    held.div_ceil(SHARE_FACTOR) <= limit.saturating_sub(used)
}

impl Exhausted {
    /// Whether the request would be denied even if no other client held any memory.
    pub fn is_permanent(&self) -> bool {
        !is_within_share(self.wanted_bytes, self.wanted_bytes, self.usage.limit_bytes)
    }
}

impl fmt::Display for Exhausted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mib = |bytes: usize| bytes.div_ceil(1 << 20);
        let (wanted, limit) = (mib(self.wanted_bytes), mib(self.usage.limit_bytes));
        if self.is_permanent() {
            return write!(
                f,
                "Out of client memory: the request needs {wanted} MiB, and one account may use at most two \
                 thirds of client_memory ({limit} MiB). Raise client_memory in the node's configuration."
            );
        }
        write!(
            f,
            "Out of client memory: the request needs {wanted} MiB, but clients already use {} of {limit} \
             MiB, and {} holds {} MiB of that. Retry later, use another node, or raise client_memory.",
            mib(self.usage.used_bytes),
            self.account,
            mib(self.held_bytes),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    /// Reserves a MiB at a time until the budget denies it.
    fn fill(share: &Share) -> Vec<Reservation> {
        (0..1_000).map_while(|_| share.reserve(MIB).ok()).collect()
    }

    #[test]
    fn each_account_leaves_memory_for_the_next() {
        let budget = Budget::new(90 * MIB);
        let held = ["a", "b", "c"].map(|account| fill(&budget.share(account)));
        assert_eq!(held.each_ref().map(Vec::len), [60, 20, 6]);
        let usage = budget.usage();
        assert_eq!((usage.used_bytes, usage.denials), (86 * MIB, 3));
        assert_eq!(budget.accounts()[1], ("b".into(), 20 * MIB));
        drop(held);
        assert_eq!((budget.usage().used_bytes, budget.accounts()), (0, vec![]));
    }

    #[test]
    fn allowance_is_granted_when_the_share_is_used_up() {
        let budget = Budget::new(9 * MIB);
        let share = budget.share("user repl");
        let _held = fill(&share);
        let mut reservation = share.reservation(MIB);
        assert_eq!(reservation.resize(MIB), Ok(()));
        let denied = reservation.resize(2 * MIB).expect_err("beyond the share");
        assert!(!denied.is_permanent() && !reservation.is_counted());
        let text = denied.to_string();
        assert!(text.contains("6 of 9 MiB, and user repl holds 6"), "{text}");
    }

    #[test]
    fn request_beyond_any_share_is_denied_until_the_limit_is_raised() {
        let budget = Budget::new(9 * MIB);
        for bytes in [7 * MIB, usize::MAX] {
            let denied = budget.share("a").reserve(bytes).expect_err("too much");
            assert!(denied.is_permanent());
        }
        budget.set_limit(12 * MIB);
        let mut held = budget.share("a").reserve(7 * MIB).expect("granted");
        budget.set_limit(MIB);
        held.shrink_to(5 * MIB);
        assert_eq!(budget.usage().used_bytes, 5 * MIB);
    }

    #[test]
    fn optional_memory_is_granted_only_while_the_budget_is_mostly_unused() {
        let budget = Budget::new(8 * MIB);
        let mut cache = budget.share("a").reservation(0);
        assert!(cache.resize_optional(2 * MIB) && !cache.resize_optional(3 * MIB));
        assert_eq!(budget.usage().denials, 0);
    }
}
