//! Adapts a real server. Its connections use the client with which a node visits servers.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use kingbus_binlog::gtid::Uuid;
use kingbus_harness::mysqld::{SEMI_SYNC, Server, Version};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait::{self, seconds};
use kingbus_mysql::StoreAccount;
use kingbus_protocol::auth::Password;
use kingbus_protocol::encryption::{PublicKey, SslMode};
use kingbus_sim::models::server::privilege_names;
use kingbus_source::{Client, ClientOutput, Reply, Settings};
use mysql::Conn;
use mysql::prelude::Queryable;
use socket2::{Domain, Socket, Type};

use super::player::{Response, Subject};
use super::sequence::{ADMINISTRATOR, LONG_WRITE, account, accounts, privileges};

/// The server is crashed, and starts faster with a small redo log.
const FLAGS: &[&str] = &[SEMI_SYNC, "--innodb-redo-log-capacity=8M"];

/// With its default repositories, 5.7 refuses a named channel with error 3077. The model has tables.
const FLAGS_5_7: &[&str] = &[
    SEMI_SYNC,
    "--master-info-repository=TABLE",
    "--relay-log-info-repository=TABLE",
];

/// The server ID is part of every GTID.
const FLAGS_MARIADB: &[&str] = &[SEMI_SYNC, "--server-id=1"];

const CLOSE_GATE: &str = "DO GET_LOCK('gate', 60)";

pub(crate) struct Real {
    connections: BTreeMap<u64, Connection>,
    /// Holds the user-level lock for which a long write waits.
    gate: Conn,
    /// The session of a long write that may not have reached the gate yet.
    approaching: Option<u64>,
    started: Instant,
    pub server: Server,
    /// The source of every channel. It is bound but does not listen, so it refuses connections.
    source: Socket,
    _scratch: Scratch,
}

struct Connection {
    stream: TcpStream,
    client: Client,
    input: BytesMut,
}

impl Real {
    pub(crate) fn start(version: Version) -> Real {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let scratch = Scratch::new(&format!("conformance-{version}-{number}"));
        let flags = if version == Version::V5_7 {
            FLAGS_5_7
        } else if version.is_mariadb() {
            FLAGS_MARIADB
        } else {
            FLAGS
        };
        let server = Server::start_version(&scratch, "server", version, flags);
        let started = Instant::now();
        let mut setup = [
            "SET SESSION sql_log_bin = 0",
            "CREATE DATABASE d",
            "CREATE TABLE d.t (v INT)",
            "CREATE USER app",
            "GRANT INSERT ON d.* TO app",
            &format!("CREATE USER {ADMINISTRATOR}"),
            &format!("GRANT ALL ON *.* TO {ADMINISTRATOR} WITH GRANT OPTION"),
        ]
        .map(str::to_owned)
        .to_vec();
        // A read-only server refuses REVOKE, so each missing privilege has an account of its own.
        for revoked in accounts() {
            let user = account(revoked);
            let mut granted = privileges(version, revoked);
            if version.is_mariadb() {
                granted = granted.into_iter().filter_map(privilege_names).collect();
            }
            let granted = granted.join(", ");
            setup.extend([
                format!("CREATE USER {user}"),
                format!("GRANT {granted} ON *.* TO {user}"),
            ]);
        }
        // The setup must survive a crash.
        setup.push("FLUSH ENGINE LOGS".to_owned());
        server.run(&setup.iter().map(String::as_str).collect::<Vec<_>>());
        let source = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
        source
            .bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into())
            .expect("a free port");
        Real {
            connections: BTreeMap::new(),
            gate: gate(&server),
            approaching: None,
            started,
            server,
            source,
            _scratch: scratch,
        }
    }

    pub(crate) fn store_account(&self) -> StoreAccount {
        let address = self
            .source
            .local_addr()
            .ok()
            .and_then(|one| one.as_socket());
        StoreAccount {
            host: "127.0.0.1".to_owned(),
            port: address.expect("it is bound").port(),
            user: "replica".to_owned(),
            password: "it's a \\ secret".to_owned(),
            compression: Some("zstd".to_owned()),
        }
    }

    /// Whether a new connection gets no greeting within `patience`.
    pub(crate) fn blocks_logins(&self, patience: Duration) -> bool {
        let stream = Connection::open(self.server.port(), "app").stream;
        stream.set_read_timeout(Some(patience)).expect("a timeout");
        stream.peek(&mut [0]).is_err()
    }

    /// Returns the variables that depend on the server's build and on its host.
    pub(crate) fn host_variables(&self) -> Vec<(&'static str, String)> {
        Vec::from(["tls_version", "system_time_zone"].map(|name| {
            let value = self.server.row(&format!("SELECT @@GLOBAL.{name}"));
            (name, value.expect("a value"))
        }))
    }
}

fn gate(server: &Server) -> Conn {
    let mut gate = server.connect();
    gate.query_drop(CLOSE_GATE).expect("the gate is closed");
    gate
}

