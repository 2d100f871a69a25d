//! Simulates replicas and consumers that need purged binlog, and so read it from the archive.
//!
//! The manifests are the archiver's, and the files are built from the oracles' record of the log. Each reader
//! may find some of them missing, as after a lifecycle rule has deleted them.

use kingbus_api::dump::{DumpRequest, Gaps};
use kingbus_api::status::Status;
use kingbus_archive::{Inventory, Next, Replay, RetainedStart};
use kingbus_base::types::{Coordinate, Index};
use kingbus_binlog::scn::Scn;
use kingbus_cdc::{Changes, StreamOptions, resume};

use crate::engine::Env;
use crate::models::bucket::Bucket;
use crate::models::protocol::read_len;
use crate::oracles::{
    ConsumerProgress, OneHistory, ReplicaProgress, ReplicaStream, Verdict, Violation,
    check_lookups, check_replay_end, extracts_are_exact, replay_failed,
};
use crate::rng::Rng;
use crate::schedule::CLUSTER;
use crate::workloads::consumer::decode;

/// The share of status polls that are followed by a dump from the archive.
const READS_PPM: u64 = 50_000;
/// A reader needs at most this many purged transactions.
const LAG_MAX: u64 = 60;
/// The share of files that lack their last transaction, or are replaced by the next file.
const SWAPPED_PPM: u64 = 20_000;

enum Reader {
    Replica(Box<ReplicaStream>, ReplicaProgress),
    Consumer(Box<Changes>, ConsumerProgress),
}

/// May serve a whole dump from the archive, up to the log of the node that reported this status.
pub(super) fn read_archive(env: &mut Env<'_>, bucket: &Bucket, status: &Status) -> Verdict {
    let settings = env.settings;
    let history = &env.oracles.history;
    let rng = &mut Rng::new(env.seed, "archive reader", env.now_us + status.node);
    // The model's gaps may hide a multiple of 4 GiB from the positions in a file.
    if !status.serving || settings.gap_ppm > 0 || !rng.chance(READS_PPM) {
        return Ok(());
    }
    let first = Index(status.first);
    let stored = history.transactions();
    let purged = stored.partition_point(|one| one.index < first);
    if purged == 0 {
        return Ok(());
    }
    let mut next = purged.saturating_sub(rng.range(1, LAG_MAX) as usize);
    extracts_are_exact(stored[next].file, history, rng)?;
    let (mut reader, request) = Reader::new(next, history, rng);
    let inventory = readable_files(bucket, rng);
    let oldest = RetainedStart::from(status);
    check_lookups(next, &inventory, &oldest, history)?;
    let replay = Replay::new(request, 1, &oldest);
    let mut replay = replay.ok_or_else(|| replay_failed("the archive is not used".to_owned()))?;
    loop {
        let step = replay.choose(&inventory, &oldest);
        let Next::File(file) = &step else {
            env.probes.hit(match step {
                Next::Node(_) => "archive_replayed",
                _ => "archive_gap_reported",
            });
            return check_replay_end(&step, &stored[next..purged], &inventory, history);
        };
        let ordinal = history.files.ordinal_of(&file.name).expect("it was stored");
        let mut bytes = history.file_bytes(ordinal);
        if let Some(last) = stored
            .iter()
            .rfind(|stored| stored.file == ordinal)
            .filter(|_| rng.chance(SWAPPED_PPM))
        {
            env.probes.hit("archive_file_swapped");
            if rng.chance(500_000) {
                bytes.truncate(bytes.len() - last.bytes.len());
            } else {
                bytes = history.file_bytes(ordinal + 1);
            }
            let is_refused = replay_file(&mut replay, &bytes, rng).is_err();
            return if is_refused {
                Ok(())
            } else {
                Err(replay_failed(
                    "a file that contradicts its manifest is served".to_owned(),
                ))
            };
        }
        let events = replay_file(&mut replay, &bytes, rng);
        reader.feed(&events?, history)?;
        next = match &mut reader {
            Reader::Replica(_, have) => have.next(history),
            // It is sent nothing for a transaction without rows.
            Reader::Consumer(..) => stored.partition_point(|one| one.file <= ordinal),
        };
    }
}

fn readable_files(bucket: &Bucket, rng: &mut Rng) -> Inventory {
    let contents = bucket.list(&Default::default());
    let missing_ppm = *rng.pick(&[0, 200_000]);
    let files = contents.closed().files().iter();
    Inventory::new(
        files
            .filter(|file| !rng.chance(missing_ppm) && file.cluster == CLUSTER)
            .cloned()
            .collect(),
    )
}

impl Reader {
    /// Creates a reader that has the first `count` stored transactions, and its request.
    fn new(count: usize, history: &OneHistory, rng: &mut Rng) -> (Reader, DumpRequest) {
        let stored = history.transactions();
        let mut have = ReplicaProgress::default();
        have.executed = history.never_had();
        for one in &stored[..count] {
            have.executed.add(one.recipe.gtid);
        }
        let mut request = resume::request("archive reader", have.executed.clone(), false);
        if rng.chance(300_000) {
            let changes = Changes::new(StreamOptions {
                tolerant: true,
                ..StreamOptions::default()
            });
            let has = ConsumerProgress::behind(Scn(history.purged().count() + count as u64));
            return (Reader::Consumer(Box::new(changes), has), request);
        }
        (request.clock, request.heartbeat_v2) = (false, rng.chance(500_000));
        let mut stream = ReplicaStream::new(request.checksum);
        // A MariaDB replica, whose position the shell has resolved.
        if stored[count].recipe.gtid.tsid.domain().is_some() {
            request.by_gtid = false;
        }
        if rng.chance(400_000) {
            let file = history
                .files
                .by_ordinal(stored[count].file)
                .expect("it was stored");
            let place = Coordinate {
                file: file.name.clone(),
                position: stored[count].start,
            };
            stream.resume_at(place.clone());
            request = DumpRequest {
                executed: Default::default(),
                place: Some(place),
                by_gtid: false,
                gaps: Gaps::Skip,
                ..request
            };
        }
        (Reader::Replica(Box::new(stream), have), request)
    }

    fn feed(&mut self, events: &[u8], history: &OneHistory) -> Verdict {
        match self {
            Reader::Replica(stream, have) => stream.feed(events, history, have, &mut |_| {}),
            Reader::Consumer(changes, has) => has.feed(&decode(changes, &[events]), history),
        }
    }
}

/// Passes a file to the replay in random fragments, and returns the events for the reader.
fn replay_file(replay: &mut Replay, mut bytes: &[u8], rng: &mut Rng) -> Result<Vec<u8>, Violation> {
    let mut events = Vec::new();
    while !bytes.is_empty() {
        let (fragment, rest) = bytes.split_at(read_len(rng, bytes.len()));
        replay
            .take(fragment, &mut events)
            .map_err(|error| replay_failed(error.to_string()))?;
        replay.heartbeat(&mut events);
        bytes = rest;
    }
    replay
        .end(&mut events)
        .map(|()| events)
        .map_err(|error| replay_failed(error.to_string()))
}
