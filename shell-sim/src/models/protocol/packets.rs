//! Reads and writes MySQL packets, optionally compressed. A wrong sequence number ends the
//! connection.

use bytes::{Bytes, BytesMut};
use kingbus_protocol::compression::{Method, pack, unpack};
use kingbus_protocol::packet::{Inbound, PACKET_BYTES_MAX, parse_header, write_packet};

/// One end of a connection.
#[derive(Debug)]
pub struct Packets {
    /// The negotiated compression method.
    pub method: Option<Method>,
    /// The next sequence number in either direction. With compression, only the outer packets are
    /// counted.
    pub seq: u8,
    packed: BytesMut,
    plain: BytesMut,
    inbound: Inbound,
}

impl Default for Packets {
    fn default() -> Packets {
        let (packed, plain) = (BytesMut::new(), BytesMut::new());
        Packets {
            method: None,
            seq: 0,
            packed,
            plain,
            inbound: Inbound::new(1 << 30),
        }
    }
}

impl Packets {
    /// Encodes payloads as packets.
    pub fn write(&mut self, payloads: &[Vec<u8>]) -> Vec<u8> {
        let (mut seq, mut plain, mut packed) = (self.seq, Vec::new(), Vec::new());
        for payload in payloads {
            write_packet(&mut plain, &mut seq, payload);
        }
        let Some(method) = self.method else {
            self.seq = seq;
            return plain;
        };
        pack(method, &mut self.seq, &plain, &mut packed);
        packed
    }

    /// Buffers received bytes.
    pub fn receive(&mut self, bytes: &[u8]) {
        match self.method {
            Some(_) => self.packed.extend_from_slice(bytes),
            None => self.plain.extend_from_slice(bytes),
        }
    }

    /// Whether decompressed bytes are still unread.
    pub fn has_unpacked(&self) -> bool {
        self.method.is_some() && !self.plain.is_empty()
    }

    /// Returns the next payload if it is complete.
    pub fn read(&mut self) -> Result<Option<Bytes>, String> {
        loop {
            if let Some(payload) = self.inbound.feed(&mut self.plain) {
                let payload = payload.map_err(|error| error.to_string())?;
                if self.method.is_none() {
                    self.seq = self
                        .seq
                        .wrapping_add((payload.bytes.len() / PACKET_BYTES_MAX) as u8);
                    self.count(payload.seq)?;
                }
                return Ok(Some(payload.bytes));
            }
            let Some((method, (_, seq))) = self.method.zip(parse_header(&self.packed)) else {
                return Ok(None);
            };
            match unpack(method, PACKET_BYTES_MAX, &mut self.packed, &mut self.plain) {
                Some(unpacked) => unpacked.map_err(|error| error.to_string())?,
                None => return Ok(None),
            }
            self.count(seq)?;
        }
    }

    fn count(&mut self, seq: u8) -> Result<(), String> {
        match std::mem::replace(&mut self.seq, seq.wrapping_add(1)) {
            due if due == seq => Ok(()),
            due => Err(format!("got packet {seq}, expected {due}")),
        }
    }
}
