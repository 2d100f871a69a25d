//! Implements `kingbus backups create`.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use clap::{Args, ValueEnum};
use kingbus_archive::{Backup, Caveat, FORMAT, Method};
use kingbus_archive_storage::{BackupUpload, Bucket};
use kingbus_binlog::gtid::GtidSet;
use kingbus_clone::Recorder;
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::InexactColumn;
use kingbus_platform::config::{units, user_input};
use kingbus_platform::os;
use kingbus_provision::backup::{Subject, check_gtids};
use kingbus_provision::dump::complete_position;
use kingbus_restore::position::gtids_in;
use kingbus_sql_client::Options;
use serde_json::json;
use tokio::runtime::Runtime;

use super::{clone, new_name, tool};
use crate::archive::location::{ArchiveArgs, list_newest, refreshed_status};
use crate::binlog::restore::job::clock_time;
use crate::binlog::restore::writes::{ddl_during_dump, has_xa_prepare};
use crate::client::node_args::NodeArgs;
use crate::client::{Client, note};
use crate::servers::connections::Connections;
use crate::servers::dump::Dumper;
use crate::servers::login_args::LoginArgs;
use crate::servers::mariadb_backup::{MARIADB_BACKUP, mariadb_backup_for};
use crate::servers::programs::{SecretFiles, command};
use crate::servers::provision_world::ProvisionWorld;
use crate::servers::server_at;
use crate::status::fetch_status;
use crate::terminal::interrupt::{stop_on_signal, unless_stopped};
use crate::terminal::output::done;
use crate::terminal::warning::{Warning, warn};

/// The files in which mariadb-backup records its position, by version.
const INFO_FILES: [&str; 2] = ["mariadb_backup_info", "xtrabackup_info"];

/// This many of its last lines are shown if it fails.
const LOG_LINES: usize = 10;

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// The MySQL server to back up, preferably a replica
    #[arg(long, value_name = "HOST[:PORT]", required_unless_present = "command")]
    host: Option<String>,
    /// Its TCP port [default: 3306]
    #[arg(long)]
    port: Option<u16>,
    /// How to copy it. mariadb-backup must run on the server's host [default: clone where that is possible,
    /// or else dump]
    #[arg(long)]
    method: Option<MethodArg>,
    /// Let a dump block a writable server's writes, as it must for tables other than InnoDB
    #[arg(long)]
    allow_lock: bool,
    /// Count a dump as good although it changes the values of these columns. Any part of a name may be *
    #[arg(long, value_name = "DB.TABLE.COLUMN,...", value_delimiter = ',')]
    accept_inexact: Vec<String>,
    /// Back up a server even if `kingbus replicas compare` has found that its rows differ
    #[arg(long)]
    force: bool,
    /// The file to which COMMAND writes the backup's GTIDs, such as xtrabackup_info
    #[arg(long, value_name = "FILE", requires = "command")]
    gtids_file: Option<PathBuf>,
    /// Instead of --host: a tool that writes a backup to its standard output
    #[arg(last = true, requires = "gtids_file")]
    #[arg(conflicts_with_all = ["host", "port", "method", "allow_lock", "accept_inexact", "force"])]
    command: Vec<OsString>,
    #[command(flatten)]
    login: LoginArgs,
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    archive: ArchiveArgs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum MethodArg {
    /// A physical copy, as for CLONE
    Clone,
    /// mysqldump, or mariadb-dump
    Dump,
    MariadbBackup,
}

/// A backup that is being taken.
struct Attempt {
    client: Client,
    world: ProvisionWorld,
    bucket: Bucket,
    /// All requests to the storage use its connections.
    runtime: Runtime,
    upload: Option<BackupUpload>,
}

