//! Implements `kingbus backups`. `list`, `fetch` and `remove` need only the archive, so they work when all
//! nodes are down.

mod clone;
mod create;
mod drill;
mod tool;

use std::io::{IsTerminal as _, Write as _, stdout};
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use clap::Subcommand;
use kingbus_admin_api::backups::BackupStatus;
use kingbus_admin_api::binlog::ArchiveStatus;
use kingbus_api::status::Status;
use kingbus_archive::{ChoiceError, Contents, LogState, ObjectKind, Recovery, SummaryPolicy};
use kingbus_archive_storage::{Bucket, Manifests};
use kingbus_platform::config::units;
use kingbus_platform::os::{self, timestamp};
use serde_json::json;

use self::create::CreateArgs;
use self::drill::DrillArgs;
use crate::archive::location::list_backups;
use crate::archive::{LocationArgs, block_on};
use crate::binlog::restore::job::download;
use crate::binlog::restore::unpack::position;
use crate::client::note;
use crate::status::text::table;
use crate::terminal::confirm::ConfirmArgs;
use crate::terminal::output::{done, is_json, json_only, message, show};
use crate::terminal::output_file::OutputFile;
use crate::terminal::warning::{Warning, warn};

#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// List the backups, and the times to which they can be restored
    List(LocationArgs),
    /// Back up a server into the archive
    Create(Box<CreateArgs>),
    /// Download a backup, as its tool wrote it
    Fetch {
        /// The backup
        name: String,
        /// A file that does not exist, or - for standard output
        #[arg(long, value_name = "FILE")]
        output: PathBuf,
        #[command(flatten)]
        location: LocationArgs,
    },
    /// Delete a backup, or what an interrupted one has left
    Remove {
        /// The backup
        name: String,
        #[command(flatten)]
        confirm: ConfirmArgs,
        #[command(flatten)]
        location: LocationArgs,
    },
    /// Restore a backup into an empty server, compare its rows with the source's, and record the result
    ///
    /// Exits with 0 if all rows are equal, 1 if some differ or the drill cannot start, and 3 if the restore
    /// fails or not everything is checked. A drill with --tables is recorded only if it fails.
    Drill(Box<DrillArgs>),
}

impl BackupCommand {
    pub(crate) fn run(self) -> Result<()> {
        match self {
            BackupCommand::List(location) => list(&location),
            BackupCommand::Create(create) => create.run(),
            BackupCommand::Fetch {
                name,
                output,
                location,
            } => fetch(&block_on(location.open())?, &name, &output),
            BackupCommand::Remove {
                name,
                confirm,
                location,
            } => remove(&block_on(location.open())?, &name, &confirm),
            BackupCommand::Drill(drill) => drill.run(),
        }
    }
}

/// Returns a name that sorts by time, such as `backup-20270102-063000-1a2b`.
fn new_name(kind: &str) -> String {
    let time = timestamp::seconds_text(os::unix_time());
    let time = time.replace(['-', ':'], "").replace(' ', "-");
    format!("{kind}-{time}-{:04x}", os::random::<u16>())
}

fn list_all(bucket: &Bucket) -> Result<Contents> {
    block_on(async {
        let mut manifests = Manifests::default();
        manifests.use_summaries(SummaryPolicy::default());
        Ok(manifests.update(&bucket.reopen()?, usize::MAX).await?)
    })
}

