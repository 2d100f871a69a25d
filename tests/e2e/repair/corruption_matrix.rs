//! Tests repair of every kind of corruption in every stored structure, under load, on two of three
//! nodes at once. Set `ROUNDS=1000` in the environment to run more than one round per combination.

use std::fs::{self, File};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kingbus_base::buffers::BLOCK_BYTES;
use kingbus_harness::check::{assert_same_data, follow, wait_same_executed};
use kingbus_harness::kingbus::Node;
use kingbus_harness::load::{self, Load};
use kingbus_harness::mysqld::Server;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::{disk, wait};
use kingbus_log::{Kind, RECORD_HEADER_LEN, RecordHeader, SEGMENT_HEADER_LEN};

use super::{EAGER, assert_segments_intact, number, stage};

#[derive(Clone, Copy, Debug)]
enum Structure {
    SegmentHeader,
    Header(Kind),
    Body(Kind),
    Index,
    Notes,
}

const STRUCTURES: [Structure; 9] = [
    Structure::Body(Kind::Entry),
    Structure::Header(Kind::Entry),
    Structure::Header(Kind::HardState),
    Structure::Body(Kind::LogStart),
    Structure::Header(Kind::Padding),
    Structure::Header(Kind::Seal),
    Structure::SegmentHeader,
    Structure::Index,
    Structure::Notes,
];

#[derive(Clone, Copy, Debug)]
enum CorruptionKind {
    Flip,
    Zero,
    Swap,
    Cut,
    Delete,
}

const CORRUPTION_KINDS: [CorruptionKind; 5] = [
    CorruptionKind::Flip,
    CorruptionKind::Zero,
    CorruptionKind::Swap,
    CorruptionKind::Cut,
    CorruptionKind::Delete,
];

#[test]
fn slow_every_corruption_in_every_structure_is_repaired_under_load() {
    let pairs = STRUCTURES.len() * CORRUPTION_KINDS.len();
    let rounds =
        std::env::var("ROUNDS").map_or(pairs, |rounds| rounds.parse().expect("ROUNDS is a number"));
    let scratch = Scratch::new("rounds");
    let (mut cluster, source) = stage(&scratch, 3, |node| node.configure(EAGER));
    let replica = Server::start(&scratch, "replica", &[]);
    follow(&replica, &cluster.ports());
    let load = Load::start(&source, 1, 1, Duration::from_millis(20));
    for first in (0..rounds).step_by(2) {
        let struck = [first, first + 1].map(|round| {
            let node = &cluster.nodes[(round + round / (2 * pairs)) % 3];
            let (structure, harm) = (
                STRUCTURES[round % STRUCTURES.len()],
                CORRUPTION_KINDS[round / STRUCTURES.len() % CORRUPTION_KINDS.len()],
            );
            let (file, at) = wait::until("the node has one", || {
                pick_offset(&node.data(), structure, round)
            });
            eprintln!(
                "round {round}: {harm:?} in {structure:?}, {} at {at}",
                file.display()
            );
            inject_corruption(&file, at, harm).expect("the file can be harmed");
            (node, file)
        });
        std::thread::scope(|scope| {
            struck
                .iter()
                .for_each(|(node, _)| drop(scope.spawn(|| wait_clean(node))))
        });
        for (node, file) in struck
            .iter()
            .filter(|(_, file)| file.extension().is_some_and(|end| end == "seg"))
        {
            // A deleted segment that had no entries is not restored.
            let last =
                fs::read(file).map_or(Some(Kind::Seal), |bytes| Some(records(&bytes).last()?.kind));
            // Swapping identical blocks corrupts nothing, so an open segment stays open.
            let is_open = disk::segments(&node.data()).last() == Some(file);
            assert!(
                is_open || last == Some(Kind::Seal),
                "{} is not whole",
                file.display()
            );
        }
        if first % 20 == 18 {
            cluster.nodes[first % 3].kill();
            cluster.start_all();
            cluster.wait_serving();
        }
    }
    let committed = load.stop();
    wait_same_executed(&source, &replica);
    assert!(load::rows(&replica).is_superset(&committed));
    assert_same_data(&source, &replica);
    assert_segments_intact(&scratch, &source, &mut cluster);
}

