//! Runs moto, an in-memory S3 server from PyPI, for tests.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use crate::process::Process;
use crate::scratch::Scratch;
use crate::tools::require;
use crate::wait::{self, seconds};
use crate::{http, ports};

/// Moto accepts any credentials. Object lock requires the checksum.
pub const CREDENTIALS: [(&str, &str); 5] = [
    ("GOOGLE_SERVICE_ACCOUNT_KEY", NO_GOOGLE_KEY),
    ("AWS_CHECKSUM_ALGORITHM", "sha256"),
    ("AWS_ACCESS_KEY_ID", "test"),
    ("AWS_SECRET_ACCESS_KEY", "test"),
    ("AWS_REGION", "us-east-1"),
];

/// A key that disables token fetching. Its base URL keeps a client that ignores its endpoint
/// setting on localhost.
const NO_GOOGLE_KEY: &str = r#"{"private_key": "", "private_key_id": "", "client_email": "",
    "disable_oauth": true, "gcs_base_url": "http://127.0.0.1:0"}"#;

/// A running S3 server, stopped on drop.
#[derive(Debug)]
pub struct S3 {
    port: u16,
    _process: Process,
}

impl S3 {
    /// Starts the server with one empty bucket.
    pub fn start(scratch: &Scratch, bucket: &str) -> S3 {
        let packages = require("s3").join("s3-server");
        let port = ports::free();
        let mut command = Command::new("python3");
        command
            .args(["-c", "from moto.server import main; main()"])
            .args(["-H", "127.0.0.1", "-p", &port.to_string()])
            .env("PYTHONPATH", packages);
        let process = Process::start("S3", command, &scratch.path().join("s3.log"));
        wait::until("S3 has a bucket", || {
            let made = http::request(port, "PUT", &format!("/{bucket}"), "").ok()?;
            (made.code == 200).then_some(())
        });
        S3 {
            port,
            _process: process,
        }
    }

    /// Returns `http://HOST:PORT`.
    pub fn endpoint(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// Creates another bucket, whose objects are locked for one day.
    pub fn make_locked(&self, bucket: &str) {
        let rule = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>\
                    <DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule>\
                    </ObjectLockConfiguration>";
        for (query, body) in [("", ""), ("?object-lock", rule)] {
            let (request, locks) = (
                format!("PUT /{bucket}{query}"),
                ["x-amz-bucket-object-lock-enabled: true"],
            );
            let made = http::request_with(self.port, &request, &locks, body).expect("an answer");
            assert_eq!(made.code, 200, "{}", made.body);
        }
    }

    /// Returns the server's port on 127.0.0.1.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Starts a proxy endpoint that injects each kind of fault into some requests, and fails all of
    /// them while the returned flag is set.
    pub fn unreliable(&self) -> (String, Arc<AtomicBool>) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let endpoint = format!("http://{}", listener.local_addr().expect("an address"));
        let (port, is_down) = (self.port, Arc::<AtomicBool>::default());
        let flag = is_down.clone();
        thread::spawn(move || {
            for (nth, client) in listener.incoming().flatten().enumerate() {
                let fault = match nth % 23 {
                    _ if is_down.load(Ordering::SeqCst) => Some(Fault::Refuses),
                    3 => Some(Fault::Refuses),
                    9 => Some(Fault::LosesAnswer),
                    17 => Some(Fault::IsSlow),
                    _ => None,
                };
                thread::spawn(move || relay(client, port, fault));
            }
        });
        (endpoint, flag)
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    Refuses,
    LosesAnswer,
    IsSlow,
}

/// Longer responses are truncated at this length, in the middle of the body.
const ANSWER_BYTES_MAX: u64 = 1_500_000;

/// Translates a request header from Google's XML API to S3. They differ only in the signature and
/// the conditional PUT.
fn as_s3(head: &str) -> String {
    if head.contains("AWS4-HMAC") {
        return head.to_owned();
    }
    let signed = "\r\nauthorization: AWS4-HMAC-SHA256 Credential=test/20260101/us-east-1/s3/aws4_request\r\n";
    head.replace("authorization:", "x-token:")
        .replacen("\r\n", signed, 1)
        .replace("x-goog-if-generation-match: 0", "if-none-match: *")
}

/// Forwards one request. Moto closes the connection after its response.
fn relay(mut client: TcpStream, port: u16, fault: Option<Fault>) -> io::Result<()> {
    let (mut from, mut head, mut body) = (BufReader::new(&client), String::new(), Vec::new());
    while from.read_line(&mut head)? > 2 {}
    let len = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    from.take(len.unwrap_or(0)).read_to_end(&mut body)?;
    match fault {
        Some(Fault::Refuses) => {
            return client.write_all(
                b"HTTP/1.1 503 Slow Down\r\nconnection: close\r\ncontent-length: 0\r\n\r\n",
            );
        }
        Some(Fault::IsSlow) => thread::sleep(seconds(1)),
        Some(Fault::LosesAnswer) | None => {}
    }
    let (mut server, mut answer) = (TcpStream::connect(("127.0.0.1", port))?, Vec::new());
    server.write_all(&[as_s3(&head).as_bytes(), &body].concat())?;
    server.take(ANSWER_BYTES_MAX).read_to_end(&mut answer)?;
    client.write_all(if fault == Some(Fault::LosesAnswer) {
        &[]
    } else {
        &answer
    })
}
