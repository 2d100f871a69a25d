//! Wraps the parts of librdkafka that the `rdkafka` crate omits: the broker's error messages, authorized
//! operations and SASL extensions.
#![allow(unsafe_code, reason = "the rdkafka crate does not expose these calls")]

use std::ffi::{CStr, CString, c_char};
use std::ptr::null_mut;
use std::time::Duration;

use kingbus_sink::{Properties, TopicIdentity};
use rdkafka::bindings::*;
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::{ClientContext, Offset, TopicPartitionList};

use super::error::Error;

/// A client's handle, which is valid for as long as the client is borrowed.
pub(super) struct Native<'a>(&'a rdkafka::client::NativeClient);

pub(super) struct TopicDescription {
    pub(super) identity: TopicIdentity,
    /// Both are true if the broker does not say.
    pub(super) may_write: bool,
    pub(super) may_read: bool,
}

pub(super) struct NewTopic<'a> {
    pub(super) name: &'a str,
    /// -1 is the broker's default.
    pub(super) partitions: i32,
    pub(super) replicas: i32,
    pub(super) config: Properties,
    pub(super) is_dry_run: bool,
}

pub(super) enum Resource<'a> {
    Topic(&'a str),
    Broker(i32),
}

/// An object of the library, with its destructor.
pub(super) struct Owned<T>(*mut T, unsafe extern "C" fn(*mut T));

