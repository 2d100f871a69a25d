//! Implements `kingbus undo`.

mod apply;
mod forecast;
mod print;
mod server;
mod spool;
mod state_file;

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::str::FromStr;

use anyhow::{Result, bail};
use clap::Args;
use kingbus_admin_api::endpoints;
use kingbus_admin_api::inspection::UndoQuery;
use kingbus_admin_api::request::{Raw, Request};
use kingbus_api::refusal::Refusal;
use kingbus_api::streams;
use kingbus_base::fingerprint::Fingerprint;
use kingbus_base::text::printable;
use kingbus_undo::apply::{Apply, Batches, Journal, Selection};
use kingbus_undo::scan::LineBuffer;
use kingbus_undo::{CascadeOrder, ColumnName, Obstacle, OnConflict, Options, Plan, Planner};

use self::apply::Applier;
use self::server::Server;
use self::spool::Spool;
use self::state_file::StateFile;
use crate::client::node_args::NodeArgs;
use crate::client::{Client, note};
use crate::servers::login_args::LoginArgs;
use crate::servers::server_at;
use crate::terminal::confirm::ConfirmArgs;
use crate::terminal::progress;

const USER_HELP: &str = "An account with SELECT, INSERT, UPDATE, DELETE and TRIGGER on the tables";
const PASSWORD_HELP: &str = "File with that account's password [default: KINGBUS_UNDO_PASSWORD, \
    KINGBUS_MYSQL_PASSWORD, or a prompt]";

#[derive(Debug, Args)]
pub(crate) struct UndoArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// The transactions to undo: a GTID, a GTID set or an SCN
    #[arg(required_unless_present = "since", conflicts_with_all = ["since", "until"])]
    target: Option<String>,
    /// Undo everything from this time or position on
    #[arg(long, value_name = "POSITION")]
    since: Option<String>,
    /// Stop before this time, or after this SCN or GTID [default: latest]
    #[arg(long, value_name = "POSITION")]
    until: Option<String>,
    /// Only the transactions of this connection to the source. `kingbus top` lists the IDs, with their ranges
    #[arg(long, value_name = "ID")]
    connection: Option<u32>,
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
    /// Columns whose later changes are no conflict and are kept, such as modified_at or posts.edited
    #[arg(long, value_name = "LIST", value_delimiter = ',', value_parser = ColumnName::from_str)]
    exempt_columns: Vec<ColumnName>,
    /// Go ahead despite these: ddl, statements, unreadable, cascades, triggers, changed-tables, differences,
    /// other-server, read-only, repeats, reruns
    #[arg(long, value_name = "LIST", value_delimiter = ',', value_parser = Obstacle::from_str)]
    ignore: Vec<Obstacle>,
    /// The application's time zone, for generated columns, triggers and altered columns [default: the
    /// server's]
    #[arg(long, value_name = "ZONE", allow_hyphen_values = true)]
    time_zone: Option<String>,
    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Server")]
#[command(mut_arg("user", |user| user.requires("host").help(USER_HELP)))]
#[command(mut_arg("password_file", |file| file.requires("host").help(PASSWORD_HELP)))]
struct ServerArgs {
    /// Execute the SQL instead of printing it. Without a terminal, it needs --yes
    #[arg(long, requires = "host")]
    apply: bool,
    /// The MySQL server. Without --apply, it is only asked for definitions, and by --dry-run for conflicts
    #[arg(long, value_name = "HOST[:PORT]")]
    host: Option<String>,
    /// Its TCP port [default: 3306]
    #[arg(long, requires = "host")]
    port: Option<u16>,
    /// Row changes per transaction
    #[arg(long, value_name = "COUNT", default_value = "1000", requires = "apply")]
    batch_size: NonZeroUsize,
    /// Where the progress is kept until the undo is complete [default: kingbus-undo-HASH.json]
    #[arg(long, value_name = "FILE", requires = "apply")]
    state_file: Option<PathBuf>,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    login: LoginArgs,
}

impl UndoArgs {
    pub(crate) fn run(&self) -> Result<()> {
        let client = self.node.client()?;
        let mut server = match self.server.connect(&client)? {
            Some(server) if self.server.apply => return self.apply(&client, server),
            server => server,
        };
        let (plan, mut spool) = self.plan(&client, server.as_mut(), None)?;
        note(plan.summary.trim_end());
        if !self.server.confirm.is_dry_run() {
            return print::print(&plan, spool);
        }
        match &mut server {
            Some(server) => note(forecast::run(&plan, &mut spool, server)?.trim_end()),
            None => note("To count conflicts, add --host and --user."),
        }
        Ok(())
    }

