//! Implements `kingbus backups drill`.

use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context as _, Result, bail};
use clap::Args;
use kingbus_admin_api::backups::DrillStatus;
use kingbus_admin_api::cdc::WantedTables;
use kingbus_admin_api::endpoints;
use kingbus_archive::{Backup, Drill, DrillOutcome, DrillVerdict, FORMAT, Method};
use kingbus_archive_storage::{ArchiveError, Bucket};
use kingbus_compare::{Comparison, Report};
use kingbus_platform::os;
use kingbus_provision::{Login, Problem};
use serde_json::json;

use super::new_name;
use crate::archive::block_on;
use crate::archive::location::{ArchiveArgs, list_backups, refreshed_status};
use crate::binlog::restore::job::{Access, Job, clock_time};
use crate::binlog::restore::point::PointArgs;
use crate::binlog::restore::server_args::ChannelArgs;
use crate::binlog::restore::unpack::backup_line;
use crate::client::node_args::NodeArgs;
use crate::client::{Client, note};
use crate::option_files::secret;
use crate::servers::compare::{self, LimitArgs, Tally};
use crate::servers::compare_world::CompareWorld;
use crate::servers::connections::Connections;
use crate::servers::login_args::LoginArgs;
use crate::servers::server_at;
use crate::status::fetch_status;
use crate::terminal::confirm::ConfirmArgs;
use crate::terminal::interrupt::say_on_interrupt;
use crate::terminal::output::{Incomplete, detail, done};
use crate::terminal::progress;
use crate::terminal::warning::{Warning, warn};

#[derive(Debug, Args)]
pub(crate) struct DrillArgs {
    /// A MySQL server without tables, of the backup's version
    #[arg(long, value_name = "HOST[:PORT]")]
    host: String,
    /// Its TCP port [default: 3306]
    #[arg(long)]
    port: Option<u16>,
    /// The backup to test [default: the newest]
    #[arg(long, value_name = "NAME")]
    backup: Option<String>,
    /// The server has been started on the data of that backup, which is a physical one
    #[arg(long, requires = "backup")]
    loaded: bool,
    /// Table patterns to compare, such as 'shop.*,!shop.log' [default: all]
    #[arg(long, value_name = "PATTERNS")]
    tables: Option<String>,
    /// An account with SELECT on the source [default: --user]
    #[arg(long, value_name = "NAME")]
    source_user: Option<String>,
    /// File with that account's password [default: that of --user]
    #[arg(long, value_name = "FILE")]
    source_password_file: Option<PathBuf>,
    #[command(flatten)]
    limits: LimitArgs,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    login: LoginArgs,
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    channel: ChannelArgs,
    #[command(flatten)]
    archive: ArchiveArgs,
}

