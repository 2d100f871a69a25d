//! Implements `kingbus undo`.

mod apply;
mod spool;

use std::io::Write;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::str::FromStr;

use anyhow::{Context as _, Result, bail};
use clap::Args;
use kingbus_admin_api::endpoints;
use kingbus_admin_api::inspection::{TableQuery, UndoQuery};
use kingbus_admin_api::request::{Raw, Request};
use kingbus_api::refusal::Refusal;
use kingbus_base::fingerprint::Fingerprint;
use kingbus_platform::config::new_source::NewSource;
use kingbus_undo::scan::LineBuffer;
use kingbus_undo::{Obstacle, OnConflict, Plan, Script};
use serde_json::json;

use self::apply::{Journal, Server};
use self::spool::Spool;
use crate::client::node_args::NodeArgs;
use crate::client::{Client, note};
use crate::option_files::{prompt, secret};
use crate::source::tls_args::TlsArgs;
use crate::terminal::confirm::ConfirmArgs;
use crate::terminal::output::{done, is_json, say};
use crate::terminal::progress;

const WRITE_BYTES: usize = 256 << 10;

const MALFORMED: &str =
    "the node's response is malformed. Use the same version of kingbus as the node";

#[derive(Debug, Args)]
pub(crate) struct UndoArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// The transactions to undo: a GTID, a GTID set or an SCN
    #[arg(required_unless_present = "since", conflicts_with_all = ["since", "until"])]
    target: Option<String>,
    /// Undo everything from this time or position on
    #[arg(long, alias = "from", value_name = "POSITION")]
    since: Option<String>,
    /// Stop before this time, or after this SCN or GTID [default: latest]
    #[arg(long, alias = "to", value_name = "POSITION")]
    until: Option<String>,
    /// Only these tables, such as 'shop.*,!shop.log'
    #[arg(long, value_name = "PATTERNS")]
    tables: Option<String>,
    /// Only these changes: a list of insert, update and delete
    #[arg(long, value_name = "LIST")]
    operations: Option<String>,
    /// Only the row with this primary key, before or after its change. Can be repeated
    #[arg(long, requires = "tables", allow_negative_numbers = true)]
    key: Vec<String>,
    /// What to do with a row that has changed again: stop, skip or overwrite
    #[arg(long, value_name = "ACTION", default_value = "stop", value_parser = OnConflict::from_str)]
    on_conflict: OnConflict,
    /// Go ahead despite these: ddl, statements, unreadable, cascades, triggers, changed-tables
    #[arg(long, value_name = "LIST", value_delimiter = ',', value_parser = Obstacle::from_str)]
    ignore: Vec<Obstacle>,
    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Server")]
struct ServerArgs {
    /// Execute the SQL instead of printing it. Without a terminal, it needs --yes
    #[arg(long, requires = "host")]
    apply: bool,
    /// The MySQL server. Without --apply, it is only asked for triggers, foreign keys and columns
    #[arg(long, value_name = "HOST[:PORT]", requires = "user")]
    host: Option<String>,
    /// Its TCP port [default: 3306]
    #[arg(long, requires = "host")]
    port: Option<u16>,
    /// An account with SELECT, INSERT, UPDATE, DELETE and TRIGGER on the tables
    #[arg(long, requires = "host")]
    user: Option<String>,
    /// File with that account's password [default: KINGBUS_UNDO_PASSWORD, or a prompt]
    #[arg(long, value_name = "FILE", requires = "host")]
    password_file: Option<PathBuf>,
    #[command(flatten)]
    tls: TlsArgs,
    /// Row changes per transaction
    #[arg(long, value_name = "COUNT", default_value = "1000", requires = "apply")]
    batch_size: NonZeroUsize,
    /// Where the progress is kept until the undo is complete [default: kingbus-undo-HASH.json]
    #[arg(long, value_name = "FILE", requires = "apply")]
    state_file: Option<PathBuf>,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

impl UndoArgs {
    pub(crate) fn run(&self) -> Result<()> {
        let (client, mut server) = (self.node.client()?, self.server.connect()?);
        let Some(target) = server.as_mut().filter(|_| self.server.apply) else {
            let (plan, spool) = self.plan(&client, server.as_mut(), None)?;
            let script = plan.script(self.on_conflict, &self.ignore)?;
            note(plan.summary().trim_end());
            return if self.server.confirm.is_dry_run() {
                Ok(())
            } else {
                print(&plan, &script, spool)
            };
        };
        target.lock()?;
        let request = Fingerprint::of(&self.request(None).target());
        let file = self
            .server
            .state_file
            .clone()
            .unwrap_or_else(|| format!("kingbus-undo-{:08x}.json", request as u32).into());
        let mut journal = Journal::open(file, request)?;
        let (plan, spool) = self.plan(&client, Some(target), journal.range())?;
        let script = plan.script(self.on_conflict, &self.ignore)?;
        let resumed = journal.resume(&plan, &script, target)?;
        let question = format!(
            "Apply it to {}?",
            self.server.host.as_deref().unwrap_or_default()
        );
        if !self
            .server
            .confirm
            .insist(&question, &(plan.summary() + &resumed))?
        {
            return Ok(());
        }
        let skipped = target.apply(
            &script,
            spool,
            journal,
            self.server.batch_size.get(),
            self.on_conflict,
        )?;
        let undone = plan.rows() - skipped;
        let conflicts = if skipped > 0 {
            format!(" Skipped {skipped} because of conflicts.")
        } else {
            String::new()
        };
        done(
            &format!("Undid {undone} row change(s).{conflicts}"),
            json!({ "undone": undone, "skipped": skipped }),
        )
    }

