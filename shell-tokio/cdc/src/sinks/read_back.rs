//! Does the I/O of a [`Comparison`]: reads the topic, fetches its schemas, and keeps the index in a
//! temporary file. It has clients of its own, so that the sink keeps sending meanwhile.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use kingbus_avro::Decoder;
use kingbus_binlog::scn::Scn;
use kingbus_platform::os;
use kingbus_sink::comparison::{
    self, Comparison, Filtered, HiddenColumns, ReadError, Request, Scratch, Stamp, Swept,
    TopicRecord,
};
use kingbus_sink::{Config, Record, TopicState};
use tokio::sync::{Mutex, OnceCell};

use super::error::SinkError;
use super::kafka::Kafka;
use super::registry::AvroEncoder;

/// Unlike `/tmp`, it is rarely in memory.
const DIRECTORY: &str = "/var/tmp";
const SCHEMAS_MAX: usize = 1_000;

pub(super) struct ReadBack {
    config: Arc<Config>,
    request: Request,
    clients: OnceCell<(Kafka, Option<AvroEncoder>)>,
    /// A blocking thread has it for one page or batch at a time.
    state: Arc<Mutex<State>>,
}

struct State {
    comparison: Comparison,
    decoder: Decoder,
    /// Why it has become unusable while it filtered.
    failure: Option<ReadError>,
}

/// It is created by the first write. It has no name, so it disappears with the process.
#[derive(Default)]
struct TemporaryFile(Option<File>);

impl ReadBack {
    pub(super) fn new(config: Arc<Config>, request: Request) -> ReadBack {
        let state = State {
            comparison: Comparison::new(
                request.clone(),
                os::random(),
                Box::<TemporaryFile>::default(),
            ),
            decoder: Decoder::default(),
            failure: None,
        };
        ReadBack {
            config,
            request,
            clients: OnceCell::new(),
            state: Arc::new(Mutex::new(state)),
        }
    }

    pub(super) async fn load(&self) -> Result<TopicState, ReadError> {
        let (kafka, _) = self.clients().await?;
        let identity = kafka.open_topic(&self.request.topic).await?;
        let partitions = identity.map_or(0, |topic| topic.partitions);
        self.state.lock().await.comparison.start_load(partitions);
        loop {
            let (page, has_expired) = self.next_page().await?;
            if page.is_empty() {
                self.state.lock().await.comparison.end_load(has_expired);
                break;
            }
            self.work(move |state| state.comparison.load(&page, &state.decoder))
                .await?;
        }
        Ok(TopicState {
            name: self.request.topic.clone(),
            table: self.request.table.clone(),
            identity,
            last_records: self.state.lock().await.comparison.last_records.clone(),
            ..TopicState::default()
        })
    }

    /// Takes encoded records. After a failure, only the deletes of leftovers are removed, and the sweep
    /// reports it.
    pub(super) async fn filter(&self, records: &mut Vec<Record>) -> Option<Filtered> {
        let is_own = |record: &&Record| record.route.topic == self.request.topic;
        records.iter().find(is_own)?;
        let mut copy = records.clone();
        let filtered = async {
            let own = records.iter().filter(is_own);
            self.fetch_schemas(
                own.flat_map(|record| [&record.key, &record.value])
                    .collect(),
            )
            .await?;
            self.work(move |state| Ok((state.comparison.filter(&mut copy, &state.decoder)?, copy)))
                .await
        };
        match filtered.await {
            Ok((filtered, kept)) => {
                *records = kept;
                Some(filtered)
            }
            Err(error) => {
                self.state.lock().await.failure = Some(error);
                Some(Filtered::without_leftovers(records))
            }
        }
    }

    pub(super) async fn doubt(&self) -> Option<String> {
        self.state.lock().await.comparison.doubt()
    }

    /// Fails if it has become unusable.
    pub(super) async fn check(&self) -> Result<(), ReadError> {
        self.work(|_| Ok(())).await
    }

