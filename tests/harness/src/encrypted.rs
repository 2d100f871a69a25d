//! Implements a reader's TLS connection. Its cost is minimal and the same for every server: it uses
//! one cipher, reads in large batches, and decrypts only what is actually inspected.

use std::fmt;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::ops::Range;
use std::sync::Arc;

use rustls::client::UnbufferedClientConnection;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::unbuffered::{ConnectionState, UnbufferedStatus};
use rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};

/// Buffer size for one socket read.
const READ_BYTES: usize = 256 * 1024;
/// Buffer size for one command or handshake step.
const WRITE_BYTES: usize = 16 * 1024;
/// A record starts with its type, a version and the length of the rest (RFC 8446, 5.2).
const HEADER_BYTES: usize = 5;
/// A record ends with its content type and an authentication tag.
const TRAILER_BYTES: usize = 1 + 16;

/// A TLS connection. The handshake happens on the first write.
pub(crate) struct Encrypted {
    stream: TcpStream,
    tls: UnbufferedClientConnection,
    input: Vec<u8>,
    /// The part of the input that is filled but not yet decrypted.
    ready: Range<usize>,
    /// Decrypted bytes that did not fit into the caller's buffer.
    rest: Vec<u8>,
}

impl Encrypted {
    pub(crate) fn new(stream: TcpStream) -> Encrypted {
        let name = ServerName::try_from("localhost").expect("a name");
        Encrypted {
            stream,
            tls: UnbufferedClientConnection::new(Arc::new(config()), name).expect("a client"),
            input: vec![0; READ_BYTES],
            ready: 0..0,
            rest: Vec::new(),
        }
    }

    /// Skips records until they have contained `bytes` of plaintext, and returns the actual amount.
    /// Nothing is decrypted, so nothing can be read afterwards.
    pub(crate) fn skip_bytes(&mut self, bytes: u64) -> io::Result<u64> {
        let mut passed = 0;
        while passed < bytes {
            let ready = &self.input[self.ready.clone()];
            let header: Option<&[u8; HEADER_BYTES]> = ready.first_chunk();
            let len = header.map(|&[.., high, low]| usize::from(u16::from_be_bytes([high, low])));
            match len {
                Some(len) if ready.len() >= HEADER_BYTES + len => {
                    self.ready.start += HEADER_BYTES + len;
                    passed += len.saturating_sub(TRAILER_BYTES) as u64;
                }
                Some(_) | None => self.fill()?,
            }
        }
        Ok(passed)
    }

    /// Reads the available data, at least one byte.
    fn fill(&mut self) -> io::Result<()> {
        self.input.copy_within(self.ready.clone(), 0);
        self.ready = 0..self.ready.len();
        let read = self.stream.read(&mut self.input[self.ready.end..])?;
        self.ready.end += read;
        match read {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }
}

impl fmt::Debug for Encrypted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.stream.fmt(f)
    }
}

impl Read for Encrypted {
    fn read(&mut self, room: &mut [u8]) -> io::Result<usize> {
        let mut filled = self.rest.len().min(room.len());
        room[..filled].copy_from_slice(&self.rest[..filled]);
        self.rest.drain(..filled);
        while filled < room.len() {
            let input = &mut self.input[self.ready.clone()];
            let UnbufferedStatus { discard, state } = self.tls.process_tls_records(input);
            let mut blocked = false;
            match state.map_err(io::Error::other)? {
                ConnectionState::ReadTraffic(mut records) => {
                    while let Some(record) = records.next_record() {
                        let plain = record.map_err(io::Error::other)?.payload;
                        let (fits, rest) = plain.split_at(plain.len().min(room.len() - filled));
                        room[filled..][..fits.len()].copy_from_slice(fits);
                        filled += fits.len();
                        self.rest.extend_from_slice(rest);
                    }
                }
                ConnectionState::WriteTraffic(_) => blocked = true,
                other => return Err(io::Error::other(format!("{other:?} while reading"))),
            }
            self.ready.start += discard;
            match blocked {
                true if filled > 0 => break,
                true => self.fill()?,
                false => {}
            }
        }
        Ok(filled)
    }
}

impl Write for Encrypted {
    /// Each write must be a whole command, and all earlier responses must have been read.
    fn write(&mut self, command: &[u8]) -> io::Result<usize> {
        let mut out = [0; WRITE_BYTES];
        let mut filled = 0;
        loop {
            let input = &mut self.input[self.ready.clone()];
            let UnbufferedStatus { discard, state } = self.tls.process_tls_records(input);
            let mut blocked = false;
            match state.map_err(io::Error::other)? {
                ConnectionState::EncodeTlsData(mut step) => {
                    let encoded = step.encode(&mut out[filled..]);
                    filled += encoded.map_err(io::Error::other)?;
                }
                ConnectionState::TransmitTlsData(step) => {
                    self.stream.write_all(&out[..filled])?;
                    filled = 0;
                    step.done();
                }
                ConnectionState::BlockedHandshake => blocked = true,
                ConnectionState::WriteTraffic(mut traffic) => {
                    let encrypted = traffic.encrypt(command, &mut out);
                    let encrypted = encrypted.map_err(io::Error::other)?;
                    self.ready.start += discard;
                    self.stream.write_all(&out[..encrypted])?;
                    return Ok(command.len());
                }
                other => return Err(io::Error::other(format!("{other:?} while writing"))),
            }
            self.ready.start += discard;
            if blocked {
                self.fill()?;
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}

/// Uses the TLS version and cipher that MySQL's own replicas negotiate.
fn config() -> ClientConfig {
    let provider = CryptoProvider {
        cipher_suites: vec![aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256],
        ..aws_lc_rs::default_provider()
    };
    ClientConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("a version that the provider has")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptAnyCert))
        .with_no_client_auth()
}

/// Accepts any certificate, since the servers were just started by the test.
#[derive(Debug)]
struct AcceptAnyCert;

impl ServerCertVerifier for AcceptAnyCert {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        aws_lc_rs::default_provider()
            .signature_verification_algorithms
            .supported_schemes()
    }
}
