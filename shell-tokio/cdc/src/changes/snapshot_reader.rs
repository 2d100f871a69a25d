//! Executes the reads of a snapshot on the query server, between their watermarks.

use std::sync::Arc;
use std::time::Duration;

use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_base::budget::Share;
use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_cdc::StreamOptions;
use kingbus_cdc::snapshot::{
    self, Chunk, Found, LISTINGS, Layout, Read, Request, Rows, SESSION, Target, failure,
};
use kingbus_mysql_port::query::{QuerySession, not_configured, position, unavailable};
use kingbus_platform::os;
use kingbus_platform::secret::Keys;
use kingbus_schema::Name;
use kingbus_source::{Reply, RowReader};
use kingbus_store::node::handle::NodeHandle;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::Streams;

/// A read fails after this long without progress. It outlasts a failover.
const STALL_MAX: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The consumer is told of a longer wait for a lagging server.
const LAG_PATIENCE: Duration = Duration::from_secs(3);

/// The same limit as for a row change.
const ROW_BYTES_MAX: usize = 64 << 20;

/// This many tables are described before a snapshot is accepted.
const CHECKED_TABLES_MAX: usize = 100;

/// MySQL's errors for a missing privilege, a missing table, a statement that DDL has overtaken, and an
/// interrupted statement.
const DENIED: [u16; 4] = [1044, 1142, 1143, 1227];
const NO_TABLE: [u16; 2] = [1049, 1146];
const OUTDATED: [u16; 3] = [1054, 1176, 1412];
const INTERRUPTED: [u16; 5] = [1053, 1205, 1213, 1317, 4031];

pub(super) struct SnapshotReader {
    node: Arc<NodeHandle>,
    keys: Keys,
    share: Share,
    /// With the target for which the server has been verified.
    session: Option<(QuerySession, Arc<Target>)>,
    rows_per_s_max: Option<u64>,
    next_read: Instant,
    /// The size of the server's GTID set when it last lagged, and when it last grew.
    applied: (u64, Instant),
    pub(super) waiting: watch::Sender<String>,
}

impl SnapshotReader {
    pub(super) fn new(streams: &Streams, options: &StreamOptions) -> SnapshotReader {
        SnapshotReader {
            node: streams.node.clone(),
            keys: streams.keys.clone(),
            share: options.share.clone(),
            session: None,
            rows_per_s_max: options.snapshot.as_ref().and_then(|one| one.rows_per_s_max),
            next_read: Instant::now(),
            applied: (0, Instant::now()),
            waiting: watch::Sender::default(),
        }
    }

    pub(super) fn disconnect(&mut self) {
        self.session = None;
    }

    /// Finds what would end the snapshot, before it starts.
    pub(super) async fn check(mut self, target: &Arc<Target>) -> Result<(), Refusal> {
        let stored = self.node.current_status().await?.executed;
        let mut session = self.take_session(target).await?;
        let executed = session
            .executed_with(&self.node, &stored, LAG_PATIENCE)
            .await?;
        position::status_with(&self.node, &executed).await?;
        let tables = list(&mut session, target, None).await?;
        let lag = if executed.contains_set(&stored) {
            ""
        } else {
            ", or wait: the query server lags"
        };
        target
            .check_spelling(&tables)
            .map_err(|error| failure(format!("{error}{lag}")))?;
        for name in tables.iter().take(CHECKED_TABLES_MAX) {
            describe(&mut session, target, name).await?;
        }
        Ok(())
    }

    pub(super) async fn read(&mut self, request: &Request) -> Result<snapshot::Reply, Refusal> {
        if request.pause_ms > 0 {
            sleep(Duration::from_millis(request.pause_ms)).await;
        }
        if self.rows_per_s_max.is_some() {
            sleep_until(self.next_read).await;
        }
        self.applied.1 = Instant::now();
        loop {
            match self.attempt(request).await {
                Err(Refusal {
                    code: ErrorCode::Unavailable,
                    text,
                }) if self.applied.1.elapsed() < STALL_MAX => {
                    let text = format!("The snapshot is waiting. {text}");
                    self.waiting
                        .send_if_modified(|told| std::mem::replace(told, text.clone()) != text);
                    sleep(RETRY_PAUSE).await;
                }
                result => return result,
            }
        }
    }