    fn apply(&self, client: &Client, mut server: Server) -> Result<()> {
        let has_waited = server.lock()?;
        let target = server.state()?;
        let request = Fingerprint::of(&self.query(None).identity());
        let stream = self
            .node
            .stream
            .stream
            .as_deref()
            .unwrap_or(streams::DEFAULT);
        let file = match self.server.state_file.clone() {
            Some(path) => StateFile { path },
            None => StateFile::find(request, stream, &target),
        };
        let saved = file.read(request)?;
        if has_waited && saved.is_none() {
            bail!(
                "Another kingbus command has just ended on this server. Unless it was the same undo, run \
                 this command again."
            );
        }
        let (plan, mut spool) = self.plan(client, Some(&mut server), saved.as_ref())?;
        if let Some((database, table)) = plan.table_with_hidden_triggers() {
            bail!(
                "The account cannot see whether {} has triggers. Grant it TRIGGER, or add --ignore triggers.",
                printable(&format!("{database}.{table}"))
            );
        }
        let host = self.server.host.as_deref().unwrap_or_default();
        let mut summary = plan.summary.clone();
        // A run that has committed anything would take its own rows for conflicts.
        let has_begun = saved.as_ref().is_some_and(Journal::has_progress);
        if self.server.confirm.is_dry_run() && !has_begun {
            summary += &forecast::run(&plan, &mut spool, &mut server)?;
        }
        let apply = Apply::new(Selection::of(&plan, request), target, saved)
            .map_err(|error| file.unusable(&error))?;
        let applier = Applier {
            plan: &plan,
            batches: Batches::new(&plan, self.server.batch_size.get()),
            spool,
            server,
            file,
        };
        applier.run(apply, |resumption| {
            self.server.confirm.insist(
                &format!("Apply it to {host}?"),
                &format!("{summary}{resumption}"),
            )
        })
    }

    fn query(&self, range: Option<(u64, u64)>) -> UndoQuery {
        let (since, until) = match range.filter(|_| self.target.is_none()) {
            Some((first, last)) => (Some(format!("scn:{first}")), Some(format!("scn:{last}"))),
            None => (self.since.clone(), self.until.clone()),
        };
        let keys = (!self.key.is_empty()).then(|| self.key.join("\n"));
        UndoQuery {
            target: self.target.clone(),
            since,
            until,
            tables: self.tables.clone(),
            operations: self.operations.clone(),
            keys,
            connection: self.connection,
            on_conflict: None,
            exempt_columns: None,
            ignore: None,
            time_zone: None,
        }
    }

    fn plan(
        &self,
        client: &Client,
        mut server: Option<&mut Server>,
        saved: Option<&Journal>,
    ) -> Result<(Plan, Spool)> {
        let range = saved.map(|saved| saved.range);
        let source = client.get(&endpoints::UNDO_SOURCE)?;
        let request = endpoints::UNDO_CHANGES.query(&self.query(range));
        let (mut planner, mut spool) = scan(client, server.as_deref_mut(), &request)?;
        if planner.needs_full_rows() {
            let request = endpoints::UNDO_FULL_ROWS.query(&self.query(Some(planner.range()?)));
            drop((planner, spool));
            (planner, spool) = scan(client, server, &request)?;
        }
        let options = Options {
            on_conflict: self.on_conflict,
            ignored: self.ignore.clone(),
            time_zone: self.time_zone.clone(),
            exempt_columns: self.exempt_columns.clone(),
            commits_each_change: self.server.batch_size.get() == 1,
            is_open_ended: self.query(range).is_open_ended(),
            is_script: !self.server.apply && !self.server.confirm.is_dry_run(),
            is_resumed: saved.is_some_and(Journal::has_progress),
        };
        let plan = planner.finish(options, source)?;
        if let Some(mut order) = CascadeOrder::new(&plan) {
            spool = spool.rewrite(|line| order.take(line))?;
        }
        Ok((plan, spool))
    }
}

impl ServerArgs {
    fn connect(&self, client: &Client) -> Result<Option<Server>> {
        let Some(host) = &self.host else {
            return Ok(None);
        };
        let connections = self
            .login
            .connections_with(client, Some("KINGBUS_UNDO_PASSWORD"))?;
        Server::connect(&connections, server_at(host, self.port)?).map(Some)
    }
}

/// Reads the rows, and the facts of their tables.
fn scan(
    client: &Client,
    mut server: Option<&mut Server>,
    request: &Request<Raw>,
) -> Result<(Planner, Spool)> {
    let mut planner = Planner::default();
    let mut spool = Spool::new()?;
    let mut buffer = LineBuffer::default();
    let mut keep = |line: &[u8]| {
        if planner.take(line)? {
            spool
                .push(line)
                .map_err(|error| Refusal::rejected(format!("{error:#}")))?;
        }
        Ok(())
    };
    progress::show("Reading the binlog...");
    let read = client.download(request, |bytes| Ok(buffer.take(bytes, &mut keep)?));
    progress::show("");
    read?;
    while let names @ [_, ..] = &planner.unknown_tables()[..] {
        let request = endpoints::UNDO_TABLES.body(&names.to_vec());
        let mut facts = client.scan(&request)?.parse()?;
        if let Some(server) = &mut server {
            server.add_facts(&mut facts, names)?;
        }
        planner.set_facts(names, facts);
    }
    Ok((planner, spool))
}
