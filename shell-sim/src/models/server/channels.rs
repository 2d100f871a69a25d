//! Models replication channels: their threads, their relay logs, and the statements that control them.

use std::collections::VecDeque;

use kingbus_binlog::gtid::{Gtid, GtidSet, Uuid};
use kingbus_source::Reply;

use super::commits::{Commit, Work};
use super::gtid_mode::shown;
use super::{Change, Server, SessionId, Version, error, rows};

/// A replication channel. The model's owner plays its receiver.
#[derive(Clone, Debug, Default)]
pub struct Channel {
    pub name: String,
    pub host: String,
    pub port: u16,
    pub user: String,
    /// The UUID of the server that it last connected to at this address. MariaDB keeps it for a new one.
    pub source_uuid: Option<Uuid>,
    pub receiver: bool,
    pub is_connected: bool,
    /// `Last_IO_Errno`.
    pub receiver_error: Option<u16>,
    pub applier: bool,
    /// `Last_SQL_Errno`.
    pub applier_error: Option<u16>,
    /// Whether the applier fails at its next transaction, because the data has drifted.
    pub has_conflict: bool,
    pub delay_s: u64,
    /// Whether `SOURCE_SSL_CA` names the CA of the first source.
    pub has_ca: bool,
    pub retrieved: GtidSet,
    /// The number of entries of its source's binlog that it has read, if its owner counts them.
    pub read_position: usize,
    /// The transactions that are not applied yet, each with the time at which it was received.
    relay_log: VecDeque<(Gtid, u64)>,
    /// The applier's commit, while it waits for source-side semi-sync.
    pub(super) commit: Option<Commit>,
    applied_ms: u64,
}

impl Channel {
    /// Creates a stopped channel.
    pub fn new(name: &str, host: &str, port: u16) -> Channel {
        Channel {
            name: name.to_owned(),
            host: host.to_owned(),
            port,
            ..Channel::default()
        }
    }

    /// Starts threads, which clears their errors.
    pub fn start(&mut self, receiver: bool, applier: bool) {
        if receiver && !self.receiver {
            (self.receiver, self.receiver_error) = (true, None);
        }
        if applier && !self.applier {
            (self.applier, self.applier_error) = (true, None);
        }
    }

    /// Appends a transaction to the relay log.
    pub fn receive(&mut self, gtid: Gtid, now_ms: u64) {
        self.retrieved.add(gtid);
        self.relay_log.push_back((gtid, now_ms));
    }

    pub(super) fn halt(&mut self) {
        self.stop_receiver();
        (self.applier, self.commit) = (false, None);
    }

    pub(super) fn discard_relay_log(&mut self) {
        self.relay_log.clear();
        self.retrieved = GtidSet::new();
    }

    pub(super) fn is_running(&self) -> bool {
        self.receiver || self.applier || self.commit.is_some()
    }

    fn stop_receiver(&mut self) {
        (self.receiver, self.is_connected) = (false, false);
    }
}

impl Server {
    /// Lets each applier take one step, and returns whether any did.
    pub(super) fn run_appliers(&mut self) -> bool {
        (0..self.channels.len())
            .filter(|at| self.run_applier(*at))
            .count()
            > 0
    }

    fn run_applier(&mut self, at: usize) -> bool {
        let channel = &self.channels[at];
        if let Some(commit) = channel.commit {
            let is_complete = self.complete(commit);
            self.channels[at].commit.take_if(|_| is_complete);
            return is_complete;
        }
        let Some(&(gtid, received_ms)) = channel.relay_log.front().filter(|_| channel.applier)
        else {
            return false;
        };
        let due_ms =
            (received_ms + channel.delay_s * 1_000).max(channel.applied_ms) + self.apply_ms;
        if due_ms > self.now_ms || self.blocks_writes() || self.is_rotating() {
            return false;
        }
        if self.is_out_of_order(gtid) {
            self.channels[at].applier = false;
            self.channels[at].applier_error = Some(1950);
            return true;
        }
        let is_new = !self.logged.contains(&gtid);
        let conflict = channel.has_conflict.then_some(1062);
        let error = conflict
            .or(self.gtid_mode_error(gtid))
            .or(self.conflict(gtid));
        if is_new && error.is_some() {
            (self.channels[at].applier, self.channels[at].applier_error) = (false, error);
            return true;
        }
        if is_new && !self.options.replicate_ignore_db.is_empty() {
            self.filtered.add(gtid);
        }
        self.replicated.add(gtid);
        let commit = is_new.then(|| self.log(gtid));
        let channel = &mut self.channels[at];
        channel.relay_log.pop_front();
        (channel.commit, channel.applied_ms) = (commit, due_ms);
        true
    }

