//! Executes the requests that clients' SQL statements make of the node.

use std::time::Duration;

use kingbus_api::dump::{DumpRequest, Gaps, ReaderKind};
use kingbus_api::dump_errors::DumpError;
use kingbus_api::input::position::Position;
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_base::budget::Share;
use kingbus_base::types::Coordinate;
use kingbus_binlog::gtid::GtidSet;
use kingbus_node::io::ListedFile;
use kingbus_platform::config::new_source;
use kingbus_server::{
    EventRows, Events, FileSize, NewSource, NodeReply, NodeRequest, USER_LIMIT_REACHED,
};
use kingbus_source::number;
use kingbus_store::node::handle::NodeHandle;
use kingbus_store::node::source_settings;
use tokio::time::Instant;
use tracing::info;

use super::Port;
use super::local_dump::{Ended, Piece};

const GONE: &str = "the node is not responding";
/// `ER_UNKNOWN_TARGET_BINLOG`.
const NO_SUCH_FILE: u16 = 1373;
/// `ER_ERROR_WHEN_EXECUTING_COMMAND`.
const NOT_EXECUTED: u16 = 1220;

/// `ER_CANNOT_USER`.
const CANNOT_USER: u16 = 1396;

/// Memory for SHOW BINLOG EVENTS that does not count against the budget: about a hundred rows.
const EVENTS_ALLOWANCE_BYTES: usize = 128 << 10;

/// A MySQL error number (0 if there is no specific one) and the message.
type SqlError = (u16, String);

impl Port {
    /// Answers a client's request.
    pub(crate) async fn answer(
        &self,
        question: NodeRequest,
        user: &str,
        share: &Share,
    ) -> NodeReply {
        let Some(requests) = self.requests.get().cloned() else {
            return NodeReply::Refused(0, GONE.to_owned());
        };
        let done = |done: Result<(), SqlError>| done.map(|()| NodeReply::Done);
        let answered = match question {
            NodeRequest::Status => match requests.status().await {
                Some(mut status) => {
                    // Debezium reads `gtid_purged` to decide whether it can resume.
                    self.feeds.archive.extend_start(&mut status);
                    Ok(NodeReply::Status(status))
                }
                None => Err((0, GONE.to_owned())),
            },
            NodeRequest::Source => {
                match (requests.status().await, requests.applied_catalog().await) {
                    (Some(status), Ok(catalog)) => Ok(NodeReply::Source(
                        status,
                        catalog.source.map(|source| source.encryption),
                    )),
                    _ => Err((0, GONE.to_owned())),
                }
            }
            NodeRequest::Wait(gtids, ms) => {
                wait(&requests, ms, |stored| stored.contains_set(&gtids)).await
            }
            NodeRequest::WaitForPosition(at, ms) => {
                wait(&requests, ms, |stored| stored.has_reached(&at)).await
            }
            NodeRequest::Clients => Ok(NodeReply::Clients(self.clients.known())),
            NodeRequest::Files => self.files(&requests).await,
            NodeRequest::Find(search_key) => {
                match self.feeds.archive.find(&requests, search_key).await {
                    Ok(found) => Ok(NodeReply::Found(Box::new(found))),
                    Err(refusal) => Err((NOT_EXECUTED, refusal.text)),
                }
            }
            NodeRequest::Locate(position) => {
                match self.feeds.archive.locate(&requests, &position).await {
                    Ok(found) => Ok(NodeReply::Found(Box::new(found))),
                    Err(refusal) => Err((NOT_EXECUTED, refusal.text)),
                }
            }
            NodeRequest::GtidsAt(at) => self.gtids_at(&requests, at).await,
            NodeRequest::Events(events) => self.events(events, share).await,
            NodeRequest::Kill {
                id,
                any_user,
                query_only,
            } => done(self.clients.kill(id, user, any_user, query_only)),
            NodeRequest::PurgeTo(file) => {
                info!("request by {user} to purge the binlog before {file}");
                done(self.purge(&requests, file).await)
            }
            NodeRequest::PurgeBefore(unix_time) => {
                info!("request by {user} to purge the binlog before Unix time {unix_time}");
                let purged = requests.purge_before(unix_time).await;
                done(purged.map_err(|refusal| (0, refusal.text)))
            }
            NodeRequest::Follow(follow) => {
                info!(
                    "request by {user} to {} replication",
                    if follow { "resume" } else { "pause" }
                );
                let before = status_or_done(&requests).await;
                let changed = requests.follow(follow).await;
                changed
                    .map(|()| before)
                    .map_err(|refusal| (0, refusal.text))
            }
            NodeRequest::Accounts => Ok(NodeReply::Accounts(self.account().stored().all())),
            NodeRequest::ChangeAccount(change) => {
                let (statement, name) = (change.what.statement(), &change.name);
                info!("request by {user} to change an account: {statement} {name}");
                let changed = requests.change_account(change).await;
                done(changed.map_err(|refusal| (CANNOT_USER, refusal.text)))
            }
            NodeRequest::SetSource(new) => {
                info!("request by {user} to change or remove the source");
                let before = status_or_done(&requests).await;
                self.set_source(&requests, new).await.map(|()| before)
            }
        };
        answered.unwrap_or_else(|(code, text)| NodeReply::Refused(code, text))
    }

