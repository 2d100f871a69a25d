//! Compares how waiting commits keep logins out, and how a spare connection ends that.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;

use kingbus_base::types::Epoch;
use kingbus_binlog::event::Header;
use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_harness::mysqld::Version;
use kingbus_harness::wait;
use kingbus_sim::models::server::{GRANT, SessionId};
use kingbus_source::spare::Gtids;
use kingbus_source::{Input, Output, Reply, Session, Settings};

use super::model::Model;
use super::player::{Response, Subject};
use super::real::{Real, settings};
use super::sequence::{ADMINISTRATOR, WRITE};

const VERSIONS: [Version; 5] = [
    Version::Maria11_8,
    Version::V5_7,
    Version::V8_0,
    Version::V8_4,
    Version::V9_7,
];

const CLUSTER: Uuid = Uuid([0xcc; 16]);
const REPLICA: &str = "spare";

/// The lowest limit that MariaDB accepts.
const MAX_CONNECTIONS: usize = 10;

/// What takes this long is considered to hang.
const HANG: Duration = Duration::from_secs(1);

#[test]
fn slow_abandoned_commits_fill_the_server_until_a_spare_dumps() {
    for version in VERSIONS {
        let mut pair = Pair::start(version, "AFTER_SYNC");
        let mut spare = pair.open_spare();
        let first = pair.start_commit("app", WRITE);
        // These clients time out.
        while let Ok(client) = pair.log_in("app") {
            pair.model.send(client.model, WRITE);
            pair.real.send(client.real, WRITE);
            pair.model.disconnect(client.model);
            pair.real.disconnect(client.real);
        }
        sleep(HANG);
        assert_eq!(pair.log_in(REPLICA).err(), Some(1040));
        pair.log_in(ADMINISTRATOR)
            .expect("one connection is reserved");
        assert_eq!(pair.log_in(ADMINISTRATOR).err(), Some(1040));

        pair.take_over(&mut spare, first);
        pair.model
            .connect("app")
            .expect("the abandoned sessions have ended");
        wait::until("the abandoned sessions end", || {
            spare.exchange();
            pair.real.connect("app").ok()
        });
    }
}

#[test]
fn slow_waiting_grant_blocks_logins_from_mysql_8_until_a_spare_dumps() {
    for version in VERSIONS {
        for wait_point in ["AFTER_SYNC", "AFTER_COMMIT"] {
            let mut pair = Pair::start(version, wait_point);
            let mut spare = pair.open_spare();
            let visit = pair.log_in(REPLICA).expect("a login");
            let grant = pair.start_commit(ADMINISTRATOR, GRANT);
            let blocks = version >= Version::V8_0;
            assert_eq!(pair.blocks_logins(), blocks);
            let query = "SHOW GLOBAL VARIABLES WHERE Variable_name IN ('read_only')";
            assert_eq!(pair.hangs(visit, query), blocks);

            pair.take_over(&mut spare, grant);
            assert!(!pair.blocks_logins());
        }
    }
}

/// The model always replaces the old dump. MariaDB does so only because the session kills that first.
#[test]
fn slow_new_dump_replaces_that_of_a_frozen_leader() {
    for version in [Version::Maria10_11, Version::Maria11_8, Version::V8_4] {
        let mut pair = Pair::start(version, "AFTER_SYNC");
        let mut spares = [pair.open_spare(), pair.open_spare()];
        for spare in &mut spares {
            let client = pair.start_commit("app", WRITE);
            pair.take_over(spare, client);
        }
        assert!(!pair.blocks_logins());
        assert!(!pair.model.server.has_session(spares[0].model));
        wait::until("only the new dump is left", || {
            let dumps =
                "SELECT COUNT(*) FROM information_schema.processlist WHERE COMMAND LIKE '%Dump%'";
            (pair.real.server.row(dumps) == Some(1)).then_some(())
        });
    }
}

/// The model and a real server, both with semi-sync. Each method fails unless they agree.
struct Pair {
    model: Model,
    real: Real,
}

/// A session on each of them.
#[derive(Clone, Copy)]
struct Client {
    model: u64,
    real: u64,
}

struct Spare {
    model: SessionId,
    session: Session,
    stream: TcpStream,
    /// The server's data directory.
    data: PathBuf,
}

impl Pair {
    fn start(version: Version, wait_point: &str) -> Pair {
        eprintln!("{version}, {wait_point}");
        let real = Real::start(version);
        real.server.run(&[
            "SET sql_log_bin = 0",
            &format!("CREATE USER {REPLICA}"),
            &format!("GRANT REPLICATION SLAVE ON *.* TO {REPLICA}"),
            &format!("SET GLOBAL max_connections = {MAX_CONNECTIONS}"),
        ]);
        let mut model = Model::start(version, Vec::new());
        model
            .server
            .create_account(REPLICA, "", &["REPLICATION SLAVE"]);
        model.server.max_connections = MAX_CONNECTIONS;
        // `Real` has a connection of its own.
        model.connect(ADMINISTRATOR).expect("a login");
        for (name, value) in [
            ("rpl_semi_sync_source_wait_point", wait_point),
            ("rpl_semi_sync_source_timeout", "3600000"),
            ("rpl_semi_sync_source_enabled", "ON"),
        ] {
            model.server.assign(name, value);
            real.server
                .run_translated(&[&format!("SET GLOBAL {name} = {value}")]);
        }
        Pair { model, real }
    }

