//! Implements `kingbus restore`, which brings a backup to a point in time and verifies the result.
//! `kingbus_restore` decides the steps.

mod export;
pub(crate) mod job;
pub(crate) mod point;
pub(crate) mod server_args;
mod steps;
pub(crate) mod target;
pub(crate) mod unpack;
pub(crate) mod writes;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context as _, Result, bail};
use clap::Args;
use kingbus_admin_api::binlog::RestorePoint;
use kingbus_archive::{Backup, Backups, Method};
use kingbus_archive_storage::Bucket;
use kingbus_base::text::printable;
use kingbus_binlog::gtid::GtidSet;
use kingbus_restore::Outcome;
use kingbus_restore::position::gtids_in;
use kingbus_restore::tables::TableCheck;
use serde_json::json;

use self::export::{ExportArgs, ExportFile};
use self::job::{Access, Job, clock_time, transactions};
use self::point::PointArgs;
use self::server_args::{ChannelArgs, ServerArgs};
pub(crate) use self::steps::RestorePointArgs;
use crate::archive::location::{ArchiveArgs, list_backups};
use crate::client::node_args::NodeArgs;
use crate::client::{Client, note};
use crate::status::fetch_status;
use crate::terminal::confirm::ConfirmArgs;
use crate::terminal::interrupt::say_on_interrupt;
use crate::terminal::output::{Incomplete, done};
use crate::terminal::warning::{Warning, warn};

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    point: PointArgs,
    /// First load the newest good backup before the target from the archive. The server must have no tables
    #[arg(long)]
    from_backup: bool,
    /// Use this backup instead of the newest. Without --from-backup, the server was already loaded from it
    #[arg(long, value_name = "NAME")]
    backup: Option<String>,
    /// Instead of using a server, unpack and prepare a physical backup in this empty directory
    #[arg(long, value_name = "DIR", requires = "from_backup", conflicts_with_all = ["host", "export_tables"])]
    data_dir: Option<PathBuf>,
    /// The GTIDs at which the server's backup ends, if the server does not know them
    #[arg(long, value_name = "GTIDS", conflicts_with = "from_backup", value_parser = gtids_in)]
    backup_gtids: Option<GtidSet>,
    /// Accept a server with transactions or databases that did not come from this binlog
    #[arg(long)]
    allow_local_changes: bool,
    #[command(flatten)]
    export: ExportArgs,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    server: ServerArgs,
    #[command(flatten)]
    channel: ChannelArgs,
    #[command(flatten)]
    archive: ArchiveArgs,
}

struct ChosenBackup {
    backup: Arc<Backup>,
    doubts: Vec<String>,
}

impl ChosenBackup {
    fn of(backups: &Backups, backup: &Arc<Backup>) -> ChosenBackup {
        let describe = |doubt: &String| {
            format!(
                "The rows may be wrong, because of their backup: {}.",
                printable(doubt)
            )
        };
        ChosenBackup {
            backup: backup.clone(),
            doubts: backups.doubts(backup).iter().map(describe).collect(),
        }
    }
}

impl RestoreArgs {
    pub(crate) fn run(&self) -> Result<()> {
        let client = self.node.client()?;
        if let Some(directory) = &self.data_dir {
            let (bucket, ChosenBackup { backup, doubts }, point) = self.choose_backup(&client)?;
            target::target(&client, &point, &backup.gtids)?.check_way_from(&backup.gtids)?;
            unpack::run(&bucket, &backup, &point, directory, &self.confirm)?;
            if doubts.is_empty() || self.confirm.is_dry_run() {
                return Ok(());
            }
            return Err(Incomplete(doubts.join("\n")).into());
        }
        let export = self.export.create()?;
        let access = self.server.access(client)?;
        let job = if self.from_backup {
            self.load_backup(&access, export.as_ref())?
        } else {
            self.check_server(&access, export.as_ref())?
        };
        let Some(job) = job else {
            return Ok(());
        };
        note(&format!(
            "If this command is interrupted, the server continues up to the target. To verify the \
             result, run it again {}.",
            job.resume_options()
        ));
        self.finish(&job, export)
    }

