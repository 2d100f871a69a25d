//! Holds a client's statement until the query server has the binlog that the cluster has served.

use std::pin::pin;
use std::time::Duration;

use kingbus_server::{CatchUp, CatchUpStep, ServerProgress, UpstreamReply, Wait};
use kingbus_source::Reply;
use kingbus_sql_client::error::SqlFault;
use kingbus_store::node::handle::NodeHandle;
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, sleep, timeout};

use super::super::client_writer::ClientWriter;
use super::Connection;
use super::upstream::{closed, failed, received};
use crate::query::{QuerySession, RESPONSE_TIMEOUT, unavailable};

/// The errors with which a server ends a connection: shutdown, `KILL` and `wait_timeout`.
const FINAL_ERRORS: [u16; 3] = [1053, 1927, 4031];

impl Connection<'_> {
    /// Whether a lock of this session or its account keeps the server from catching up.
    fn is_exempt(&self, line: &ClientWriter) -> bool {
        match line.session.upstream_wait() {
            Wait::ForIsolationLevel => true,
            Wait::UnlessAccountHoldsLock => self.port.clients.holds_lock(line.session.user()),
            Wait::No | Wait::Yes => false,
        }
    }

    /// The error is the reply to the statement.
    pub(super) async fn catch_up(
        &mut self,
        node: &NodeHandle,
        line: &mut ClientWriter,
        server: &mut QuerySession,
    ) -> Result<(), UpstreamReply> {
        let began = Instant::now();
        let mut interrupted = pin!(self.place.interrupt.notified());
        let in_snapshot = line.session.upstream_holds().has_explicit_snapshot();
        let queries = ServerProgress::queries(&server.version, in_snapshot);
        // Concurrently, so that a server that has caught up costs one round trip.
        let (served, progress) =
            tokio::join!(biased; node.served(), read_progress(server, &queries));
        let mut progress = progress?;
        line.session.upstream_progressed(&progress);
        if self.is_exempt(line) {
            return Ok(());
        }
        let mut wait = CatchUp::new(served.map_err(|refusal| {
            UpstreamReply::Failed(format!(
                "Cannot tell whether the query server is current: {refusal}. Try again, or use another node."
            ))
        })?);
        let mut input = [0; 256];
        loop {
            let pause_ms = match wait.step(&progress, began.elapsed().as_millis() as u64) {
                CatchUpStep::Done => return Ok(()),
                CatchUpStep::Poll(ms) => ms,
                CatchUpStep::TimedOut(text) => {
                    let address = server.server.server();
                    return Err(UpstreamReply::Failed(format!(
                        "The query server {address} {text}"
                    )));
                }
            };
            tokio::select! {
                biased;
                () = &mut interrupted => return Err(UpstreamReply::Interrupted),
                read = self.stream.read(&mut input) => {
                    received(line, read.map(|len| &input[..len]))
                        .map_err(|reason| UpstreamReply::Closed(reason.0))?;
                }
                () = sleep(Duration::from_millis(pause_ms)) => {}
            }
            progress = read_progress(server, &queries).await?;
        }
    }
}

async fn read_progress(
    server: &mut QuerySession,
    queries: &[String],
) -> Result<ServerProgress, UpstreamReply> {
    let Ok(replies) = timeout(RESPONSE_TIMEOUT, server.pipeline(queries)).await else {
        let refusal = unavailable(SqlFault::Timeout(RESPONSE_TIMEOUT));
        return Err(UpstreamReply::Lost(refusal.text));
    };
    let mut results = Vec::new();
    for reply in replies.map_err(closed)? {
        results.push(match reply {
            Reply::Rows { rows, .. } => rows.concat(),
            Reply::Done => Vec::new(),
            Reply::Error { code, message } if FINAL_ERRORS.contains(&code) => {
                return Err(closed(message));
            }
            Reply::Error { message, .. } => return Err(failed(unavailable(message))),
        });
    }
    ServerProgress::parse(&results).ok_or_else(|| failed(unavailable("its GTIDs are malformed")))
}
