//! Tests restarting a standalone node on real files.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kingbus_api::states::NodeRole;
use kingbus_api::status::Status;
use kingbus_base::types::{NodeId, SegmentId};
use kingbus_base::version::Version;
use kingbus_binlog::gtid::Uuid;
use kingbus_ingest::{Connector, Identity};
use kingbus_log::members::{Member, Members};
use kingbus_log::state::catalog::{SemiSync, SourceDefinition, Start};
use kingbus_mysql_port::Registry;
use kingbus_node::config::{
    CHECKPOINT_BYTES_DEFAULT, LONG_BODY_BYTES_DEFAULT, RECENT_ROWS_MAX_DEFAULT,
};
use kingbus_node::{Config, Node};
use kingbus_platform::secret::{Keys, Secret};
use kingbus_store::disk::open::{OpenError, open};
use kingbus_store::disk::{Cache, Disk, Files, Reader, index_directory, log_directory};
use kingbus_store::node::handle::NodeHandle;
use kingbus_store::node::inbox;
use kingbus_store::node::serving::ServingState;
use kingbus_store::peers::{Credentials, Encryption, StreamPeers, Switchboard};
use tokio::sync::oneshot;

use crate::ca_sync::CaSync;
use crate::driver::{Driver, EffectSinks};
use crate::local_state::LocalStateFile;

const CLUSTER: Uuid = Uuid([7; 16]);

/// Runs a standalone node in `data`, configures each of `sources` in turn and returns its last
/// status.
fn run(data: &Path, sources: &[&str]) -> Box<Status> {
    let opened = open(data, CLUSTER).unwrap_or_else(|error| panic!("{error:?}"));
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let (inbox, answers, inputs) = inbox::queues();
    let cache = Arc::new(Cache::new(0));
    let reader = Reader::new(opened.storage.files.clone(), cache, answers.clone());
    let keys = Keys::new(&Secret::new("0123456789abcdef"));
    let identity = Identity {
        server_id: 1,
        server_uuid: CLUSTER,
        port: 0,
        keys: keys.clone(),
        logins: Default::default(),
        config: Default::default(),
    };
    let requests = Arc::new(NodeHandle::new(inbox.clone()));
    let credentials = Credentials {
        cluster: CLUSTER,
        node: NodeId(1),
        encryption: Arc::new(Encryption::from_secret(&keys, NodeId(1))),
        keys: keys.clone(),
    };
    let switchboard = Switchboard::new(credentials, Default::default(), Arc::default(), 1);
    let outlets = EffectSinks {
        peers: StreamPeers::new(
            requests.stream,
            switchboard,
            reader.clone(),
            Default::default(),
        ),
        source: Connector::new(identity, inbox, requests.clone()),
        replicas: Registry::default(),
        serving: ServingState::not(""),
        accounts: Arc::default(),
        disk: Disk::start(opened.storage, &reader, answers),
        cas: CaSync::open(requests.stream, data),
        local_state: LocalStateFile::open(data),
        requests: requests.clone(),
    };
    let config = Config {
        id: NodeId(1),
        members: Members::new(vec![Member::voter(NodeId(1), "")]),
        cluster: CLUSTER,
        server_id: 1,
        seed: 1,
        opening: 1,
        segment_bytes: 64 << 10,
        long_body_bytes: LONG_BODY_BYTES_DEFAULT,
        checkpoint_bytes: CHECKPOINT_BYTES_DEFAULT,
        recent_rows_max: RECENT_ROWS_MAX_DEFAULT,
        limits: Default::default(),
        options: Default::default(),
        supported_version: Version::LAST,
        is_named_stream: false,
        upgraded_unix_s: None,
    };
    let (stop, stopped) = oneshot::channel();
    let driver = Driver::new(
        Node::new(config, opened.recovered),
        inputs,
        outlets,
        None,
        tokio::time::Instant::now(),
    );
    let driver = runtime.spawn(driver.run(stopped));
    let status = runtime.block_on(async {
        for host in sources {
            let definition = SourceDefinition {
                host: (*host).to_owned(),
                port: 1,
                user: "u".to_owned(),
                password: keys.seal(&Secret::new("p")),
                start: Start::Earliest,
                semi_sync: SemiSync::Off,
                compression: Default::default(),
                encryption: Default::default(),
            };
            requests.set_source(Some(definition)).await.expect("done");
        }
        loop {
            let status = requests.status().await.expect("a status");
            if status.role == NodeRole::Leader && status.applied == status.last {
                break status;
            }
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    });
    stop.send(()).expect("the driver runs");
    let ended = runtime.block_on(driver);
    ended.expect("no panic").expect("no error");
    status
}

/// Returns the segment files in ascending order.
fn segments(data: &Path) -> Vec<PathBuf> {
    let files = Files::open(&log_directory(data)).expect("opened");
    let ids = files.list().expect("listed");
    ids.keys().map(|id| files.path(*id)).collect()
}

/// Returns the offset of the last occurrence of `what` in a file.
fn find(path: &Path, what: &str) -> u64 {
    let bytes = std::fs::read(path).expect("read");
    let at = bytes
        .windows(what.len())
        .rposition(|w| w == what.as_bytes());
    at.expect("it is in there") as u64
}

fn flip(path: &Path, at: u64) {
    let file = File::options()
        .read(true)
        .write(true)
        .open(path)
        .expect("opened");
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).expect("read");
    file.write_all_at(&[byte[0] ^ 1], at).expect("written");
}

