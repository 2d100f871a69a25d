//! Performs the calls of a snapshot's [`Reader`] on the node and the query server.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use kingbus_api::refusal::Refusal;
use kingbus_base::budget::Share;
use kingbus_binlog::gtid::Uuid;
use kingbus_cdc::StreamOptions;
use kingbus_cdc::snapshot::reader::{Answer, Call, STALL_MS_MAX, Server, Step};
use kingbus_cdc::snapshot::{self, Chunk, Delay, Read, Reader, Request, Target, failure};
use kingbus_mysql_port::query::{QuerySession, not_configured, position, unavailable};
use kingbus_platform::os;
use kingbus_platform::secret::Keys;
use kingbus_source::{Reply, RowReader};
use kingbus_sql_client::error::SqlError;
use kingbus_store::node::handle::NodeHandle;
use tokio::time::{Instant, sleep_until, timeout};

use super::Streams;

/// The same limit as for a row change.
const ROW_BYTES_MAX: usize = 64 << 20;

pub(super) struct SnapshotReader {
    node: Arc<NodeHandle>,
    keys: Keys,
    share: Share,
    reader: Reader,
    /// The origin of the reader's time.
    created: Instant,
    session: Option<QuerySession>,
    result: Option<ResultSet>,
}

/// What is left of the last `SELECT`.
struct ResultSet {
    rows: RowReader,
    is_scan: bool,
    /// The rows of the last network read that did not fit into their chunk.
    surplus: VecDeque<Vec<u8>>,
}

impl SnapshotReader {
    pub(super) fn new(streams: &Streams, options: &StreamOptions) -> SnapshotReader {
        SnapshotReader {
            node: streams.node.clone(),
            keys: streams.keys.clone(),
            share: options.share.clone(),
            reader: Reader::new(
                options
                    .snapshot
                    .as_ref()
                    .and_then(|snapshot| snapshot.rows_per_s_max),
            ),
            created: Instant::now(),
            session: None,
            result: None,
        }
    }

    pub(super) fn disconnect(&mut self) {
        self.session = None;
        self.result = None;
    }

    /// Finds what would end the snapshot, before it starts.
    pub(super) async fn check(mut self, target: &Arc<Target>) -> Result<(), Refusal> {
        let request = Request {
            reader: 0,
            floor: self.node.current_status().await?.executed,
            target: target.clone(),
            read: Read::Check,
            pause_ms: 0,
            is_urgent: false,
        };
        self.read(request, drop).await.map(drop)
    }

    pub(super) async fn read(
        &mut self,
        request: Request,
        report: impl Fn(Delay),
    ) -> Result<snapshot::Reply, Refusal> {
        let mut step = self.reader.start(request, self.now_ms());
        loop {
            let answer = match step {
                Step::Call(call) => self.call(call, &report).await,
                Step::Done(reply) => return reply,
            };
            step = self.reader.answer(answer, self.now_ms());
        }
    }

    fn now_ms(&self) -> u64 {
        self.created.elapsed().as_millis() as u64
    }

    async fn call(&mut self, call: Call, report: impl Fn(Delay)) -> Result<Answer, Refusal> {
        match call {
            Call::Wait { until_ms } => {
                sleep_until(self.created + Duration::from_millis(until_ms)).await;
                Ok(Answer::Done)
            }
            Call::Report(delay) => {
                report(delay);
                Ok(Answer::Done)
            }
            Call::Disconnect => {
                self.disconnect();
                Ok(Answer::Done)
            }
            Call::Settings => self.settings().await,
            Call::Connect => self.connect().await,
            Call::Executed(_) => {
                let session = self.session.as_mut().expect("it is connected");
                session.executed(&self.node).await.map(Answer::Gtids)
            }
            Call::Locate(gtids) => {
                let status = position::status_with(&self.node, &gtids).await?;
                Ok(Answer::Scn(status.scn))
            }
            Call::Query(query) => {
                let session = self.session.as_mut().expect("it is connected");
                in_time(session.query(&query.sql())).await.map(answer)
            }
            Call::Select(select) => {
                let session = self.session.as_mut().expect("it is connected");
                in_time(session.send(&kingbus_sql_client::query(&select.sql))).await?;
                session.is_busy = true;
                self.result = Some(ResultSet {
                    rows: RowReader::new(ROW_BYTES_MAX),
                    is_scan: select.is_scan,
                    surplus: VecDeque::new(),
                });
                self.fetch(select.limit).await
            }
            Call::Fetch { limit } => self.fetch(limit).await,
        }
    }

