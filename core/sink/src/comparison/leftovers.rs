//! Decides whether and how a row that only the topic has can be deleted.

use bytes::Bytes;
use kingbus_api::sink_tables::DifferenceKind;
use kingbus_cdc::ColumnRules;
use kingbus_schema::Name;
use kingbus_schema::filter::TableRules;

use super::index::{Digest, Entry};
use super::message::{Meaning, column_names, key_columns, key_format, key_text};
use super::partitioner::partition_of;
use super::writer::{Writer, rules_fingerprint};
use super::{Codec, Comparison, Error, Stamp, TopicRecord, is_foreign};

/// Stands for a key that may have a hidden value.
const WITHHELD_KEY: &str = "(key withheld)";

/// The encoded delete of a row that only the topic has.
#[derive(Clone, Debug)]
pub struct Leftover {
    pub key: Bytes,
    pub value: Bytes,
    /// Whether a consumer may also apply it to a row that exists, because it ignores case or accents, or
    /// because the key has changed.
    pub may_delete_other_row: bool,
}

/// What a table's deletes must not reveal.
#[derive(Clone, Debug)]
pub struct HiddenColumns {
    pub rules: TableRules,
    /// The columns that are known not to be hidden.
    pub visible: Vec<String>,
}

impl HiddenColumns {
    /// Returns `None` if no rule applies to the table.
    pub fn of(rules: &ColumnRules, table: &Name) -> Option<HiddenColumns> {
        Some(HiddenColumns {
            rules: rules.of(table)?,
            visible: rules.visible_columns(table),
        })
    }
}

impl Comparison {
    /// Takes the topic's next records a second time, and returns the deletes that are safe to send. They must
    /// pass the filter too. `hidden` is as of the end of the table's read.
    pub fn sweep(
        &mut self,
        records: &[TopicRecord],
        codec: &dyn Codec,
        at: Stamp,
        hidden: Option<&HiddenColumns>,
    ) -> Result<Vec<Leftover>, Error> {
        let mut deletes = Vec::new();
        for record in records {
            let Some(writer) = self.take_leftover(record, codec)? else {
                continue;
            };
            let hidden = hidden.filter(|hidden| self.may_reveal(record, hidden.rules, codec));
            let visible = hidden.map(|hidden| &*hidden.visible);
            let delete = if visible.is_some_and(|visible| !has_visible_key(record, visible, codec))
            {
                self.note(DifferenceKind::Leftover, || WITHHELD_KEY.to_owned());
                Err("their keys may have values that the sink now excludes or masks")
            } else {
                self.note(DifferenceKind::Leftover, || key_text(&record.key, codec));
                self.check_delete(record, writer, codec).and_then(|()| {
                    codec
                        .delete(&record.value, at, visible)
                        .ok_or("they cannot be decoded")
                })
            };
            match delete {
                Ok(value) => deletes.push(Leftover {
                    key: record.key.clone(),
                    value,
                    may_delete_other_row: !record.key.is_empty()
                        && (self.note_spelling(&record.key, true, codec)?.are_several
                            || self.has_old_key(record, codec)),
                }),
                Err(reason) => {
                    self.differences.undeletable += 1;
                    self.differences
                        .undeletable_reason
                        .get_or_insert_with(|| reason.to_owned());
                }
            }
        }
        Ok(deletes)
    }

    /// Returns who wrote a record, if it is a leftover that is not another producer's.
    fn take_leftover(
        &mut self,
        record: &TopicRecord,
        codec: &dyn Codec,
    ) -> Result<Option<Writer>, Error> {
        let meaning = || Meaning::of(&record.value, &self.request.table, codec);
        let writer = Writer::of(record.sink.as_deref(), &self.sink);
        if record.key.is_empty()
            && let Some(count @ 1..) = &mut self.keyless_leftovers
        {
            let meaning = meaning();
            let is_leftover = meaning.may_be_row() && !is_foreign(record, writer, meaning);
            *count -= u64::from(is_leftover);
            return Ok(is_leftover.then_some(writer));
        }
        let slot = self
            .index
            .find(Digest::of(self.salt, record.partition, &record.key))?;
        let Some(entry) = slot
            .entry
            .filter(|entry| entry.is_leftover && entry.offset == record.offset)
        else {
            return Ok(None);
        };
        self.index.put(
            &slot,
            Entry {
                is_leftover: false,
                ..entry
            },
        )?;
        self.leftovers -= 1;
        let is_foreign = is_foreign(record, writer, meaning());
        self.unexplained += u64::from(is_foreign);
        Ok((!is_foreign).then_some(writer))
    }

    /// Whether a record may have a value that is now hidden. Its delete would publish that value again.
    fn may_reveal(&self, record: &TopicRecord, rules: TableRules, codec: &dyn Codec) -> bool {
        if rules_fingerprint(record.sink.as_deref()) != Some(rules.fingerprint) {
            return true;
        }
        rules.may_hide_renamed
            && column_names(&record.value, codec)
                .is_none_or(|names| names.iter().any(|name| !self.columns.contains(name)))
    }

    /// A consumer may identify a row by its columns, so the delete of a key in an old partition or format
    /// could remove the row that it has under its new one. Sending the row again repairs that only within a
    /// partition.
    fn check_delete(
        &self,
        record: &TopicRecord,
        writer: Writer,
        codec: &dyn Codec,
    ) -> Result<(), &'static str> {
        if writer != Writer::ThisSink {
            return Err("nothing proves that this sink wrote them");
        }
        if !record.key.is_empty() && record.partition != partition_of(&record.key, self.partitions)
        {
            return Err("they were written before partitions were added");
        }
        if self.partitions > 1 && self.has_old_key(record, codec) {
            return Err(
                "the columns or the schema of the key have changed, and the topic has several partitions",
            );
        }
        Ok(())
    }

    fn has_old_key(&self, record: &TopicRecord, codec: &dyn Codec) -> bool {
        self.key_format.is_some() && key_format(&record.key, codec) != self.key_format
    }
}

fn has_visible_key(record: &TopicRecord, visible: &[String], codec: &dyn Codec) -> bool {
    key_columns(&record.key, codec)
        .is_some_and(|names| names.iter().all(|name| visible.contains(name)))
}