    /// `range` replaces a range of times, which would otherwise move and take in the undo's own changes.
    fn request(&self, range: Option<(u64, u64)>) -> Request<Raw> {
        let (since, until) = match range.filter(|_| self.target.is_none()) {
            Some((first, last)) => (Some(format!("scn:{first}")), Some(format!("scn:{last}"))),
            None => (self.since.clone(), self.until.clone()),
        };
        let keys = (!self.key.is_empty()).then(|| self.key.join("\n"));
        endpoints::UNDO_ROWS.query(&UndoQuery {
            target: self.target.clone(),
            since,
            until,
            tables: self.tables.clone(),
            operations: self.operations.clone(),
            keys,
            on_conflict: None,
            ignore: None,
        })
    }

    fn plan(
        &self,
        client: &Client,
        mut server: Option<&mut Server>,
        range: Option<(u64, u64)>,
    ) -> Result<(Plan, Spool)> {
        let (mut plan, mut spool, mut buffer) =
            (Plan::default(), Spool::new()?, LineBuffer::default());
        progress::show("Reading the binlog...");
        let read = client.download(&self.request(range), |bytes| {
            let mut keep = |line: &[u8]| {
                if plan.take(line)? {
                    spool
                        .push(line)
                        .map_err(|error| Refusal::rejected(format!("{error:#}")))?;
                }
                Ok(())
            };
            buffer.take(bytes, &mut keep).map_err(anyhow::Error::from)
        });
        progress::show("");
        read?;
        for name in plan.tables() {
            let (database, table) = name.clone();
            let mut facts =
                client.get(&endpoints::UNDO_TABLE.query(&TableQuery { database, table }))?;
            if let Some(server) = &mut server {
                server.add_facts(&mut facts, &name)?;
            }
            if self.server.apply
                && !facts.sees_triggers
                && !self.ignore.contains(&Obstacle::Triggers)
            {
                bail!(
                    "The account cannot see whether {}.{} has triggers. Grant it TRIGGER, or add --ignore \
                     triggers.",
                    name.0,
                    name.1
                );
            }
            plan.set_facts(&name, &facts);
        }
        Ok((plan, spool))
    }
}

impl ServerArgs {
    fn connect(&self) -> Result<Option<Server>> {
        let Some((host, user)) = self.host.clone().zip(self.user.clone()) else {
            return Ok(None);
        };
        let password = match secret(
            self.password_file.as_ref(),
            "--password-file",
            "KINGBUS_UNDO_PASSWORD",
        )? {
            None => prompt(&format!("Password of {user} on {host}"))?,
            given => given,
        };
        let password = Some(
            password
                .map(|one| one.reveal().to_owned())
                .unwrap_or_default(),
        );
        Server::connect(NewSource {
            host: Some(host),
            port: self.port,
            user: Some(user),
            password,
            ..self.tls.settings()?
        })
        .map(Some)
    }
}

fn print(plan: &Plan, script: &Script, mut spool: Spool) -> Result<()> {
    let write = |sql: &[u8]| match is_json() {
        true => {
            let quoted = json!(String::from_utf8_lossy(sql)).to_string();
            say(&quoted[1..quoted.len() - 1])
        }
        false => std::io::stdout()
            .write_all(sql)
            .context("cannot write to standard output"),
    };
    if is_json() {
        say(&format!(
            r#"{{"summary":{},"tables":{},"sql":""#,
            json!(plan.summary()),
            json!(plan.changes())
        ))?;
    }
    let mut sql = script.header().into_bytes();
    while let Some(line) = spool.pop()? {
        script.put(&mut sql, line).context(MALFORMED)?;
        if sql.len() >= WRITE_BYTES {
            write(&sql)?;
            sql.clear();
        }
    }
    sql.extend(script.footer().bytes());
    write(&sql)?;
    if is_json() { say("\"}\n") } else { Ok(()) }
}