impl DrillArgs {
    pub(super) fn run(&self) -> Result<()> {
        let comparison = self
            .limits
            .comparison(self.tables.clone().unwrap_or_default())?;
        let client = self.node.client()?;
        let access = Access {
            connections: self.login.connections(&client)?,
            client,
            address: server_at(&self.host, self.port)?,
        };
        let source = self.source_connections(&access.connections)?;
        let bucket = self.archive.open(&self.node, &access.client)?;
        let backups = list_backups(&bucket)?;
        let stored = fetch_status(&access.client)?.status.executed;
        let backup = backups.eligible(self.backup.as_deref(), &stored)?.newest();
        let mut job = self.check(&access, &source, &bucket, backup)?;
        let plan = format!(
            "{}{}The server then replicates while its rows are compared with the source's.\n",
            backup_line(backup),
            job.plan()
        );
        if !self.confirm.proceed("Start the drill?", || Ok(plan))? {
            return Ok(());
        }
        say_on_interrupt(
            "Interrupted, and not recorded. Discard the server: it may still be replicating.",
        );
        let began = Instant::now();
        let restored = match self.restore(&mut job, &bucket, backup) {
            Err(error)
                if error
                    .downcast_ref()
                    .is_some_and(|cause| !ArchiveError::is_lost(cause)) =>
            {
                return Err(
                    error.context("The drill is not recorded, because the storage has failed")
                );
            }
            Err(error) if is_of_server(&error) => {
                return Err(error.context("The drill is not recorded"));
            }
            other => other,
        };
        let restore_s = restored.is_ok().then(|| began.elapsed().as_secs());
        let (outcome, summary) = match restored.map(|()| compare_rows(&job, &source, &comparison)) {
            Ok(Ok(report)) => {
                detail(&compare::details(&report))?;
                self.summarize(&Tally::of(&report))
            }
            Ok(Err(error)) => (DrillOutcome::NotCompared, format!("{error:#}")),
            Err(error) => (DrillOutcome::RestoreFailed, format!("{error:#}")),
        };
        let verdict = DrillVerdict::of(outcome);
        let drill = Drill {
            format: FORMAT,
            name: new_name("drill"),
            backup: backup.name.clone(),
            result: verdict.result(),
            detail: match &self.tables {
                Some(patterns) => format!("{summary}, with only the tables {patterns:.200}"),
                None => summary,
            },
            ended_s: os::unix_time(),
            restore_s,
            total_s: began.elapsed().as_secs(),
        };
        let recorded = record(&bucket, &access.client, backup, &drill, verdict);
        let outcome = report(&drill, verdict, matches!(recorded, Ok(true)));
        match recorded.context("The result was not recorded") {
            Err(error) if outcome.is_ok() => Err(error),
            Err(error) => {
                warn(Warning::Advice(format!("{error:#}")));
                outcome
            }
            Ok(_) => outcome,
        }
    }

    fn summarize(&self, tally: &Tally) -> (DrillOutcome, String) {
        let outcome = DrillOutcome::Compared {
            has_difference: !tally.different.is_empty(),
            is_finished: tally.is_whole,
            is_filtered: self.tables.is_some(),
        };
        let summary = match DrillVerdict::of(outcome) {
            DrillVerdict::Passed | DrillVerdict::Partial => {
                format!("{} table(s), {} row(s)", tally.equal.len(), tally.rows)
            }
            DrillVerdict::Different => {
                let tables = tally.different.join(", ");
                format!("it differs from the source in {tables:.1000}")
            }
            DrillVerdict::Unfinished | DrillVerdict::RestoreFailed => {
                "not all tables could be compared".to_owned()
            }
        };
        (outcome, summary)
    }

    fn source_connections(&self, own: &Connections) -> Result<Connections> {
        let Login { user, password } = own.login();
        let file = self.source_password_file.as_ref();
        let given = secret(
            file,
            "--source-password-file",
            "KINGBUS_DRILL_SOURCE_PASSWORD",
        )?;
        Ok(own.as_user(Login {
            user: self.source_user.clone().unwrap_or(user),
            password: given.map_or(password, |given| given.reveal().to_owned()),
        }))
    }

    /// Fails for what is wrong with the request, and so says nothing about the backup.
    fn check<'a>(
        &self,
        access: &'a Access,
        source: &Connections,
        bucket: &Bucket,
        backup: &Backup,
    ) -> Result<Job<'a>> {
        let name = &backup.name;
        if !matches!(backup.method, Method::Dump | Method::Clone) && !self.loaded {
            bail!(
                "{name} is neither a clone nor a dump. Start a server on its data, as `kingbus restore \
                 --from-backup` explains. Then add --backup {name} --loaded."
            );
        }
        CompareWorld::new(
            [source, &access.connections],
            &access.client,
            &access.address,
        )?
        .check_source_login()
        .context("Cannot log in to the source. Check --source-user and --source-password-file")?;
        self.check_tables(&access.client)?;
        let point = PointArgs::latest().resolve(&access.client, &[])?;
        let job = Job::new(
            access,
            point,
            backup.gtids.clone(),
            &self.channel,
            &self.node,
        )?;
        if self.loaded {
            job.check_position()?;
            let executed = access.session(|server| Ok(server.observation().executed.clone()))?;
            if !backup.latest_gtids().contains_set(&executed) {
                bail!(
                    "The server has transactions that {name} does not, so it would not test that backup."
                );
            }
        } else {
            job.check_load(bucket, backup)?;
        }
        Ok(job)
    }

    /// Finds a misspelled pattern before the load, unless the schema history has no tables.
    fn check_tables(&self, client: &Client) -> Result<()> {
        let has_any = |tables: Option<String>| {
            let known = client.get(&endpoints::SCHEMA.query(&WantedTables { tables, scn: None }));
            known.map(|known| !known.is_empty())
        };
        if self.tables.is_some() && !has_any(self.tables.clone())? && has_any(None)? {
            bail!("--tables matches none of the tables that `kingbus schema` lists.");
        }
        Ok(())
    }

    fn restore(&self, job: &mut Job<'_>, bucket: &Bucket, backup: &Backup) -> Result<()> {
        if self.loaded {
            job.set_position()?;
        } else {
            job.load(bucket, backup)?;
            note(&format!("Loaded {}.", backup.name));
        }
        job.check()?;
        job.roll_forward().map(drop)
    }
}

