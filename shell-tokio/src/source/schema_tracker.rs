//! Maintains the schema history: reads the table definitions from the source, updates them from the
//! binlog and stores them in the Raft log.

use std::sync::Arc;
use std::time::Duration;

use kingbus_core::api::status::Status;
use kingbus_core::base::types::Index;
use kingbus_core::base::version::Version;
use kingbus_core::binlog::gtid::GtidSet;
use kingbus_core::binlog::scn::Scn;
use kingbus_core::log::state::catalog::{Command, SourceDefinition};
use kingbus_core::log::state::schemas::{NewSchemas, Schemas};
use kingbus_core::rows::schema::{History, Name};
use kingbus_core::rows::{Changes, resume};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::node::handle::{NODE_UNRESPONSIVE, NodeHandle};
use crate::replicas::local_dump::{LocalDumps, Piece};
use crate::source::{self, Identity};

/// Interval between checks whether the history must be rewritten, and the delay after a failure.
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_FAILED: Duration = Duration::from_secs(30);

/// Timeout for the store to catch up with what the source committed during the read.
const CURRENT_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum number of tables read on one connection.
const BATCH_TABLES_MAX: usize = 500;

/// The initial queries to the source.
const LISTS: [&str; 3] = [
    "SELECT @@lower_case_table_names",
    "SELECT schema_name, default_character_set_name FROM information_schema.schemata",
    "SELECT table_schema, table_name FROM information_schema.tables \
     WHERE table_type = 'BASE TABLE' AND table_schema <> 'performance_schema'",
];

/// Loads the schema history and keeps it current.
pub struct SchemaTracker {
    dumps: LocalDumps,
    identity: Identity,
    /// The last entry loaded, and its history with later changes applied.
    known: Mutex<Option<(Index, Arc<History>)>>,
}

impl SchemaTracker {
    /// Creates a tracker that logs in to the source as `identity`.
    pub fn new(dumps: LocalDumps, identity: Identity) -> SchemaTracker {
        SchemaTracker {
            dumps,
            identity,
            known: Mutex::default(),
        }
    }

    /// Returns the history up to the end of the store, or `None` if none is kept.
    pub async fn current(&self, requests: &NodeHandle) -> Result<Option<Arc<History>>, String> {
        let mut known = self.known.lock().await;
        let schemas = requests.schemas().await?;
        let Some(kept) = schemas.kept.filter(|_| !schemas.is_lost) else {
            *known = None;
            return Ok(None);
        };
        let history = match &*known {
            Some((entry, history)) if *entry == kept.entry => history.clone(),
            Some(_) | None => {
                let body = self.dumps.entry(kept.span).await.unwrap_or_default();
                let history = match Command::decode(&body, Version::LAST) {
                    Ok(Command::Schemas { new: Some(new), .. }) => History::decode(&new.history),
                    _ => None,
                };
                Arc::new(history.ok_or("the schema history cannot be read here: ask another node")?)
            }
        };
        let history = self.catch_up(requests, history, false).await?;
        *known = Some((kept.entry, history.clone()));
        Ok(Some(history))
    }

    async fn catch_up(
        &self,
        requests: &NodeHandle,
        history: Arc<History>,
        doubts: bool,
    ) -> Result<Arc<History>, String> {
        let status = requests.status().await.ok_or(NODE_UNRESPONSIVE)?;
        if history.until >= status.scn.number() {
            return Ok(history);
        }
        let until = Scn::new(status.scn.generation(), history.until);
        let mut executed = self
            .dumps
            .archive()
            .executed_through(requests, &status, until)
            .await?
            .map_err(|error| error.to_string())?;
        executed.union(&status.purged);
        let request = resume::request("schema history", executed, true);
        let mut dump = self.dumps.begin(request).ok_or(NODE_UNRESPONSIVE)?;
        let mut changes = Changes::for_history(history, doubts);
        while let Piece::Events { head, body, .. } =
            dump.next().await.map_err(|ended| ended.to_string())?
        {
            for mut events in [&*head, body.as_ref().map_or(&[], |body| body.events())] {
                while !events.is_empty() || changes.has_more() {
                    let taken = changes.take(events, &mut Vec::new());
                    events = &events[taken.map_err(|unreadable| unreadable.to_string())?..];
                }
            }
            tokio::task::yield_now().await;
        }
        let mut history = changes.into_history().expect("it was given one");
        history.forget_before(status.first_scn.number());
        Ok(Arc::new(history))
    }

