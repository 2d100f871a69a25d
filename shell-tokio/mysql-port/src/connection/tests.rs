//! Tests how a connection executes the effects of a dump.

use std::path::Path;
use std::pin::pin;
use std::task::{Context, Waker};

use bytes::Bytes;
use kingbus_api::dump::{Gaps, OnAbandoned, ReaderKind};
use kingbus_base::types::{SegmentId, Slice, Span};
use kingbus_binlog::gtid::GtidSet;
use kingbus_node::io::DiskInput;
use kingbus_store::disk::{Cache, Files};
use kingbus_store::node::inbox::Inputs;
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use super::super::client_writer::tests::{dumping, event};
use super::super::tests::serving_port;
use super::*;

/// Returns a port whose log files are missing, and a channel that reports each read attempt.
fn port(directory: &Path) -> (Port, Inputs, mpsc::UnboundedReceiver<DiskInput>) {
    let (port, inputs) = serving_port(2);
    let files = Arc::new(Files::open(directory).expect("opened"));
    let (answers, attempts) = mpsc::unbounded_channel();
    let reader = Reader::new(files, Arc::new(Cache::new(0)), answers);
    assert!(port.reader.set(reader).is_ok(), "the first");
    (port, inputs, attempts)
}

/// Returns a connection with a running dump, and the client's end of it.
async fn client(port: &Port, number: u32) -> (Connection<'_>, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    let end = TcpStream::connect(address).await.expect("a connection");
    let (stream, address) = listener.accept().await.expect("a connection");
    let task = tokio::spawn(async {}).abort_handle();
    let place = port.clients.connected(number, address, task);
    let pending_login = port.enter(address).expect("one of few");
    let entered = (place, pending_login);
    let mut connection = Connection::new(port, stream, address, entered, Shared::default(), None);
    let line = connection.line.clone();
    let mut line = line.lock().await;
    line.session = dumping();
    let request = DumpRequest {
        executed: GtidSet::new(),
        place: None,
        by_gtid: true,
        uuid: None,
        server_id: number,
        client: "client".to_owned(),
        non_block: false,
        heartbeat_ms: 0,
        heartbeat_v2: false,
        checksum: false,
        clock: false,
        gaps: Gaps::Refuse,
        reader: ReaderKind::Client,
        only: None,
        on_abandoned: OnAbandoned::Refuse,
        name: None,
    };
    assert!(connection.begin(&mut line, request).is_ok());
    (connection, end)
}

fn send(body: Option<Slice>, is_all: bool) -> ReplicaEffect {
    ReplicaEffect::Send {
        replica: ReplicaId(1),
        head: Bytes::from(event(40)),
        body,
        is_all,
    }
}

async fn next(connection: &mut Connection<'_>) -> ReplicaEffect {
    match connection.next_of_dump(&mut [0; 16]).await {
        Event::Effect(effect) => effect,
        _ => panic!("the client says nothing"),
    }
}

#[tokio::test]
async fn lagging_client_does_not_count_as_waiting() {
    let directory = tempfile::tempdir().expect("a directory");
    let (port, _inputs, _attempts) = port(directory.path());
    let (mut connection, _end) = client(&port, 1).await;
    let line = connection.line.clone();
    let mut line = line.lock().await;
    for is_all in [true, false, true] {
        port.registry.carry_out(send(None, is_all));
        let effect = next(&mut connection).await;
        assert!(connection.effects(&mut line, effect).await.is_ok());
        let mut next = pin!(next(&mut connection));
        let asked = next.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        assert!(asked.is_pending());
        assert_eq!(port.registry.has_caught_up_client(), is_all);
    }
}

#[tokio::test]
async fn only_a_sole_client_gets_read_ahead() {
    let lost = Slice {
        span: Span {
            segment: SegmentId(1),
            offset: 100,
            len: 50,
        },
        from: 0,
        to: 50,
    };
    for (is_alone, expected) in [(true, 2), (false, 1)] {
        let directory = tempfile::tempdir().expect("a directory");
        let (port, _inputs, mut attempts) = port(directory.path());
        let (mut connection, _end) = client(&port, 1).await;
        let other = match is_alone {
            true => None,
            false => Some(client(&port, 2).await),
        };
        let line = connection.line.clone();
        let mut line = line.lock().await;
        port.registry.carry_out(send(None, false));
        port.registry.carry_out(send(Some(lost), true));
        let effect = next(&mut connection).await;
        assert!(connection.effects(&mut line, effect).await.is_err());
        drop((line, connection, other));
        drop(port);
        let mut count = 0;
        while attempts.recv().await.is_some() {
            count += 1;
        }
        assert_eq!(count, expected, "alone: {is_alone}");
    }
}
