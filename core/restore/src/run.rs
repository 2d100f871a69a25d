//! Performs the steps of a restore.

use std::collections::BTreeSet;

use kingbus_api::dump::split_until;
use kingbus_binlog::gtid::GtidSet;
use kingbus_mysql::{Action, Privilege, StoreAccount, Threads};

use crate::Target;
use crate::checks::{blockers, channel_blockers, local_gtids, refuse, shown};
use crate::error::RestoreError;
use crate::server::Server;
use crate::watch::{Failure, Progress, Watch};

/// MySQL 5.7 cannot apply an event that is larger than its workers' queue, 16 MiB by default.
const WORKER_QUEUE_BYTES: u64 = 1 << 30;

const POLL_MS: u64 = 200;

/// `ER_SPECIFIC_ACCESS_DENIED_ERROR`.
const MISSING_PRIVILEGE: u16 = 1227;

/// How to restore.
#[derive(Clone)]
pub struct Settings {
    /// The node to replicate from. The user name limits the dump to the target.
    pub account: StoreAccount,
    pub workers: u16,
    /// Whether the server may have data that did not come from this binlog.
    pub allows_local_changes: bool,
    /// Whether a backup's manifest or the operator has said where the backup ends.
    pub is_position_confirmed: bool,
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

    fn unlimited_user(&self) -> &str {
        let user = &self.account.user;
        split_until(user).map_or(user, |(user, _)| user)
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
    /// The previous rules of the filter, if it was changed.
    wild_ignored: Option<BTreeSet<String>>,
    /// The count of clients' writes at the start, on a MariaDB server without a binlog.
    client_writes: Option<String>,
}

/// The result of a restore that has reached its target.
#[derive(Clone, Copy, Debug)]
pub struct Outcome {
    /// The number of applied transactions.
    pub applied: u64,
    /// Which writes of the server's own clients would have gone unnoticed.
    pub caveat: Option<&'static str>,
}

/// Fails with every reason not to restore this server. To see its filters, this creates a channel and
/// removes it again without starting it. Returns whether it has filters for service tables.
pub fn check(
    server: &mut Server<'_>,
    target: &Target,
    settings: &Settings,
) -> Result<bool, RestoreError> {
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
    refuse(blockers(server, target, settings))?;
    if server.channel().is_some() || server.seen.executed.contains_set(&target.expected) {
        return Ok(!server.filters.is_empty());
    }
    server.act(&Action::Connect(String::new()), &settings.account)?;
    server.refresh()?;
    let blockers = channel_blockers(server);
    let has_filters = !server.filters.is_empty();
    remove_channel(server, settings)?;
    refuse(blockers)?;
    Ok(has_filters)
}

/// Refuses a server with a channel of its own, which may be applying the mistake again.
pub fn check_channels(server: &Server<'_>) -> Result<(), RestoreError> {
    refuse(channel_blockers(server))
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
        // The check reads the GTIDs again after it has judged them, so a later write must not be expected.
        let mut expected = local_gtids(&server.seen, target);
        expected.union(&target.expected);
        let has_filters = check(&mut server, target, settings)?;
        target.service_tables.check(has_filters)?;
        let mut restore = Restore {
            watch: Watch::new(server.seen.uuid, expected.minus(&server.seen.executed)),
            server,
            settings: settings.clone(),
            expected,
            changed: Vec::new(),
            wild_ignored: None,
            client_writes: None,
        };
        if restore.watch.total() > 0 {
            restore
                .replicate(target)
                .map_err(|error| restore.abandon(error))?;
        }
        Ok(restore)
    }

    /// Waits until the server has reached the target.
    pub fn follow(&mut self, mut report: impl FnMut(Progress)) -> Result<(), RestoreError> {
        let began_ms = self.server.io.now_ms();
        while let Some(progress) = self.poll(self.server.io.now_ms() - began_ms)? {
            report(progress);
            self.server.io.sleep(POLL_MS);
        }
        Ok(())
    }