    pub(super) async fn sweep(
        &self,
        scn: Scn,
        hidden: Option<HiddenColumns>,
    ) -> Result<Swept, ReadError> {
        while self
            .work(|state| Ok(state.comparison.has_leftovers()))
            .await?
        {
            let (page, _) = self.next_page().await?;
            if page.is_empty() {
                break;
            }
            let at = Stamp {
                scn,
                unix_us: os::unix_time_us(),
            };
            let hidden = hidden.clone();
            let sweep = move |state: &mut State| {
                state
                    .comparison
                    .sweep(&page, &state.decoder, at, hidden.as_ref())
            };
            let leftovers = self.work(sweep).await?;
            if !leftovers.is_empty() {
                return Ok(Swept::Leftovers(leftovers));
            }
        }
        self.work(|state| state.comparison.finish().map(Swept::Done))
            .await
    }

    async fn clients(&self) -> Result<&(Kafka, Option<AvroEncoder>), ReadError> {
        let create = async || {
            let kafka = Kafka::new(self.config.clone(), self.request.sink_id).await?;
            Ok((kafka, AvroEncoder::new(&self.config).await?))
        };
        let clients = self.clients.get_or_try_init(create).await;
        clients.map_err(|error: SinkError| ReadError::Impossible(error.to_string()))
    }

    async fn next_page(&self) -> Result<(Vec<TopicRecord>, bool), ReadError> {
        let (kafka, _) = self.clients().await?;
        let (page, has_expired) = kafka.read_topic(&self.request.topic).await?;
        self.fetch_schemas(
            page.iter()
                .flat_map(|record| [&record.key, &record.value])
                .collect(),
        )
        .await?;
        Ok((page, has_expired))
    }

    async fn fetch_schemas(&self, messages: Vec<&Bytes>) -> Result<(), ReadError> {
        let (_, Some(avro)) = self.clients().await? else {
            return Ok(());
        };
        self.fetch_schemas_from(avro, messages).await
    }

    /// A read-only encoder has schemas that the registry does not.
    pub(super) async fn fetch_schemas_from(
        &self,
        avro: &AvroEncoder,
        messages: Vec<&Bytes>,
    ) -> Result<(), ReadError> {
        let state = self.state.lock().await;
        let ids = BTreeSet::from_iter(
            messages
                .into_iter()
                .filter_map(|one| state.decoder.missing_id(one)),
        );
        if state.decoder.schema_count() + ids.len() > SCHEMAS_MAX {
            let text = format!(
                "topic {} has more than {SCHEMAS_MAX} schemas",
                self.request.topic
            );
            return Err(ReadError::Impossible(text));
        }
        drop(state);
        for id in ids {
            let schema = avro.schema_of(id).await.map_err(ReadError::Impossible)?;
            self.state.lock().await.decoder.add(id, schema.as_deref());
        }
        Ok(())
    }

    async fn work<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut State) -> Result<T, comparison::Error> + Send + 'static,
    ) -> Result<T, ReadError> {
        let mut state = self.state.clone().lock_owned().await;
        if let Some(error) = &state.failure {
            return Err(error.clone());
        }
        match os::blocking(move || work(&mut state)).await {
            Some(result) => result.map_err(|error| ReadError::Impossible(error.to_string())),
            None => Err(ReadError::Impossible(
                "the comparison was interrupted".to_owned(),
            )),
        }
    }
}

impl TemporaryFile {
    fn file(&mut self) -> io::Result<&File> {
        let file = match self.0.take() {
            Some(file) => file,
            None => match std::env::var_os("TMPDIR").filter(|name| !name.is_empty()) {
                Some(directory) => tempfile::tempfile_in(PathBuf::from(directory))?,
                None => tempfile::tempfile_in(DIRECTORY).or_else(|_| tempfile::tempfile())?,
            },
        };
        Ok(self.0.insert(file))
    }
}

impl Scratch for TemporaryFile {
    fn read_at(&mut self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.file()?.read_exact_at(bytes, offset)
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file()?.write_all_at(bytes, offset)
    }
}
