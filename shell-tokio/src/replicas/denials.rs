//! Logins that were refused: who tries many passwords waits for each answer, and the log names the address.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;
use tracing::warn;

use super::strangers::Origin;
use crate::metrics::counters::REFUSED;

/// So many wrong logins of an address are answered without a delay.
const AT_ONCE_MAX: u32 = 5;

/// The first delay; each further one is twice as long.
const DELAY_MIN: Duration = Duration::from_millis(100);

/// The longest delay. Replicas that are set up as docs/replicas.md says give up an answer after two seconds,
/// and are to show their operator why they are refused.
const DELAY_MAX: Duration = Duration::from_millis(1500);

/// An address without a wrong login for so long begins anew.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(600);

/// Addresses that are known at once.
const KNOWN_MAX: usize = 4096;

/// Pause between two lines in the log that say the same of an address.
const LINE_PAUSE: Duration = Duration::from_secs(60);

/// Lines about all addresses meanwhile.
const LINES_MAX: u32 = 20;

/// What was refused, as [`REASONS`](crate::metrics::counters::REASONS) names it.
#[derive(Clone, Copy, Debug)]
pub(super) enum Refused {
    /// A user, or its password.
    Login,
    /// A certificate.
    Certificate,
    /// One connection too many.
    Connection,
}

/// What is known of those who logged in, or tried to.
#[derive(Debug, Default)]
pub(super) struct Denials(Mutex<All>);

#[derive(Debug, Default)]
struct All {
    known: BTreeMap<Origin, Known>,
    /// Lines in the log, and from when on they are counted.
    lines: u32,
    lines_since: Option<Instant>,
}

#[derive(Debug)]
struct Known {
    /// Somebody has logged in from there.
    is_welcome: bool,
    /// When it was heard of last.
    heard: Instant,
    /// Wrong logins, and when the last one was.
    denied: u32,
    denied_at: Instant,
    /// Refusals since the last line in the log.
    unsaid: u32,
    /// When the last line was written, for each [`Refused`].
    said: [Option<Instant>; 3],
}

impl Denials {
    /// Somebody has not shown who it is, as `text` says. Returns how long it is to wait for its answer.
    pub(super) fn denied(&self, address: SocketAddr, text: &str, now: Instant) -> Duration {
        self.refused(address, Refused::Login, text, now);
        let mut all = self.lock();
        let known = all.of(address, now);
        known.denied = known.denied.saturating_add(1);
        known.denied_at = now;
        known.delay()
    }

    /// A client has shown who it is. Returns how long it is to wait for its answer: as long as for a refusal
    /// where none has logged in before, else the time would tell which password is right.
    pub(super) fn logged_in(&self, address: SocketAddr, now: Instant) -> Duration {
        let mut all = self.lock();
        let known = all.of(address, now);
        match std::mem::replace(&mut known.is_welcome, true) {
            true => Duration::ZERO,
            false => known.delay(),
        }
    }

    /// Says in the log, now and then, who was refused and why.
    pub(super) fn refused(&self, address: SocketAddr, what: Refused, text: &str, now: Instant) {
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
        known.unsaid = known.unsaid.saturating_add(1);
        let said = &mut known.said[what as usize];
        if !may_say || said.is_some_and(|said| now - said < LINE_PAUSE) {
            return;
        }
        *said = Some(now);
        let count = std::mem::take(&mut known.unsaid);
        all.lines += 1;
        let address = address.ip().to_canonical();
        warn!(
            "client {address} refused: {text} (refused from there since the last such line: {count})"
        );
    }

    fn lock(&self) -> MutexGuard<'_, All> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl All {
    /// What is known of an address, which was heard of now.
    fn of(&mut self, address: SocketAddr, now: Instant) -> &mut Known {
        let origin = Origin::of(address);
        if self.known.len() >= KNOWN_MAX && !self.known.contains_key(&origin) {
            // Whoever tries passwords from many addresses does not make replicas forgotten.
            let first = self.known.iter();
            let first = first.min_by_key(|(_, known)| (known.is_welcome, known.heard));
            let first = first.map(|(origin, _)| *origin);
            self.known.remove(&first.expect("there are many"));
        }
        let known = self.known.entry(origin).or_insert(Known {
            is_welcome: false,
            heard: now,
            denied: 0,
            denied_at: now,
            unsaid: 0,
            said: [None; 3],
        });
        if now - known.denied_at >= FORGOTTEN_AFTER {
            known.denied = 0;
        }
        known.heard = now;
        known
    }
}

impl Known {
    fn delay(&self) -> Duration {
        match self.denied.saturating_sub(AT_ONCE_MAX) {
            0 => Duration::ZERO,
            more => DELAY_MIN
                .saturating_mul(2_u32.saturating_pow(more - 1))
                .min(DELAY_MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(at: usize) -> SocketAddr {
        SocketAddr::from(([10, 0, (at >> 8) as u8, at as u8], 1))
    }

    #[test]
    fn wrong_passwords_are_answered_later_and_later_and_forgotten() {
        let (denials, now) = (Denials::default(), Instant::now());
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
        let (denials, now) = (Denials::default(), Instant::now());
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
    fn memory_is_bounded_and_keeps_who_logged_in() {
        let (denials, now) = (Denials::default(), Instant::now());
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
        let (denials, now) = (Denials::default(), Instant::now());
        let refused = |at, what, now| denials.refused(address(at), what, "", now);
        let unsaid = |at| denials.lock().of(address(at), now).unsaid;
        for _ in 0..3 {
            refused(0, Refused::Login, now);
        }
        assert_eq!(unsaid(0), 2);
        refused(0, Refused::Certificate, now);
        assert_eq!(unsaid(0), 0, "another reason is said at once");
        for at in 1..100 {
            refused(at, Refused::Login, now);
        }
        assert_eq!(denials.lock().lines, LINES_MAX);
        refused(99, Refused::Login, now + LINE_PAUSE);
        assert_eq!(unsaid(99), 0);
    }
}
