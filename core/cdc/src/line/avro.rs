//! Writes the Avro envelope of a row, in the order of `connect/source.json` and `connect/envelope.json`.

use kingbus_rows::avro::{put_branch, put_bytes, put_long};
use kingbus_rows::table_map::Table;

use super::debezium::{VERSION, snapshot_state};
use super::{Lines, put_gtid};

impl Lines {
    /// Encodes the fields from `server_id` to `file`.
    pub(super) fn make_avro_head(&mut self) {
        let head = &mut self.head;
        head.clear();
        if let Some(gtid) = self.transaction.gtid {
            put_gtid(head, gtid, &mut self.tsid);
        }
        let gtid = head.split_off(0);
        put_long(head, self.transaction.server_id.into());
        put_optional_text(head, self.transaction.gtid.map(|_| &gtid[..]));
        put_bytes(head, self.file.as_bytes());
    }

    /// Appends the fields after the images.
    pub(super) fn put_avro_origin(&self, out: &mut Vec<u8>, table: &Table, op: &str) {
        let us = self.transaction.committed_us;
        let [ms, us, ns] = [us / 1_000, us, us.saturating_mul(1_000)].map(u64::cast_signed);
        for text in [VERSION, "mysql", &self.server_name] {
            put_bytes(out, text.as_bytes());
        }
        put_long(out, ms);
        put_branch(out, false, true);
        put_bytes(out, snapshot_state(self.is_reading).as_bytes());
        put_bytes(out, table.database.as_bytes());
        put_nulls(out, ["sequence"]);
        put_optional_longs(out, [us, ns]);
        put_optional_text(out, Some(table.name.as_bytes()));
        out.extend_from_slice(&self.head);
        put_long(out, self.place.0.into());
        put_long(out, self.place.1.cast_signed());
        put_nulls(out, ["thread", "query", "transaction"]);
        put_bytes(out, op.as_bytes());
        put_optional_longs(out, [ms, us, ns]);
    }
}

fn put_nulls<const N: usize>(out: &mut Vec<u8>, fields: [&str; N]) {
    for _ in fields {
        put_branch(out, true, false);
    }
}

fn put_optional_longs<const N: usize>(out: &mut Vec<u8>, numbers: [i64; N]) {
    for number in numbers {
        put_branch(out, false, false);
        put_long(out, number);
    }
}

fn put_optional_text(out: &mut Vec<u8>, text: Option<&[u8]>) {
    put_branch(out, text.is_none(), false);
    if let Some(text) = text {
        put_bytes(out, text);
    }
}