    async fn gtids_at(&self, requests: &NodeHandle, at: Coordinate) -> Result<NodeReply, SqlError> {
        let mut status = requests.status().await.ok_or((0, GONE.to_owned()))?;
        self.feeds.archive.extend_start(&mut status);
        let position = Position::File {
            name: at.file.clone(),
            offset: Some(at.position),
        };
        let gtids = if at.file.is_empty() {
            Some(status.purged.clone())
        } else if at.file == status.binlog.file && at.position > status.binlog.position {
            None
        } else {
            match self.feeds.archive.locate(requests, &position).await {
                Ok(next) => Some(next.before),
                Err(refusal) => {
                    (refusal.code == ErrorCode::NotReceived).then(|| status.executed.clone())
                }
            }
        };
        Ok(NodeReply::GtidsAt(status, gtids))
    }

    /// Lists the older files known to be in the archive, followed by those on the nodes.
    async fn files(&self, requests: &NodeHandle) -> Result<NodeReply, SqlError> {
        let _turn = self.listings.acquire().await;
        let own = list(requests).await?;
        let mut all = self.archived(requests).await?;
        all.retain(|file| {
            own.first()
                .is_none_or(|first| number(&file.name) < number(&first.file.name))
        });
        all.extend(own.into_iter().map(|listed| FileSize {
            name: listed.file.name,
            bytes: listed.bytes,
        }));
        Ok(NodeReply::Files(all))
    }

    async fn archived(&self, requests: &NodeHandle) -> Result<Vec<FileSize>, SqlError> {
        let Some(seen) = self.feeds.archive.seen() else {
            return Ok(Vec::new());
        };
        let status = requests.status().await.ok_or((0, GONE.to_owned()))?;
        let files = seen.inventory.contiguous_tail(&(&*status).into()).iter();
        Ok(files
            .flat_map(|entry| entry.files())
            .map(|(name, bytes)| FileSize {
                name: name.to_owned(),
                bytes,
            })
            .collect())
    }

    async fn purge(&self, requests: &NodeHandle, file: String) -> Result<(), SqlError> {
        if self
            .archived(requests)
            .await?
            .iter()
            .any(|archived| archived.name == file)
        {
            return Ok(());
        }
        let files = list(requests).await?;
        if !files.iter().any(|listed| listed.file.name == file) {
            let text = "Target log not found in binlog index".to_owned();
            return Err((NO_SUCH_FILE, text));
        }
        requests
            .purge(file)
            .await
            .map_err(|refusal| (0, refusal.text))
    }