    async fn attempt(
        &mut self,
        Request {
            floor,
            target,
            read,
            ..
        }: &Request,
    ) -> Result<snapshot::Reply, Refusal> {
        let mut session = self.take_session(target).await?;
        let low = self.await_floor(&mut session, floor).await?;
        let (began, unix_us) = (Instant::now(), os::unix_time_us());
        let found = match read {
            Read::Tables(first) => Found::Tables(list(&mut session, target, first.as_ref()).await?),
            Read::Layout(name) => describe(&mut session, target, name).await?,
            Read::Chunk { statement, limit } => {
                select(&mut session, statement, Chunk::new(*limit, &self.share)).await?
            }
        };
        if let (Found::Chunk(chunk), Some(rate)) = (&found, self.rows_per_s_max) {
            self.next_read = began + Duration::from_secs_f64(chunk.rows() as f64 / rate as f64);
        }
        if session.is_busy {
            // The rest of the result is not worth receiving.
            let before = std::mem::replace(&mut session, self.take_session(target).await?);
            if before.uuid != session.uuid {
                return Err(unavailable("it has been replaced".to_owned()));
            }
        }
        let high = position::status_with(&self.node, &session.executed(&self.node).await?)
            .await?
            .scn;
        self.session = Some((session, target.clone()));
        Ok(snapshot::Reply {
            low,
            high,
            unix_us,
            found,
        })
    }

    async fn await_floor(
        &mut self,
        session: &mut QuerySession,
        floor: &GtidSet,
    ) -> Result<GtidSet, Refusal> {
        let executed = session
            .executed_with(&self.node, floor, LAG_PATIENCE)
            .await?;
        let missing = floor.minus(&executed).count();
        if missing == 0 {
            return Ok(executed);
        }
        position::status_with(&self.node, &executed).await?;
        if executed.count() > self.applied.0 {
            self.applied = (executed.count(), Instant::now());
        }
        Err(unavailable(format!(
            "it lags by {missing} transactions. Check its replication"
        )))
    }

    /// Returns a session with the current query server, which is known to have all rows of the target.
    async fn take_session(&mut self, target: &Arc<Target>) -> Result<QuerySession, Refusal> {
        let catalog = self.node.applied_catalog().await?;
        let server = catalog.query_server().ok_or_else(not_configured)?;
        if let Some((session, verified)) = self.session.take()
            && session.is_to(&server)
            && Arc::ptr_eq(&verified, target)
        {
            return Ok(session);
        }
        let source = catalog.identity.unwrap_or_default();
        if let Some(image) = source
            .variables
            .get("binlog_row_image")
            .filter(|image| *image != "FULL")
        {
            return Err(failure(format!(
                "the source has binlog_row_image = {image}. Set it to FULL"
            )));
        }
        let mut session =
            QuerySession::open(&self.node, server, &self.keys, &self.node.host.logins, None)
                .await?;
        for statement in SESSION {
            rows(&mut session, statement).await?;
        }
        if Uuid::of_identity(&session.uuid) != Some(source.server_uuid) {
            check_filters(&mut session, target).await?;
        }
        Ok(session)
    }
}

async fn check_filters(session: &mut QuerySession, target: &Target) -> Result<(), Refusal> {
    let check =
        |(field, rules): (&String, &String)| target.check_filter(field, rules).map_err(failure);
    let first = if session.flavor().is_mariadb() {
        "SHOW ALL SLAVES STATUS"
    } else {
        "SHOW REPLICA STATUS"
    };
    for statement in [first, "SHOW SLAVE STATUS"] {
        if let Reply::Rows { columns, rows } = query(session, statement).await? {
            return rows
                .iter()
                .flat_map(|row| columns.iter().zip(row))
                .try_for_each(check);
        }
    }
    let filters =
        "SELECT FILTER_NAME, FILTER_RULE FROM performance_schema.replication_applier_filters";
    match query(session, filters).await? {
        Reply::Rows { rows, .. } => rows
            .iter()
            .filter_map(|row| row.first().zip(row.get(1)))
            .try_for_each(check),
        Reply::Done | Reply::Error { .. } => Err(failure(
            "the query server's account may not see its replication filters. Grant it REPLICATION CLIENT, \
             or on MariaDB SLAVE MONITOR",
        )),
    }
}

