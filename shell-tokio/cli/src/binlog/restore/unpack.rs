//! Unpacks and prepares a physical backup, for an operator to start a server on.

use std::fs;
use std::io::{ErrorKind, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, bail, ensure};
use kingbus_admin_api::binlog::RestorePoint;
use kingbus_archive::{Backup, Method};
use kingbus_archive_storage::Bucket;
use kingbus_platform::config::units;
use kingbus_platform::os::timestamp;
use serde_json::json;

use super::job::download;
use crate::servers::mariadb_backup::{MARIADB_BACKUP, mariadb_backup_for};
use crate::servers::programs::Running;
use crate::terminal::confirm::ConfirmArgs;
use crate::terminal::output::done;

const UNPACKER: &str = "mbstream";

pub(super) fn run(
    bucket: &Bucket,
    backup: &Backup,
    point: &RestorePoint,
    directory: &Path,
    confirm: &ConfirmArgs,
) -> Result<()> {
    ensure!(backup.method == Method::MariadbBackup, advice(backup));
    bucket.check_key_of(&backup.name, backup.key.as_ref())?;
    mariadb_backup_for(backup.server_version.as_deref().unwrap_or_default())?;
    let shown = directory.display();
    match fs::read_dir(directory) {
        Ok(mut entries) => ensure!(
            entries.all(|entry| entry.is_ok_and(|entry| entry.file_name() == "lost+found")),
            "--data-dir {shown} is not empty."
        ),
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => bail!("--data-dir {shown}: {error}"),
    }
    let plan = format!("{}Directory:       {shown}\n", backup_line(backup));
    if !confirm.proceed("Unpack it?", || Ok(plan))? {
        return Ok(());
    }
    unpack(bucket, backup, directory)
        .with_context(|| format!("{shown} is unusable. Empty it and try again"))?;
    let target = match &point.last {
        Some(last) => format!("scn:{}", last.scn),
        None => "latest".to_owned(),
    };
    let text = format!(
        "Prepared {} in {shown}. Give the directory to the server's user, and start MariaDB on it with a \
         server_id of its own, --skip-slave-start and --event-scheduler=OFF. Then run `kingbus restore \
         --host HOST --backup-gtids {} --through {target}`.",
        backup.name,
        position(backup)
    );
    done(
        &text,
        json!({ "backup": backup.name, "backup_gtids": position(backup), "through": target }),
    )
}

fn unpack(bucket: &Bucket, backup: &Backup, directory: &Path) -> Result<()> {
    fs::create_dir_all(directory)?;
    let mut unpacker = Command::new(UNPACKER);
    unpacker
        .args(["-x", "-C"])
        .arg(directory)
        .stdin(Stdio::piped());
    let mut unpacker = Running(unpacker.spawn().context(UNPACKER)?);
    let mut input = unpacker.0.stdin.take().expect("it is piped");
    download(bucket, backup, |block| {
        input.write_all(block).context(UNPACKER)
    })?;
    drop(input);
    let status = unpacker.0.wait()?;
    ensure!(status.success(), "{UNPACKER} has failed ({status})");

    let mut target = std::ffi::OsString::from("--target-dir=");
    target.push(directory);
    let mut prepare = Command::new(MARIADB_BACKUP);
    prepare
        .args(["--defaults-file=/dev/null", "--prepare"])
        .arg(target);
    let output = prepare
        .stdin(Stdio::null())
        .output()
        .context(MARIADB_BACKUP)?;
    ensure!(
        output.status.success(),
        "{MARIADB_BACKUP} --prepare has failed ({}):\n{}",
        output.status,
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}

/// Says how a backup of this kind is restored.
pub(crate) fn advice(backup: &Backup) -> String {
    let name = &backup.name;
    match backup.method {
        Method::Dump | Method::Clone => format!(
            "{name} is a {}. Give --host with an empty server, instead of --data-dir.",
            backup.method.as_str()
        ),
        Method::MariadbBackup => {
            format!(
                "{name} is a physical backup. Give --data-dir with an empty directory, instead of --host."
            )
        }
        Method::External => format!(
            "{name} is the output of {}. Get it with `kingbus backups fetch {name} --output FILE`, and \
             restore it with that tool. Then run this command with --backup-gtids {} instead of \
             --from-backup.",
            backup.tool,
            position(backup)
        ),
    }
}

pub(crate) fn backup_line(backup: &Backup) -> String {
    format!(
        "Backup:          {}, taken {} UTC, {}\n",
        backup.name,
        timestamp::seconds_text(backup.taken_s),
        units::bytes(backup.bytes())
    )
}

/// Returns a backup's GTIDs as its server would show them.
pub(crate) fn position(backup: &Backup) -> String {
    backup.gtids.position().to_string().replace('\n', "")
}
