//! Throttles failed logins by delaying the responses, and logs the client's address.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kingbus_base::backoff::Backoff;
use kingbus_platform::metrics::counters::REFUSED;
use tokio::time::Instant;
use tracing::warn;

use super::origin::Origin;

/// Number of failed logins per address that are answered without a delay.
const AT_ONCE_MAX: u32 = 5;

/// Replicas configured as in docs/guides/replicas.md time out after two seconds, and
/// must still get the error to show to their operator.
const BACKOFF: Backoff = Backoff::new(100, 1_500);

/// An address's failure count is reset after this long without a failure.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(600);

/// Maximum number of tracked addresses.
const KNOWN_MAX: usize = 4096;

/// Minimum interval between log lines with the same address and reason.
const LINE_PAUSE: Duration = Duration::from_secs(60);

/// Maximum number of log lines for all addresses in that interval.
const LINES_MAX: u32 = 20;

/// The reason for a rejection, in the order of [`REASONS`](kingbus_platform::metrics::counters::REASONS).
#[derive(Clone, Copy, Debug)]
pub(crate) enum Refused {
    /// A wrong user name or password.
    Login,
    /// An invalid certificate, or an outdated TLS version.
    Certificate,
    /// Too many connections.
    Connection,
}

/// Login history per client address.
#[derive(Debug, Default)]
pub(crate) struct LoginThrottle(Mutex<All>);

#[derive(Debug, Default)]
struct All {
    known: BTreeMap<Origin, AddressHistory>,
    /// Log lines written, and the start of the interval they are counted in.
    lines: u32,
    lines_since: Option<Instant>,
}

#[derive(Debug)]
struct AddressHistory {
    /// Whether a login from this address has succeeded.
    has_logged_in: bool,
    /// When the address was last seen.
    heard: Instant,
    /// The number of failed logins, and the time of the last one.
    denied: u32,
    denied_at: Instant,
    /// Rejections since the last log line.
    unlogged: u32,
    /// When the last line was logged, for each [`Refused`].
    said: [Option<Instant>; 3],
}

impl LoginThrottle {
    /// Records a failed login, described by `text`. Returns how long to delay the response.
    pub(crate) fn denied(&self, address: SocketAddr, text: &str, now: Instant) -> Duration {
        self.refused(address, Refused::Login, text, now);
        let mut all = self.lock();
        let known = all.of(address, now);
        known.denied = known.denied.saturating_add(1);
        known.denied_at = now;
        known.delay()
    }

    /// Records a successful login and returns how long to delay the response. The first success
    /// from an address is delayed like a failure, or the timing would reveal the right password.
    pub(crate) fn logged_in(&self, address: SocketAddr, now: Instant) -> Duration {
        let mut all = self.lock();
        let known = all.of(address, now);
        match std::mem::replace(&mut known.has_logged_in, true) {
            true => Duration::ZERO,
            false => known.delay(),
        }
    }

    /// Counts a rejection and logs it, subject to the rate limits.
    pub(crate) fn refused(&self, address: SocketAddr, what: Refused, text: &str, now: Instant) {
        REFUSED[what as usize].fetch_add(1, Ordering::Relaxed);
        let mut all = self.lock();
        if all
            .lines_since
            .is_none_or(|since| now - since >= LINE_PAUSE)
        {
            (all.lines_since, all.lines) = (Some(now), 0);
        }
        let may_say = all.lines < LINES_MAX;
        let known = all.of(address, now);
        known.unlogged = known.unlogged.saturating_add(1);
        let said = &mut known.said[what as usize];
        if !may_say || said.is_some_and(|said| now - said < LINE_PAUSE) {
            return;
        }
        *said = Some(now);
        let count = std::mem::take(&mut known.unlogged);
        all.lines += 1;
        let address = address.ip().to_canonical();
        warn!(
            "client {address} refused: {text} (refusals of this host since the last report: {count})"
        );
    }