    /// Executes `START REPLICA` or `STOP REPLICA`. Without a name, it applies to all channels.
    pub(super) fn control(
        &mut self,
        id: SessionId,
        starts: bool,
        (receiver, applier): (bool, bool),
        name: Option<&str>,
    ) -> Result<Option<Work>, Reply> {
        self.require(id, "REPLICATION_SLAVE_ADMIN")
            .map_err(|denied| match self.options.version {
                Version::V5_7 => error(1045, "Access denied for user"),
                _ => denied,
            })?;
        if applier && !starts {
            self.check_applier_may_stop()?;
        }
        let named = self.named(name)?;
        if starts && named.is_empty() {
            return Err(error(1200, "The server is not configured as replica"));
        }
        let mut work = None;
        for at in named {
            let name = self.channels[at].name.clone();
            self.record(id, Change::Channel(name.clone()));
            if starts && self.is_mariadb() && !self.channels[at].is_running() {
                self.channels[at].discard_relay_log();
            }
            match (starts, applier) {
                (true, _) => self.channels[at].start(receiver, applier),
                (false, false) => self.channels[at].stop_receiver(),
                (false, true) if self.stop_applier(&name, receiver) => {}
                (false, true) => {
                    work = Some(Work::Stopping {
                        channel: name,
                        receiver,
                    })
                }
            }
        }
        Ok(work)
    }

    /// Stops an applier and then perhaps the receiver, unless the applier is committing.
    pub(super) fn stop_applier(&mut self, name: &str, receiver: bool) -> bool {
        let Some(channel) = self.channels.iter_mut().find(|one| one.name == name) else {
            return true;
        };
        channel.applier = false;
        if channel.commit.is_none() && receiver {
            channel.stop_receiver();
        }
        channel.commit.is_none()
    }

    /// Executes `CHANGE REPLICATION SOURCE`, which discards the relay log.
    pub(super) fn change_source(
        &mut self,
        id: SessionId,
        name: &str,
        (host, port): (&str, u16),
        user: String,
    ) -> Result<(), Reply> {
        self.require(id, "REPLICATION_SLAVE_ADMIN")?;
        let at = self
            .channels
            .iter()
            .position(|one| one.name == name)
            .unwrap_or_else(|| {
                self.channels.push(Channel::new(name, "", 0));
                self.channels.len() - 1
            });
        let old = self.stopped(at)?;
        self.channels[at] = Channel {
            source_uuid: old
                .source_uuid
                .filter(|_| self.is_mariadb() || (old.host.as_str(), old.port) == (host, port)),
            receiver_error: old.receiver_error,
            delay_s: old.delay_s,
            has_ca: old.has_ca,
            has_conflict: old.has_conflict,
            user,
            ..Channel::new(name, host, port)
        };
        self.channels.sort_by(|a, b| a.name.cmp(&b.name));
        self.record(id, Change::Channel(name.to_owned()));
        Ok(())
    }

    /// Executes a `CHANGE REPLICATION SOURCE` with only the receiver's options. While the applier runs,
    /// the relay log is kept.
    pub(super) fn redirect(
        &mut self,
        id: SessionId,
        name: &str,
        address: (&str, u16),
        user: Option<String>,
    ) -> Result<(), Reply> {
        self.require(id, "REPLICATION_SLAVE_ADMIN")?;
        for at in self.named(Some(name))? {
            if self.is_mariadb() {
                self.stopped(at)?;
            }
            let channel = &mut self.channels[at];
            let user = user.clone().unwrap_or_else(|| channel.user.clone());
            if channel.receiver {
                return Err(error(
                    3021,
                    "This operation cannot be performed with a running replica io thread",
                ));
            }
            if !channel.applier {
                return self.change_source(id, name, address, user);
            }
            if (channel.host.as_str(), channel.port) != address {
                channel.source_uuid = None;
            }
            channel.host = address.0.to_owned();
            channel.port = address.1;
            channel.user = user;
            self.record(id, Change::Channel(name.to_owned()));
        }
        Ok(())
    }

    /// Executes a `CHANGE REPLICATION SOURCE` that only clears the TLS files of an existing channel.
    pub(super) fn clear_tls(&mut self, id: SessionId, name: &str) -> Result<(), Reply> {
        self.require(id, "REPLICATION_SLAVE_ADMIN")?;
        for at in self.named(Some(name))? {
            self.stopped(at)?;
            self.channels[at].has_ca = false;
            self.record(id, Change::Channel(name.to_owned()));
        }
        Ok(())
    }

    /// Executes a `CHANGE REPLICATION SOURCE` with only options that the model does not have.
    pub(super) fn change_options(&mut self, id: SessionId, name: &str) -> Result<(), Reply> {
        self.require(id, "REPLICATION_SLAVE_ADMIN")?;
        let named = self.named(Some(name))?;
        named.iter().try_for_each(|at| self.stopped(*at).map(drop))
    }

