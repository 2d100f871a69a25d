//! Follows the replication of a restore: measures its progress, and decides when it has failed.

use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_mysql::{Channel, GtidWait};

/// How long the server may fail to reach the node, which may be restarting or electing a leader.
const DISCONNECTED_MS_MAX: u64 = 60_000;

/// How long a connected server may receive no transaction while it has none to apply. A large one
/// counts only once it has arrived whole.
const IDLE_MS_MAX: u64 = 600_000;

/// How far a restore has come, in transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    pub applied: u64,
    pub total: u64,
    /// The time left at the average rate so far.
    pub left_s: Option<u64>,
}

/// Why a restore cannot continue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// A transaction cannot be applied.
    Applier(String),
    /// The binlog does not arrive.
    Receiver(String),
    /// Another client has stopped or removed the channel.
    Stopped,
}

#[derive(Debug)]
pub(crate) struct Watch {
    wait: GtidWait,
    /// When the channel was last connected, in milliseconds since the start.
    connected_ms: u64,
}

impl Watch {
    pub(crate) fn new(server: Uuid, needed: GtidSet) -> Watch {
        Watch {
            wait: GtidWait::new(server, needed, IDLE_MS_MAX, 0),
            connected_ms: 0,
        }
    }

    pub(crate) fn total(&self) -> u64 {
        self.wait.wanted().count()
    }

    /// Judges the server's state `now_ms` after the start. Returns `None` once it has everything.
    pub(crate) fn assess(
        &mut self,
        executed: &GtidSet,
        channel: Option<&Channel>,
        now_ms: u64,
    ) -> Result<Option<Progress>, Failure> {
        if self.wait.update(executed, now_ms) {
            return Ok(None);
        }
        let channel = channel.ok_or(Failure::Stopped)?;
        if !channel.applier {
            return Err(channel
                .applier_error
                .clone()
                .map_or(Failure::Stopped, Failure::Applier));
        }
        let left = self.wait.missing().count();
        let (total, applied) = (self.total(), self.total() - left);
        let is_busy = channel.retrieved.intersects(self.wait.missing());
        if is_busy {
            self.wait.extend(now_ms);
        }
        if channel.is_connected {
            self.connected_ms = now_ms;
        }
        // What has arrived is applied first, so that the next attempt has less to do.
        if !is_busy {
            self.check_receiver(channel, now_ms)?;
        }
        let left_ms = (u128::from(now_ms) * u128::from(left)).checked_div(applied.into());
        Ok(Some(Progress {
            applied,
            total,
            left_s: left_ms.and_then(|ms| u64::try_from(ms / 1_000).ok()),
        }))
    }

    fn check_receiver(&self, channel: &Channel, now_ms: u64) -> Result<(), Failure> {
        let error = channel.receiver_error.clone();
        let is_overdue = now_ms - self.connected_ms > DISCONNECTED_MS_MAX;
        if !channel.receiver {
            Err(error.map_or(Failure::Stopped, Failure::Receiver))
        } else if channel.is_denied
            || is_overdue
            || channel.source_uuid.is_none() && error.is_some()
        {
            Err(Failure::Receiver(
                error.unwrap_or_else(|| "no response".to_owned()),
            ))
        } else if self.wait.is_stalled(now_ms) {
            Err(Failure::Receiver(format!(
                "no transaction in {} minutes",
                IDLE_MS_MAX / 60_000
            )))
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gtids(range: &str) -> GtidSet {
        format!("3e11fa47-71ca-11e1-9e33-c80aa9429562:{range}")
            .parse()
            .expect("a set")
    }

    fn running(retrieved: &str) -> Channel {
        Channel {
            receiver: true,
            is_connected: true,
            applier: true,
            retrieved: gtids(retrieved),
            ..Channel::default()
        }
    }

    #[test]
    fn time_left_follows_the_rate() {
        let mut watch = Watch::new(Uuid::default(), gtids("11-110"));
        let mut at = |executed, ms| watch.assess(&gtids(executed), Some(&running("11-110")), ms);
        assert_eq!(at("1-10", 500).unwrap().unwrap().left_s, None);
        let progress = at("1-35", 10_000).unwrap().unwrap();
        assert_eq!(
            (progress.applied, progress.total, progress.left_s),
            (25, 100, Some(30))
        );
        assert_eq!(at("1-110", 20_000), Ok(None));
    }

    #[test]
    fn long_transaction_is_awaited_but_an_idle_channel_is_not() {
        let mut watch = Watch::new(Uuid::default(), gtids("1-9"));
        let hour_ms = 3_600_000;
        assert!(
            watch
                .assess(&gtids("1-4"), Some(&running("1-5")), hour_ms)
                .is_ok()
        );
        assert!(
            watch
                .assess(&gtids("1-4"), Some(&running("1-5")), 2 * hour_ms)
                .is_ok()
        );
        assert!(
            watch
                .assess(&gtids("1-5"), Some(&running("1-5")), 3 * hour_ms)
                .is_ok()
        );
        let idle = watch.assess(&gtids("1-5"), Some(&running("1-5")), 4 * hour_ms);
        assert!(matches!(idle, Err(Failure::Receiver(_))), "{idle:?}");
    }

    #[test]
    fn node_may_be_away_for_a_while_once_it_was_reached() {
        let mut watch = Watch::new(Uuid::default(), gtids("1-9"));
        let away = Channel {
            is_connected: false,
            receiver_error: Some("error 2003".to_owned()),
            source_uuid: Some(Uuid([1; 16])),
            ..running("1-5")
        };
        let never_connected = Channel {
            source_uuid: None,
            ..away.clone()
        };
        let wrong_address = watch.assess(&gtids("1-5"), Some(&never_connected), 0);
        assert_eq!(
            wrong_address,
            Err(Failure::Receiver("error 2003".to_owned()))
        );

        assert!(watch.assess(&gtids("1-5"), Some(&away), 59_000).is_ok());
        let late = watch.assess(&gtids("1-5"), Some(&away), 61_000);
        assert_eq!(late, Err(Failure::Receiver("error 2003".to_owned())));
        assert_eq!(
            watch.assess(&gtids("1-5"), None, 62_000),
            Err(Failure::Stopped)
        );
    }
}