async fn list(
    session: &mut QuerySession,
    target: &Target,
    first: Option<&Name>,
) -> Result<Vec<Name>, Refusal> {
    check_privileges(session, target).await?;
    let listings = [
        rows(session, LISTINGS[0]).await?,
        rows(session, LISTINGS[1]).await?,
    ];
    let (tables, keyless) = target.tables(&listings, first);
    for name in &keyless {
        // This fails, unless the table was only dropped or renamed between the listings.
        describe(session, target, name).await?;
    }
    Ok(tables)
}

async fn check_privileges(session: &mut QuerySession, target: &Target) -> Result<(), Refusal> {
    target
        .check_revokes(&rows(session, "SHOW GRANTS").await?)
        .map_err(failure)?;
    let mut denied = Vec::new();
    'sets: for set in target.probes() {
        for (statement, tables) in set {
            let reply = query(session, &statement).await?;
            if matches!(reply, Reply::Error { code, .. } if DENIED.contains(&code)) {
                denied.push(tables);
                continue 'sets;
            }
        }
        return Ok(());
    }
    let (user, tables) = (&session.server.user, &denied[0]);
    Err(failure(format!(
        "the account '{user}' on the query server lacks the SELECT privilege on {tables}. Name the \
         databases or tables with --tables, and grant it on those"
    )))
}

async fn describe(
    session: &mut QuerySession,
    target: &Target,
    name: &Name,
) -> Result<Found, Refusal> {
    // The transaction holds off DDL between the statements.
    rows(session, "BEGIN").await?;
    let mut results: [Rows; 4] = Default::default();
    for (result, statement) in results.iter_mut().zip(Layout::statements(name)) {
        *result = match query(session, &statement).await? {
            Reply::Error { code, .. } if NO_TABLE.contains(&code) => {
                return rows(session, "ROLLBACK").await.map(|_| Found::NoTable);
            }
            reply => rows_in(reply)?,
        };
    }
    rows(session, "ROLLBACK").await?;
    Ok(Found::Layout(Box::new(
        Layout::parse(name, target, &results).map_err(failure)?,
    )))
}

/// Leaves the session busy if the chunk is full before the result has ended.
async fn select(
    session: &mut QuerySession,
    statement: &str,
    mut chunk: Chunk,
) -> Result<Found, Refusal> {
    let mut reader = RowReader::new(ROW_BYTES_MAX);
    session
        .send(&kingbus_sql_client::query(statement))
        .await
        .map_err(unavailable)?;
    while !chunk.is_full() {
        session.is_busy = true;
        let received = timeout(STALL_MAX, session.receive())
            .await
            .map_err(|_| no_response())?;
        session.is_busy = received.is_ok();
        received.map_err(unavailable)?;
        let end = reader.take(&mut session.input, &mut |row| chunk.push(row));
        let end = end
            .map_err(|error| failure(format!("a row is too large: {error}. Exclude its column")))?;
        chunk
            .reserve(session.input.len() + reader.buffered_bytes())
            .map_err(|denied| Refusal::unavailable(denied.to_string()))?;
        session.is_busy = end.is_none();
        match end {
            Some(Reply::Error { code, .. })
                if OUTDATED.contains(&code) || NO_TABLE.contains(&code) =>
            {
                return Ok(Found::Outdated);
            }
            Some(reply) => return rows_in(reply).map(|_| Found::Chunk(chunk)),
            None => {}
        }
    }
    Ok(Found::Chunk(chunk))
}

async fn query(session: &mut QuerySession, statement: &str) -> Result<Reply, Refusal> {
    timeout(STALL_MAX, session.query(statement))
        .await
        .map_err(|_| no_response())?
        .map_err(unavailable)
}

async fn rows(session: &mut QuerySession, statement: &str) -> Result<Rows, Refusal> {
    rows_in(query(session, statement).await?)
}

fn rows_in(reply: Reply) -> Result<Rows, Refusal> {
    match reply {
        Reply::Done => Ok(Rows::new()),
        Reply::Rows { rows, .. } => Ok(rows),
        Reply::Error { code, message } if INTERRUPTED.contains(&code) => Err(unavailable(message)),
        Reply::Error { code, message } => Err(failure(format!(
            "the query server reports error {code}: {message}"
        ))),
    }
}

fn no_response() -> Refusal {
    unavailable(format!("no response within {} s", STALL_MAX.as_secs()))
}