/// Whether a clone has stopped for a reason that says nothing about the backup.
fn is_of_server(error: &anyhow::Error) -> bool {
    let problem = error
        .downcast_ref()
        .and_then(kingbus_provision::Error::problem);
    matches!(
        problem,
        Some(Problem::AccountReplaced | Problem::NotRestarted(_))
    )
}

fn compare_rows(job: &Job<'_>, source: &Connections, comparison: &Comparison) -> Result<Report> {
    let Access {
        client,
        connections,
        address,
    } = job.access;
    note("Rolled it forward. Comparing its rows with the source's.");
    job.access.session(|mut server| {
        Ok(kingbus_restore::keep_replicating(
            &mut server,
            &job.settings,
        )?)
    })?;
    let report = CompareWorld::new([source, connections], client, address)
        .and_then(|mut world| Ok(comparison.run(&mut world)?));
    progress::show("");
    let stopped = job.access.session(|mut server| {
        Ok(kingbus_restore::stop_replicating(
            &mut server,
            &job.settings,
        )?)
    });
    if let Err(error) = stopped {
        warn(Warning::Incomplete(format!(
            "{address} may still be replicating: {error:#}"
        )));
    }
    report
}

/// Returns whether the archive has taken the result.
fn record(
    bucket: &Bucket,
    client: &Client,
    backup: &Backup,
    drill: &Drill,
    verdict: DrillVerdict,
) -> Result<bool> {
    // Another drill may have ended in the meantime.
    if !list_backups(bucket)?.may_record(backup, verdict) {
        note(if verdict == DrillVerdict::Partial {
            "This result is not recorded, because only a drill of all tables certifies a backup."
        } else {
            "This result is not recorded, because it would hide the failure of an earlier drill."
        });
        return Ok(false);
    }
    block_on(async { Ok(bucket.reopen()?.put_drill(drill).await?) })?;
    if let Err(error) = refreshed_status(client) {
        warn(Warning::Advice(format!(
            "the node has not read the result yet: {error:#}"
        )));
    }
    Ok(true)
}

fn report(drill: &Drill, verdict: DrillVerdict, is_recorded: bool) -> Result<()> {
    let Drill { backup, detail, .. } = drill;
    let restore = drill.restore_s.map_or_else(
        || "The restore has failed".to_owned(),
        |seconds| format!("The restore took {}", clock_time(seconds)),
    );
    let mut text = format!(
        "{restore}, and the drill took {}.",
        clock_time(drill.total_s)
    );
    if verdict == DrillVerdict::Passed {
        text = format!("{backup} restores to the source's rows: {detail}. {text}");
    } else if verdict == DrillVerdict::Partial {
        text = format!("The selected tables of {backup} have the source's rows: {detail}. {text}");
    }
    let mut fields = json!(DrillStatus::from(drill));
    fields["recorded"] = is_recorded.into();
    done(&text, fields)?;
    match verdict {
        DrillVerdict::Passed | DrillVerdict::Partial => Ok(()),
        DrillVerdict::Different => bail!("After a restore of {backup}, {detail}."),
        DrillVerdict::RestoreFailed => {
            Err(Incomplete(format!("{backup} could not be restored: {detail}")).into())
        }
        DrillVerdict::Unfinished => {
            Err(Incomplete(format!("{backup} was not checked: {detail}")).into())
        }
    }
}