/// Waits until a complete scrub pass has run and no corruption remains. The node must keep its vote
/// throughout.
pub(crate) fn wait_clean(node: &Node) {
    let passes = number(node, "/disk/scrub/passes");
    wait::until("all is read and repaired", || {
        let status = node.status()?;
        let disk = &status["disk"];
        assert_eq!(disk["state"], "ok", "{disk}");
        (disk["scrub"]["passes"].as_u64()? > passes + 1
            && disk["damage"][0].is_null()
            && status["serving"] == true)
            .then_some(())
    });
}

/// Returns the records of a segment, up to the first that is corrupt or breaks the checksum chain.
pub(crate) fn records(bytes: &[u8]) -> Vec<RecordHeader> {
    let (mut all, mut before, mut at) = (Vec::new(), 0, SEGMENT_HEADER_LEN as usize);
    while let Some(header) = bytes.get(at..).and_then(RecordHeader::parse)
        && bytes[before + 60..][..4] == header.previous.to_le_bytes()
        && header.body_is(body(bytes, &header))
    {
        all.push(header);
        (before, at) = (at, at + header.record_len() as usize);
    }
    all
}

pub(crate) fn body<'a>(bytes: &'a [u8], header: &RecordHeader) -> &'a [u8] {
    let from = (header.offset + RECORD_HEADER_LEN) as usize;
    bytes
        .get(from..from + header.len as usize)
        .unwrap_or_default()
}

/// Picks a file and byte offset within a structure of this kind.
fn pick_offset(data: &Path, structure: Structure, round: usize) -> Option<(PathBuf, u64)> {
    let below = |count: usize| {
        BuildHasherDefault::<DefaultHasher>::default().hash_one((round, count)) as usize
            % count.max(1)
    };
    let mut files = match structure {
        Structure::Index => {
            let volumes = fs::read_dir(data.join("index")).into_iter().flatten();
            volumes.flatten().map(|entry| entry.path()).collect()
        }
        Structure::Notes => vec![data.join("scrub"), data.join("bookmark")],
        Structure::SegmentHeader | Structure::Header(_) | Structure::Body(_) => {
            disk::segments(data)
        }
    };
    let first = below(files.len());
    files.rotate_left(first);
    files.into_iter().find_map(|file| {
        let bytes = fs::read(&file).ok()?;
        let one = |kind, len_min| {
            let mut all = records(&bytes);
            all.retain(|header| header.kind == kind && header.len >= len_min);
            all.get(below(all.len())).copied()
        };
        let (from, len) = match structure {
            Structure::Index | Structure::Notes => (0, bytes.len() as u64),
            Structure::SegmentHeader => (0, SEGMENT_HEADER_LEN),
            Structure::Header(kind) => (one(kind, 0)?.offset, RECORD_HEADER_LEN),
            Structure::Body(kind) => {
                one(kind, 1).map(|header| (header.offset + RECORD_HEADER_LEN, header.len.into()))?
            }
        };
        (len > 0).then(|| (file, from + below(len as usize) as u64))
    })
}

fn inject_corruption(path: &Path, at: u64, harm: CorruptionKind) -> std::io::Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    let block = at / BLOCK_BYTES * BLOCK_BYTES;
    let [mut one, mut other] = [[0; BLOCK_BYTES as usize]; 2];
    match harm {
        // The `scrub` and `bookmark` files may have been rewritten in the meantime.
        CorruptionKind::Flip => disk::flip_bit(path, at.min(file.metadata()?.len() - 1)),
        CorruptionKind::Zero => file.write_all_at(&one, block)?,
        CorruptionKind::Swap => {
            let beside = block.checked_sub(BLOCK_BYTES).unwrap_or(BLOCK_BYTES);
            // Bytes past the end of the file stay zero.
            let _read = (
                file.read_at(&mut one, block)?,
                file.read_at(&mut other, beside)?,
            );
            file.write_all_at(&one, beside)?;
            file.write_all_at(&other, block)?;
        }
        CorruptionKind::Cut => file.set_len(at)?,
        CorruptionKind::Delete => fs::remove_file(path)?,
    }
    Ok(())
}