    fn log_in(&mut self, user: &str) -> Result<Client, u16> {
        match self.model.connect(user) {
            Ok(model) => {
                // A connection that has just ended keeps its slot for a moment.
                let real = wait::until("the server admits it too", || self.real.connect(user).ok());
                Ok(Client { model, real })
            }
            Err(code) => {
                assert_eq!(self.real.connect(user), Err(code), "the login of {user}");
                Err(code)
            }
        }
    }

    fn blocks_logins(&self) -> bool {
        let blocks = self.model.server.blocks_logins();
        assert_eq!(self.real.blocks_logins(patience(blocks)), blocks);
        blocks
    }

    fn hangs(&mut self, client: Client, sql: &str) -> bool {
        self.model.send(client.model, sql);
        self.real.send(client.real, sql);
        let hangs = matches!(self.model.response(client.model, HANG), Response::None);
        let response = self.real.response(client.real, patience(hangs));
        assert_eq!(matches!(response, Response::None), hangs, "{sql}");
        hangs
    }

    fn start_commit(&mut self, user: &str, sql: &str) -> Client {
        let client = self.log_in(user).expect("a login");
        assert!(self.hangs(client, sql), "it waits for semi-sync");
        client
    }

    fn open_spare(&mut self) -> Spare {
        let stream =
            TcpStream::connect(("127.0.0.1", self.real.server.port())).expect("it listens");
        stream
            .set_read_timeout(Some(Duration::from_millis(20)))
            .expect("a timeout");
        let session = Session::spare(Settings {
            server_id: 2,
            uuid: CLUSTER,
            heartbeat_ms: 250,
            semi_sync: true,
            ..settings(REPLICA)
        });
        let model = SessionId(self.model.connect(REPLICA).expect("a login"));
        let mut spare = Spare {
            model,
            session,
            stream,
            data: self.real.server.directory().join("data"),
        };
        wait::until("the spare is set up", || spare.exchange());
        spare
    }

    /// Dumps on a spare until the client's commit has succeeded.
    fn take_over(&mut self, spare: &mut Spare, client: Client) {
        let server = &mut self.model.server;
        server.begin_dump(spare.model, CLUSTER, true);
        while server.waiting_commits() > 0 {
            server.acknowledge(spare.model, server.binlog().len());
        }
        assert_eq!(server.reply(SessionId(client.model)), Some(Reply::Done));

        spare.session.step(Input::TakeOver {
            epoch: Epoch(1),
            gtids: Gtids::Current,
        });
        let executed = wait::until("the spare reads the GTIDs", || spare.exchange());
        spare.session.step(Input::Dump {
            executed,
            doubtful: GtidSet::new(),
            stored: None,
        });
        wait::until("the commit succeeds", || {
            spare.exchange();
            matches!(
                self.real.response(client.real, Duration::ZERO),
                Response::Reply(Reply::Done)
            )
            .then_some(())
        });
    }
}

impl Spare {
    /// Reads once, and acknowledges what has arrived. Returns the purged GTIDs after a setup or takeover.
    fn exchange(&mut self) -> Option<GtidSet> {
        let mut buffer = [0; 16 << 10];
        if let Ok(len) = self.stream.read(&mut buffer) {
            assert!(len > 0, "the server closed the spare");
            self.session.buffer().extend_from_slice(&buffer[..len]);
            self.session.step(Input::Received);
        }
        if let Some(file) = self.session.missing_header() {
            let header = read_header(&self.data.join(file));
            self.session.step(Input::Header(header));
        }
        while let Some(output) = self.session.poll() {
            match output {
                Output::Send(bytes) => self.stream.write_all(&bytes).expect("it is open"),
                Output::Chunk { seq, .. } => self.session.step(Input::Committed { seq }),
                Output::Established(facts) => return Some(facts.purged),
                Output::Failed(failure) => panic!("{failure}"),
                Output::Encrypt | Output::Checked { .. } | Output::Begun | Output::Waits(_) => {}
            }
        }
        None
    }
}

/// Reads the events that MariaDB skips. A node that has stored the file does not need them.
fn read_header(file: &Path) -> [Vec<u8>; 2] {
    const MAGIC_LEN: usize = 4;
    const IN_USE_FLAG_AT: usize = MAGIC_LEN + 17;
    let mut bytes = std::fs::read(file).expect("a binlog file");
    bytes[IN_USE_FLAG_AT] = 0;
    let mut rest = &bytes[MAGIC_LEN..];
    std::array::from_fn(|_| {
        let len = Header::parse(rest).expect("an event").len as usize;
        rest.split_off(..len).expect("it is complete").to_vec()
    })
}

fn patience(should_hang: bool) -> Duration {
    if should_hang { HANG } else { wait::timeout() }
}
