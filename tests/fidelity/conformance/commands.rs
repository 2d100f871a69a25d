//! Compares the statements with which the commands erase, load and clone a server, and switch it to GTIDs.

use kingbus_harness::mysqld::{SEMI_SYNC, Version};
use kingbus_harness::wait;
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::{Io, SessionError, on};
use kingbus_sim::models::server::{LOAD, SessionId};
use kingbus_source::Reply;

use super::model::Model;
use super::player::{Response, Subject};
use super::real::Real;
use super::sequence::{ADMINISTRATOR, WRITE};
use super::view::{self, View, differences};

const GTIDS: &str = "3e11fa47-71ca-11e1-9e33-c80aa9429562:1-2";

const VARIABLES: [&str; 6] = [
    "read_only",
    "super_read_only",
    "gtid_mode",
    "enforce_gtid_consistency",
    "clone_valid_donor_list",
    "rpl_semi_sync_source_enabled",
];

/// The queries whose rows do not depend on names or times.
const QUERIES: [&str; 7] = [
    "SELECT (SELECT COUNT(*) FROM information_schema.tables WHERE TABLE_SCHEMA = 'marker' AND TABLE_NAME = \
     'loaded') FROM information_schema.schemata WHERE SCHEMA_NAME = 'marker'",
    "SELECT 1 FROM information_schema.tables WHERE TABLE_SCHEMA = 'marker' AND TABLE_NAME = 'loaded'",
    "SELECT CONCAT(TABLE_SCHEMA, '.', TABLE_NAME) FROM information_schema.tables WHERE TABLE_SCHEMA NOT IN \
     ('mysql', 'sys', 'information_schema', 'performance_schema') ORDER BY 1 LIMIT 1",
    "SELECT Host FROM mysql.user WHERE User = 'new' ORDER BY Host",
    "SELECT USER, HOST FROM information_schema.processlist WHERE COMMAND LIKE 'Binlog Dump%'",
    "SELECT IS_USED_LOCK('kingbus_undo')",
    "XA RECOVER",
];

const CLONE_STATUS: &str = "SELECT ROUND(UNIX_TIMESTAMP(BEGIN_TIME) * 1000), STATE, ERROR_MESSAGE \
    FROM performance_schema.clone_status";

#[test]
fn erasure_and_load_match() {
    for version in [Version::V5_7, Version::V8_4, Version::Maria11_8] {
        let mut pair = Pair::start(version);
        let is_mariadb = version.is_mariadb();
        let (fence, variable, gtids) = if is_mariadb {
            ("read_only", "gtid_slave_pos", "0-7-2")
        } else {
            ("super_read_only", "gtid_purged", GTIDS)
        };
        let set_gtids = format!("SET GLOBAL {variable} = '{gtids}'");
        let reset = version.translate("RESET BINARY LOGS AND GTIDS");
        let load = format!("{LOAD}{}", if is_mariadb { "0-7-1..2" } else { GTIDS });
        pair.play(&[
            WRITE,
            "CREATE USER 'new'@'%' IDENTIFIED BY 'secret'",
            "CREATE USER 'new'@'%' IDENTIFIED BY 'secret'",
            "GRANT RELOAD ON *.* TO 'new'@'%'",
            "CREATE DATABASE marker",
            "FLUSH LOCAL BINARY LOGS",
            "SET SESSION sql_log_bin = 0, foreign_key_checks = 0",
            &format!("SET GLOBAL {fence} = ON"),
            "CREATE TABLE marker.loaded (id INT PRIMARY KEY)",
            "SET GLOBAL super_read_only = OFF",
            "CREATE TABLE marker.loaded (id INT PRIMARY KEY)",
            "CREATE DATABASE IF NOT EXISTS marker",
            "DROP TABLE IF EXISTS marker.loaded",
            &reset,
            "DROP DATABASE `d`",
            "DROP DATABASE `d`",
            "CREATE DATABASE d",
            &load,
            "CREATE TABLE d.t (v INT)",
            &load,
            &set_gtids,
            &set_gtids,
        ]);
        if version == Version::V8_4 {
            let add = |gtids| format!("SET GLOBAL gtid_purged = '+{gtids}'");
            pair.play(&[&add(GTIDS), &add(&GTIDS.replace("1-2", "3"))]);
        }
        pair.restart();
        pair.play(&[&reset, WRITE, &set_gtids]);
    }
}