impl Subject for Real {
    fn connect(&mut self, user: &str) -> Result<u64, u16> {
        let mut connection = Connection::open(self.server.port(), user);
        if let Err(text) = connection.next(wait::timeout()) {
            let code = text
                .split_once("error ")
                .and_then(|(_, rest)| rest.get(..4)?.parse().ok());
            return Err(code.unwrap_or_else(|| panic!("the login of {user} failed: {text}")));
        }
        connection.client.query("SELECT CONNECTION_ID()");
        let session = match connection.next(wait::timeout()) {
            Ok(Some(ClientOutput::Reply(Reply::Rows { rows, .. }))) => {
                rows[0][0].parse().expect("an ID")
            }
            other => panic!("{user} has no session: {other:?}"),
        };
        self.connections.insert(session, connection);
        Ok(session)
    }

    fn send(&mut self, session: u64, sql: &str) {
        let connection = self.connections.get_mut(&session).expect("it is connected");
        connection.client.query(sql);
        connection.flush();
        self.approaching = (sql == LONG_WRITE).then_some(session);
    }

    fn response(&mut self, session: u64, patience: Duration) -> Response {
        match self
            .connections
            .get_mut(&session)
            .expect("it was connected")
            .next(patience)
        {
            Ok(Some(ClientOutput::Reply(reply))) => Response::Reply(reply),
            Ok(Some(other)) => panic!("{other:?}"),
            Ok(None) => Response::None,
            Err(_) => Response::Closed,
        }
    }

    fn disconnect(&mut self, session: u64) {
        if let Some(mut connection) = self.connections.remove(&session) {
            connection.client.quit();
            connection.flush();
        }
    }

    /// An observation does not show whether a long write has taken its metadata locks.
    fn settle(&mut self) {
        let Some(session) = self.approaching.take() else {
            return;
        };
        let at_gate = format!(
            "SELECT 1 FROM information_schema.processlist WHERE ID = {session} AND STATE = 'User lock'"
        );
        let stream = &self.connections[&session].stream;
        stream
            .set_read_timeout(Some(Duration::from_millis(1)))
            .expect("a timeout");
        wait::until("the long write waits or fails", || {
            self.server
                .row::<u8>(&at_gate)
                .map(drop)
                .or(stream.peek(&mut [0]).ok().map(drop))
        });
    }

    fn finish_long_write(&mut self) {
        for statement in ["DO RELEASE_LOCK('gate')", CLOSE_GATE] {
            self.gate
                .query_drop(statement)
                .expect("the gate opens and closes");
        }
    }

    fn shut_down(&mut self, session: u64) -> bool {
        wait::until("the commit waits for semi-sync", || {
            let waiting = self
                .server
                .row::<(String, u64)>("SHOW STATUS LIKE 'Rpl_semi_sync_%_wait_sessions'");
            waiting.filter(|(_, count)| *count > 0)
        });
        self.server.stop();
        matches!(
            self.response(session, wait::timeout()),
            Response::Reply(Reply::Done)
        )
    }

    fn restart(&mut self) {
        // The boot value has a resolution of one second.
        sleep(seconds(1).saturating_sub(self.started.elapsed()));
        // Otherwise an XA transaction that has just committed can come back as prepared.
        if self.server.version() == Version::V5_7 {
            self.server.run(&["FLUSH LOCAL ENGINE LOGS"]);
        }
        self.server.kill();
        self.connections.clear();
        self.server.resume();
        (self.started, self.gate) = (Instant::now(), gate(&self.server));
    }
}

impl Connection {
    fn open(port: u16, user: &str) -> Connection {
        let client = Client::new(settings(user));
        let stream = TcpStream::connect(("127.0.0.1", port)).expect("the server listens");
        Connection {
            stream,
            client,
            input: BytesMut::new(),
        }
    }

    /// Sends what the client has queued, and returns its next other output.
    fn flush(&mut self) -> Option<ClientOutput> {
        loop {
            match self.client.poll() {
                // The next read reports a closed connection.
                Some(ClientOutput::Send(bytes)) => drop(self.stream.write_all(&bytes)),
                other => return other,
            }
        }
    }

    /// Returns the client's next output, or `None` if the server sends nothing for `patience`.
    fn next(&mut self, patience: Duration) -> Result<Option<ClientOutput>, String> {
        let timeout = patience.max(Duration::from_millis(1));
        self.stream
            .set_read_timeout(Some(timeout))
            .expect("a timeout");
        let mut buffer = [0; 16 << 10];
        loop {
            if let Some(output) = self.flush() {
                return Ok(Some(output));
            }
            match self.stream.read(&mut buffer) {
                Ok(0) => return Err("the server closed the connection".to_owned()),
                Ok(len) => self.input.extend_from_slice(&buffer[..len]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
                Err(error) => return Err(error.to_string()),
            }
            self.client
                .receive(&mut self.input)
                .map_err(|failure| failure.text)?;
        }
    }
}

pub(crate) fn settings(user: &str) -> Settings {
    Settings {
        user: user.to_owned(),
        password: Password::new(""),
        server_id: 0,
        uuid: Uuid::default(),
        report_host: String::new(),
        port: 0,
        heartbeat_ms: 0,
        timeout_ms: 0,
        semi_sync: false,
        compression: Default::default(),
        ssl_mode: SslMode::Disabled,
        public_key: PublicKey::None,
        looks_for_standby: false,
        rsa_encrypt: |_, _| unreachable!("the password is empty"),
    }
}