    async fn settings(&mut self) -> Result<Answer, Refusal> {
        let catalog = self.node.applied_catalog().await?;
        catalog.query_server().ok_or_else(not_configured)?;
        let is_connected =
            (self.session.as_ref()).is_some_and(|session| session.is_current(&catalog));
        let source = catalog.identity.unwrap_or_default();
        Ok(Answer::Settings {
            is_connected,
            row_image: source.variables.get("binlog_row_image").cloned(),
        })
    }

    async fn connect(&mut self) -> Result<Answer, Refusal> {
        self.disconnect();
        let node = &self.node;
        let catalog = node.applied_catalog().await?;
        let server = catalog.query_server().ok_or_else(not_configured)?;
        let source = catalog.identity.unwrap_or_default();
        let session = QuerySession::open(node, server, &self.keys, &node.host.logins, None).await?;
        let session = self.session.insert(session);
        Ok(Answer::Connected(Server {
            identity: session.uuid.clone(),
            is_source: Uuid::of_identity(&session.uuid) == Some(source.server_uuid),
            flavor: session.flavor(),
            user: session.server.user.clone(),
        }))
    }

    /// Leaves the session busy if the chunk ends before the result does.
    async fn fetch(&mut self, limit: u64) -> Result<Answer, Refusal> {
        let session = self.session.as_mut().expect("it is connected");
        let ResultSet {
            rows,
            is_scan,
            surplus,
        } = self.result.as_mut().expect("rows were selected");
        let mut chunk = Chunk::new(limit, os::unix_time_us(), &self.share);
        while chunk.has_room()
            && let Some(row) = surplus.pop_front()
        {
            chunk.push(&row);
        }
        while session.is_busy && !chunk.is_full() && (chunk.has_room() || !*is_scan) {
            let receive = async {
                let received = session.receive().await;
                // After a restart, the server may have given the connection's ID to someone else.
                session.is_busy = received.is_ok();
                received
            };
            in_time(receive).await?;
            let end = rows.take(&mut session.input, &mut |row| {
                if chunk.has_room() {
                    chunk.push(row);
                } else if *is_scan {
                    surplus.push_back(row.to_vec());
                }
            });
            let end = end.map_err(|error| {
                failure(format!("a row is too large: {error}. Exclude its column"))
            })?;
            session.is_busy = end.is_none();
            if let Some(error @ Reply::Error { .. }) = end {
                return Ok(answer(error));
            }
            chunk
                .reserve(session.input.len() + rows.buffered_bytes())
                .map_err(|denied| Refusal::unavailable(denied.to_string()))?;
        }
        Ok(Answer::Chunk(chunk))
    }
}

fn answer(reply: Reply) -> Answer {
    match reply {
        Reply::Done => Answer::Rows {
            columns: Vec::new(),
            rows: Vec::new(),
        },
        Reply::Rows { columns, rows } => Answer::Rows { columns, rows },
        Reply::Error { code, message } => Answer::Error { code, message },
    }
}

async fn in_time<T>(call: impl Future<Output = Result<T, SqlError>>) -> Result<T, Refusal> {
    timeout(Duration::from_millis(STALL_MS_MAX), call)
        .await
        .map_err(|_| unavailable(format!("no response within {} s", STALL_MS_MAX / 1_000)))?
        .map_err(unavailable)
}