    /// Looks at the server `now_ms` after the start. Returns `None` once it has reached the target.
    fn poll(&mut self, now_ms: u64) -> Result<Option<Progress>, RestoreError> {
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

    /// Removes the channel and verifies the result.
    pub fn finish(mut self) -> Result<Outcome, RestoreError> {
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
        if self.client_writes.is_some() && self.server.client_writes()? != self.client_writes {
            return Err(RestoreError::ClientWrites);
        }
        let caveat = if self.server.seen.is_on("log_bin") {
            None
        } else if self.client_writes.is_some() {
            Some(
                "The server has no binlog, so writes by its clients before this run cannot be detected.",
            )
        } else {
            Some("The server has no binlog, so writes by its clients cannot be detected.")
        };
        Ok(Outcome {
            applied: self.watch.total(),
            caveat,
        })
    }

    /// Without a binlog, a local write leaves no GTID. MariaDB can count them, if the account may ask.
    fn watch_clients(&mut self) -> Result<(), RestoreError> {
        let seen = &self.server.seen;
        if seen.is_on("log_bin") || !seen.is_mariadb() || !seen.has(Privilege::Process) {
            return Ok(());
        }
        if seen.is_on("userstat") || self.change_if_permitted("userstat", "ON")? {
            self.client_writes = self.server.client_writes()?;
        }
        Ok(())
    }

    /// Sets a variable until the end of the restore, if the server has it.
    fn change(&mut self, name: &'static str, value: &str) -> Result<(), RestoreError> {
        let previous = self.server.seen.variable(name).to_owned();
        if !previous.is_empty() && previous != value {
            self.server.set(name, value)?;
            self.changed.push((name, previous));
        }
        Ok(())
    }

    /// Returns whether the account may set it. Some of MariaDB's variables need `SUPER`.
    fn change_if_permitted(
        &mut self,
        name: &'static str,
        value: &str,
    ) -> Result<bool, RestoreError> {
        match self.change(name, value) {
            Err(RestoreError::Session(error)) if error.code() == Some(MISSING_PRIVILEGE) => {
                Ok(false)
            }
            result => result.map(|()| true),
        }
    }

    /// Adds patterns to the filter of the stopped channel.
    fn ignore(&mut self, patterns: &[&str]) -> Result<(), RestoreError> {
        self.server.refresh()?;
        let previous = self.server.filters.wild_ignored();
        let mut rules = previous.clone();
        rules.extend(patterns.iter().map(|pattern| (*pattern).to_owned()));
        if rules != previous {
            self.server.set_wild_ignored(&rules)?;
            self.wild_ignored = Some(previous);
        }
        Ok(())
    }

    fn replicate(&mut self, target: &Target) -> Result<(), RestoreError> {
        self.server.commit_empty_transactions(&target.abandoned)?;
        self.watch_clients()?;
        self.change("replica_parallel_type", "LOGICAL_CLOCK")?;
        self.change(
            "replica_parallel_workers",
            &self.settings.workers.to_string(),
        )?;
        self.change(
            "replica_pending_jobs_size_max",
            &WORKER_QUEUE_BYTES.to_string(),
        )?;
        // These can make the applier reject DDL that the source has accepted, but change no result.
        self.change_if_permitted("log_bin_trust_function_creators", "ON")?;
        self.change_if_permitted("innodb_strict_mode", "OFF")?;
        self.server
            .act(&Action::Connect(String::new()), &self.settings.account)?;
        self.ignore(&target.service_tables.ignored())?;
        self.server.act(
            &Action::Start(String::new(), Threads::Both),
            &self.settings.account,
        )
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
        if let Some(previous) = self.wild_ignored.take() {
            self.server.set_wild_ignored(&previous)?;
        }
        while let Some((name, previous)) = self.changed.pop() {
            self.server.set(name, &previous)?;
        }
        Ok(())
    }
}

/// Lets a restored server follow the source beyond the target.
pub fn keep_replicating(server: &mut Server<'_>, settings: &Settings) -> Result<(), RestoreError> {
    remove_channel(server, settings)?;
    check_channels(server)?;
    let account = StoreAccount {
        user: settings.unlimited_user().to_owned(),
        ..settings.account.clone()
    };
    server.act(&Action::Connect(String::new()), &account)?;
    server.act(&Action::Start(String::new(), Threads::Both), &account)
}

/// Removes the channel of [`keep_replicating`].
pub fn stop_replicating(server: &mut Server<'_>, settings: &Settings) -> Result<(), RestoreError> {
    server.own_user = Some(settings.unlimited_user().to_owned());
    remove_channel(server, settings)
}

/// Removes the channel of a restore, if there is one. Afterwards the observed GTIDs are final.
fn remove_channel(server: &mut Server<'_>, settings: &Settings) -> Result<(), RestoreError> {
    server.lock()?;
    if server.channel().is_some() {
        server.act(
            &Action::Stop(String::new(), Threads::Both),
            &settings.account,
        )?;
        server.reset_verification()?;
        server.act(&Action::Remove(String::new()), &settings.account)?;
        server.refresh()?;
    }
    Ok(())
}