#[test]
fn switch_to_gtids_matches() {
    for version in [Version::V5_7, Version::V8_4] {
        Pair::start(version).play(&[
            "SET GLOBAL gtid_mode = OFF",
            "SET GLOBAL gtid_mode = ON_PERMISSIVE",
            WRITE,
            "SET GLOBAL gtid_mode = OFF_PERMISSIVE",
            WRITE,
            "SET GLOBAL enforce_gtid_consistency = WARN",
            "SET GLOBAL gtid_mode = ON",
            "SET GLOBAL gtid_mode = ON_PERMISSIVE",
            "SET GLOBAL gtid_mode = ON",
            "SET GLOBAL enforce_gtid_consistency = ON",
            "SET GLOBAL gtid_mode = ON",
            WRITE,
        ]);
    }
}

#[test]
fn clone_matches() {
    const INSTALL: &str = "INSTALL PLUGIN clone SONAME 'mysql_clone.so'";
    let [mut donor, mut pair] = [(); 2].map(|()| {
        let mut pair = Pair::start(Version::V8_4);
        let server = &mut pair.real.subject.server;
        server.set_flags(&[SEMI_SYNC, "--performance-schema=ON"]);
        pair.restart();
        pair
    });
    donor.play(&[
        WRITE,
        INSTALL,
        INSTALL,
        "CHANGE REPLICATION SOURCE TO SOURCE_HOST = '127.0.0.1', SOURCE_PORT = 1, SOURCE_USER = 'donor', \
         SOURCE_AUTO_POSITION = 1 FOR CHANNEL ''",
        "CHANGE REPLICATION SOURCE TO SOURCE_CONNECTION_AUTO_FAILOVER = 0 FOR CHANNEL ''",
    ]);
    let port = donor.real.subject.server.port();
    let address = format!("127.0.0.1:{port}");
    pair.play(&[
        WRITE,
        "CREATE DATABASE marker",
        "SET PERSIST super_read_only = ON",
        INSTALL,
        "SET GLOBAL super_read_only = OFF",
        INSTALL,
        &format!("SET PERSIST clone_valid_donor_list = '{address},mark:1'"),
    ]);

    let clone = format!("CLONE INSTANCE FROM 'root'@'127.0.0.1':{port} IDENTIFIED BY ''");
    // Without a supervisor, the server shuts down, and may not reply.
    let _ = pair.real.query(&any_server(), &clone);
    let real = &mut pair.real.subject.server;
    let old = real.process().id();
    wait::until("the clone shuts down", || {
        real.resume_if_ended();
        (real.process().id() != old).then_some(())
    });
    let model = &mut pair.model.subject.server;
    let session = SessionId(pair.model.session);
    model.begin_clone(session, &address).unwrap();
    model.end_clone(&donor.model.subject.server);
    model.restart();
    pair.model.log_in();
    pair.real.log_in();

    pair.play(&[
        "RESET PERSIST IF EXISTS clone_valid_donor_list",
        "SET GLOBAL clone_valid_donor_list = DEFAULT",
    ]);
    let states = [&mut pair.model as &mut dyn Io, &mut pair.real]
        .map(|io| on(io, &any_server()).rows(CLONE_STATUS).unwrap()[0][1].clone());
    assert_eq!(states, ["Completed"; 2]);
}

struct Pair {
    model: Connection<Model>,
    real: Connection<Real>,
}

/// An administrator's session.
struct Connection<S> {
    subject: S,
    session: u64,
}

