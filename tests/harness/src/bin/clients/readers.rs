//! Checks row change readers, each of which is a small program in the `clients` directory.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use kingbus_harness::process::{Process, tail};
use kingbus_harness::scratch::{cache, copy_directory};
use kingbus_harness::side_by_side::SideBySide;
use kingbus_harness::wait;

use crate::{Arguments, Check, Client};

pub(crate) fn clients(arguments: &Arguments) -> Vec<Client> {
    let python = |file: &str| Reader::new("python3", &[&arguments.sources.join(file)], arguments);
    let jars = cache().join("debezium/libs");
    let java = |file: &str| {
        let classes = jars.join("*");
        Reader::new(
            "java",
            &[Path::new("-cp"), &classes, &arguments.sources.join(file)],
            arguments,
        )
    };
    let packages =
        fs::read_to_string(arguments.sources.join("requirements.txt")).expect("the lock file");
    let crates =
        fs::read_to_string(arguments.sources.join("mysql_async/Cargo.toml")).expect("a manifest");
    let jars: String = fs::read_dir(&jars)
        .expect("the jars of Debezium")
        .map(|file| {
            file.expect("a file")
                .file_name()
                .to_string_lossy()
                .replace(".jar", "\n")
        })
        .collect();
    let debezium = java("Debezium.java");
    vec![
        Client {
            name: "Debezium",
            version: after("debezium-embedded-", &jars),
            settings: "see [below](#debezium)",
            never: "snapshots without a query server",
            checks: vec![Check::new(
                "resuming after a move from the source, and back",
                move |both| resumes(both, &debezium),
            )],
        },
        Client {
            name: "mysql-replication (Python)",
            version: after("mysql-replication==", &packages),
            settings: "`resume_stream=True`, and `auto_position` or `log_file` and `log_pos`",
            never: "",
            checks: python("mysql-replication.py").checks(),
        },
        Client {
            name: "mysql-event-stream (Python)",
            version: after("mysql-event-stream==", &packages),
            settings: "`start_gtid`, or `start_binlog_file` and `start_binlog_position`; \
                       `allow_public_key_retrieval=True`",
            never: "",
            checks: python("mysql-event-stream.py").checks(),
        },
        Client {
            name: "BinaryLogClient (Java)",
            version: after("mysql-binlog-connector-java-", &jars),
            settings: "`setGtidSet`, or `setBinlogFilename` and `setBinlogPosition`",
            never: "",
            checks: java("BinaryLogClient.java").checks(),
        },
        Client {
            name: "mysql_async (Rust)",
            version: after("mysql_async = { version = \"=", &crates),
            settings: "`with_gtid` and `with_gtid_set`, or `with_filename` and `with_pos`",
            never: "",
            checks: Reader::new(&arguments.mysql_async.display().to_string(), &[], arguments)
                .checks(),
        },
    ]
}

/// Returns the version that follows `name` in a list.
fn after(name: &str, list: &str) -> String {
    let rest = list
        .split(name)
        .nth(1)
        .unwrap_or_else(|| panic!("no {name} in {list}"));
    let version = rest.split(|c: char| c.is_whitespace() || c == '"').next();
    version.unwrap_or_default().to_owned()
}

/// The command that starts a reader.
#[derive(Clone)]
struct Reader {
    program: String,
    arguments: Vec<String>,
    packages: String,
}

impl Reader {
    fn new(program: &str, before: &[&Path], arguments: &Arguments) -> Reader {
        Reader {
            program: program.to_owned(),
            arguments: before
                .iter()
                .map(|path| path.display().to_string())
                .collect(),
            packages: arguments.packages.display().to_string(),
        }
    }

    fn checks(self) -> Vec<Check> {
        let (gtid, position) = (self.clone(), self.clone());
        vec![
            Check::new("by GTID", move |both| {
                same_rows(both, &gtid, "gtid", &format!("{}:1", both.source.uuid()));
            }),
            Check::new("by file and position", move |both| {
                same_rows(both, &position, "position", "binlog.000001:4");
            }),
            Check::new("from the current position", move |both| {
                from_now_on(both, &self)
            }),
        ]
    }

    fn start(&self, port: u16, how: &str, place: &Path, stop: u32, log: &Path) -> Process {
        // Remove the log of an earlier run.
        let _ = fs::remove_file(log);
        let mut command = Command::new(&self.program);
        command
            .args(&self.arguments)
            .args([&port.to_string(), how])
            .arg(place)
            .arg(stop.to_string())
            .env("PYTHONPATH", &self.packages);
        Process::start("the reader", command, log)
    }

