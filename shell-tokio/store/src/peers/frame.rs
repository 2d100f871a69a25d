//! Reads and writes the frames exchanged between nodes. All numbers are little endian:
//!
//! ```text
//! length u32 | parts u32 | CRC32C u32 of these 8 bytes and of the list
//! the list, for each part: length u32 | CRC32C u32
//! the parts, one after the other: `length` bytes
//! ```
//!
//! A frame of length 0 is a keepalive. The first part is the message header and the others are
//! payloads. Payloads carry their checksums from the log, so these are not recomputed for each
//! receiver, nor again when the receiver stores them.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kingbus_base::buffers::Buffers;
use kingbus_base::checksum::crc32c_append;
use kingbus_node::envelope::MESSAGE_ENTRIES_MAX;
use kingbus_node::links::{Channel, SHORT_FRAME_BYTES_MAX, SILENT_MS};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use super::meters::Gauge;
use super::tag;
use crate::disk::Stored;

/// Maximum frame size. A message holds up to 1 MiB of entries, or a single larger entry.
pub(crate) const FRAME_BYTES_MAX: usize = 16 << 20;

/// Maximum number of parts in a frame.
const PARTS_MAX: usize = 1 + MESSAGE_ENTRIES_MAX;

const COUNTS_LEN: usize = 8;
const PART_LEN: usize = 8;

/// Read size, small enough for the data to still be in the CPU cache when it is checksummed.
const READ_BYTES_MAX: usize = 64 << 10;

/// Maximum slices per vectored write.
const SLICES_MAX: usize = 64;

/// A batch of frames to write, without copying.
#[derive(Debug, Default)]
pub(crate) struct Outgoing {
    parts: VecDeque<Bytes>,
}

impl Outgoing {
    /// Adds a keepalive frame.
    pub(crate) fn keepalive(&mut self) {
        self.add(&[]);
    }

    /// Adds a frame with this header and these payloads.
    pub(crate) fn frame(&mut self, head: Bytes, mut payloads: Vec<Stored>) {
        payloads.insert(0, Stored::new(head));
        self.add(&payloads);
    }

    fn add(&mut self, parts: &[Stored]) {
        let len: usize = parts.iter().map(|part| part.bytes.len()).sum();
        assert!(len <= FRAME_BYTES_MAX, "a longer frame is not queued");
        assert!(parts.len() <= PARTS_MAX, "a message has no more entries");
        let mut list = BytesMut::with_capacity(COUNTS_LEN + 4 + parts.len() * PART_LEN);
        list.put_u32_le(len as u32);
        list.put_u32_le(parts.len() as u32);
        list.put_u32_le(0);
        for part in parts {
            list.put_u32_le(part.bytes.len() as u32);
            list.put_u32_le(part.crc);
        }
        let crc = list_crc(&list[..COUNTS_LEN], &list[COUNTS_LEN + 4..]);
        list[COUNTS_LEN..COUNTS_LEN + 4].copy_from_slice(&crc.to_le_bytes());
        self.parts.push_back(list.freeze());
        let bytes = parts.iter().map(|part| part.bytes.clone());
        self.parts.extend(bytes.filter(|bytes| !bytes.is_empty()));
    }

    pub(crate) fn parts(&self) -> impl Iterator<Item = &Bytes> {
        self.parts.iter()
    }

    /// Whether everything has been written.
    pub(crate) fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// Writes as much as one vectored write accepts.
    pub(crate) async fn write_some<W: AsyncWrite + Unpin>(&mut self, to: &mut W) -> io::Result<()> {
        let slices: Vec<IoSlice<'_>> = self
            .parts
            .iter()
            .take(SLICES_MAX)
            .map(|part| IoSlice::new(part))
            .collect();
        let mut written = to.write_vectored(&slices).await?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        while let Some(first) = self.parts.front_mut() {
            let step = written.min(first.len());
            first.advance(step);
            written -= step;
            if !first.is_empty() {
                break;
            }
            self.parts.pop_front();
        }
        Ok(())
    }
}

/// A received frame.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Incoming {
    /// The concatenated parts. Empty for a keepalive.
    pub bytes: Bytes,
    /// The checksums of the payloads.
    pub crcs: Vec<u32>,
}