impl Pair {
    fn start(version: Version) -> Pair {
        let real = Real::start(version);
        let model = Model::start(version, real.host_variables());
        let mut pair = Pair {
            model: Connection {
                subject: model,
                session: 0,
            },
            real: Connection {
                subject: real,
                session: 0,
            },
        };
        pair.model.log_in();
        pair.real.log_in();
        pair
    }

    fn restart(&mut self) {
        self.model.subject.restart();
        self.model.log_in();
        let real = &mut self.real.subject.server;
        real.stop();
        real.resume();
        self.real.log_in();
    }

    /// Compares the reply to each statement, and what a command sees after it.
    fn play(&mut self, statements: &[&str]) {
        for sql in statements {
            let mut model = self.model.view_after(sql);
            let has_rows = !self.model.subject.server.rows().is_empty();
            view::set(&mut model, "has rows", has_rows);

            let mut real = self.real.view_after(sql);
            let row = on(&mut self.real, &any_server()).value("SELECT 1 FROM d.t");
            view::set(&mut real, "has rows", row.is_ok_and(|row| row.is_some()));
            let version = self.real.subject.server.version();
            assert!(
                model == real,
                "{version}, {sql}:\n{}",
                differences(&model, &real)
            );
        }
    }
}

impl<S: Subject> Connection<S> {
    fn log_in(&mut self) {
        self.session = self.subject.connect(ADMINISTRATOR).expect("a login");
    }

    fn view_after(&mut self, sql: &str) -> View {
        let server = any_server();
        let mut session = on(self, &server);
        let code = session.execute(sql).err().map(|error| error.code());
        let seen = session.observe().unwrap();
        let files = session.rows("SHOW BINARY LOGS").unwrap();
        let newest = &files.last().expect("a file")[0];
        let events = session
            .rows(&format!("SHOW BINLOG EVENTS IN '{newest}' LIMIT 3"))
            .unwrap();
        let list = events
            .iter()
            .find(|row| ["Previous_gtids", "Gtid_list"].contains(&&*row[2]));
        // The UUIDs differ.
        let counts = [&seen.executed, &seen.purged, &seen.replicated].map(|set| set.count());
        let users = Vec::from_iter(seen.channels.iter().flatten().map(|one| &one.user));
        let mut databases = session.databases().unwrap();
        databases.sort();
        let mut view = View::new();
        for (name, value) in [
            ("error", format!("{code:?}")),
            ("GTIDs", format!("{counts:?}")),
            ("channels", format!("{users:?}")),
            ("databases", format!("{databases:?}")),
            ("objects", format!("{:?}", session.objects())),
            ("persisted", format!("{:?}", seen.persisted)),
        ] {
            view::set(&mut view, name, value);
        }
        // A change of `gtid_mode` and a clone start files that the model does not have.
        if sql.starts_with("FLUSH") || sql.starts_with("RESET") && !sql.contains("PERSIST") {
            let is_empty = |row: &Vec<String>| matches!(&**row.last().expect("a text"), "" | "[]");
            view::set(&mut view, "files", format!("{:?}", list.map(is_empty)));
        }
        for name in VARIABLES {
            view::set(&mut view, name, format!("{:?}", seen.variables.get(name)));
        }
        for query in QUERIES {
            view::set(&mut view, query, format!("{:?}", session.rows(query)));
        }
        view
    }
}

impl<S: Subject> Io for Connection<S> {
    fn query(&mut self, _: &Server, statement: &str) -> Result<Reply, SessionError> {
        self.subject.send(self.session, statement);
        match self.subject.response(self.session, wait::timeout()) {
            Response::Reply(reply) => Ok(reply),
            Response::None | Response::Closed => Err(SessionError::Lost(statement.to_owned())),
        }
    }

    fn now_ms(&self) -> u64 {
        unreachable!("a session has no clock")
    }

    fn sleep(&mut self, _: u64) {
        unreachable!("a session has no clock")
    }

    fn progress(&mut self, _: &str) {}
}

fn any_server() -> Server {
    Server {
        host: "server".to_owned(),
        port: 3306,
    }
}
