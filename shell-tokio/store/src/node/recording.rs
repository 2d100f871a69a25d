//! Implements `serve --record`, which records the node's inputs for debugging.
//!
//! A dedicated thread writes the file, and the node's thread never waits for it. If the disk falls
//! behind or fills up, or the files reach their size limit, the recording ends and the node
//! continues.

use std::fs::{File, OpenOptions};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;

use bytes::Bytes;
use kingbus_base::invalid::InvalidValue;
use kingbus_log::Recovered;
use kingbus_node::io::{Effect, Input};
use kingbus_node::recording::Recorder;
use kingbus_node::{Config, Node};
use kingbus_platform::config::Record;
use tracing::{info, warn};

/// The recording ends if more than this many bytes are waiting to be written.
const WAITING_BYTES_MAX: u64 = 64 << 20;

/// Maximum number of recordings under one name. A restarted node uses the next free suffix.
const FILES_MAX: u32 = 100;

/// A recording in progress.
pub struct Recording {
    recorder: Recorder,
    /// `None` once the recording has ended.
    to: Option<Sender<Bytes>>,
    usage: Arc<Usage>,
    bytes_max: u64,
}

/// The bytes of all streams' recordings, which share the limits.
#[derive(Debug, Default)]
pub struct Usage {
    /// Not written yet.
    waiting: AtomicU64,
    total: AtomicU64,
}

/// A handle to the writer thread.
pub struct WriterThread(JoinHandle<()>);

impl WriterThread {
    /// Waits until everything recorded is in the file.
    pub fn finish(self) {
        // A panic in the thread has already been reported.
        let _ = self.0.join();
    }
}

impl Recording {
    /// Starts recording the node that will be built from `config` and `recovered`.
    pub fn begin(
        record: &Record,
        usage: &Arc<Usage>,
        config: &Config,
        recovered: &Recovered,
    ) -> Result<(Recording, WriterThread), InvalidValue> {
        let (path, file) = create(&record.file).map_err(|error| {
            let file = record.file.display();
            InvalidValue::new(format!(
                "--record {file}: cannot create the file: {error}. Give a new file in an \
                 existing directory"
            ))
        })?;
        info!("recording to {}", path.display());
        let (recorder, head) = Recorder::begin(config, recovered);
        let (to, frames) = channel();
        let shared = usage.clone();
        let thread = std::thread::Builder::new().name("recording".to_owned());
        let thread = thread.spawn(move || write(file, &path, &frames, &shared.waiting));
        let thread = thread.expect("a thread can be spawned");
        let mut recording = Recording {
            recorder,
            to: Some(to),
            usage: usage.clone(),
            bytes_max: record.bytes_max,
        };
        recording.put(head);
        Ok((recording, WriterThread(thread)))
    }

    /// Records an input, before the node receives it.
    pub fn input(&mut self, input: &Input) {
        if self.to.is_some() {
            let frame = self.recorder.input(input);
            self.put(frame);
        }
    }

    /// Records an effect.
    pub fn effect(&mut self, effect: &Effect) {
        if self.to.is_some() {
            self.recorder.effect(effect);
        }
    }

    /// Records the node's state, if due, after all effects of an input have been polled.
    pub fn settled(&mut self, node: &Node) {
        if self.to.is_some() && self.recorder.state_due() {
            let frame = self.recorder.note(node);
            self.put(frame);
        }
    }

    /// Ends the recording as the node stops.
    pub fn end(&mut self, node: &Node) {
        if self.to.is_some() {
            let frames = self.recorder.end(node);
            self.put(frames);
            self.to = None;
        }
    }

    fn put(&mut self, frames: Bytes) {
        let len = frames.len() as u64;
        let total = self.usage.total.fetch_add(len, Ordering::Relaxed) + len;
        let waiting = self.usage.waiting.load(Ordering::Relaxed) + len;
        let text = if total > self.bytes_max {
            "it has reached its size limit (--record-mib-max)"
        } else if waiting > WAITING_BYTES_MAX {
            "the disk cannot keep up"
        } else {
            self.usage.waiting.fetch_add(len, Ordering::Relaxed);
            // If the thread has exited, it has already logged the reason.
            if self.to.as_ref().is_some_and(|to| to.send(frames).is_err()) {
                self.to = None;
            }
            return;
        };
        warn!("recording stopped, but the node keeps running: {text}");
        self.to = None;
    }
}

