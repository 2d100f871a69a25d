//! Does the I/O of a [`Comparison`]: reads the topic, fetches its schemas, and keeps the index in a
//! temporary file.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use kingbus_avro::Decoder;
use kingbus_binlog::scn::Scn;
use kingbus_platform::os;
use kingbus_schema::filter::TableRules;
use kingbus_sink::Record;
use kingbus_sink::comparison::{
    self, Comparison, Filtered, Request, Scratch, Stamp, Swept, TopicRecord,
};

use super::kafka::Kafka;
use super::registry::AvroEncoder;

/// Unlike `/tmp`, it is rarely in memory.
const DIRECTORY: &str = "/var/tmp";
const SCHEMAS_MAX: usize = 1_000;

pub(super) struct ReadBack {
    topic: String,
    /// A blocking thread has it for one call at a time.
    state: Arc<Mutex<State>>,
    /// Why it has become unusable while it filtered.
    failure: Option<String>,
}

struct State {
    comparison: Comparison,
    decoder: Decoder,
}

/// It has no name, so it disappears with the process.
struct TemporaryFile(File);

impl ReadBack {
    /// The error says why there can be no comparison.
    pub(super) async fn load(
        kafka: &Kafka,
        avro: Option<&AvroEncoder>,
        request: Request,
    ) -> Result<ReadBack, String> {
        let topic = request.topic.clone();
        let partitions = kafka
            .open_topic(&request)
            .await
            .map_err(|error| of_topic(&topic, error))?;
        let create = move || {
            Comparison::new(
                request,
                partitions,
                os::random(),
                Box::new(TemporaryFile::new()?),
            )
        };
        let state = State {
            comparison: blocking(create).await?,
            decoder: Decoder::default(),
        };
        let read_back = ReadBack {
            topic,
            state: Arc::new(Mutex::new(state)),
            failure: None,
        };
        while let Some(page) = read_back.next_page(kafka, avro).await? {
            read_back
                .work(move |state| state.comparison.load(&page, &state.decoder))
                .await?;
        }
        Ok(read_back)
    }

    /// Takes encoded records. After a failure, they stay as they are, and the sweep reports it.
    pub(super) async fn filter(
        &mut self,
        avro: Option<&AvroEncoder>,
        records: &mut Vec<Record>,
    ) -> Option<Filtered> {
        if self.failure.is_some() {
            return None;
        }
        let mut copy = records.clone();
        let filtered = async {
            let own = records
                .iter()
                .filter(|record| record.route.topic == self.topic);
            let ids = self.missing_ids(own.flat_map(|record| [&record.key, &record.value]));
            self.fetch_schemas(avro, ids).await?;
            self.work(move |state| Ok((state.comparison.filter(&mut copy, &state.decoder)?, copy)))
                .await
        };
        match filtered.await {
            Ok((filtered, kept)) => {
                *records = kept;
                Some(filtered)
            }
            Err(reason) => {
                self.failure = Some(reason);
                None
            }
        }
    }

    pub(super) fn doubt(&self) -> Option<String> {
        self.lock().comparison.doubt()
    }

    pub(super) fn failure(&self) -> Option<&String> {
        self.failure.as_ref()
    }

    pub(super) async fn sweep(
        &self,
        kafka: &Kafka,
        avro: Option<&AvroEncoder>,
        scn: Scn,
        rules: Option<TableRules>,
    ) -> Result<Swept, String> {
        if let Some(reason) = &self.failure {
            return Err(reason.clone());
        }
        while self.lock().comparison.has_leftovers()
            && let Some(page) = self.next_page(kafka, avro).await?
        {
            let unix_us = os::unix_time_us();
            let sweep = move |state: &mut State| {
                state
                    .comparison
                    .sweep(&page, &state.decoder, Stamp { scn, unix_us }, rules)
            };
            let leftovers = self.work(sweep).await?;
            if !leftovers.is_empty() {
                return Ok(Swept::Leftovers(leftovers));
            }
        }
        self.work(|state| state.comparison.finish().map(Swept::Done))
            .await
    }

    async fn next_page(
        &self,
        kafka: &Kafka,
        avro: Option<&AvroEncoder>,
    ) -> Result<Option<Vec<TopicRecord>>, String> {
        let page = kafka
            .read_topic()
            .await
            .map_err(|error| of_topic(&self.topic, error))?;
        let ids = self.missing_ids(page.iter().flat_map(|record| [&record.key, &record.value]));
        self.fetch_schemas(avro, ids).await?;
        Ok((!page.is_empty()).then_some(page))
    }

    fn missing_ids<'a>(&self, messages: impl Iterator<Item = &'a Bytes>) -> BTreeSet<u32> {
        let state = self.lock();
        messages
            .filter_map(|message| state.decoder.missing_id(message))
            .collect()
    }

    async fn fetch_schemas(
        &self,
        avro: Option<&AvroEncoder>,
        ids: BTreeSet<u32>,
    ) -> Result<(), String> {
        let Some(avro) = avro else {
            return Ok(());
        };
        for id in ids {
            if self.lock().decoder.schema_count() >= SCHEMAS_MAX {
                return Err(of_topic(
                    &self.topic,
                    format!("it has more than {SCHEMAS_MAX} schemas"),
                ));
            }
            let schema = avro.schema_of(id).await?;
            self.lock().decoder.add(id, schema.as_deref());
        }
        Ok(())
    }

    async fn work<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut State) -> Result<T, comparison::Error> + Send + 'static,
    ) -> Result<T, String> {
        let state = self.state.clone();
        blocking(move || work(&mut state.lock().expect("no call has panicked"))).await
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().expect("no call has panicked")
    }
}

impl TemporaryFile {
    fn new() -> io::Result<TemporaryFile> {
        let file = match std::env::var_os("TMPDIR").filter(|name| !name.is_empty()) {
            Some(directory) => tempfile::tempfile_in(PathBuf::from(directory)),
            None => tempfile::tempfile_in(DIRECTORY).or_else(|_| tempfile::tempfile()),
        };
        file.map(TemporaryFile)
    }
}

impl Scratch for TemporaryFile {
    fn read_at(&mut self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.0.read_exact_at(bytes, offset)
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, comparison::Error> + Send + 'static,
) -> Result<T, String> {
    let result = os::blocking(work)
        .await
        .ok_or("the comparison was interrupted")?;
    result.map_err(|error| error.to_string())
}

fn of_topic(topic: &str, error: String) -> String {
    format!("topic {topic}: {error}")
}