/// Reads a frame, and reports the progress of one with data. Fails with `TimedOut` if nothing
/// arrives for the link's idle timeout. A long frame on a slow link may take longer than that in
/// total.
pub(crate) async fn read<R: AsyncRead + Unpin>(
    from: &mut R,
    buffers: &Buffers,
    gauge: &Gauge,
) -> io::Result<Incoming> {
    let (len, list) = within(gauge, read_list(from)).await?;
    // Align the first payload, because it is written to the log straight from this buffer.
    let mut bytes = buffers.take(len, head_len(&list));
    let mut parts = Parts::new(&list);
    while bytes.len() < len {
        let checked = bytes.len();
        let mut next = (&mut *from).take((len - checked).min(READ_BYTES_MAX) as u64);
        if within(gauge, next.read_buf(bytes.memory())).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        parts.check(&bytes[checked..])?;
        let left = len - bytes.len();
        if bytes[0] == tag::BULK || len > SHORT_FRAME_BYTES_MAX && bytes[0] != tag::REPORT {
            gauge.received(Channel::Bulk, left);
        } else if list.len() > PART_LEN || bytes[0] == tag::COMPRESSED {
            gauge.received(Channel::Short, left);
        }
    }
    Ok(Incoming {
        bytes: buffers.share(bytes),
        crcs: parts.payloads()?,
    })
}

/// Reads the frame header. Returns the total length of the parts, and the part list.
async fn read_list<R: AsyncRead + Unpin>(from: &mut R) -> io::Result<(usize, Vec<u8>)> {
    let mut counts = [0; COUNTS_LEN];
    from.read_exact(&mut counts).await?;
    let [mut len, mut parts] = [0; 2];
    for (to, word) in [&mut len, &mut parts]
        .into_iter()
        .zip(counts.chunks_exact(4))
    {
        *to = u32::from_le_bytes(word.try_into().expect("four bytes")) as usize;
    }
    if len > FRAME_BYTES_MAX || parts > PARTS_MAX {
        return Err(wrong(format!(
            "frame too large: {len} bytes in {parts} parts; the limit is {FRAME_BYTES_MAX} bytes in \
             {PARTS_MAX} parts"
        )));
    }
    let crc = from.read_u32_le().await?;
    let mut list = vec![0; parts * PART_LEN];
    from.read_exact(&mut list).await?;
    if list_crc(&counts, &list) != crc {
        return Err(wrong("frame checksum mismatch".to_owned()));
    }
    Ok((len, list))
}

/// Returns the length of the first part.
fn head_len(mut list: &[u8]) -> usize {
    list.try_get_u32_le().unwrap_or(0) as usize
}

/// Applies the idle timeout to a read.
async fn within<T>(gauge: &Gauge, reading: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::pin!(reading);
    if let Ok(read) = timeout(Duration::from_millis(SILENT_MS), &mut reading).await {
        return read;
    }
    gauge.set_silent(true);
    let rest = Duration::from_millis(gauge.idle_ms_max() - SILENT_MS);
    let read = timeout(rest, reading).await;
    gauge.set_silent(false);
    read.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

/// Verifies a frame's parts against the part list as they arrive.
struct Parts<'a> {
    /// List entries of the parts not yet started.
    list: &'a [u8],
    /// The current part's remaining bytes, expected checksum and running checksum.
    left: usize,
    wanted: u32,
    crc: u32,
    /// Checksums of the parts started so far.
    crcs: Vec<u32>,
}

impl Parts<'_> {
    fn new(list: &[u8]) -> Parts<'_> {
        Parts {
            list,
            left: 0,
            wanted: 0,
            crc: 0,
            crcs: Vec::with_capacity(list.len() / PART_LEN),
        }
    }

    /// Verifies the next bytes.
    fn check(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            if self.left == 0 {
                self.begin_part()?;
            }
            let (now, later) = bytes.split_at(bytes.len().min(self.left));
            self.crc = crc32c_append(self.crc, now);
            self.left -= now.len();
            bytes = later;
        }
        Ok(())
    }

    fn begin_part(&mut self) -> io::Result<()> {
        self.end_part()?;
        if self.list.is_empty() {
            return Err(wrong("the frame is longer than its parts".to_owned()));
        }
        self.left = self.list.get_u32_le() as usize;
        (self.wanted, self.crc) = (self.list.get_u32_le(), 0);
        self.crcs.push(self.wanted);
        Ok(())
    }

    fn end_part(&self) -> io::Result<()> {
        match self.left == 0 && self.crc == self.wanted {
            true => Ok(()),
            false => Err(wrong("checksum mismatch in a frame part".to_owned())),
        }
    }

    /// Finishes verification and returns the checksums of all parts but the first.
    fn payloads(mut self) -> io::Result<Vec<u32>> {
        while !self.list.is_empty() {
            self.begin_part()?;
        }
        self.end_part()?;
        Ok(self.crcs.split_off(self.crcs.len().min(1)))
    }
}

