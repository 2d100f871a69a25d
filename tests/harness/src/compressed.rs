//! Wraps a reader's connection, with optional compression or TLS.

use std::io::{self, Read, Write};
use std::net::TcpStream;

use bytes::{Buf, BytesMut};
use kingbus_protocol::compression::{Method, pack, unpack};
use kingbus_protocol::packet::PACKET_BYTES_MAX;

use crate::encrypted::Encrypted;

/// Buffer size for one socket read.
const READ_BYTES: usize = 256 * 1024;

/// A connection that is plain, compressed or encrypted.
#[derive(Debug)]
pub(crate) struct Wire {
    stream: TcpStream,
    packed: Option<Packed>,
    encrypted: Option<Box<Encrypted>>,
}

#[derive(Debug)]
struct Packed {
    method: Method,
    /// The socket read buffer.
    read: Vec<u8>,
    /// The compressed input and its decompressed content.
    input: BytesMut,
    plain: BytesMut,
}

impl Wire {
    pub(crate) fn new(stream: TcpStream) -> Wire {
        Wire {
            stream,
            packed: None,
            encrypted: None,
        }
    }

    /// Enables compression in both directions.
    pub(crate) fn compress(&mut self, method: Method) {
        self.packed = Some(Packed {
            method,
            read: vec![0; READ_BYTES],
            input: BytesMut::new(),
            plain: BytesMut::new(),
        });
    }

    /// Enables TLS in both directions. It cannot be combined with compression.
    pub(crate) fn encrypt(&mut self) {
        let stream = self.stream.try_clone().expect("another handle");
        self.encrypted = Some(Box::new(Encrypted::new(stream)));
    }

    /// Returns the TLS layer, if the connection is encrypted.
    pub(crate) fn encrypted(&mut self) -> Option<&mut Encrypted> {
        self.encrypted.as_deref_mut()
    }
}

impl Read for Wire {
    fn read(&mut self, room: &mut [u8]) -> io::Result<usize> {
        if let Some(encrypted) = &mut self.encrypted {
            return encrypted.read(room);
        }
        let Some(packed) = &mut self.packed else {
            return self.stream.read(room);
        };
        while packed.plain.is_empty() {
            let (input, plain) = (&mut packed.input, &mut packed.plain);
            match unpack(packed.method, PACKET_BYTES_MAX, input, plain) {
                Some(unpacked) => unpacked.map_err(io::Error::other)?,
                None => match self.stream.read(&mut packed.read)? {
                    0 => return Ok(0),
                    read => packed.input.extend_from_slice(&packed.read[..read]),
                },
            }
        }
        let taken = room.len().min(packed.plain.len());
        packed.plain.copy_to_slice(&mut room[..taken]);
        Ok(taken)
    }
}

impl Write for Wire {
    /// Each write must be a whole command.
    fn write(&mut self, packets: &[u8]) -> io::Result<usize> {
        if let Some(encrypted) = &mut self.encrypted {
            return encrypted.write(packets);
        }
        let Some(packed) = &self.packed else {
            return self.stream.write(packets);
        };
        let mut out = Vec::new();
        pack(packed.method, &mut 0, packets, &mut out);
        self.stream.write_all(&out)?;
        Ok(packets.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}