impl CreateArgs {
    pub(super) fn run(&self) -> Result<()> {
        // In a directory, the backup would show the accounts' password hashes to everyone.
        os::set_private_umask();
        let began = Instant::now();
        let client = self.node.client()?;
        let bucket = self.archive.open(&self.node, &client)?;
        check_archive(&client, &bucket)?;
        let connections = match self.host {
            Some(_) => self.login.connections(&client)?,
            None => Connections::new(Default::default())?,
        };
        let mut attempt = Attempt {
            world: ProvisionWorld::new(connections, Some(client.clone())),
            runtime: crate::runtime::new()?,
            client,
            bucket,
            upload: None,
        };
        stop_on_signal(
            "Interrupted, so there is no backup. The leader deletes its data after a day.",
        );
        let backup = self
            .take(&mut attempt)
            .and_then(|backup| attempt.commit(backup));
        let backup = backup.map_err(|error| attempt.abort(&error))?;
        if let Some(caveat) = &backup.caveat {
            warn(Warning::Incomplete(format!(
                "{caveat}. The backup may fail to roll forward, so older ones are kept. Test it \
                 with `kingbus backups drill`."
            )));
        }
        if let Some(values) = &backup.inexact {
            warn(Warning::Incomplete(format!(
                "The dump has changed {values}, so it replaces no exact backup. Take a physical backup, or \
                 name those columns in --accept-inexact."
            )));
        }
        let text = format!(
            "Created {} in {}: {}, stored as {}.",
            backup.name,
            clock_time(began.elapsed().as_secs()),
            units::bytes(backup.bytes()),
            units::bytes(backup.stored_bytes())
        );
        let fields = json!({
            "name": backup.name,
            "method": backup.method.as_str(),
            "gtids": backup.gtids,
            "bytes": backup.bytes(),
            "stored_bytes": backup.stored_bytes(),
            "caveat": backup.caveat,
            "inexact": backup.inexact,
        });
        done(&text, fields)
    }

    fn take(&self, attempt: &mut Attempt) -> Result<Backup> {
        let Some(host) = &self.host else {
            let file = self.gtids_file.as_deref().expect("the command requires it");
            return attempt.external(&self.command, file);
        };
        let server = server_at(host, self.port)?;
        let subject = Subject::inspect(&mut attempt.world, &server, self.force)?;
        let mut backup = match attempt.choose_method(&subject, self)? {
            MethodArg::Clone => attempt.record_clone(&server, &subject)?,
            MethodArg::Dump => attempt.dump(&subject, self)?,
            MethodArg::MariadbBackup => attempt.physical(&server, &subject)?,
        };
        if subject.differs {
            backup.caveat = Some(Caveat::ServerDiffers(server.to_string()).to_string());
        }
        Ok(backup)
    }
}

/// Fails unless the leader will keep the backup's binlog, and the backup is encrypted if the binlog is.
fn check_archive(client: &Client, bucket: &Bucket) -> Result<()> {
    let url = &bucket.settings().url;
    let contents = list_newest(bucket)?;
    let newest = contents.all().files().last().with_context(|| {
        format!(
            "{url} has no binlog yet. A new archive gets its first within archive.upload_interval, or at \
             once after FLUSH BINARY LOGS on the source. Otherwise check --url and `kingbus status`."
        )
    })?;
    let stored = fetch_status(client)?.status.executed;
    ensure!(
        stored.intersects(&newest.gtids) || stored.contains_set(&newest.before.to_set()),
        "{url} is the archive of another source. Check --url and --stream."
    );
    ensure!(
        newest.key.is_some() || bucket.settings().keys.is_empty(),
        "The archive's newest binlog is not encrypted, so the nodes may not have this key. Omit --key-file, \
         or wait for the first upload with archive.key_file."
    );
    bucket.check_key(newest).context(
        "The archive is encrypted, and this command does not have its key. Check --key-file",
    )
}

impl Attempt {
    fn choose_method(&mut self, subject: &Subject, args: &CreateArgs) -> Result<MethodArg> {
        let (wanted, stream) = (args.method, args.node.stream.other());
        if let Some(method @ (MethodArg::Dump | MethodArg::MariadbBackup)) = wanted {
            return Ok(method);
        }
        let is_encrypted = !self.bucket.settings().keys.is_empty();
        let mut obstacle =
            subject.clone_obstacle(&mut self.world, wanted.is_none(), is_encrypted, stream)?;
        if fetch_status(&self.client)?.status.cluster_version < kingbus_clone::CLUSTER_VERSION {
            obstacle.get_or_insert("a clone needs `kingbus upgrade finalize` first".to_owned());
        }
        match (obstacle, wanted) {
            (None, _) => Ok(MethodArg::Clone),
            (Some(obstacle), Some(_)) => bail!("Cannot take a clone, because {obstacle}."),
            (Some(obstacle), None) => {
                note(&format!("This uses a dump, because {obstacle}."));
                Ok(MethodArg::Dump)
            }
        }
    }

