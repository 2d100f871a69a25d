//! Performs the phases of a restore on one server. Searches and prompts can take long, so each phase has a
//! connection of its own.

use std::net::IpAddr;
use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use kingbus_admin_api::binlog::{Place, RestorePoint};
use kingbus_admin_api::cdc::WantedTables;
use kingbus_admin_api::endpoints;
use kingbus_api::schema::KnownTable;
use kingbus_archive::{Backup, Method};
use kingbus_archive_storage::{BackupDownload, Bucket};
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::failover_state;
use kingbus_mysql::{Privilege, SessionError, on};
use kingbus_provision::{BackupDonor, Error};
use kingbus_restore::load::{self, Load};
use kingbus_restore::tables::{TableCheck, Tables, missing_objects};
use kingbus_restore::{
    Outcome, Progress, Restore, SESSION, Server, ServiceTables, Settings, Target,
};
use kingbus_source::Release;
use kingbus_sql_client::Options;

use super::server_args::ChannelArgs;
use super::{target, writes};
use crate::archive::block_on;
use crate::client::node_args::NodeArgs;
use crate::client::remote_files::RemoteFile;
use crate::client::{Client, note};
use crate::servers::connections::{Connection, Connections};
use crate::servers::dump::Loader;
use crate::servers::login_args::backup_donor;
use crate::servers::programs::find_tools;
use crate::servers::provision_world::ProvisionWorld;
use crate::status::fetch_status;
use crate::terminal::progress;
use crate::terminal::warning::{Warning, warn};

/// A server and the way to it.
pub(crate) struct Access {
    pub(crate) client: Client,
    pub(crate) connections: Connections,
    pub(crate) address: failover_state::Server,
}

/// The restore of one server to one point.
pub(crate) struct Job<'a> {
    pub(crate) access: &'a Access,
    pub(crate) point: RestorePoint,
    pub(crate) settings: Settings,
    /// The transactions of the backup, and of an earlier attempt.
    executed: GtidSet,
    target: Target,
    /// The archived backup that the server was loaded from, in this run or an earlier one.
    pub(super) backup: Option<Arc<Backup>>,
    /// Why that backup may not have the source's rows.
    pub(super) doubts: Vec<String>,
    /// Whether the server applies binlog before it is upgraded.
    pub(super) has_first_stage: bool,
}

impl Access {
    pub(crate) fn connect(&self) -> Result<Connection> {
        self.connections
            .open(&self.address, Options::default().timeout, &[SESSION])
    }