    fn lock(&self) -> MutexGuard<'_, All> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl All {
    /// Returns the entry for an address and marks it as seen now.
    fn of(&mut self, address: SocketAddr, now: Instant) -> &mut AddressHistory {
        let origin = Origin::of(address);
        if self.known.len() >= KNOWN_MAX && !self.known.contains_key(&origin) {
            // Evict addresses without a successful login first, so that a distributed attack cannot
            // push out replicas.
            let first = self.known.iter();
            let first = first.min_by_key(|(_, known)| (known.has_logged_in, known.heard));
            let first = first.map(|(origin, _)| *origin);
            self.known.remove(&first.expect("there are many"));
        }
        let known = self.known.entry(origin).or_insert(AddressHistory {
            has_logged_in: false,
            heard: now,
            denied: 0,
            denied_at: now,
            unlogged: 0,
            said: [None; 3],
        });
        if now - known.denied_at >= FORGOTTEN_AFTER {
            known.denied = 0;
        }
        known.heard = now;
        known
    }
}

impl AddressHistory {
    fn delay(&self) -> Duration {
        match self.denied.saturating_sub(AT_ONCE_MAX) {
            0 => Duration::ZERO,
            more => Duration::from_millis(BACKOFF.delay_ms(more)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DELAY_MIN: Duration = Duration::from_millis(100);
    const DELAY_MAX: Duration = Duration::from_millis(1500);

    fn address(at: usize) -> SocketAddr {
        SocketAddr::from(([10, 0, (at >> 8) as u8, at as u8], 1))
    }

    #[test]
    fn wrong_passwords_are_answered_later_and_later_and_forgotten() {
        let (denials, now) = (LoginThrottle::default(), Instant::now());
        let denied = |at, now| denials.denied(address(at), "", now);
        let delays: Vec<Duration> = (0..20).map(|_| denied(1, now)).collect();
        assert_eq!(delays[..5], [Duration::ZERO; 5]);
        assert_eq!(delays[5..7], [DELAY_MIN, 2 * DELAY_MIN]);
        assert_eq!(delays[19], DELAY_MAX);
        assert_eq!(denied(2, now), Duration::ZERO);
        assert_eq!(denied(1, now + FORGOTTEN_AFTER), Duration::ZERO);
    }

    #[test]
    fn time_does_not_tell_a_right_password_and_replicas_do_not_wait() {
        let (denials, now) = (LoginThrottle::default(), Instant::now());
        let logged_in = |at| denials.logged_in(address(at), now);
        assert_eq!(logged_in(1), Duration::ZERO);
        for at in [1, 2] {
            for _ in 0..20 {
                denials.denied(address(at), "", now);
            }
        }
        assert_eq!(logged_in(1), Duration::ZERO);
        assert_eq!([logged_in(2), logged_in(2)], [DELAY_MAX, Duration::ZERO]);
    }

    #[test]
    fn memory_is_bounded_and_keeps_authenticated_addresses() {
        let (denials, now) = (LoginThrottle::default(), Instant::now());
        denials.logged_in(address(0), now);
        for at in 1..=KNOWN_MAX + 100 {
            denials.denied(address(at), "", now);
        }
        let all = denials.lock();
        assert_eq!(all.known.len(), KNOWN_MAX);
        assert!(all.known.contains_key(&Origin::of(address(0))));
    }

    #[test]
    fn the_log_has_few_lines_and_all_are_counted() {
        let (denials, now) = (LoginThrottle::default(), Instant::now());
        let refused = |at, what, now| denials.refused(address(at), what, "", now);
        let unlogged = |at| denials.lock().of(address(at), now).unlogged;
        for _ in 0..3 {
            refused(0, Refused::Login, now);
        }
        assert_eq!(unlogged(0), 2);
        refused(0, Refused::Certificate, now);
        assert_eq!(unlogged(0), 0, "another reason is said at once");
        for at in 1..100 {
            refused(at, Refused::Login, now);
        }
        assert_eq!(denials.lock().lines, LINES_MAX);
        refused(99, Refused::Login, now + LINE_PAUSE);
        assert_eq!(unlogged(99), 0);
    }
}