/// Creates the file, with a numeric suffix if it exists, so that earlier recordings are kept.
fn create(file: &Path) -> io::Result<(PathBuf, File)> {
    let mut path = file.to_owned();
    for number in 1..=FILES_MAX {
        // The file contains binlog, so only its owner may read it.
        let made = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path);
        match made {
            Ok(made) => return Ok((path, made)),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                let mut name = file.as_os_str().to_owned();
                name.push(format!(".{number}"));
                path = name.into();
            }
            Err(error) => return Err(error),
        }
    }
    Err(io::ErrorKind::AlreadyExists.into())
}

/// Runs the writer thread, which flushes whenever its queue is empty.
fn write(file: File, path: &Path, frames: &Receiver<Bytes>, waiting: &AtomicU64) {
    let mut file = BufWriter::new(file);
    let mut write_queued = |first: Bytes| {
        for frame in std::iter::once(first).chain(frames.try_iter()) {
            waiting.fetch_sub(frame.len() as u64, Ordering::Relaxed);
            file.write_all(&frame)?;
        }
        file.flush()
    };
    while let Ok(frame) = frames.recv() {
        if let Err(error) = write_queued(frame) {
            warn!(
                "recording stopped, but the node keeps running: cannot write {}: {error}",
                path.display()
            );
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use kingbus_base::types::NodeId;
    use kingbus_binlog::gtid::Uuid;
    use kingbus_log::members::{Member, Members};
    use kingbus_node::recording::{Part, RecordingReader};

    use super::*;

    fn config() -> Config {
        Config {
            id: NodeId(1),
            members: Members::new(vec![Member::voter(NodeId(1), "")]),
            cluster: Uuid([7; 16]),
            server_id: 1,
            seed: 1,
            opening: 1,
            segment_bytes: 1 << 20,
            long_body_bytes: 1 << 10,
            checkpoint_bytes: 1 << 20,
            recent_rows_max: 16,
            limits: Default::default(),
            options: Default::default(),
            supported_version: kingbus_base::version::Version::LAST,
            is_named_stream: false,
            upgraded_unix_s: None,
        }
    }

    /// Records `ticks` ticks to `file`.
    fn record(file: &Path, bytes_max: u64, ticks: u64) -> Result<(), InvalidValue> {
        let recovered = Recovered::default();
        let record = Record {
            file: file.to_owned(),
            bytes_max,
        };
        let (mut recording, writing) =
            Recording::begin(&record, &Arc::default(), &config(), &recovered)?;
        let mut node = Node::new(config(), recovered);
        for _ in 0..ticks {
            recording.input(&Input::Tick);
            node.step(Input::Tick);
            recording.settled(&node);
        }
        recording.end(&node);
        writing.finish();
        Ok(())
    }

    fn parts(file: &Path) -> Vec<Part> {
        let bytes = Bytes::from(std::fs::read(file).expect("read"));
        let mut read = |offset: u64, len: usize| {
            let from = (offset as usize).min(bytes.len());
            Ok(bytes.slice(from..(from + len).min(bytes.len())))
        };
        let mut reading = RecordingReader::default();
        let parts = std::iter::from_fn(|| reading.next(&mut read).expect("readable"));
        let parts = parts.collect();
        assert_eq!(reading.offset(), bytes.len() as u64);
        parts
    }

    #[test]
    fn a_recording_ends_with_the_node() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("node1.rec");
        record(&file, 1 << 20, 2_000).expect("recorded");
        let parts = parts(&file);
        // The header, the ticks, two intermediate states, the final state and the end marker.
        assert_eq!(parts.len(), 1 + 2_000 + 2 + 1 + 1);
        assert!(matches!(parts.last(), Some(Part::End)));
    }

    #[test]
    fn a_recording_that_is_there_is_kept() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("node1.rec");
        record(&file, 1 << 20, 3).expect("recorded");
        record(&file, 1 << 20, 5).expect("recorded");
        assert_eq!(parts(&file).len(), 1 + 3 + 2);
        assert_eq!(
            parts(&directory.path().join("node1.rec.1")).len(),
            1 + 5 + 2
        );
    }

    #[test]
    fn a_recording_that_is_long_enough_ends() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("node1.rec");
        record(&file, 4_096, 2_000).expect("recorded");
        let len = std::fs::metadata(&file).expect("a file").len();
        assert!(len <= 4_096, "{len}");
        assert!(matches!(parts(&file).last(), Some(Part::Input(_))));
    }

    #[test]
    fn a_file_that_cannot_be_made_is_named() {
        let text = record(Path::new("/nowhere/node1.rec"), 1, 1).expect_err("no such directory");
        assert!(text.to_string().contains("/nowhere/node1.rec"), "{text}");
    }
}
