//! Spaces out the logins to an account whose password a server rejects.
//!
//! A server can lock an account after a number of consecutive failures, commonly ten. All connections of a
//! node to that account share one [`LoginBackoff`], which allows seven failures in the first hour and two in
//! each later one. The rest is left to the other nodes and to the operator.

use crate::{Failure, Misconfiguration, Retry};

/// The pause after each consecutive failure. The last one repeats.
const PAUSES_S: [u64; 7] = [5, 10, 30, 120, 600, 1_200, 1_800];

/// The state of the logins with one address, user and password.
#[derive(Clone, Debug, Default)]
pub struct LoginBackoff {
    failures: usize,
    /// The latest rejection, and when its pause ends.
    pause: Option<(String, u64)>,
}

impl LoginBackoff {
    /// Whether the latest login that got an answer was rejected.
    pub fn is_failing(&self) -> bool {
        self.failures > 0
    }

    /// Allows a login, or repeats the latest rejection.
    pub fn check(&self, now_ms: u64) -> Result<(), Failure> {
        match &self.pause {
            Some((text, until_ms)) if now_ms < *until_ms => Err(Failure {
                retry: Retry::Seldom,
                // The server was alive, and may be committing transactions that nobody sees.
                answered: true,
                cause: Some(Misconfiguration::LoginPaused),
                ..text.clone().into()
            }),
            Some(_) | None => Ok(()),
        }
    }

    pub fn succeeded(&mut self) {
        *self = LoginBackoff::default();
    }

    /// Records a failed login. If it starts a pause, its text says so.
    pub fn failed(&mut self, failure: &mut Failure, now_ms: u64) {
        if failure.cause != Some(Misconfiguration::AccessDenied) {
            return;
        }
        let pause_s = PAUSES_S[self.failures.min(PAUSES_S.len() - 1)];
        if pause_s >= 60 {
            failure.text += &format!(
                " (logins pause for {} min to avoid an account lock; configure the server again to retry \
                 now)",
                pause_s / 60
            );
        }
        self.failures += 1;
        self.pause = Some((failure.text.clone(), now_ms + pause_s * 1_000));
    }

    /// Allows the next login at once, because an operator may have fixed the account.
    pub fn end_pause(&mut self) {
        self.pause = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn denied() -> Failure {
        Failure::from("error 1045").caused_by(Misconfiguration::AccessDenied)
    }

    #[test]
    fn wrong_password_is_tried_seven_times_in_an_hour() {
        let mut backoff = LoginBackoff::default();
        for now_ms in (0..=3_600_000).step_by(250) {
            if backoff.check(now_ms).is_ok() {
                backoff.failed(&mut denied(), now_ms);
            }
        }
        assert_eq!(backoff.failures, 7);
        let withheld = backoff.check(3_600_000).expect_err("it pauses");
        assert!(
            withheld.answered && withheld.text.contains("30 min"),
            "{withheld:?}"
        );
    }

    #[test]
    fn operator_ends_a_pause_but_only_a_login_resets_the_count() {
        let mut backoff = LoginBackoff::default();
        backoff.failed(&mut "too many connections".into(), 0);
        assert!(backoff.check(0).is_ok());
        backoff.failed(&mut denied(), 0);
        backoff.end_pause();
        assert!(backoff.check(0).is_ok());
        backoff.failed(&mut denied(), 0);
        assert!(backoff.check(9_999).is_err());
        backoff.succeeded();
        assert!(backoff.check(0).is_ok() && !backoff.is_failing());
    }
}