fn list_crc(counts: &[u8], list: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(counts), list)
}

fn wrong(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gauge() -> Gauge {
        std::sync::Arc::new(crate::peers::Meters::default()).open(Default::default())
    }

    async fn wire(frames: &[&[&'static [u8]]]) -> Vec<u8> {
        let mut out = Outgoing::default();
        for parts in frames {
            match parts {
                [] => out.keepalive(),
                [head, payloads @ ..] => {
                    let payloads = payloads.iter().map(|part| Bytes::from_static(part));
                    let head = Bytes::from_static(head);
                    out.frame(head, payloads.map(Stored::new).collect());
                }
            }
        }
        let mut wire = Vec::new();
        while !out.is_empty() {
            out.write_some(&mut wire).await.expect("written");
        }
        wire
    }

    #[tokio::test]
    async fn frames_read_back() {
        let wire = wire(&[&[b"head", b"", b"body"], &[], &[b"next"]]).await;
        let mut from = &wire[..];
        let crcs = vec![0, crc32c::crc32c(b"body")];
        for (bytes, crcs) in [("headbody", crcs), ("", vec![]), ("next", vec![])] {
            let bytes = Bytes::from(bytes);
            assert_eq!(
                read(&mut from, &Buffers::default(), &gauge())
                    .await
                    .expect("read"),
                Incoming { bytes, crcs }
            );
        }
        assert_eq!(
            read(&mut from, &Buffers::default(), &gauge())
                .await
                .expect_err("end")
                .kind(),
            io::ErrorKind::UnexpectedEof
        );
    }

    /// Part boundaries do not coincide with read boundaries.
    #[tokio::test]
    async fn a_frame_is_checked_over_several_reads() {
        static LONG: [u8; READ_BYTES_MAX * 3 / 2] = [7; READ_BYTES_MAX * 3 / 2];
        let mut sent = wire(&[&[b"head", &LONG, b"", &LONG]]).await;
        let crc = crc32c::crc32c(&LONG);
        let frame = read(&mut &sent[..], &Buffers::default(), &gauge()).await;
        assert_eq!(frame.expect("a frame").crcs, [crc, 0, crc]);
        *sent.last_mut().expect("bytes") ^= 1;
        let frame = read(&mut &sent[..], &Buffers::default(), &gauge()).await;
        assert_eq!(
            frame.expect_err("altered").kind(),
            io::ErrorKind::InvalidData
        );
    }

    #[test]
    fn parts_are_as_long_as_the_frame() {
        let list = [3_u32, crc32c::crc32c(b"abc")]
            .map(u32::to_le_bytes)
            .concat();
        for (bytes, right) in [(&b"abc"[..], true), (b"ab", false), (b"abcd", false)] {
            let mut parts = Parts::new(&list);
            let checked = parts.check(bytes).and_then(|()| parts.payloads());
            assert_eq!(checked.is_ok(), right, "{bytes:?}");
        }
    }

    #[tokio::test]
    async fn slow_frame_is_waited_for_and_a_silent_one_is_not() {
        let sent = wire(&[&[b"head", &[7; 64]]]).await;
        let silence_max = Duration::from_millis(gauge().idle_ms_max());
        let pause = silence_max * 3 / 2 / sent.len() as u32;
        let (mut from, mut to) = tokio::io::duplex(8);
        tokio::spawn(async move {
            for byte in &sent {
                tokio::time::sleep(pause).await;
                to.write_all(&[*byte]).await.expect("taken");
            }
            std::future::pending::<()>().await;
        });
        let buffers = Buffers::default();
        let read = super::read(&mut from, &buffers, &gauge()).await;
        assert_eq!(read.expect("a frame").bytes.len(), 68);
        let read = super::read(&mut from, &buffers, &gauge()).await;
        assert_eq!(read.expect_err("silence").kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn altered_and_too_long_frames_are_refused() {
        let sent = wire(&[&[b"abc", b"def"]]).await;
        for at in 0..sent.len() {
            let mut bytes = sent.clone();
            bytes[at] ^= 1;
            // A corrupted length may make the reader wait for more bytes.
            bytes.extend_from_slice(&[0; 16 << 10]);
            let error = read(&mut &bytes[..], &Buffers::default(), &gauge())
                .await
                .expect_err("refused");
            assert_eq!(error.kind(), io::ErrorKind::InvalidData, "byte {at}");
        }
        let error = read(&mut &[0xff; 8][..], &Buffers::default(), &gauge())
            .await
            .expect_err("refused");
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    }
}
