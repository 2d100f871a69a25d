//! Implements a minimal HTTP client for the admin port.

use std::io::{Error, ErrorKind, Read, Result, Write};
use std::net::{SocketAddr, TcpStream};

use serde_json::Value;

use crate::wait;

/// A response: status code and body.
#[derive(Debug)]
pub struct Response {
    pub code: u16,
    pub body: String,
}

impl Response {
    /// Returns the body as JSON, or null if it is not JSON.
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_default()
    }
}

/// Sends one request to 127.0.0.1 and reads the response to its end.
pub fn request(port: u16, method: &str, path: &str, body: &str) -> Result<Response> {
    request_with(port, &format!("{method} {path}"), &[], body)
}

/// Like [`request`], with additional headers.
pub fn request_with(port: u16, request: &str, headers: &[&str], body: &str) -> Result<Response> {
    let answer = request_raw(port, request, headers, body)?;
    parse(&answer).ok_or_else(|| Error::new(ErrorKind::InvalidData, "not an HTTP response"))
}

/// Returns the response as it was sent. One that the server has aborted cannot be parsed.
pub fn request_raw(port: u16, request: &str, headers: &[&str], body: &str) -> Result<Vec<u8>> {
    let headers: String = headers.iter().flat_map(|header| [header, "\r\n"]).collect();
    let address = SocketAddr::from(([127, 0, 0, 1], port));
    let mut stream = TcpStream::connect_timeout(&address, wait::timeout())?;
    stream.set_read_timeout(Some(wait::timeout()))?;
    stream.set_write_timeout(Some(wait::timeout()))?;
    write!(
        stream,
        "{request} HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\nConnection: close\r\n{headers}\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len(),
    )?;
    let mut answer = Vec::new();
    match stream.read_to_end(&mut answer) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => {
            wait::timed_out(&format!("port {port} responds to {request}"))
        }
        result => result?,
    };
    Ok(answer)
}

fn parse(answer: &[u8]) -> Option<Response> {
    let (head, body) = split_text(answer, b"\r\n\r\n")?;
    let code = head.split(' ').nth(1)?.parse().ok()?;
    let chunked = head
        .to_ascii_lowercase()
        .contains("transfer-encoding: chunked");
    let body = if chunked {
        join_chunks(body)?
    } else {
        body.to_owned()
    };
    let body = String::from_utf8(body).ok()?;
    Some(Response { code, body })
}

/// A chunk can end inside a character.
fn join_chunks(mut rest: &[u8]) -> Option<Vec<u8>> {
    let mut body = Vec::new();
    loop {
        let (len, after) = split_text(rest, b"\r\n")?;
        let len = usize::from_str_radix(len.trim(), 16).ok()?;
        if len == 0 {
            return Some(body);
        }
        body.extend_from_slice(after.get(..len)?);
        rest = after.get(len..)?.strip_prefix(b"\r\n")?;
    }
}

fn split_text<'a>(bytes: &'a [u8], separator: &[u8]) -> Option<(&'a str, &'a [u8])> {
    let at = bytes
        .windows(separator.len())
        .position(|window| window == separator)?;
    Some((
        str::from_utf8(&bytes[..at]).ok()?,
        &bytes[at + separator.len()..],
    ))
}
