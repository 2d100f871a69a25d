//! A minimal client for Kafka's admin requests, since the rdkafka crate has none for ACLs and leaders, and
//! each of Kafka's own tools starts a JVM. The layouts are in Kafka's protocol guide.

use std::io::{Read, Write};
use std::net::TcpStream;

use bytes::{Buf, Bytes};

use crate::wait;

pub(super) struct Request(Vec<u8>);

impl Request {
    pub(crate) fn new(api_key: i16, version: i16) -> Request {
        Request(Vec::new())
            .int16(api_key)
            .int16(version)
            .int32(0)
            .string("harness")
    }

    pub(crate) fn bytes(mut self, bytes: &[u8]) -> Request {
        self.0.extend_from_slice(bytes);
        self
    }

    pub(crate) fn int16(self, number: i16) -> Request {
        self.bytes(&number.to_be_bytes())
    }

    pub(crate) fn int32(self, number: i32) -> Request {
        self.bytes(&number.to_be_bytes())
    }

    pub(crate) fn string(self, text: &str) -> Request {
        self.int16(text.len() as i16).bytes(text.as_bytes())
    }

    /// Appends the length of a compact array or string.
    pub(crate) fn compact_length(self, length: usize) -> Request {
        assert!(length < 127, "the length needs more than one byte");
        self.bytes(&[length as u8 + 1])
    }

    /// Returns the response after its correlation ID and throttle time, or `None` if the broker is down.
    pub(crate) fn send(&self, port: u16) -> Option<Bytes> {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
        stream.set_read_timeout(Some(wait::timeout())).ok()?;
        let mut length = (self.0.len() as u32).to_be_bytes();
        stream.write_all(&[&length[..], &self.0].concat()).ok()?;
        stream.read_exact(&mut length).ok()?;
        let mut response = vec![0; u32::from_be_bytes(length) as usize];
        stream.read_exact(&mut response).ok()?;
        Some(Bytes::from(response).slice(8..))
    }
}

/// Reads a string. Null is returned as empty.
pub(super) fn string(response: &mut Bytes) -> String {
    let length = response.get_i16().max(0) as usize;
    String::from_utf8_lossy(&response.split_to(length)).into_owned()
}

/// Reads an error code and its message, and asserts that there is no error.
#[track_caller]
pub(super) fn assert_ok(response: &mut Bytes) {
    let code = response.get_i16();
    let message = string(response);
    assert_eq!(code, 0, "Kafka refused the request: {message}");
}
