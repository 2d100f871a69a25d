//! Implements `kingbus source accept-loss`.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use clap::Args;
use kingbus_admin_api::binlog::{Wanted, all_replicas};
use kingbus_admin_api::endpoints;
use kingbus_admin_api::inspection::TopQuery;
use kingbus_admin_api::source::NewLoss;
use kingbus_api::status::Status;
use kingbus_archive::Excerpt;
use kingbus_base::text::printable;
use kingbus_binlog::event::MAGIC;
use kingbus_binlog::gtid::{Gtid, GtidSet};
use kingbus_log::state::consumers::ARCHIVE;
use kingbus_log::state::failover_state::Server;
use kingbus_provision::{Loss, candidate_address};
use serde_json::json;

use super::login_args::LoginArgs;
use super::provision_world::ProvisionWorld;
use super::{salvage, server};
use crate::client::Client;
use crate::client::node_args::NodeArgs;
use crate::client::polling::Poll;
use crate::client::remote_files::RemoteFile;
use crate::status::{await_empty_check, fetch_status, require_no_doubt, wait_until_streaming};
use crate::terminal::confirm::ConfirmArgs;
use crate::terminal::interrupt::say_on_interrupt;
use crate::terminal::output::{Incomplete, done};

/// Ingest retries a source that it has refused well within this time.
const INGEST_TIMEOUT: Duration = Duration::from_secs(60);

const TABLES_SHOWN: usize = 100;

const NEXT_STEPS: &str = "Next, take a backup, and rebuild or attach each replica of kingbus as its \
    replication error says. `kingbus status` names the candidates to compare and the sinks to repair.";

#[derive(Debug, Args)]
pub(crate) struct AcceptLossArgs {
    /// The candidate that another tool has promoted
    #[arg(value_name = "HOST[:PORT]", value_parser = server)]
    server: Server,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    login: LoginArgs,
    #[command(flatten)]
    node: NodeArgs,
}

impl AcceptLossArgs {
    pub(crate) fn run(self) -> Result<()> {
        let client = self.node.client()?;
        let mut world = ProvisionWorld::new(self.login.connections(&client)?, Some(client.clone()));
        let server = candidate_address(&mut world, &self.server)?.unwrap_or(self.server);
        let status = fetch_status(&client)?.status;
        let recorded = status.promoted_without.get(&server.to_string());
        let loss = Loss::of(&mut world, &server, &recorded.cloned().unwrap_or_default())?;
        let empty = loss.find_empty(&mut world, salvage::read_empty)?;
        let lost = loss.to_abandon(&empty)?;
        let mut file = None;
        if lost.is_empty() {
            let source = &status.source;
            let is_source =
                (source.host.as_ref(), source.port) == (Some(&server.host), Some(server.port));
            ensure!(
                is_source && !status.abandonments.is_empty(),
                "{server} is not missing any transaction, so there is no loss to accept."
            );
            let effect = format!(
                "The loss is already accepted. Any empty transactions that {server} still needs are \
                 committed.\n"
            );
            if !self.confirm.proceed("Proceed?", || Ok(effect))? {
                return Ok(());
            }
        } else {
            let effect = describe(&client, &status, &server, &lost)?;
            if !self.confirm.insist("Abandon them?", &effect)? {
                return Ok(());
            }
            file = Some(save(&client, &server, &lost)?);
            say_on_interrupt("Interrupted. Run the same command again to resume.");
            client.call(&endpoints::ACCEPT_LOSS.body(&NewLoss {
                server: server.to_string(),
                gtids: lost.clone(),
            }))?;
        }
        if let Err(error) = loss.commit(&mut world, &lost) {
            bail!(Incomplete(format!(
                "{error} Run the same command again to resume."
            )));
        }
        wait_for_markers(&client)?;
        await_empty_check(&client)?;
        require_no_doubt(&fetch_status(&client)?.status)?;
        let text = format!("Replicating from {server}. {NEXT_STEPS}");
        done(&text, json!({ "abandoned": lost, "file": file }))
    }
}

