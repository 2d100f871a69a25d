//! Encodes the position that an exactly-once sink commits in each Kafka transaction, and recovers from it.
//!
//! The Raft log stores the position about once a second, so Kafka is usually ahead. After fencing, the last
//! record in the position topic says by how much.
//!
//! A snapshot's position has the real key of a row, so it is encrypted if the sink masks columns.

use bytes::Bytes;
use chacha20poly1305::aead::Aead as _;
use chacha20poly1305::{KeyInit as _, XChaCha20Poly1305, XNonce};
use hmac::Hmac;
use kingbus_api::stream_position::StreamPosition;
use kingbus_log::state::delivery::{CommitId, DeliveryChange, LAST_RECORDS_MAX, LastRecord};
use serde::{Deserialize, Serialize};
use sha2::Sha256;

use crate::lease::Acknowledged;
use crate::topic_watch::{TopicState, fingerprint};
use crate::worker::Assignment;

const NONCE_BYTES: usize = 24;

/// Later versions must be able to read it.
#[derive(Serialize, Deserialize)]
struct PositionRecord {
    commit: CommitId,
    position: String,
    /// Whether `position` is encrypted with the mask key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_encrypted: bool,
    /// Only those of this transaction. It does not start until all earlier ones are stored.
    changes: Vec<DeliveryChange>,
    /// The last record in each partition, unless it is stored. The next epoch skips these records, so it has
    /// to notice if Kafka has lost them. `None` before cluster version 7.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    last_records: Option<UnstoredRecords>,
}

/// By the fingerprint of the topic's name, and the partition.
pub(crate) type UnstoredRecords = Vec<((u32, i32), LastRecord)>;

pub(crate) enum Recovery {
    /// Nothing has committed after the known transaction.
    Current,
    Ahead(Acknowledged),
    /// The topic no longer says what has committed. It may still have an earlier position.
    Lost(Option<StreamPosition>),
}

pub(crate) fn encode(
    commit: CommitId,
    reached: Acknowledged,
    last_records: Option<UnstoredRecords>,
    mask_key: Option<&str>,
) -> Bytes {
    let position = reached.position.to_string();
    let key = mask_key.filter(|_| reached.position.progress.is_some());
    let record = PositionRecord {
        commit,
        position: key.map(|key| encrypt(key, &position)).unwrap_or(position),
        is_encrypted: key.is_some(),
        changes: reached.changes,
        last_records,
    };
    record.to_bytes()
}

/// Completes a batch's position record, once the brokers have said where its other records are.
pub fn with_last_records(position_record: &[u8], written: &[TopicState]) -> Bytes {
    let mut record: PositionRecord =
        serde_json::from_slice(position_record).expect("the sink wrote it");
    if let Some(all) = &mut record.last_records {
        for state in written {
            let (name, records) = (fingerprint(&state.name), state.last_records.iter());
            all.extend(records.map(|(partition, last)| ((name, *partition), *last)));
        }
        all.drain(..all.len().saturating_sub(LAST_RECORDS_MAX));
    }
    record.to_bytes()
}

/// Compares the last committed record with the last transaction that is known to have committed.
pub(crate) fn recover(
    stored: &Assignment,
    known: CommitId,
    last: Option<&[u8]>,
    mask_key: Option<&str>,
) -> Recovery {
    let Ok(record) = last
        .map(serde_json::from_slice::<PositionRecord>)
        .transpose()
    else {
        return Recovery::Lost(None);
    };
    match record {
        None if known.number == 0 => Recovery::Current,
        Some(record) if record.commit == known => Recovery::Current,
        Some(record) if record.commit < known && known.number == 0 => Recovery::Current,
        Some(record) if record.commit < known => Recovery::Lost(record.position(mask_key)),
        Some(record) if record.commit.sequence == known.sequence => record.adopt(stored, mask_key),
        // A record of a later epoch means that a forced recovery has truncated the Raft log.
        Some(_) | None => Recovery::Lost(None),
    }
}

impl PositionRecord {
    fn to_bytes(&self) -> Bytes {
        serde_json::to_vec(self).expect("it has no maps").into()
    }

    fn position(&self, mask_key: Option<&str>) -> Option<StreamPosition> {
        if self.is_encrypted {
            return StreamPosition::of_stream(&decrypt(mask_key?, &self.position)?);
        }
        StreamPosition::of_stream(&self.position)
    }

    fn adopt(self, stored: &Assignment, mask_key: Option<&str>) -> Recovery {
        let Some(mut position) = self.position(mask_key) else {
            return Recovery::Lost(None);
        };
        let mut changes = self.changes;
        if let Some(records) = self.last_records.filter(|all| !all.is_empty()) {
            let records = records.into_iter().map(|(key, last)| (key, Some(last)));
            changes.push(DeliveryChange::SetLastRecords(records.collect()));
        }
        let in_doubt = stored.delivery.in_doubt;
        if in_doubt.is_some_and(|in_doubt| in_doubt.is_renumbered) {
            position.lines = 0;
        }
        // A read that is stored after those marks would repair them, although it started before.
        if in_doubt.is_some_and(|in_doubt| in_doubt.has_later_marks) {
            for change in &mut changes {
                if let DeliveryChange::StartRead { .. } = change {
                    *change = DeliveryChange::AbandonReads;
                }
            }
        }
        Recovery::Ahead(Acknowledged { position, changes })
    }
}

/// The core has no random numbers, so the nonce is a keyed hash of the text.
fn encrypt(mask_key: &str, text: &str) -> String {
    let nonce = &derive(mask_key, "nonce", text)[..NONCE_BYTES];
    let encrypted = cipher(mask_key).encrypt(XNonce::from_slice(nonce), text.as_bytes());
    hex::encode([nonce, &encrypted.expect("it is short")].concat())
}

fn decrypt(mask_key: &str, text: &str) -> Option<String> {
    let bytes = hex::decode(text).ok()?;
    let (nonce, encrypted) = bytes.split_at_checked(NONCE_BYTES)?;
    let plain = cipher(mask_key).decrypt(XNonce::from_slice(nonce), encrypted);
    String::from_utf8(plain.ok()?).ok()
}

fn cipher(mask_key: &str) -> XChaCha20Poly1305 {
    XChaCha20Poly1305::new(&derive(mask_key, "key", "").into())
}

/// It uses the mask key as the message, so that no row's value can be hashed to the result.
fn derive(mask_key: &str, purpose: &str, text: &str) -> [u8; 32] {
    use hmac::Mac;
    let label = format!("kingbus position {purpose}");
    let mac =
        <Hmac<Sha256> as Mac>::new_from_slice(label.as_bytes()).expect("a key can have any length");
    mac.chain_update(mask_key)
        .chain_update([0])
        .chain_update(text)
        .finalize()
        .into_bytes()
        .into()
}
