//! Performs the steps of a restore.

use kingbus_api::dump::split_until;
use kingbus_binlog::gtid::GtidSet;
use kingbus_failover::mysql::{Action, StoreAccount, Threads};

use crate::Target;
use crate::checks::{blockers, channel_blockers, local_gtids, shown};
use crate::error::RestoreError;
use crate::server::Server;
use crate::watch::{Failure, Progress, Watch};

/// MySQL 5.7 cannot apply an event that is larger than its workers' queue, 16 MiB by default.
const WORKER_QUEUE_BYTES: u64 = 1 << 30;

/// How to restore.
#[derive(Clone)]
pub struct Settings {
    /// The node to replicate from. The user name limits the dump to the target.
    pub account: StoreAccount,
    pub workers: u16,
    /// Whether the server may have data that did not come from this binlog.
    pub allows_local_changes: bool,
}

impl Settings {
    /// Limits the workers for these transactions. MariaDB's do not keep the order between domains.
    pub fn safe_workers(wanted: u16, needed: &GtidSet) -> u16 {
        if needed.domain_ends().len() > 1 {
            1
        } else {
            wanted
        }
    }
}

/// A restore whose channel is running.
pub struct Restore<'a> {
    server: Server<'a>,
    settings: Settings,
    /// `gtid_executed` at the end.
    expected: GtidSet,
    watch: Watch,
    /// The variables that were changed, with their previous values.
    changed: Vec<(&'static str, String)>,
}

/// Fails with every reason not to restore this server. To see its filters, this creates a channel and
/// removes it again without starting it.
pub fn check(
    server: &mut Server<'_>,
    target: &Target,
    settings: &Settings,
) -> Result<(), RestoreError> {
    server.lock()?;
    let last = |user| split_until(user).map(|(_, last)| last);
    // A target such as `2 hours ago` moves between two attempts.
    if let Some(earlier) = server.channel().and_then(|channel| last(&channel.user))
        && Some(earlier) != last(&settings.account.user)
    {
        let replica = server.seen.dialect().replica();
        return Err(RestoreError::OtherTarget {
            earlier: earlier.to_string(),
            replica: replica.to_string(),
        });
    }
    refuse(blockers(server, target, settings.allows_local_changes))?;
    if server.channel().is_some() || server.seen.executed.contains_set(&target.expected) {
        return Ok(());
    }
    server.act(&Action::Connect(String::new()), &settings.account)?;
    server.refresh()?;
    let blockers = channel_blockers(&server.seen);
    remove_channel(server, settings)?;
    refuse(blockers)
}

/// Refuses a server with a channel of its own, which may be applying the mistake again.
pub fn check_channels(server: &Server<'_>) -> Result<(), RestoreError> {
    refuse(channel_blockers(&server.seen))
}

impl<'a> Restore<'a> {
    /// Checks the server and starts replication, in place of that of an interrupted restore.
    pub fn start(
        mut server: Server<'a>,
        target: &Target,
        settings: &Settings,
    ) -> Result<Restore<'a>, RestoreError> {
        server.lock()?;
        remove_channel(&mut server, settings)?;
        check(&mut server, target, settings)?;
        let mut expected = local_gtids(&server.seen, target);
        expected.union(&target.expected);
        let mut restore = Restore {
            watch: Watch::new(expected.minus(&server.seen.executed)),
            server,
            settings: settings.clone(),
            expected,
            changed: Vec::new(),
        };
        if restore.watch.total() > 0 {
            restore
                .replicate()
                .map_err(|error| restore.abandon(error))?;
        }
        Ok(restore)
    }

    /// Looks at the server `now_ms` after the start. Returns `None` once it has reached the target.
    pub fn poll(&mut self, now_ms: u64) -> Result<Option<Progress>, RestoreError> {
        self.server.refresh()?;
        let failure =
            match self
                .watch
                .assess(&self.server.seen.executed, self.server.channel(), now_ms)
            {
                Ok(progress) => return Ok(progress),
                Err(failure) => failure,
            };
        let StoreAccount { host, port, .. } = &self.settings.account;
        let error = match failure {
            Failure::Applier(error) => RestoreError::Applier {
                error: self.server.worker_error().unwrap_or(error),
            },
            Failure::Receiver(error) => RestoreError::Receiver {
                host: host.to_string(),
                port: *port,
                error,
            },
            Failure::Stopped => RestoreError::Stopped,
        };
        Err(self.abandon(error))
    }

    /// Removes the channel and verifies the result. Returns the number of applied transactions.
    pub fn finish(mut self) -> Result<u64, RestoreError> {
        self.clean_up()?;
        assert!(
            self.changed.is_empty(),
            "a finished restore has reset every variable that it changed"
        );
        let executed = &self.server.seen.executed;
        if *executed != self.expected {
            return Err(RestoreError::MissedTarget {
                unexpected: shown(&executed.minus(&self.expected)),
                missing: shown(&self.expected.minus(executed)),
            });
        }
        Ok(self.watch.total())
    }

    fn replicate(&mut self) -> Result<(), RestoreError> {
        for (name, value) in [
            ("replica_parallel_type", "LOGICAL_CLOCK".to_owned()),
            (
                "replica_parallel_workers",
                self.settings.workers.to_string(),
            ),
            (
                "replica_pending_jobs_size_max",
                WORKER_QUEUE_BYTES.to_string(),
            ),
        ] {
            let previous = self.server.seen.variable(name).to_owned();
            if !previous.is_empty() && previous != value {
                self.server.set(name, &value)?;
                self.changed.push((name, previous));
            }
        }
        let account = &self.settings.account;
        self.server.act(&Action::Connect(String::new()), account)?;
        self.server
            .act(&Action::Start(String::new(), Threads::Both), account)
    }

    /// Cleans up as far as possible, and returns the error that made it necessary.
    fn abandon(&mut self, error: RestoreError) -> RestoreError {
        match self.clean_up() {
            Ok(()) => error,
            Err(also) => RestoreError::ChannelLeft {
                error: Box::new(error),
                also: Box::new(also),
            },
        }
    }

    fn clean_up(&mut self) -> Result<(), RestoreError> {
        remove_channel(&mut self.server, &self.settings)?;
        while let Some((name, previous)) = self.changed.pop() {
            self.server.set(name, &previous)?;
        }
        Ok(())
    }
}

/// Removes the channel of a restore, if there is one. Afterwards the observed GTIDs are final.
fn remove_channel(server: &mut Server<'_>, settings: &Settings) -> Result<(), RestoreError> {
    server.refresh()?;
    if server.channel().is_some() {
        server.act(
            &Action::Stop(String::new(), Threads::Both),
            &settings.account,
        )?;
        server.act(&Action::Remove(String::new()), &settings.account)?;
        server.refresh()?;
    }
    Ok(())
}

fn refuse(blockers: Vec<String>) -> Result<(), RestoreError> {
    match blockers.is_empty() {
        true => Ok(()),
        false => Err(RestoreError::Blocked(blockers)),
    }
}