impl<'a> Native<'a> {
    pub(super) fn of(client: &'a rdkafka::client::Client<impl ClientContext>) -> Native<'a> {
        Native(client.native_client())
    }

    /// Returns the ID of the broker that takes admin requests, once any broker has sent metadata.
    pub(super) fn controller(&self, timeout: Duration) -> Option<i32> {
        // SAFETY: the handle is valid.
        Some(unsafe { rd_kafka_controllerid(self.0.ptr(), ms(timeout)) }).filter(|id| *id >= 0)
    }

    pub(super) fn set_token(
        &self,
        token: &str,
        expires_unix_ms: i64,
        extensions: &Properties,
    ) -> Result<(), Error> {
        let token = c_string(token);
        let extensions = Vec::from_iter(
            extensions
                .iter()
                .flat_map(|(name, value)| [c_string(name), c_string(value)]),
        );
        let mut pointers = Vec::from_iter(extensions.iter().map(|text| text.as_ptr()));
        let mut reason = [0; 256];
        // SAFETY: the library copies the strings, and terminates `reason` within its length.
        unsafe {
            let code = rd_kafka_oauthbearer_set_token(
                self.0.ptr(),
                token.as_ptr(),
                expires_unix_ms,
                c"kingbus".as_ptr(),
                pointers.as_mut_ptr(),
                pointers.len(),
                reason.as_mut_ptr(),
                reason.len(),
            );
            check(code, reason.as_ptr())
        }
    }

    /// Unlike a metadata request, it never has the broker create the topic.
    pub(super) fn describe_topic(
        &self,
        name: &str,
        timeout: Duration,
    ) -> Result<TopicDescription, Error> {
        let name = c_string(name);
        // SAFETY: the request copies its arguments. The results belong to `event`, which outlives their use.
        unsafe {
            let names = rd_kafka_TopicCollection_of_topic_names(&mut name.as_ptr(), 1);
            let names = Owned::new(names, rd_kafka_TopicCollection_destroy)?;
            let operation = rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DESCRIBETOPICS;
            let event = self.request(operation, timeout, |options, queue| {
                rd_kafka_error_destroy(rd_kafka_AdminOptions_set_include_authorized_operations(
                    options, 1,
                ));
                rd_kafka_DescribeTopics(self.0.ptr(), names.0, options, queue);
            })?;
            let topic = only(|len| rd_kafka_DescribeTopics_result_topics(event.0, len))?;
            let error = rd_kafka_TopicDescription_error(topic);
            check(rd_kafka_error_code(error), rd_kafka_error_string(error))?;
            // As integers, because a newer broker may know more operations than the bindings.
            let allowed = list(|len| {
                rd_kafka_TopicDescription_authorized_operations(topic, len).cast::<u32>()
            });
            let may = |operation| allowed.is_empty() || allowed.contains(&(operation as u32));
            let id = rd_kafka_TopicDescription_topic_id(topic);
            let [high, low] = [
                rd_kafka_Uuid_most_significant_bits(id),
                rd_kafka_Uuid_least_significant_bits(id),
            ]
            .map(|bits| u128::from(bits.cast_unsigned()));
            let partitions = list(|len| rd_kafka_TopicDescription_partitions(topic, len));
            Ok(TopicDescription {
                identity: TopicIdentity {
                    id: high << 64 | low,
                    partitions: partitions.len() as u32,
                },
                may_write: may(rd_kafka_AclOperation_t::RD_KAFKA_ACL_OPERATION_WRITE),
                may_read: may(rd_kafka_AclOperation_t::RD_KAFKA_ACL_OPERATION_READ),
            })
        }
    }

    /// Returns the high watermark of each partition that has a leader. It includes open transactions.
    pub(super) fn end_offsets(
        &self,
        name: &str,
        partitions: u32,
        timeout: Duration,
    ) -> Result<Vec<(i32, u64)>, Error> {
        let mut wanted = TopicPartitionList::new();
        for partition in 0..partitions.cast_signed() {
            wanted.add_partition_offset(name, partition, Offset::End)?;
        }
        // SAFETY: as in `describe_topic`.
        unsafe {
            let operation = rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_LISTOFFSETS;
            let event = self.request(operation, timeout, |options, queue| {
                rd_kafka_ListOffsets(self.0.ptr(), wanted.ptr(), options, queue);
            })?;
            let results = list(|len| rd_kafka_ListOffsets_result_infos(event.0, len).cast_const());
            let ends = results.into_iter().filter_map(|result| {
                let found = rd_kafka_ListOffsetsResultInfo_topic_partition(result).as_ref()?;
                let end = u64::try_from(found.offset).ok()?;
                (Code::from(found.err) == Code::NoError).then_some((found.partition, end))
            });
            Ok(ends.collect())
        }
    }

    pub(super) fn create_topic(&self, new: &NewTopic<'_>, timeout: Duration) -> Result<(), Error> {
        let name = c_string(new.name);
        // SAFETY: as in `describe_topic`.
        unsafe {
            let topic =
                rd_kafka_NewTopic_new(name.as_ptr(), new.partitions, new.replicas, null_mut(), 0);
            let mut topic = Owned::new(topic, rd_kafka_NewTopic_destroy)?;
            for (key, value) in &new.config {
                rd_kafka_NewTopic_set_config(
                    topic.0,
                    c_string(key).as_ptr(),
                    c_string(value).as_ptr(),
                );
            }
            let operation = rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_CREATETOPICS;
            let event = self.request(operation, timeout, |options, queue| {
                rd_kafka_AdminOptions_set_validate_only(
                    options,
                    new.is_dry_run.into(),
                    null_mut(),
                    0,
                );
                rd_kafka_CreateTopics(self.0.ptr(), &mut topic.0, 1, options, queue);
            })?;
            let result = only(|len| rd_kafka_CreateTopics_result_topics(event.0, len))?;
            check(
                rd_kafka_topic_result_error(result),
                rd_kafka_topic_result_error_string(result),
            )
        }
    }

    pub(super) fn describe_config(
        &self,
        resource: Resource<'_>,
        timeout: Duration,
    ) -> Result<Properties, Error> {
        let (kind, name) = match resource {
            Resource::Topic(name) => (
                rd_kafka_ResourceType_t::RD_KAFKA_RESOURCE_TOPIC,
                c_string(name),
            ),
            Resource::Broker(id) => (
                rd_kafka_ResourceType_t::RD_KAFKA_RESOURCE_BROKER,
                c_string(&id.to_string()),
            ),
        };
        // SAFETY: as in `describe_topic`.
        unsafe {
            let resource = rd_kafka_ConfigResource_new(kind, name.as_ptr());
            let mut resource = Owned::new(resource, rd_kafka_ConfigResource_destroy)?;
            let operation = rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DESCRIBECONFIGS;
            let event = self.request(operation, timeout, |options, queue| {
                rd_kafka_DescribeConfigs(self.0.ptr(), &mut resource.0, 1, options, queue);
            })?;
            let result = only(|len| rd_kafka_DescribeConfigs_result_resources(event.0, len))?;
            check(
                rd_kafka_ConfigResource_error(result),
                rd_kafka_ConfigResource_error_string(result),
            )?;
            let entries = list(|len| rd_kafka_ConfigResource_configs(result, len));
            let pair = |entry| {
                (
                    text(rd_kafka_ConfigEntry_name(entry)),
                    text(rd_kafka_ConfigEntry_value(entry)),
                )
            };
            Ok(entries.into_iter().map(pair).collect())
        }
    }

    /// Starts an admin request, and waits for its result.
    fn request(
        &self,
        operation: rd_kafka_admin_op_t,
        timeout: Duration,
        start: impl FnOnce(*mut rd_kafka_AdminOptions_t, *mut rd_kafka_queue_t),
    ) -> Result<Owned<rd_kafka_event_t>, Error> {
        // SAFETY: the handle is valid, and each object is destroyed once, before the client.
        unsafe {
            let queue = Owned::new(rd_kafka_queue_new(self.0.ptr()), rd_kafka_queue_destroy)?;
            let options = rd_kafka_AdminOptions_new(self.0.ptr(), operation);
            let options = Owned::new(options, rd_kafka_AdminOptions_destroy)?;
            rd_kafka_AdminOptions_set_request_timeout(options.0, ms(timeout), null_mut(), 0);
            start(options.0, queue.0);
            let event = Owned::new(
                rd_kafka_queue_poll(queue.0, ms(timeout)),
                rd_kafka_event_destroy,
            )
            .map_err(|_| Error::from(Code::OperationTimedOut))?;
            check(
                rd_kafka_event_error(event.0),
                rd_kafka_event_error_string(event.0),
            )?;
            Ok(event)
        }
    }
}

impl<T> Owned<T> {
    /// # Safety
    ///
    /// Unless the pointer is null, `destroy` must be the only call that frees it.
    pub(super) unsafe fn new(
        pointer: *mut T,
        destroy: unsafe extern "C" fn(*mut T),
    ) -> Result<Owned<T>, Error> {
        if pointer.is_null() {
            return Err(Code::InvalidArgument.into());
        }
        Ok(Owned(pointer, destroy))
    }

