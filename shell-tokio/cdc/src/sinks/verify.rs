//! Compares one table with its topic, beside the running sink. It writes neither records nor schemas.

use std::sync::Arc;
use std::time::Duration;

use kingbus_api::refusal::Refusal;
use kingbus_api::sink_tables::{TableSet, TopicDifferences, VerifiedTable, VerifyResult};
use kingbus_base::version::Version;
use kingbus_binlog::scn::Scn;
use kingbus_cdc::StreamOptions;
use kingbus_log::state::cdc::CdcChange;
use kingbus_schema::Name;
use kingbus_sink::comparison::Swept;
use kingbus_sink::verification::{self, Verification};
use kingbus_sink::worker::{Assignment, TICK_MS};
use kingbus_sink::{Config, RecordKind, requests};
use tokio::time::{Instant, sleep, timeout_at};

use super::read_back::ReadBack;
use super::registry::AvroEncoder;
use crate::changes::{EventStream, Reader, Streams};

/// For the sink to reach the transactions from before the request.
const LAG_TIMEOUT: Duration = Duration::from_secs(60);
/// For the table's next rows.
const ROWS_TIMEOUT: Duration = Duration::from_secs(120);

/// Makes the table stale if it differs, and fails if that cannot be stored.
pub async fn verify(
    streams: &Streams,
    config: Arc<Config>,
    table: Name,
) -> Result<VerifiedTable, Refusal> {
    let name = TableSet::Table(table.clone()).to_string();
    let verified = match compare(streams, config.clone(), table.clone()).await {
        Ok((differences, doubt)) => VerifiedTable::new(name, differences, doubt),
        Err(reason) => VerifiedTable::new(name, TopicDifferences::default(), Some(reason)),
    };
    if verified.result == VerifyResult::Different {
        let node = &streams.node;
        let version = Version(node.current_status().await?.cluster_version);
        let stored = Assignment::of(&node.catalog().await?, &config.name);
        if let Some(update) = stored.and_then(|one| requests::note_difference(&one, table, version))
        {
            node.change_cdc(CdcChange::UpdateSink(config.name.clone(), update))
                .await?;
        }
    }
    Ok(verified)
}

async fn compare(
    streams: &Streams,
    config: Arc<Config>,
    table: Name,
) -> Result<(TopicDifferences, Option<String>), String> {
    let stored = await_delivery(streams, &config.name)
        .await
        .map_err(|refusal| refusal.text)?;
    let request = verification::request(&config, &stored, table)?;
    let table = request.table.clone();
    let avro = AvroEncoder::new(&config)
        .await
        .map_err(|error| error.to_string())?;
    let mut avro = avro.map(AvroEncoder::read_only);
    let read_back = ReadBack::new(config.clone(), request);
    read_back.load().await.map_err(|error| error.to_string())?;

    let (mut events, newest) = open_stream(streams, &config, &stored)
        .await
        .map_err(|refusal| refusal.text)?;
    let mut verification = Verification::new(&config, table, stored.position.scn, newest);
    let mut deadline = Instant::now() + ROWS_TIMEOUT;
    while !verification.is_complete() {
        if let Some(job) = verification.take_job() {
            events.reread(vec![job]);
        }
        let next = timeout_at(deadline, events.next())
            .await
            .ok()
            .filter(|_| Instant::now() < deadline);
        let mut records = verification.take(next.ok_or_else(|| verification.stall_reason())?)?;
        if records.iter().any(|record| record.kind == RecordKind::Read) {
            deadline = Instant::now() + ROWS_TIMEOUT;
        }
        if let Some(avro) = &mut avro {
            avro.encode(&mut records)
                .await
                .map_err(|(_, failure)| failure.into_text())?;
            let messages = records
                .iter()
                .flat_map(|record| [&record.key, &record.value]);
            let fetched = read_back.fetch_schemas_from(avro, messages.collect()).await;
            fetched.map_err(|error| error.to_string())?;
        }
        if read_back.filter(&mut records).await.is_some() {
            read_back.check().await.map_err(|error| error.to_string())?;
        }
    }
    drop(events);
    loop {
        let swept = read_back.sweep(newest, verification.column_rules()).await;
        let swept = swept.map_err(|error| error.to_string())?;
        if let Swept::Done(differences) = swept {
            let doubt = verification.doubt().map(str::to_owned);
            return Ok((differences, doubt.or(read_back.doubt().await)));
        }
    }
}

/// Returns the sink once it has delivered all that the node has now.
async fn await_delivery(streams: &Streams, name: &str) -> Result<Box<Assignment>, Refusal> {
    let status = streams.node.current_status().await?;
    let deadline = Instant::now() + LAG_TIMEOUT;
    loop {
        let catalog = streams.node.applied_catalog().await?;
        let stored = Assignment::of(&catalog, name);
        let stored = stored.ok_or_else(|| Refusal::rejected("the sink has been removed"))?;
        let lag = status
            .scn
            .number()
            .saturating_sub(stored.position.scn.number());
        if lag == 0 {
            return Ok(stored);
        }
        if !stored.sink.should_run() || Instant::now() > deadline {
            let text = format!(
                "the sink has not delivered {lag} transaction(s). See `kingbus sinks show {name}`"
            );
            return Err(Refusal::unavailable(text));
        }
        sleep(Duration::from_millis(TICK_MS)).await;
    }
}

/// Also returns the newest transaction.
async fn open_stream(
    streams: &Streams,
    config: &Config,
    stored: &Assignment,
) -> Result<(EventStream, Scn), Refusal> {
    let client = format!("sink verify {}", config.name);
    let options = StreamOptions {
        share: streams.budget.share(&client),
        ..verification::stream_options(config, stored)
    };
    let reader = Reader {
        client,
        ..Reader::default()
    };
    let executed = streams.executed_through(stored.position.scn).await?;
    let events = streams.open_events(reader, executed, options).await?;
    Ok((events, streams.node.current_status().await?.scn))
}