    /// Returns the result of a `SOURCE_POS_WAIT()` that does not wait.
    pub(super) fn position_wait(&self, name: &str, position: usize) -> &'static str {
        let mut channels = self.channels.iter();
        match channels.find(|one| one.name == name && one.applier) {
            None => "",
            Some(one) if one.read_position < position || !one.relay_log.is_empty() => "-1",
            Some(_) => "0",
        }
    }

    /// Executes `RESET REPLICA ALL`.
    pub(super) fn remove_channels(
        &mut self,
        id: SessionId,
        name: Option<&str>,
    ) -> Result<(), Reply> {
        self.require(id, "RELOAD")?;
        let named = self.named(name)?;
        named
            .iter()
            .try_for_each(|at| self.stopped(*at).map(drop))?;
        for at in named.into_iter().rev() {
            let channel = self.channels.remove(at);
            self.record(id, Change::Channel(channel.name));
        }
        Ok(())
    }

    /// Returns the positions of the channels that a statement names. The default channel always
    /// exists, even if it is not configured.
    fn named(&self, name: Option<&str>) -> Result<Vec<usize>, Reply> {
        let is_named = |at: &usize| name.is_none_or(|name| self.channels[*at].name == name);
        let named: Vec<usize> = (0..self.channels.len()).filter(is_named).collect();
        match name {
            Some(name) if named.is_empty() && !name.is_empty() => Err(error(
                if self.is_mariadb() { 1617 } else { 3074 },
                format!("Replica channel '{name}' does not exist."),
            )),
            Some(_) | None => Ok(named),
        }
    }

    fn stopped(&self, at: usize) -> Result<&Channel, Reply> {
        let channel = &self.channels[at];
        match channel.is_running() {
            true => Err(error(
                if self.is_mariadb() { 1198 } else { 3081 },
                "This operation cannot be performed with running replication threads",
            )),
            false => Ok(channel),
        }
    }

    /// Executes `SHOW REPLICA STATUS`, with the columns that matter to failover.
    pub(super) fn replica_status(&self) -> Reply {
        const NEW: [&str; 7] = [
            "Source_Retry_Count",
            "Source_SSL_CA_File",
            "Source_Host",
            "Source_Port",
            "Source_User",
            "Replica_IO_Running",
            "Replica_SQL_Running",
        ];
        const OLD: [&str; 7] = [
            "Master_Retry_Count",
            "Master_SSL_CA_File",
            "Master_Host",
            "Master_Port",
            "Master_User",
            "Slave_IO_Running",
            "Slave_SQL_Running",
        ];
        const REST: [&str; 7] = [
            "Last_IO_Errno",
            "Last_IO_Error",
            "Last_SQL_Errno",
            "Last_SQL_Error",
            "SQL_Delay",
            "Replicate_Ignore_DB",
            "Connect_Retry",
        ];
        let text = |code: Option<u16>, text: &str| code.map_or("", |_| text).to_owned();
        let row = |one: &Channel| {
            let receiver = match (one.receiver, one.is_connected) {
                (false, _) => "No",
                (true, false) => "Connecting",
                (true, true) => "Yes",
            };
            let mut row = vec![
                "86400".to_owned(),
                if one.has_ca { "ca.pem" } else { "" }.to_owned(),
                one.host.clone(),
                one.port.to_string(),
                one.user.clone(),
                receiver.to_owned(),
                if one.applier || one.commit.is_some() {
                    "Yes"
                } else {
                    "No"
                }
                .to_owned(),
                one.receiver_error.unwrap_or(0).to_string(),
                text(one.receiver_error, "Error connecting to source"),
                one.applier_error.unwrap_or(0).to_string(),
                text(one.applier_error, "Duplicate entry"),
                one.delay_s.to_string(),
                self.options.replicate_ignore_db.clone(),
                "1".to_owned(),
            ];
            if self.is_mariadb() {
                row.extend(self.connection_status(one));
            } else {
                let uuid = one.source_uuid.map(|uuid| uuid.to_string());
                row.extend([
                    uuid.unwrap_or_default(),
                    shown(&one.retrieved),
                    one.name.clone(),
                    "1".to_owned(),
                ]);
            }
            row
        };
        let (first, source) = match self.options.version {
            Version::MariaDb => (OLD, "Master_Server_Id"),
            Version::V5_7 => (OLD, "Master_UUID"),
            Version::V8_0 | Version::V8_4 | Version::V9_7 => (NEW, "Source_UUID"),
        };
        let last = if self.is_mariadb() {
            ["Gtid_IO_Pos", "Connection_name", "Using_Gtid"]
        } else {
            ["Retrieved_Gtid_Set", "Channel_Name", "Auto_Position"]
        };
        rows(
            &[&first[..], &REST, &[source], &last].concat(),
            self.channels.iter().map(row).collect(),
        )
    }
}