    pub(crate) fn session<T>(&self, work: impl FnOnce(Server<'_>) -> Result<T>) -> Result<T> {
        self.session_on(&mut self.connect()?, work)
    }

    pub(super) fn session_on<T>(
        &self,
        connection: &mut Connection,
        work: impl FnOnce(Server<'_>) -> Result<T>,
    ) -> Result<T> {
        let stored = fetch_status(&self.client)?.status.executed;
        work(Server::inspect(connection, &self.address, &stored)?)
    }

    fn world(&self) -> ProvisionWorld {
        ProvisionWorld::new(self.connections.clone(), Some(self.client.clone()))
    }

    /// Returns this machine's address as the server sees it.
    fn local_address(&self) -> Result<IpAddr> {
        Ok(self.connect()?.client().local)
    }
}

impl<'a> Job<'a> {
    /// Plans the way to a point for a server that has, or will have, `executed`.
    pub(crate) fn new(
        access: &'a Access,
        point: RestorePoint,
        executed: GtidSet,
        channel: &ChannelArgs,
        node: &NodeArgs,
    ) -> Result<Job<'a>> {
        let admin = (node, access.client.address());
        let mut target = target::target(&access.client, &point, &executed)?;
        if !channel.ignore_settings {
            target.source_variables = access
                .client
                .get(&endpoints::REPLICA_SETTINGS)?
                .source_variables;
        }
        Ok(Job {
            target,
            settings: Settings {
                account: channel.account(admin, &point, access.local_address()?)?,
                workers: Settings::safe_workers(channel.workers, &point.executed.minus(&executed)),
                allows_local_changes: false,
                is_position_confirmed: false,
            },
            access,
            point,
            executed,
            backup: None,
            doubts: Vec::new(),
            has_first_stage: false,
        })
    }

    /// Returns the series that the binlog needs, if that is later than the backup's. The job then ends where
    /// that binlog starts, because a later series can reject statements of the earlier one.
    pub(super) fn stop_for_upgrade(
        &mut self,
        backup: &Backup,
        channel: &ChannelArgs,
        node: &NodeArgs,
    ) -> Result<Option<String>> {
        let release = release_of(backup);
        let Some(series) = self.target.upgrade_after(release) else {
            return Ok(None);
        };
        self.target.check_way_from(&backup.gtids)?;
        let point = target::before_upgrade(&self.access.client, &backup.gtids, release)?;
        // A replica of the old series can have been backed up after the upgrade.
        self.has_first_stage = point.executed.contains_set(backup.latest_gtids());
        if self.has_first_stage {
            let first = Job::new(self.access, point, backup.gtids.clone(), channel, node)?;
            (self.point, self.target, self.settings) = (first.point, first.target, first.settings);
        } else {
            self.target.release = None;
        }
        Ok(Some(series))
    }

    /// Fails unless this dump or clone can be loaded into the server, and rolled forward.
    pub(crate) fn check_load(&self, bucket: &Bucket, backup: &Backup) -> Result<()> {
        let release = release_of(backup);
        self.target.check_way_from(&backup.gtids)?;
        if let Some(series) = self.target.upgrade_after(release) {
            bail!(
                "{} is from before the source's upgrade to {series}, so no one server can both load it and \
                 apply the binlog. Take a new backup.",
                backup.name
            );
        }
        let check_empty = || {
            self.access
                .session(|mut server| Ok(load::check_empty(&mut server, &self.target, release)?))
        };
        if backup.method == Method::Clone {
            let (mut world, server) = (self.access.world(), &self.access.address);
            if !BackupDonor::is_restored(&mut world, server)? {
                check_empty()?;
                self.donor(backup)?.plan_restore(&mut world, server)?;
            }
            return Ok(());
        }
        bucket.check_key_of(&backup.name, backup.key.as_ref())?;
        find_tools(release.flavor())?;
        check_empty()
    }

    pub(crate) fn load(&mut self, bucket: &Bucket, backup: &Backup) -> Result<()> {
        let events = match backup.method {
            Method::Clone => self.load_clone(bucket, backup)?,
            Method::Dump | Method::MariadbBackup | Method::External => {
                self.load_dump(bucket, backup)?
            }
        };
        if events > 0 {
            note(&format!(
                "Disabled {events} scheduled event(s), as on a replica. If this server becomes the source, \
                 run ALTER EVENT ... ENABLE for them."
            ));
        }
        self.settings.is_position_confirmed = true;
        Ok(())
    }

    fn donor(&self, backup: &Backup) -> Result<BackupDonor> {
        let account = &self.settings.account;
        let node = failover_state::Server {
            host: account.host.clone(),
            port: account.port,
        };
        backup_donor(&self.access.client, &backup.name, node)
    }

    /// Continues where an earlier attempt has stopped. Returns how many scheduled events it has disabled.
    fn load_clone(&mut self, bucket: &Bucket, backup: &Backup) -> Result<usize> {
        let (mut world, server) = (self.access.world(), &self.access.address);
        if !BackupDonor::is_restored(&mut world, server)? {
            // The server may have been given tables while the operator read the plan.
            self.check_load(bucket, backup)?;
            match self.donor(backup)?.restore(&mut world, server) {
                Err(error @ Error::Session(SessionError::Rejected { .. })) => {
                    bail!("{error}\nRun this command again. A corrupt backup is not chosen again.")
                }
                other => other?,
            }
        }
        let executed = on(&mut world, server).gtids("gtid_executed")?;
        ensure!(
            executed.contains_set(&backup.gtids) && backup.latest_gtids().contains_set(&executed),
            "The server has a clone, but not the GTIDs of {}. If an earlier attempt chose another backup, \
             name that with --backup. Otherwise a client has written to it: start again with an empty \
             server.",
            backup.name
        );
        self.executed = executed;
        Ok(BackupDonor::release(&mut world, server)?)
    }

    /// Returns how many scheduled events it has disabled.
    fn load_dump(&self, bucket: &Bucket, backup: &Backup) -> Result<usize> {
        let (
            Access {
                connections,
                address,
                ..
            },
            release,
        ) = (self.access, release_of(backup));
        self.access.session(|server| {
            let load = Load::begin(server, &self.target, release)?;
            let mut loader = Loader::start(connections, address, &find_tools(release.flavor())?, true)?;
            let loaded = download(bucket, backup, |block| loader.write(block))
                .and_then(|()| loader.finish(None))
                .and_then(|()| Ok(load.finish(&backup.gtids)?));
            loaded.map_err(|error| {
                error.context(
                    "The load is incomplete. Start again with an empty server. A corrupt backup is not \
                     chosen again, and --backup selects another",
                )
            })
        })
    }

    /// Fails unless the server may be told that it has the backup's transactions.
    pub(crate) fn check_position(&self) -> Result<()> {
        self.target.check_way_from(&self.executed)?;
        self.access
            .session(|mut server| Ok(load::check_gtids(&mut server, &self.target)?))
    }

    pub(crate) fn set_position(&mut self) -> Result<()> {
        self.settings.is_position_confirmed = true;
        self.access.session(|mut server| {
            Ok(load::set_gtids(
                &mut server,
                &self.target,
                &self.settings,
                &self.executed,
            )?)
        })
    }

    /// Fails with every reason not to roll the server forward.
    pub(crate) fn check(&mut self) -> Result<()> {
        // An account that cannot find out has not started a clone.
        ensure!(
            BackupDonor::is_restored(&mut self.access.world(), &self.access.address) != Ok(true),
            "The server has a clone from an interrupted command, and still has that command's settings. \
             Run the command again, with --from-backup if it was a restore."
        );
        let client = &self.access.client;
        let (has_filters, tables) = self.access.session(|mut server| {
            let has_filters = kingbus_restore::check(&mut server, &self.target, &self.settings)?;
            Ok((has_filters, Tables::of(&mut server)?))
        })?;
        let expected = &self.point.executed;
        match writes::service_tables(client, &self.executed, expected, has_filters) {
            Ok(found) => self.target.service_tables = found,
            Err(error) if has_filters => {
                return Err(error.context("Cannot check the server's replication filters"));
            }
            // Without a filter, nothing can be lost.
            Err(error) => warn(Warning::Advice(format!(
                "cannot search the binlog for service tables: {error:#}"
            ))),
        }
        self.target.service_tables.check(has_filters)?;
        match tables {
            Some(tables) => writes::check_tables(client, &self.executed, expected, tables),
            None => Ok(()),
        }
    }

    pub(crate) fn roll_forward(&self) -> Result<Outcome> {
        self.access.session(|server| {
            let mut restore = Restore::start(server, &self.target, &self.settings)?;
            follow(&mut restore).map_err(|error| match &self.point.last {
                Some(last) => anyhow!(
                    "{error:#}\nTo resume, restore again with --through {}, {}.",
                    last.gtid,
                    self.resume_options()
                ),
                None => error,
            })?;
            Ok(restore.finish()?)
        })
    }

    /// Says how a later command continues on this server. It has to know what the backup lacks.
    pub(super) fn resume_options(&self) -> String {
        match &self.backup {
            Some(backup) => format!("with --backup {} and without --from-backup", backup.name),
            None => "without --from-backup".to_owned(),
        }
    }

    /// Compares the server's tables with the schema history. The error says why that is not possible.
    pub(crate) fn verify_tables(&self) -> Result<TableCheck> {
        let expected = self.expected_tables()?;
        let tables = self
            .access
            .session(|mut server| Ok(Tables::of(&mut server)?))?;
        let tables = tables.context("the account has neither SELECT nor REFERENCES on *.*")?;
        Ok(tables.check(&expected))
    }

    /// Names the triggers, routines, views and events that the operator's own backup has left out, as far as
    /// the binlog shows them. A backup of kingbus has them all.
    pub(super) fn missing_objects(&self) -> Result<Option<String>> {
        if self.backup.is_some() {
            return Ok(None);
        }
        let client = &self.access.client;
        // Later transactions can drop them, so the search has no gap up to the target.
        let start = RemoteFile::own(client)?
            .first()
            .map(|file| file.before.to_set());
        let created =
            writes::created_objects(client, &start.unwrap_or_default(), &self.point.executed)?;
        if created.iter().next().is_none() {
            return Ok(None);
        }
        self.access.session(|mut server| {
            if !server.observation().has(Privilege::References) {
                return Ok(None);
            }
            Ok(missing_objects(&mut server, &created)?)
        })
    }

    /// Returns the statements that install the plugins and components that only the backup's server had.
    pub(super) fn missing_extensions(&self) -> Result<Vec<String>> {
        let Some(backup) = self
            .backup
            .as_ref()
            .filter(|one| !one.extensions.is_empty())
        else {
            return Ok(Vec::new());
        };
        let mut connection = self.access.connect()?;
        let mut session = on(&mut connection, &self.access.address);
        let mut seen = session.identify()?;
        session.read_settings(&mut seen)?;
        let own = session.extensions(&seen)?;
        Ok(backup.extensions.difference(&own).cloned().collect())
    }

    pub(crate) fn plan(&self) -> String {
        let line = |label: &str, place: &Option<Place>| match place {
            Some(place) => format!("{label}{}, committed {}\n", place.gtid, place.committed),
            None => String::new(),
        };
        let account = &self.settings.account;
        format!(
            "Server:          {}\n\
             To apply:        {} from {}:{}, with {} workers\n{}{}{}",
            self.access.address,
            transactions(self.point.executed.minus(&self.executed).count()),
            account.host,
            account.port,
            self.settings.workers,
            line("Stop after:      ", &self.point.last),
            line("Stop before:     ", &self.point.next),
            service_tables_line(&self.target.service_tables),
        )
    }

    /// Returns the tables that the schema history has at the target.
    pub(crate) fn expected_tables(&self) -> Result<Vec<KnownTable>> {
        const UNKNOWN: &str = "the schema history has no tables at this point";
        let client = &self.access.client;
        let wanted = WantedTables {
            tables: None,
            scn: Some(self.point.last.as_ref().context(UNKNOWN)?.scn.0),
        };
        let tables = client.get(&endpoints::SCHEMA.query(&wanted))?;
        ensure!(!tables.is_empty(), UNKNOWN);
        Ok(tables)
    }
}

/// Passes on each block of a backup.
pub(crate) fn download(
    bucket: &Bucket,
    backup: &Backup,
    mut each: impl FnMut(&[u8]) -> Result<()>,
) -> Result<()> {
    block_on(async {
        // Connections do not outlive the runtime that has opened them.
        let mut download = BackupDownload::new(&bucket.reopen()?, backup)?;
        let mut progress = progress::Progress::new(backup.bytes(), None);
        while let Some(block) = download.next().await? {
            progress.add(&backup.name, block.len());
            each(&block)?;
        }
        Ok(())
    })
}

fn release_of(backup: &Backup) -> Release {
    Release::of(backup.server_version.as_deref().unwrap_or_default())
}

fn service_tables_line(tables: &ServiceTables) -> String {
    match tables.mixed {
        Some(gtid) => format!(
            "Service tables:  must exist on the server, because a statement in {gtid} may also write user \
             data\n"
        ),
        None if tables.patterns.is_empty() => String::new(),
        None => format!(
            "Service tables:  skipping {}\n",
            tables.ignored().join(", ")
        ),
    }
}

/// Shows the progress until the server has reached the target.
fn follow(restore: &mut Restore<'_>) -> Result<()> {
    let followed = restore.follow(|progress| {
        let Progress {
            applied,
            total,
            left_s,
        } = progress;
        let percent = u128::from(applied) * 100 / u128::from(total);
        let left = left_s.map(|seconds| format!(", about {} left", clock_time(seconds)));
        progress::update_or_log(&format!(
            "{applied} of {total} transactions ({percent} %){}",
            left.unwrap_or_default()
        ));
    });
    progress::show("");
    Ok(followed?)
}

/// Formats a duration as `H:MM:SS`.
pub(crate) fn clock_time(seconds: u64) -> String {
    format!(
        "{}:{:02}:{:02}",
        seconds / 3_600,
        seconds / 60 % 60,
        seconds % 60
    )
}

pub(super) fn transactions(count: u64) -> String {
    format!("{count} transaction{}", if count == 1 { "" } else { "s" })
}