    fn record_clone(&mut self, server: &Server, subject: &Subject) -> Result<Backup> {
        let draft = draft(Method::Clone, "CLONE", Some(subject));
        let log_in = || {
            self.world
                .connections
                .log_in(server, Options::default(), &[Recorder::SESSION])
        };
        let mut backup = self.runtime.block_on(unless_stopped(async {
            let (mut main, mut second) = (log_in().await?, log_in().await?);
            let upload = self
                .upload
                .insert(BackupUpload::start(&self.bucket, draft).await?);
            clone::record([&mut main, &mut second], upload).await?;
            Ok(upload.end().await?)
        }))?;
        // The session has been idle for as long as the clone took.
        self.world.disconnect();
        let (recorded, empty_table) = subject.end_clone(&mut self.world)?;
        backup.recorded_clone = Some(recorded);
        backup.caveat = empty_table.map(|table| Caveat::OtherEngine(table).to_string());
        backup.taken_s = os::unix_time() + 1;
        Ok(backup)
    }

    fn dump(&mut self, subject: &Subject, args: &CreateArgs) -> Result<Backup> {
        let dump = subject.plan_dump(&mut self.world, args.allow_lock, &args.accept_inexact)?;
        let server = &dump.donor;
        if let Some(table) = &dump.locked_table {
            warn(Warning::Advice(format!(
                "Because of {table}, writes on {server} wait until the dump ends."
            )));
        }
        let (mut dumper, mut tool) = Dumper::start(&self.world.connections, &dump)?;
        tool.args(&dump.options);
        let draft = draft(Method::Dump, &dump.tools.dump, Some(subject));
        let stored = self.run(tool, draft, |bytes| dumper.take(bytes));
        let (mut backup, position, inexact) = dumper.finish(stored)?;
        // The session has been idle for as long as the dump took.
        self.world.disconnect();
        backup.gtids = check_gtids(&mut self.world, &position)?;
        backup.inexact = (!inexact.is_empty()).then(|| InexactColumn::list(&inexact));
        let end = Subject::inspect(&mut self.world, server, subject.differs)?.logged;
        let caveat = match ddl_during_dump(&self.client, &backup.gtids, &end)? {
            Some(gtid) => Some(Caveat::Ddl(gtid)),
            // The plan has refused those that were prepared earlier, and a restore applies later ones.
            None => has_xa_prepare(&self.client, &subject.logged, &backup.gtids)?
                .then_some(Caveat::PreparedXa),
        };
        backup.caveat = caveat.as_ref().map(Caveat::to_string);
        Ok(backup)
    }

    fn physical(&mut self, server: &Server, subject: &Subject) -> Result<Backup> {
        let tools = mariadb_backup_for(subject.version())?;
        subject.check_mariadb_backup()?;
        let (directory, mut files) = (tempfile::tempdir()?, SecretFiles::default());
        let log = directory.path().join("log");
        let mut copier = command(
            MARIADB_BACKUP,
            &self.world.connections,
            server,
            &tools,
            &mut files,
        )?;
        copier
            // It keeps every tablespace open.
            .arg(format!("--open-files-limit={}", os::raise_open_files()))
            .args([
                "--backup",
                "--stream=mbstream",
                "--target-dir=.",
                "--extra-lsndir=.",
            ])
            .current_dir(directory.path())
            .stderr(fs::File::create(&log)?);
        let draft = draft(Method::MariadbBackup, MARIADB_BACKUP, Some(subject));
        let mut backup = self.run(copier, draft, |_| {}).map_err(|error| {
            let log = String::from_utf8_lossy(&fs::read(&log).unwrap_or_default()).into_owned();
            // It prints the account's grants, with the hash of its password.
            let lines = Vec::from_iter(log.lines().filter(|line| !line.contains("IDENTIFIED ")));
            anyhow!(
                "{error:#}\n{}",
                lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")
            )
        })?;
        let mut info = INFO_FILES.iter().map(|name| directory.path().join(name));
        let info = info.find(|file| file.exists());
        let info = info.context("mariadb-backup has not recorded its position.")?;
        backup.gtids = self.gtids_in(&info, &subject.gtids)?;
        backup.taken_s = os::unix_time() + 1;
        Ok(backup)
    }