    /// Returns the rows read up to the stop marker. The reader saves its resume position in
    /// `place`.
    fn read(&self, port: u16, how: &str, place: &Path, stop: u32) -> Vec<String> {
        let log = place.with_extension("log");
        let mut process = self.start(port, how, place, stop, &log);
        let ended = wait::until("the reader ends", || process.ended());
        assert!(ended.success(), "the reader failed: {}", tail(&log, 5));
        let text = fs::read_to_string(&log).expect("what it printed");
        text.lines()
            .filter(|line| line.starts_with('{'))
            .map(str::to_owned)
            .collect()
    }
}

/// Checks that a reader gets the same rows from both servers, from the first row on and after
/// resuming from a position saved on either.
fn same_rows(both: &SideBySide, reader: &Reader, how: &str, begin: &str) {
    let directory = both.scratch.directory("places");
    let (source, node) = (both.source.port(), both.node());
    let [wanted, found] = [source, node].map(|port| {
        let place = directory.join(format!("first-{port}"));
        fs::write(&place, begin).expect("a place");
        let rows = reader.read(port, how, &place, 1);
        (rows, fs::read_to_string(&place).expect("a place"))
    });
    assert!(wanted.0.len() > 5, "too few rows: {:?}", wanted.0);
    assert_eq!(wanted.0, found.0, "rows from the source and from kingbus");
    for (_, begin) in [wanted, found] {
        let rows = [source, node].map(|port| {
            let place = directory.join(format!("second-{port}"));
            fs::write(&place, &begin).expect("a place");
            reader.read(port, how, &place, 2)
        });
        assert!(rows[0].len() > 2, "too few rows: {:?}", rows[0]);
        assert_eq!(rows[0], rows[1], "after a restart at {begin}");
    }
}

/// Checks that a reader can start at the end of the binlog and read new rows.
fn from_now_on(both: &SideBySide, reader: &Reader) {
    let place = both.scratch.directory("places").join("now");
    let log = place.with_extension("log");
    let mut process = reader.start(both.node(), "now", &place, 0, &log);
    let ended = wait::until("the reader gets a new row", || {
        both.source.run(&["INSERT INTO shop.stops VALUES (0)"]);
        process.ended()
    });
    let text = fs::read_to_string(&log).expect("what it printed");
    let rows = text.lines().filter(|line| line.starts_with('{'));
    assert!(
        ended.success() && rows.clone().all(|row| row.contains("stops")),
        "{text}"
    );
    assert!(rows.count() > 0, "no rows: {text}");
}

/// Checks that Debezium, after taking its snapshot on the source and stopping, can resume from
/// either server.
fn resumes(both: &SideBySide, reader: &Reader) {
    let directory = both.scratch.directory("debezium");
    let places = [directory.join("source"), directory.join("node")];
    fs::create_dir_all(&places[0]).expect("a directory");
    both.run(&["INSERT INTO shop.stops VALUES (10)"]);
    reader.read(both.source.port(), "gtid", &places[0], 10);
    copy_directory(&places[0], &places[1]).expect("a copy of what Debezium keeps");

    let ports = [both.source.port(), both.node()];
    let missed = [
        "CREATE TABLE shop.tags (id INT PRIMARY KEY, tag VARCHAR(9))",
        "INSERT INTO shop.tags VALUES (1, 'new')",
        "UPDATE shop.orders SET name = 'missed' WHERE id = 1",
        "INSERT INTO shop.stops VALUES (11)",
    ];
    both.run(&missed);
    assert_eq!(read_from_both(ports, reader, &places, 11).len(), 3);
    // Restart on the same server, then switch to the other.
    for (stop, ports) in [(12, ports), (13, [ports[1], ports[0]])] {
        both.run(&[&format!("INSERT INTO shop.stops VALUES ({stop})")]);
        assert_eq!(read_from_both(ports, reader, &places, stop).len(), 1);
    }
}

/// Checks that two Debezium instances with the same saved state read the same rows, each from its
/// own server.
fn read_from_both(
    ports: [u16; 2],
    reader: &Reader,
    places: &[PathBuf; 2],
    stop: u32,
) -> Vec<String> {
    let [wanted, found] = [0, 1].map(|at| reader.read(ports[at], "gtid", &places[at], stop));
    assert_eq!(wanted, found, "rows from ports {ports:?}");
    found
}
