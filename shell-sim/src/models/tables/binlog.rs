//! Replaces the content of each transaction in a dump with that of the table model.

use kingbus_binlog::event::{Checksum, FormatDescription, HEADER_LEN, Header, clock, kind};
use kingbus_binlog::scn::Scn;
use kingbus_fixtures::binlog::event;

use super::{Logged, NAMES, Row, Tables};
use crate::models::source::events::query;

/// The offset of the flags in MariaDB's GTID event. The lowest says that there is a single statement.
const MARIADB_FLAGS: usize = HEADER_LEN + 12;
const TYPE_INT: u8 = 3;

#[derive(Default)]
pub struct Rewriter {
    /// The start of an event.
    received: Vec<u8>,
    number: u64,
    has_checksums: bool,
}

impl Rewriter {
    /// Keeps the events that identify transactions.
    pub fn take(&mut self, bytes: &[u8], tables: &Tables, out: &mut Vec<u8>) {
        let mut received = std::mem::take(&mut self.received);
        received.extend_from_slice(bytes);
        let mut rest = &received[..];
        while let Some(head) = Header::parse(rest)
            && let Some(event) = rest.split_off(..head.len as usize)
        {
            match head.kind {
                kind::IGNORABLE => {
                    self.number = clock(event).map_or(self.number, |scn| Scn(scn).number());
                    out.extend(event);
                }
                kind::FORMAT_DESCRIPTION => {
                    let format = FormatDescription::parse(event).expect("it was stored");
                    self.has_checksums = format.checksum == Checksum::Crc32;
                    out.extend(event);
                }
                kind::GTID | kind::GTID_TAGGED | kind::MARIADB_GTID => {
                    let content = &tables.transactions[(self.number - tables.origin) as usize];
                    self.number += 1;
                    self.put_transaction(head.kind, event, content, out);
                }
                _ => {}
            }
        }
        self.received = rest.to_vec();
    }

    fn put_transaction(&self, gtid_kind: u8, gtid: &[u8], content: &[Logged], out: &mut Vec<u8>) {
        let is_standalone = matches!(content, [Logged::Ddl(_) | Logged::Incident]);
        let start = out.len();
        out.extend(gtid);
        if gtid_kind == kind::MARIADB_GTID {
            out[start + MARIADB_FLAGS] = is_standalone.into();
            // Without its flag, an XID would be read as further flags.
            out[start + MARIADB_FLAGS + 1..].fill(0);
        }
        let mut put = |kind, body: &[u8]| out.extend(event(kind, body, 0, self.has_checksums));
        if !is_standalone {
            put(kind::QUERY, &query(b"BEGIN"));
        }
        for logged in content {
            match logged {
                Logged::Ddl(text) | Logged::Query(text) => {
                    put(kind::QUERY, &query(text.as_bytes()))
                }
                Logged::Incident => put(kind::INCIDENT, &[1, 0, 0]),
                Logged::Row {
                    table,
                    width,
                    before,
                    after,
                } => {
                    let id = NAMES
                        .iter()
                        .position(|name| name == table)
                        .expect("a table") as u8;
                    let kind = match (&before[..], &after[..]) {
                        ([], _) => kind::WRITE_ROWS,
                        (_, []) => kind::DELETE_ROWS,
                        _ => kind::UPDATE_ROWS,
                    };
                    put(kind::TABLE_MAP, &table_map(id, table, *width));
                    put(kind, &rows(id, *width, [before, after]));
                }
            }
        }
        if !is_standalone {
            put(kind::XID, &[0; 8]);
        }
    }
}

/// It has no column names, as with MySQL's default settings.
fn table_map(id: u8, name: &str, width: usize) -> Vec<u8> {
    let head = [id, 0, 0, 0, 0, 0, 0, 0, 1, b'd', 0, name.len() as u8];
    [
        &head,
        name.as_bytes(),
        &[0, width as u8],
        &vec![TYPE_INT; width],
        &[0, 0],
    ]
    .concat()
}

fn rows(id: u8, width: usize, images: [&Row; 2]) -> Vec<u8> {
    let images = images.into_iter().filter(|image| !image.is_empty());
    let mut body = vec![id, 0, 0, 0, 0, 0, 1, 0, 2, 0, width as u8];
    body.extend(images.clone().map(|image| (1 << image.len()) - 1));
    for image in images {
        body.push(0);
        body.extend(image.iter().flat_map(|value| value.to_le_bytes()));
    }
    body
}