fn list(location: &LocationArgs) -> Result<()> {
    // The listing must not be older than what the node has purged.
    let node = location.local_status();
    let contents = list_all(&block_on(location.open())?)?;
    // Only a node knows of a recent abandonment, and of a gap at the end of the archive. After a disaster,
    // it may be empty or outdated.
    let has_all = |node: &Status| {
        let mut backups = contents.backups().finished().iter();
        backups.all(|listed| node.executed.contains_set(listed.backup.latest_gtids()))
    };
    let informed = (node.as_ref())
        .filter(|node| !node.abandonments.is_empty() || node.serving && has_all(node));
    let mut status = ArchiveStatus::default();
    status.add_backups(&contents, informed.map(LogState::from).as_ref());
    if let Some(version) = node.and_then(|node| node.source.version) {
        status.note_upgrade(&contents, &version);
    }
    for listed in contents.backups().unfinished() {
        note(&format!(
            "{} is still running, or was interrupted.",
            listed.backup.name
        ));
    }
    for (object, reason) in contents.backups().unreadable() {
        warn(Warning::Incomplete(format!(
            "{object} cannot be read: {reason}"
        )));
    }
    if is_json() {
        return json_only(
            &json!({ "backups": status.backups, "recovery_window": status.recovery_window }),
        );
    } else if status.backups.is_empty() {
        return message("There is no backup. Take one with `kingbus backups create`.");
    }
    let heads = [
        "NAME", "TAKEN", "METHOD", "SIZE", "STORED", "DRILL", "STATE",
    ];
    let rows = Vec::from_iter(status.backups.into_iter().map(row));
    let window = status.recovery_window.map_or_else(
        || "No backup can be rolled forward to the end of the archive.".to_owned(),
        |window| {
            format!(
                "The archive can restore from {:.19}Z to {:.19}Z. Later binlog is only on the nodes.",
                window.from, window.to
            )
        },
    );
    show(&format!("{}{window}\n", table(heads, &rows)))
}

fn row(backup: BackupStatus) -> [String; 7] {
    let differs = backup
        .drill
        .as_ref()
        .is_some_and(|drill| drill.result == "different");
    let has_failed = (backup.drill.as_ref()).is_some_and(|drill| drill.restore_seconds.is_none());
    [
        backup.name,
        format!("{:.19}Z", backup.taken),
        backup.method,
        units::bytes(backup.bytes),
        units::bytes(backup.stored_bytes),
        backup
            .drill
            .map_or("-".to_owned(), |drill| match drill.restore_seconds {
                Some(_) => drill.result.replace('_', " "),
                None => "restore failed".to_owned(),
            }),
        match (backup.problem, backup.inexact, backup.caveat) {
            (Some(problem), ..) => format!("unusable: {problem}"),
            (None, Some(values), _) => format!("inexact: it has changed {values}"),
            (None, None, Some(caveat)) => format!("usable, but {caveat}"),
            (None, None, None) if differs => "usable, but its rows differ".to_owned(),
            (None, None, None) if has_failed => {
                "doubtful: its last drill did not restore it".to_owned()
            }
            (None, None, None) => "usable".to_owned(),
        },
    ]
}

fn fetch(bucket: &Bucket, name: &str, output: &Path) -> Result<()> {
    let backups = list_backups(bucket)?;
    let backup = backups.named(name)?;
    if output == Path::new("-") {
        ensure!(
            !stdout().is_terminal(),
            "Redirect standard output, or name a file."
        );
        crate::terminal::output::claim();
        download(bucket, backup, |block| Ok(stdout().write_all(block)?))?;
        return Ok(stdout().flush()?);
    }
    let mut file = OutputFile::create(output)?;
    download(bucket, backup, |block| Ok(file.write_all(block)?))?;
    file.finish()?;
    let gtids = position(backup);
    done(
        &format!("Wrote {}. Its GTIDs are {gtids}.", output.display()),
        json!({ "name": name, "bytes": backup.bytes(), "gtids": gtids }),
    )
}

fn remove(bucket: &Bucket, name: &str, confirm: &ConfirmArgs) -> Result<()> {
    let contents = list_all(bucket)?;
    let objects = contents.objects_of_backup(name);
    objects
        .iter()
        .find(|object| matches!(object.kind, ObjectKind::Backup | ObjectKind::Started))
        .ok_or_else(|| ChoiceError::Unknown(name.to_owned()))?;
    let recovery = Recovery::new(&contents, None);
    let usable = Vec::from_iter(recovery.usable().map(|listed| &listed.backup.name));
    let is_agreed = if usable == [name] {
        confirm.insist(
            "Remove it?",
            &format!("{name} is the only usable backup.\n"),
        )?
    } else {
        confirm.proceed("Remove it?", || Ok(format!("{name} will be deleted.\n")))?
    };
    if !is_agreed {
        return Ok(());
    }
    block_on(async {
        let bucket = bucket.reopen()?;
        for object in &objects {
            bucket.delete(object).await?;
        }
        Ok(())
    })?;
    message(&format!("Removed {name}."))
}