    pub(super) fn as_ptr(&self) -> *mut T {
        self.0
    }
}

impl<T> Drop for Owned<T> {
    fn drop(&mut self) {
        // SAFETY: see `new`.
        unsafe { self.1(self.0) }
    }
}

/// # Safety
///
/// `get` must return null or an array, whose length it stores in its argument.
unsafe fn list<T: Copy>(get: impl FnOnce(*mut usize) -> *const T) -> Vec<T> {
    let mut len = 0;
    let array = get(&mut len);
    if array.is_null() {
        return Vec::new();
    }
    // SAFETY: see above.
    unsafe { std::slice::from_raw_parts(array, len) }.to_vec()
}

/// # Safety
///
/// As for [`list`].
unsafe fn only<T>(get: impl FnOnce(*mut usize) -> *const *const T) -> Result<*const T, Error> {
    // SAFETY: see above.
    let first = unsafe { list(get) }.pop();
    first
        .filter(|item| !item.is_null())
        .ok_or_else(|| Code::BadMessage.into())
}

/// # Safety
///
/// As for [`text`].
unsafe fn check(code: rd_kafka_resp_err_t, reason: *const c_char) -> Result<(), Error> {
    match Code::from(code) {
        Code::NoError => Ok(()),
        // SAFETY: see above.
        code => Err(Error::new(code, &unsafe { text(reason) })),
    }
}

/// # Safety
///
/// The pointer must be null or a C string.
unsafe fn text(pointer: *const c_char) -> String {
    if pointer.is_null() {
        return String::new();
    }
    // SAFETY: see above.
    unsafe { CStr::from_ptr(pointer) }
        .to_string_lossy()
        .into_owned()
}

pub(super) fn c_string(text: &str) -> CString {
    CString::new(text.replace('\0', "")).expect("it has no NUL")
}

pub(super) fn ms(duration: Duration) -> i32 {
    duration.as_millis().try_into().unwrap_or(i32::MAX)
}