    /// Reads the source's table definitions and has the cluster track them from this point on.
    pub async fn read_source(
        &self,
        requests: &NodeHandle,
        replaces: Option<Index>,
    ) -> Result<Arc<History>, String> {
        let source = requests.schemas().await?.source;
        let source = source.ok_or("no source is named: kingbus source set names one")?;
        let executed = async || {
            Ok::<_, String>(
                source::query(&self.identity, &source, None)
                    .await?
                    .facts
                    .executed,
            )
        };
        let status = wait_for(requests, &executed().await?).await?;
        let mut history = self
            .current(requests)
            .await?
            .map(Arc::unwrap_or_clone)
            .unwrap_or_default();
        history.until = history.until.max(status.scn.number());
        self.read_tables(&source, &mut history).await?;
        // Tables are not locked during the read. The binlog shows which ones changed.
        let status = wait_for(requests, &executed().await?).await?;
        let history = self.catch_up(requests, Arc::new(history), true).await?;
        write(requests, &history, &status, replaces).await?;
        Ok(history)
    }

    async fn read_tables(
        &self,
        source: &SourceDefinition,
        history: &mut History,
    ) -> Result<(), String> {
        let ask = async |statements: Vec<String>| {
            let said =
                source::query(&self.identity, source, Some(&|_, _| statements.clone())).await;
            said.map(|said| said.answers)
                .map_err(|text| format!("{}: {text}", source.server()))
        };
        let pairs = |rows: Vec<Vec<String>>| -> Vec<Name> {
            rows.into_iter()
                .filter_map(|row| <[String; 2]>::try_from(row).ok().map(Into::into))
                .collect()
        };
        let lists = <[_; 3]>::try_from(ask(LISTS.map(str::to_owned).into()).await?);
        let [case, databases, names] = lists.map_err(|_| "the source does not list its tables")?;
        let names = pairs(names);
        if names.is_empty() {
            let user = &source.user;
            return Err(format!(
                "the account sees no table. On the source: GRANT REFERENCES ON *.* TO '{user}'@'%'"
            ));
        }
        let mut tables = Vec::new();
        for batch in names.chunks(BATCH_TABLES_MAX) {
            let quoted = |name: &str| name.replace('`', "``");
            let shows = batch.iter().map(|(database, table)| {
                format!(
                    "SHOW CREATE TABLE `{}`.`{}`",
                    quoted(database),
                    quoted(table)
                )
            });
            let plain = "SET SESSION sql_mode = ''".to_owned();
            let shown = pairs(
                ask([plain].into_iter().chain(shows).collect())
                    .await?
                    .concat(),
            );
            if shown.len() != batch.len() {
                return Err("tables were replaced while they were read: try again".to_owned());
            }
            tables.extend(
                batch
                    .iter()
                    .cloned()
                    .zip(shown.into_iter().map(|(_, text)| text)),
            );
        }
        history.read(case.concat() != ["0"], &pairs(databases), &tables);
        Ok(())
    }

    /// Rewrites the history whenever the node reports that this is due.
    pub async fn keep(self: Arc<Self>, requests: Arc<NodeHandle>) {
        loop {
            sleep(PAUSE).await;
            if let Ok(schemas @ Schemas { is_due: true, .. }) = requests.schemas().await
                && let Err(text) = self.renew(&requests, &schemas).await
            {
                warn!("the schema history is behind, and holds binlog: {text}");
                sleep(PAUSE_FAILED).await;
            }
        }
    }

    async fn renew(&self, requests: &NodeHandle, schemas: &Schemas) -> Result<(), String> {
        let replaces = schemas.kept.map(|kept| kept.entry);
        let status = requests.status().await.ok_or(NODE_UNRESPONSIVE)?;
        match self.current(requests).await? {
            Some(history) => write(requests, &history, &status, replaces).await,
            None => self.read_source(requests, replaces).await.map(drop),
        }
    }
}

/// Waits until the store has `executed` and returns the status.
async fn wait_for(requests: &NodeHandle, executed: &GtidSet) -> Result<Box<Status>, String> {
    let began = Instant::now();
    while began.elapsed() < CURRENT_TIMEOUT {
        let status = requests.status().await.ok_or(NODE_UNRESPONSIVE)?;
        if status.serving && status.executed.contains_set(executed) {
            return Ok(status);
        }
        sleep(Duration::from_millis(20)).await;
    }
    Err(
        "this node is behind the source: try again when `kingbus status` says that it is not"
            .to_owned(),
    )
}

/// Stores the history, which must cover everything applied as of `status`.
async fn write(
    requests: &NodeHandle,
    history: &History,
    status: &Status,
    replaces: Option<Index>,
) -> Result<(), String> {
    let history = history.encode().ok_or(
        "the tables take more than 1 MiB when they are compressed: set binlog_row_metadata = FULL on the \
         source, and run `kingbus schema forget`",
    )?;
    let needs = Index(status.applied);
    requests
        .set_schemas(Some(NewSchemas {
            needs,
            replaces,
            history,
        }))
        .await
        .map_err(String::from)
}
