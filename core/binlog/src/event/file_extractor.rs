//! Extracts the bytes of one binlog file from a dump that starts with that file.

use super::{Checksum, HEADER_LEN, Header, MAGIC, Rotate, flags, kind};

/// Drops the artificial events that a source generates for replicas, and detects the end of the
/// file.
#[derive(Debug)]
pub struct FileExtractor {
    name: String,
    has_begun: bool,
    is_resuming: bool,
    /// The remaining length of a split event, and whether it belongs to the file.
    rest: (usize, bool),
}

impl FileExtractor {
    /// Creates an extractor for the named file.
    pub fn new(name: &str) -> FileExtractor {
        FileExtractor {
            name: name.to_owned(),
            has_begun: false,
            is_resuming: false,
            rest: (0, false),
        }
    }

    /// Creates an extractor for a dump that starts inside the named file. It omits the magic number
    /// and the FORMAT_DESCRIPTION that such a dump repeats.
    pub fn resuming(name: &str) -> FileExtractor {
        FileExtractor {
            has_begun: true,
            is_resuming: true,
            ..FileExtractor::new(name)
        }
    }

    /// Appends the bytes that belong to the file to `out`. Returns true once the file has ended.
    /// Events may be split, but not inside a header; artificial events must have a checksum.
    pub fn take(&mut self, mut events: &[u8], out: &mut Vec<u8>) -> bool {
        while !events.is_empty() {
            if self.rest.0 == 0 {
                let head = Header::parse(events).expect("the stream is not cut inside a header");
                let is_made_up = head.flags & flags::ARTIFICIAL != 0
                    || matches!(head.kind, kind::HEARTBEAT | kind::HEARTBEAT_V2)
                    || self.is_resuming && head.kind == kind::FORMAT_DESCRIPTION;
                if is_made_up && head.kind == kind::ROTATE && self.ends_at(events) {
                    return true;
                }
                self.rest = (head.len as usize, !is_made_up);
                if !is_made_up && !self.has_begun {
                    self.has_begun = true;
                    out.extend_from_slice(&MAGIC);
                }
            }
            let (len, belongs) = self.rest;
            let (part, behind) = events.split_at(len.min(events.len()));
            if belongs {
                out.extend_from_slice(part);
            }
            (self.rest.0, events) = (len - part.len(), behind);
        }
        false
    }

    /// Whether this ROTATE names another file.
    fn ends_at(&self, events: &[u8]) -> bool {
        let len = super::event_len(events).max(HEADER_LEN);
        let rotate = events
            .get(..len)
            .map(|event| Rotate::parse(event, Checksum::Crc32));
        !matches!(rotate, Some(Ok(rotate)) if rotate.file == self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{make, make_rotate};
    use super::*;

    #[test]
    fn file_is_what_was_not_made_up_wherever_the_dump_is_cut() {
        let event = |kind, body: &[u8]| {
            let head = Header {
                kind,
                next_position: 7,
                ..Header::default()
            };
            make(head, body, true)
        };
        let own = [
            event(kind::FORMAT_DESCRIPTION, b"format"),
            event(kind::QUERY, &[7; 300]),
            event(kind::ROTATE, b"\x04\0\0\0\0\0\0\0binlog.000002"),
        ];
        let (first, second) = (
            make_rotate(1, "binlog.000001", 4, true),
            make_rotate(1, "binlog.000002", 4, true),
        );
        let heartbeat = event(kind::HEARTBEAT, b"binlog.000001");
        let before = [&first, &own[0], &heartbeat, &own[1]].map(|part| &part[..]);
        let before = before.concat();
        let behind = [&own[2], &second, &own[0]].map(|part| &part[..]).concat();
        let file = [&MAGIC[..], &own.concat()].concat();
        // In the middle of the long event.
        let end = before.len();
        for cut in [end, end - 1, end - 250] {
            let (mut out, mut cuts) = (Vec::new(), FileExtractor::new("binlog.000001"));
            assert!(!cuts.take(&before[..cut], &mut out));
            assert!(cuts.take(&[&before[cut..], &behind].concat(), &mut out));
            assert!(out == file, "cut at {cut}");
        }
    }
}