/// Describes the transactions, and who has them.
fn describe(client: &Client, status: &Status, server: &Server, lost: &GtidSet) -> Result<String> {
    let mut text = format!(
        "{server} is missing {} transaction(s): {lost}\n",
        lost.count()
    );
    for (name, [inserts, updates, deletes]) in count_rows(client, server, lost)? {
        let name = printable(&name);
        writeln!(
            text,
            "  {name}: {inserts} inserted, {updates} updated, {deletes} deleted"
        )?;
    }
    text += "The plan is to save them to a file, abandon them, and make that server the source.\n";
    let replicas = all_replicas(status)
        .into_iter()
        .map(|replica| replica.report);
    let replicas = replicas
        .filter(|report| {
            !report
                .lacks
                .as_ref()
                .is_some_and(|lacks| lacks.contains_set(lost))
        })
        .map(|report| report.name.unwrap_or(report.client));
    let sinks = Vec::from_iter(status.sinks.iter().map(|sink| sink.name.clone()));
    let consumers = status.consumers.iter().filter(|one| {
        one.behind < lost.count() && one.name != ARCHIVE && !sinks.contains(&one.name)
    });
    for (consequence, names) in [
        (
            "These replicas have received them, and are refused",
            Vec::from_iter(replicas),
        ),
        (
            "These consumers have received them",
            consumers.map(|one| one.name.clone()).collect(),
        ),
        ("All tables of these sinks become stale", sinks),
    ] {
        if !names.is_empty() {
            writeln!(text, "{consequence}: {}", printable(&names.join(", ")))?;
        }
    }
    Ok(text + "Backups that contain them can no longer be restored.\n")
}

/// Returns the inserts, updates and deletes in each table. Fails if the transactions could have changed the
/// schema history.
fn count_rows(
    client: &Client,
    server: &Server,
    lost: &GtidSet,
) -> Result<BTreeMap<String, [u64; 3]>> {
    let mut tables: BTreeMap<String, [u64; 3]> = BTreeMap::new();
    for (tsid, first, last) in lost.ranges() {
        let position = |gno| -> Result<String> {
            let wanted = Wanted {
                gtid: Some(Gtid { tsid, gno }.to_string()),
                ..Wanted::default()
            };
            let scn = client.get(&endpoints::TRANSACTION.query(&wanted))?.scn;
            Ok(format!("scn:{scn}"))
        };
        let top = client.get(&endpoints::TOP.query(&TopQuery {
            since: Some(position(first)?),
            until: Some(position(last)?),
            tables: None,
            limit: Some(TABLES_SHOWN),
        }))?;
        let uncounted = top.uncounted.first().map(|one| &one.gtid);
        if let Some(gtid) = uncounted.or(top.other_ddl.as_ref()) {
            bail!(
                "{gtid} is DDL or a statement-format write, which cannot be abandoned. If {server} does not \
                 have its GTID, run `kingbus replicas catch-up {server} --force`. Otherwise, add a new \
                 stream."
            );
        }
        for table in &top.tables {
            let name = format!("{}.{}", table.database, table.table);
            let [inserts, updates, deletes] = tables.entry(name).or_default();
            *inserts += table.inserts;
            *updates += table.updates;
            *deletes += table.deletes;
        }
    }
    Ok(tables)
}

fn save(client: &Client, server: &Server, lost: &GtidSet) -> Result<PathBuf> {
    let mut files = RemoteFile::own(client)?;
    if files
        .first()
        .is_some_and(|first| first.before.to_set().intersects(lost))
    {
        files.splice(..0, RemoteFile::older(client, &files)?);
    }
    files.retain(|file| file.gtids.intersects(lost));
    let mut unavailable = lost.clone();
    files
        .iter()
        .for_each(|file| unavailable.subtract(&file.gtids));
    ensure!(
        unavailable.is_empty(),
        "kingbus no longer has the binlog of {unavailable}, so nothing was changed. Add a new stream for \
         {server}."
    );
    salvage::write_file("abandoned", server, |write| {
        write(&MAGIC)?;
        for file in &files {
            let mut excerpt =
                Excerpt::new(&file.name, &file.gtids, None, None).without(file.gtids.minus(lost));
            let mut is_first = true;
            file.read(client, |bytes| {
                let mut kept = Vec::new();
                excerpt.take(bytes, &mut kept)?;
                let has_magic = !kept.is_empty() && std::mem::take(&mut is_first);
                write(&kept[usize::from(has_magic) * MAGIC.len()..])
            })?;
            excerpt.finish()?;
        }
        Ok(lost.count())
    })
}

/// The markers follow the server's own writes, so kingbus then has those too.
fn wait_for_markers(client: &Client) -> Result<()> {
    let mut poll = Poll::start();
    loop {
        let status = fetch_status(client)?.status;
        let abandoned = status.abandoned().gtids;
        if !abandoned.is_empty() && status.executed.emptied() == abandoned {
            return Ok(());
        }
        if poll.is_over(INGEST_TIMEOUT) {
            let state = wait_until_streaming(client);
            let text = format!(
                "The transactions are abandoned, but kingbus has not caught up yet. {state}"
            );
            bail!(Incomplete(text));
        }
        poll.pause();
    }
}