    async fn set_source(
        &self,
        requests: &NodeHandle,
        new: Option<NewSource>,
    ) -> Result<(), SqlError> {
        let refused = |refusal: Refusal| (0, refusal.text);
        let Some(new) = new else {
            return requests.set_source(None).await.map_err(refused);
        };
        let catalog = requests.catalog().await.map_err(refused)?;
        let mode = catalog.source.as_ref().map(|source| source.encryption.mode);
        let ssl_mode = new.ssl_mode(mode.unwrap_or_default());
        let named = new_source::NewSource {
            host: new.host,
            port: new.port,
            user: new.user,
            password: new.password.map(|password| password.0),
            compression_algorithms: new.compression_algorithms,
            zstd_compression_level: new.zstd_compression_level,
            ssl_mode: ssl_mode.map(|mode| mode.to_string()),
            get_public_key: new.get_public_key,
            ..new_source::NewSource::default()
        };
        let change = source_settings::plan(named, &catalog, &self.keys)
            .map_err(|error| (1210, error.to_string()))?;
        requests
            .admit_and_change_source(change)
            .await
            .map_err(refused)
    }

    /// Runs SHOW BINLOG EVENTS by dumping the events and describing each one.
    async fn events(&self, wanted: Events, share: &Share) -> Result<NodeReply, SqlError> {
        let mut rows = EventRows::new(wanted);
        let request = DumpRequest {
            place: Some(rows.place()),
            gaps: Gaps::Announce,
            reader: ReaderKind::Client,
            ..DumpRequest::from_file("SHOW BINLOG EVENTS", "")
        };
        let mut memory = share.reservation(EVENTS_ALLOWANCE_BYTES);
        let dump = self.local_dumps.begin_for(request, share.clone());
        let mut dump = dump.ok_or((0, GONE.to_owned()))?;
        let told = loop {
            match dump.next().await {
                Ok(Piece::Events { head, body, .. }) => {
                    let more = rows.take(&head) && body.is_none_or(|body| rows.take(body.events()));
                    let reserved = memory.resize(rows.memory_bytes());
                    reserved.map_err(|denied| (USER_LIMIT_REACHED, denied.to_string()))?;
                    if !more {
                        break Ok(());
                    }
                }
                Ok(Piece::End) => break Ok(()),
                Err(Ended::Refused(reason, cause)) => {
                    let text = match reason == DumpError::NoSuchFile {
                        true => "Could not find target log".to_owned(),
                        false => format!("Wrong offset or I/O error: {cause}"),
                    };
                    break Err(format!(
                        "Error when executing command SHOW BINLOG EVENTS: {text}"
                    ));
                }
                Err(Ended::Closed) => break Err("this node is not serving".to_owned()),
                Err(Ended::Unreadable) => break Err("cannot read an event".to_owned()),
            }
        };
        told.and_then(|()| rows.rows().map_err(|error| error.to_string()))
            .map(NodeReply::Events)
            .map_err(|text| (NOT_EXECUTED, text))
    }
}

async fn wait(
    node: &NodeHandle,
    ms: u64,
    is_reached: impl Fn(&GtidSet) -> bool,
) -> Result<NodeReply, SqlError> {
    let until = Instant::now() + Duration::from_millis(ms);
    let status = node
        .status_when(until, |status| is_reached(&status.executed))
        .await;
    status.map(NodeReply::Status).ok_or((0, GONE.to_owned()))
}

async fn status_or_done(requests: &NodeHandle) -> NodeReply {
    requests
        .status()
        .await
        .map_or(NodeReply::Done, NodeReply::Status)
}

/// Lists all stored binlog files.
async fn list(requests: &NodeHandle) -> Result<Vec<ListedFile>, SqlError> {
    let files = requests.files().await;
    Ok(files.map_err(|refusal| (0, refusal.text))?.to_vec())
}