#[test]
fn node_resumes_after_a_restart() {
    let data = tempfile::tempdir().expect("a directory");
    let before = run(data.path(), &["127.0.0.2", "127.0.0.3"]);
    let after = run(data.path(), &[]);
    assert_eq!(after.source.host.as_deref(), Some("127.0.0.3"));
    assert!(after.last > before.last && after.term > before.term);
}

#[test]
fn deleted_or_broken_index_is_rebuilt() {
    let data = tempfile::tempdir().expect("a directory");
    let hosts: Vec<String> = (0..600).map(|n| format!("127.0.{}.1", n % 250)).collect();
    let hosts: Vec<&str> = hosts.iter().map(String::as_str).collect();
    let before = run(data.path(), &hosts);
    assert!(
        segments(data.path()).len() > 1,
        "more than one segment is read"
    );
    std::fs::remove_dir_all(index_directory(data.path())).expect("deleted");
    let after = run(data.path(), &[]);
    assert_eq!(after.source.host, before.source.host);
    let current = index_directory(data.path()).join("CURRENT");
    std::fs::write(current, "of version 0.1").expect("written");
    let after = run(data.path(), &["127.9.9.9"]);
    assert_eq!(after.source.host.as_deref(), Some("127.9.9.9"));
    assert!(after.last > before.last);
}

#[test]
fn torn_last_record_is_cut() {
    let data = tempfile::tempdir().expect("a directory");
    run(data.path(), &["127.0.0.2"]);
    let last = segments(data.path()).pop().expect("a segment");
    let file = File::options().write(true).open(&last).expect("opened");
    // Append half a record, as a crash leaves of an unsynced write.
    let end = open(data.path(), CLUSTER).expect("opened").recovered.end;
    file.write_all_at(&[0xab; 40], end.offset).expect("written");
    let after = run(data.path(), &["127.0.0.4"]);
    assert_eq!(after.source.host.as_deref(), Some("127.0.0.4"));
    let again = run(data.path(), &[]);
    assert_eq!(again.source.host.as_deref(), Some("127.0.0.4"));
}

#[test]
fn flipped_bit_is_refused_with_segment_and_offset() {
    let data = tempfile::tempdir().expect("a directory");
    run(data.path(), &["127.0.0.77", "127.0.0.78", "127.0.0.79"]);
    let path = segments(data.path()).pop().expect("a segment");
    let at = find(&path, "127.0.0.77");
    flip(&path, at);
    std::fs::remove_dir_all(index_directory(data.path())).expect("deleted");
    match open(data.path(), CLUSTER) {
        Err(OpenError::Corrupt(corruption)) => {
            assert_eq!(corruption.segment, SegmentId(1));
            assert!(corruption.offset < at && corruption.offset + 200 > at);
        }
        Err(OpenError::Failed(text)) => panic!("damage, not {text}"),
        Ok(_) => panic!("opened"),
    }
    flip(&path, at);
    let status = run(data.path(), &[]);
    assert_eq!(status.source.host.as_deref(), Some("127.0.0.79"));
}

#[test]
fn log_that_is_gone_is_not_taken_for_an_empty_one() {
    let data = tempfile::tempdir().expect("a directory");
    let hosts = vec!["127.0.0.2"; 600];
    run(data.path(), &hosts);
    std::fs::remove_dir_all(log_directory(data.path())).expect("deleted");
    assert!(matches!(
        open(data.path(), CLUSTER),
        Err(OpenError::Corrupt(_))
    ));
}