    fn external(&mut self, words: &[OsString], gtids_file: &Path) -> Result<Backup> {
        let (program, arguments) = words.split_first().expect("there is a command");
        let mut tool = Command::new(program);
        tool.args(arguments);
        // Its arguments may have a password.
        let name = Path::new(program).file_name().unwrap_or_default();
        let draft = Backup {
            gtids: fetch_status(&self.client)?.status.executed,
            ..draft(Method::External, &name.to_string_lossy(), None)
        };
        let modified = || {
            fs::metadata(gtids_file)
                .and_then(|file| file.modified())
                .ok()
        };
        let before = modified();
        let mut backup = self.run(tool, draft, |_| {})?;
        if modified() == before {
            bail!(
                "The command has not written --gtids-file {}.",
                gtids_file.display()
            );
        }
        backup.gtids = self.gtids_in(gtids_file, &GtidSet::new())?;
        backup.taken_s = os::unix_time() + 1;
        Ok(backup)
    }

    fn run(&mut self, tool: Command, draft: Backup, each: impl FnMut(&[u8])) -> Result<Backup> {
        self.runtime.block_on(unless_stopped(async {
            let upload = self
                .upload
                .insert(BackupUpload::start(&self.bucket, draft).await?);
            let first_s = tool::stream(tool, upload, each).await?;
            Ok(Backup {
                taken_s: first_s + 1,
                ..upload.end().await?
            })
        }))
    }

    fn gtids_in(&mut self, file: &Path, earliest: &GtidSet) -> Result<GtidSet> {
        let text =
            user_input::read(file).map_err(|error| anyhow!("{}: {error}", file.display()))?;
        let position = complete_position(gtids_in(&text)?, earliest)?;
        Ok(check_gtids(&mut self.world, &position)?)
    }

    /// Writes the manifest, and checks that the node can use the backup.
    fn commit(&mut self, backup: Backup) -> Result<Backup> {
        let upload = self.upload.as_ref().expect("the tool has run");
        self.runtime
            .block_on(unless_stopped(async { Ok(upload.commit(&backup).await?) }))?;
        let status = match refreshed_status(&self.client) {
            Ok(status) => status,
            Err(error) => {
                warn(Warning::Incomplete(format!(
                    "the node has not confirmed the backup: {error:#}"
                )));
                return Ok(backup);
            }
        };
        match status
            .backups
            .into_iter()
            .find(|listed| listed.name == backup.name)
        {
            None => bail!(
                "The node cannot read the backup in {}. Check that this is its archive, and in a directory, \
                 run this command as the node's user.",
                self.bucket.settings().url
            ),
            Some(listed) => match listed.problem {
                Some(problem) => bail!("The backup cannot be rolled forward: {problem}."),
                None => Ok(backup),
            },
        }
    }

    fn abort(&mut self, error: &anyhow::Error) -> anyhow::Error {
        if let Some(upload) = self.upload.take() {
            self.runtime.block_on(upload.abort());
        }
        anyhow!("{error:#}\nNo backup was created.")
    }
}

fn draft(method: Method, tool: &str, subject: Option<&Subject>) -> Backup {
    Backup {
        format: FORMAT,
        name: new_name("backup"),
        method,
        tool: tool.to_owned(),
        server_version: subject.map(|subject| subject.version().to_owned()),
        gtids: subject
            .map(|subject| subject.gtids.clone())
            .unwrap_or_default(),
        extensions: subject
            .map(|subject| subject.extensions.clone())
            .unwrap_or_default(),
        taken_s: os::unix_time(),
        ..Backup::default()
    }
}