    fn choose_backup(&self, client: &Client) -> Result<(Bucket, ChosenBackup, RestorePoint)> {
        let bucket = self.archive.open(&self.node, client)?;
        let backups = list_backups(&bucket)?;
        let stored = fetch_status(client)?.status.executed;
        let eligible = backups.eligible(self.backup.as_deref(), &stored)?;
        let point = self.point.resolve(client, &eligible.starts())?;
        let backup = eligible.best_before(&backups, &point.executed, |older| {
            let target = target::target(client, &point, &older.gtids);
            target.is_ok_and(|target| target.check_way_from(&older.gtids).is_ok())
        })?;
        for warning in backups.warnings(backup) {
            let text = warning.to_string();
            warn(Warning::Advice(format!(
                "{}: {}.",
                backup.name,
                printable(&text)
            )));
        }
        Ok((bucket, ChosenBackup::of(&backups, backup), point))
    }

    /// Loads a backup, and checks the server. Returns `None` after a dry run.
    fn load_backup<'a>(
        &self,
        access: &'a Access,
        export: Option<&ExportFile>,
    ) -> Result<Option<Job<'a>>> {
        let (bucket, ChosenBackup { backup, doubts }, point) =
            self.choose_backup(&access.client)?;
        if !matches!(backup.method, Method::Dump | Method::Clone) {
            bail!(unpack::advice(&backup));
        }
        let mut job = Job::new(
            access,
            point,
            backup.gtids.clone(),
            &self.channel,
            &self.node,
        )?;
        job.backup = Some(backup.clone());
        job.doubts = doubts;
        let next_stage = job.stop_for_upgrade(&backup, &self.channel, &self.node)?.map(|series| {
            format!(
                "The later binlog needs version {series}. Stop the server, and start {series} on \
                 its data directory, one series at a time. Then run this command again {}.",
                job.resume_options()
            )
        });
        if let Some(text) = &next_stage {
            note(&format!(
                "This restore has two stages, and the first ends at the upgrade of the source. {text}"
            ));
        }
        job.check_load(&bucket, &backup)?;
        export.inspect(|file| file.check_names(&job));
        let accounts = if backup.method == Method::Clone {
            "It restarts, and this account must be among them."
        } else {
            "This account keeps its password."
        };
        let plan = format!(
            "{}{}The server gets the backup's accounts and GTIDs in place of its own. {accounts}\n",
            unpack::backup_line(&backup),
            job.plan()
        );
        if !self.confirm.proceed("Restore?", || Ok(plan))? {
            return Ok(None);
        }
        let remedy = if backup.method == Method::Clone {
            "run the same command again"
        } else {
            "start again with an empty server"
        };
        say_on_interrupt(format!(
            "If the backup is not loaded yet, {remedy}.\n{}",
            interrupted_text(&job)
        ));
        job.load(&bucket, &backup)?;
        note(&format!("Loaded {}.", backup.name));
        if let Some(text) = next_stage {
            if job.has_first_stage {
                job.check()?;
                job.roll_forward()?;
            }
            return Err(Incomplete(format!("The server is not at the target yet. {text}")).into());
        }
        job.check().with_context(|| {
            format!(
                "The backup is loaded. Correct this, and run the command again {}",
                job.resume_options()
            )
        })?;
        Ok(Some(job))
    }

    /// Checks a server that holds a backup. Returns `None` after a dry run.
    fn check_server<'a>(
        &self,
        access: &'a Access,
        export: Option<&ExportFile>,
    ) -> Result<Option<Job<'a>>> {
        let own = access.session(|server| {
            kingbus_restore::check_channels(&server)?;
            Ok(server.observation().executed.clone())
        })?;
        let mut executed = own.clone();
        if let Some(position) = &self.backup_gtids {
            let stored = fetch_status(&access.client)?.status.executed;
            executed.union(&stored.through(position));
        }
        let sets_position = executed != own;
        let backup = self.loaded_backup(&access.client, &executed)?;
        let point = self.point.resolve(&access.client, &[&executed])?;
        let mut job = Job::new(access, point, executed, &self.channel, &self.node)?;
        if let Some(ChosenBackup { backup, doubts }) = backup {
            job.backup = Some(backup);
            job.doubts = doubts;
        }
        job.settings.allows_local_changes = self.allow_local_changes;
        job.settings.is_position_confirmed = self.backup_gtids.is_some();
        let remark = if sets_position {
            job.check_position()?;
            "The server is given the backup's GTIDs first. The other checks follow that.\n"
        } else {
            job.check()?;
            "The checks have created and removed a stopped replication channel, to see the filters.\n"
        };
        export.inspect(|file| file.check_names(&job));
        if !self
            .confirm
            .proceed("Restore?", || Ok(job.plan() + remark))?
        {
            return Ok(None);
        }
        say_on_interrupt(interrupted_text(&job));
        if sets_position {
            job.set_position()?;
            job.check()?;
        }
        Ok(Some(job))
    }

    /// Returns the backup that an earlier run has loaded into a server with these transactions.
    fn loaded_backup(&self, client: &Client, executed: &GtidSet) -> Result<Option<ChosenBackup>> {
        let Some(name) = &self.backup else {
            return Ok(None);
        };
        let backups = list_backups(&self.archive.open(&self.node, client)?)?;
        let backup = backups.named(name)?;
        if !executed.contains_set(&backup.gtids) {
            bail!("The server was not loaded from {name}. To load it, add --from-backup.");
        }
        Ok(Some(ChosenBackup::of(&backups, backup)))
    }

    fn finish(&self, job: &Job<'_>, export: Option<ExportFile>) -> Result<()> {
        let began = Instant::now();
        let Outcome { applied, caveat } = job.roll_forward()?;
        if let Some(caveat) = caveat {
            note(caveat);
        }
        let tables = job.verify_tables();
        let problem = tables
            .as_ref()
            .ok()
            .and_then(|check| check.problem(job.backup.is_some()));
        let mut text = format!(
            "Applied {} in {}. {}",
            transactions(applied),
            clock_time(began.elapsed().as_secs()),
            verdict(&tables, problem.is_some())
        );
        let mut fields = json!({
            "applied": applied,
            "executed": job.point.executed.to_string(),
            "verified_tables": tables.as_ref().ok().map(|check| check.matching),
            "table_problem": problem,
        });
        let mut problems = Vec::from_iter(problem.map(|problem| {
            format!("The server does not have the source's tables, so its backup was incomplete. {problem}")
        }));
        problems.extend(job.missing_objects()?.map(|names| {
            format!("The server's backup has left out these objects: {names}. Create them as on the source.")
        }));
        problems.extend(job.doubts.iter().cloned());
        let mut changed = job
            .backup
            .as_ref()
            .and_then(|backup| backup.changed_values());
        if let Some(file) = export {
            let exported = file.write(job.access).map_err(|error| {
                anyhow::anyhow!(
                    "{error:#}\nThe server is at the target. To export from it, run this command again {}.",
                    job.resume_options()
                )
            })?;
            text = format!("{text}\n{}", exported.message);
            fields["exported_rows"] = exported.rows.into();
            problems.extend(exported.problems);
            if let Some(table) = exported
                .float_table
                .as_ref()
                .filter(|_| job.backup.is_none())
            {
                text += &format!(
                    "\nIf the server was loaded from your own dump, the FLOAT values in {table} have only \
                     six digits."
                );
            }
            changed = changed.filter(|_| exported.may_be_inexact);
        } else if let missing @ [_, ..] = &job.missing_extensions()?[..] {
            text += "\nThe server of the backup had further plugins or components. Before this one becomes \
                     the source, install them and restore their settings:";
            for statement in missing {
                text += &format!("\n  {};", printable(statement));
            }
            fields["missing_extensions"] = missing.into();
        }
        problems.extend(changed.map(|values| {
            format!(
                "The dump has changed {}. Only a physical backup is exact.",
                printable(&values)
            )
        }));
        done(&text, fields)?;
        if problems.is_empty() {
            return Ok(());
        }
        Err(Incomplete(problems.join("\n")).into())
    }
}

fn interrupted_text(job: &Job<'_>) -> String {
    format!(
        "Once its backup is loaded, the server continues up to the target. To verify the result, run \
         this command again {}. To stop it, run STOP REPLICA there. Its replica_parallel_* variables \
         stay changed until it restarts.",
        job.resume_options()
    )
}

/// Says exactly what has been verified.
fn verdict(tables: &Result<TableCheck>, has_problem: bool) -> String {
    const GTIDS: &str = "the server's GTIDs are exactly those of the target";
    match tables {
        Ok(_) if has_problem => {
            "Its GTIDs are those of the target, but its tables are not.".to_owned()
        }
        Ok(check) => {
            let others = match check.missing_databases_text() {
                names if names.is_empty() => names,
                names => format!("\nNot restored, because the backup does not have them: {names}."),
            };
            format!(
                "Verified: {GTIDS}, and {} table(s) have the columns that they had on the source. Rows were \
                 not compared.{others}",
                check.matching
            )
        }
        Err(reason) => {
            format!("Verified: {GTIDS}. Its tables were not checked, because {reason:#}.")
        }
    }
}
