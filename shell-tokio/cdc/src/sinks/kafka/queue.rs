//! Queues records in librdkafka. The `rdkafka` crate would copy each value, and search all topics by name.
#![allow(unsafe_code, reason = "the rdkafka crate does not expose these calls")]

use std::cell::RefCell;
use std::collections::HashMap;
use std::ops::Deref;
use std::ptr::{null, null_mut, without_provenance_mut};
use std::time::Duration;

use bytes::Bytes;
use kingbus_sink::Header;
use rdkafka::bindings::rd_kafka_vtype_t::*;
use rdkafka::bindings::*;
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::producer::{Producer as _, ThreadedProducer};

use super::client::Callbacks;
use super::error::Error;
use super::native::{Owned, c_string, ms};

/// The header with a record's ID.
pub(super) const ID_HEADER: &str = "kingbus.id";
const TOPICS_MAX: usize = 10_000;

/// The fields must be dropped in this order.
pub(super) struct Queue {
    topics: RefCell<HashMap<String, Owned<rd_kafka_topic_t>>>,
    producer: ThreadedProducer<Callbacks>,
    /// The values that the library may still read.
    values: RefCell<Vec<Bytes>>,
}

/// An empty key or value is sent as null.
#[derive(Default)]
pub(super) struct Message<'a> {
    pub(super) topic: &'a str,
    /// `None` if the key decides.
    pub(super) partition: Option<i32>,
    pub(super) key: &'a [u8],
    pub(super) value: Bytes,
    pub(super) headers: &'a [Header],
    pub(super) id: Option<&'a str>,
}

impl Queue {
    pub(super) fn new(producer: ThreadedProducer<Callbacks>) -> Queue {
        Queue {
            topics: RefCell::default(),
            producer,
            values: RefCell::default(),
        }
    }

    /// `index` comes back in the delivery report.
    pub(super) fn push(&self, message: Message<'_>, index: usize) -> Result<(), Error> {
        let topic = self.topic(message.topic)?;
        let [key, value] = [message.key, &message.value].map(|bytes| {
            if bytes.is_empty() {
                null()
            } else {
                bytes.as_ptr()
            }
        });
        let value_len = message.value.len();
        self.values.borrow_mut().push(message.value);
        let own = message
            .headers
            .iter()
            .map(|(name, value)| (&**name, &value[..]));
        // SAFETY: each argument has the C type that its tag requires. The library copies the key and the
        // headers' bytes, and takes over `headers` only on success. `values` keeps the value alive.
        unsafe {
            let headers = rd_kafka_headers_new(message.headers.len() + 1);
            for (name, value) in own.chain(message.id.map(|id| (ID_HEADER, id.as_bytes()))) {
                rd_kafka_header_add(
                    headers,
                    name.as_ptr().cast(),
                    name.len() as isize,
                    value.as_ptr().cast(),
                    value.len() as isize,
                );
            }
            let code = Code::from(rd_kafka_producev(
                self.client().native_ptr(),
                RD_KAFKA_VTYPE_RKT,
                topic,
                RD_KAFKA_VTYPE_PARTITION,
                message.partition.unwrap_or(-1),
                RD_KAFKA_VTYPE_KEY,
                key,
                message.key.len(),
                RD_KAFKA_VTYPE_VALUE,
                value,
                value_len,
                RD_KAFKA_VTYPE_HEADERS,
                headers,
                RD_KAFKA_VTYPE_OPAQUE,
                without_provenance_mut::<u8>(index),
                RD_KAFKA_VTYPE_END,
            ));
            if code != Code::NoError {
                rd_kafka_headers_destroy(headers);
                return Err(code.into());
            }
        }
        Ok(())
    }

    /// Returns whether all records have been delivered or have failed. The crate's `flush` notices that
    /// only every 100 ms.
    pub(super) fn drain(&self, timeout: Duration) -> bool {
        // SAFETY: the handle is valid.
        let code = unsafe { rd_kafka_flush(self.client().native_ptr(), ms(timeout)) };
        let is_drained = Code::from(code) == Code::NoError;
        // A request whose records have failed may still be half sent.
        if is_drained && self.context().failed_records().is_none() {
            self.values.borrow_mut().clear();
        }
        is_drained
    }

    /// The handle is valid until the next call.
    fn topic(&self, name: &str) -> Result<*mut rd_kafka_topic_t, Error> {
        let mut topics = self.topics.borrow_mut();
        if let Some(topic) = topics.get(name) {
            return Ok(topic.as_ptr());
        }
        if topics.len() >= TOPICS_MAX {
            topics.clear();
        }
        // SAFETY: the library copies the name, and the handle is destroyed before the producer.
        let topic = unsafe {
            let topic = rd_kafka_topic_new(
                self.client().native_ptr(),
                c_string(name).as_ptr(),
                null_mut(),
            );
            Owned::new(topic, rd_kafka_topic_destroy)?
        };
        Ok(topics.entry(name.to_owned()).or_insert(topic).as_ptr())
    }
}

impl Deref for Queue {
    type Target = ThreadedProducer<Callbacks>;

    fn deref(&self) -> &Self::Target {
        &self.producer
    }
}
