//! Tests `kingbus init` and `kingbus convert`: the generated configuration runs, the printed
//! statements connect a replica, and source problems are reported before any file is written.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use kingbus_harness::check::{assert_same_data, follow, wait_same_executed};
use kingbus_harness::mysqld::{REPL, Server, Version};
use kingbus_harness::process::Process;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::terminal::Terminal;
use kingbus_harness::{binaries, http, ports, wait};

/// Contains characters that need escaping in the configuration file or in SQL.
const PASSWORD: &str = r#"a'b"c\ #é $(x)"#;

/// The stdout, stderr and success of a finished command.
struct Ended {
    out: String,
    err: String,
    ok: bool,
}

/// Runs `kingbus` with these arguments and with the source password in its environment.
fn run(arguments: &[&str], password: &str) -> Ended {
    let mut command = Command::new(binaries::kingbus());
    command
        .args(arguments)
        .env("KINGBUS_SOURCE_PASSWORD", password);
    let output = command.stdin(Stdio::null()).output().expect("kingbus runs");
    let text = |bytes| String::from_utf8(bytes).expect("text");
    Ended {
        out: text(output.stdout),
        err: text(output.stderr),
        ok: output.status.success(),
    }
}

/// Paths and listen addresses of a new node.
struct NodeLayout {
    config: String,
    data: String,
    listen: String,
    admin: String,
}

impl NodeLayout {
    fn new(scratch: &Scratch) -> NodeLayout {
        let path = |name: &str| scratch.path().join(name).display().to_string();
        NodeLayout {
            config: path("kingbus.toml"),
            data: path("data"),
            listen: format!("127.0.0.1:{}", three_ports()),
            admin: format!("127.0.0.1:{}", three_ports()),
        }
    }

    fn arguments(&self) -> Vec<&str> {
        let NodeLayout {
            config,
            data,
            listen,
            admin,
        } = self;
        let flags = ["--config", "--data", "--listen", "--admin-listen"];
        let values = [config, data, listen, admin];
        let pairs = flags.iter().zip(values);
        pairs
            .flat_map(|(&flag, value)| [flag, value.as_str()])
            .collect()
    }
}

/// Returns the first of three consecutive free ports.
fn three_ports() -> u16 {
    loop {
        let first = ports::free();
        if ports::free() == first + 1 && ports::free() == first + 2 {
            return first;
        }
    }
}

fn serve(config: &str) -> Process {
    let mut command = Command::new(binaries::kingbus());
    command.args(["serve", "--config", config]);
    Process::start(
        "kingbus serve",
        command,
        &Path::new(config).with_extension("log"),
    )
}

/// Runs the statements verbatim on an empty replica, and waits until it has caught up with the
/// source.
fn assert_connects(scratch: &Scratch, statements: &str, source: &Server) {
    let replica = Server::start(scratch, "replica", &[]);
    let file = scratch.path().join("replica.sql");
    fs::write(&file, statements).expect("written");
    replica.run_file(&file);
    wait_same_executed(source, &replica);
    assert_same_data(source, &replica);
}

#[test]
fn what_init_writes_runs_and_what_it_prints_connects_a_replica() {
    let scratch = Scratch::new("init");
    let source = Server::start(&scratch, "source", &[]);
    let password = PASSWORD.replace('\\', r"\\").replace('\'', "''");
    source.run(&[
        &format!("CREATE USER 'kingbus'@'%' IDENTIFIED BY '{password}'"),
        "GRANT REPLICATION SLAVE, REFERENCES ON *.* TO 'kingbus'@'%'",
        "CREATE DATABASE d",
        "CREATE TABLE d.t (id INT PRIMARY KEY)",
        "INSERT INTO d.t VALUES (1)",
    ]);
    let place = NodeLayout::new(&scratch);
    let address = format!(" 127.0.0.1:{}\r", source.port());
    let arguments = [&["init", "--source", &address], &place.arguments()[..]].concat();
    let ended = run(&arguments, PASSWORD);
    assert!(ended.ok, "{}", ended.err);
    assert!(ended.err.contains("is usable: MySQL"), "{}", ended.err);
    assert!(!(ended.err + &ended.out).contains(PASSWORD));
    let mode = fs::metadata(&place.config).expect("there").permissions();
    assert_eq!(mode.mode() & 0o777, 0o600);

    let _node = serve(&place.config);
    assert_connects(&scratch, &ended.out, &source);

    let before = fs::read(&place.config).expect("there");
    let again = run(&arguments, PASSWORD);
    assert!(
        !again.ok && again.err.contains("already exists"),
        "{}",
        again.err
    );
    assert_eq!(fs::read(&place.config).expect("there"), before);
}

#[test]
fn source_problems_are_reported_and_nothing_is_written() {
    let scratch = Scratch::new("init-wrong");
    let place = NodeLayout::new(&scratch);
    let refused = |address: &str, user: &str, password: &str, parts: &[&str]| {
        let arguments = ["init", "--source", address, "--source-user", user];
        let ended = run(&[&arguments, &place.arguments()[..]].concat(), password);
        assert!(!ended.ok && ended.out.is_empty(), "{}", ended.err);
        for part in parts {
            assert!(
                ended.err.contains(part),
                "{part:?} is not in: {}",
                ended.err
            );
        }
        assert!(!Path::new(&place.config).exists());
    };
    let source = Server::start(&scratch, "source", &[]);
    source.run(&["CREATE USER 'idle'@'127.0.0.1' IDENTIFIED BY 'idle'"]);
    let address = |source: &Server| format!("127.0.0.1:{}", source.port());
    let at = address(&source);
    refused(
        &at,
        REPL,
        "wrong",
        &[
            "Access denied",
            "correct the user or the password",
            "CREATE USER",
        ],
    );
    let grant = "GRANT REPLICATION SLAVE, REFERENCES ON *.* TO 'idle'@'127.0.0.1';";
    refused(&at, "idle", "idle", &[grant]);
    drop(source);
    refused(
        &at,
        REPL,
        REPL,
        &[&at, "refused", "Check the host and port"],
    );
    refused(
        "no-such-host.invalid",
        REPL,
        REPL,
        &["no-such-host.invalid:3306", "lookup"],
    );
    refused("a b", REPL, REPL, &["--source", "not a valid host name"]);

    let without_gtids = ["--gtid-mode=OFF", "--enforce-gtid-consistency=OFF"];
    let source = Server::start(&scratch, "no-gtids", &without_gtids);
    refused(
        &address(&source),
        REPL,
        REPL,
        &["gtid_mode=OFF", "kingbus source prepare --host", "replicas"],
    );
    drop(source);
    let source = Server::start(&scratch, "no-binlog", &["--skip-log-bin"]);
    refused(
        &address(&source),
        REPL,
        REPL,
        &["Binary log is not open", "skip-log-bin"],
    );

    let ended = run(&[&["init"], &place.arguments()[..]].concat(), REPL);
    assert!(
        !ended.ok && ended.err.contains("--source is required"),
        "{}",
        ended.err
    );
}

#[test]
fn even_number_of_nodes_gets_a_warning() {
    let scratch = Scratch::new("init-2");
    let place = NodeLayout::new(&scratch);
    let arguments = ["init", "--no-source", "--nodes", "127.0.0.1,127.0.0.1"];
    let ended = run(&[&arguments, &place.arguments()[..]].concat(), REPL);
    assert!(
        ended.ok && ended.err.contains("Use an odd number"),
        "{}",
        ended.err
    );
}

#[test]
fn three_configurations_are_one_cluster() {
    let scratch = Scratch::new("init-3");
    let source = Server::start(&scratch, "source", &[]);
    source.run(&["CREATE DATABASE d", "CREATE TABLE d.t (id INT PRIMARY KEY)"]);
    let place = NodeLayout::new(&scratch);
    let first = three_ports();
    let nodes = [0, 1, 2].map(|more| format!("127.0.0.1:{}", first + more));
    let nodes = nodes.join(", ");
    let address = format!("127.0.0.1:{}", source.port());
    let arguments = [
        "init",
        "--nodes",
        &nodes,
        "--source",
        &address,
        "--source-user",
        REPL,
    ];
    let ended = run(&[&arguments, &place.arguments()[..]].concat(), REPL);
    assert!(ended.ok, "{}", ended.err);
    let file = |name: &str| scratch.path().join(name).display().to_string();
    let files = [place.config, file("kingbus-2.toml"), file("kingbus-3.toml")];
    for file in &files {
        let text = fs::read_to_string(file).expect("written");
        let reported = "[replicas]\nreport_host = \"kingbus.test\"\nreport_port = 13307\n";
        fs::write(file, text.replace("[replicas]\n", reported)).expect("written");
    }
    let running = files.each_ref().map(|file| serve(file));
    assert_connects(&scratch, &ended.out, &source);
    let registered: Vec<(u32, String, u16, u32, String)> = source.rows("SHOW REPLICAS");
    assert_eq!(
        (&*registered[0].1, registered[0].2),
        ("kingbus.test", 13307)
    );

    // The tokens of node 1 are valid on every node.
    let text = fs::read_to_string(&files[0]).expect("written");
    let config: toml::Table = text.parse().expect("TOML");
    let token = |key: &str| config["admin"][key].as_str().expect("a token");
    let (admin, monitor) = (token("token"), token("monitor_token"));
    let first: u16 = place.admin["127.0.0.1:".len()..].parse().expect("a port");
    let ask = |port, request: &str, token: &str| {
        let header = format!("Authorization: Bearer {token}");
        http::request_with(port, request, &[&header], "").expect("a response")
    };
    for port in first..first + 3 {
        assert_eq!(ask(port, "GET /metrics", monitor).code, 200);
        assert_eq!(ask(port, "GET /v1/users", monitor).code, 403);
        assert_eq!(ask(port, "GET /v1/users", admin).code, 200);
    }
    let reserved = ask(first, "PUT /v1/consumers/archive", admin);
    assert!(
        reserved.code == 400 && reserved.body.contains("reserved"),
        "{reserved:?}"
    );

    fs::write(&files[0], text.replace(monitor, "rotated")).expect("written");
    running[0].hang_up();
    wait::until("the old token is refused", || {
        (ask(first, "GET /metrics", monitor).code == 401).then_some(())
    });
    let metrics = ask(first, "GET /metrics", "rotated").body;
    assert!(
        metrics.contains("kingbus_tokens_refused_total{reason=\"invalid\"} 1\n"),
        "{metrics}"
    );
    wait::until("the refusal is logged", || {
        let log = fs::read_to_string(scratch.path().join("kingbus.log")).ok()?;
        log.contains("refused GET /metrics: the token is invalid")
            .then_some(())
    });
}

#[test]
fn init_prompts_for_missing_flags() {
    let scratch = Scratch::new("init-tty");
    let source = Server::start(&scratch, "source", &[]);
    let place = NodeLayout::new(&scratch);
    let program = binaries::kingbus();
    let (program, ports) = (program.display(), place.arguments()[4..].join(" "));
    let command = format!("{program} init --config {} {ports}", place.config);

    let mut typing = Terminal::start(&command);
    typing.answer("Cluster nodes", "\r");
    typing.answer("Data directory", &format!("{}\r", place.data));
    typing.answer("User name to create", "\r");
    typing.answer("Password for that user (empty", "typed-hidden\r");
    typing.answer("MySQL server", "a b\r");
    typing.answer(
        "MySQL server",
        &format!(" 127.0.0.1:{} \r\n", source.port()),
    );
    typing.answer("Replication user", &format!("{REPL}\r"));
    typing.answer("Password for that user", "wrong-one\r");
    typing.answer("Try again", "c\r");
    typing.answer("MySQL server", "\r");
    typing.answer("Replication user", "\r");
    typing.answer("Password for that user", &format!("{REPL}\r"));
    let (code, seen) = typing.end();
    assert_eq!(code, Some(0), "{seen}");
    assert!(
        seen.contains("Access denied") && seen.contains("SOURCE_PASSWORD='PASSWORD'"),
        "{seen}"
    );
    assert!(
        !seen.contains("wrong-one") && !seen.contains("typed-hidden"),
        "{seen}"
    );
    let written = fs::read_to_string(&place.config).expect("written");
    assert!(written.contains("password = \"typed-hidden\""));

    fs::remove_file(&place.config).expect("there");
    let mut typing = Terminal::start(&format!("trap : INT; {command}; stty -a"));
    typing.answer("Cluster nodes", "\r");
    typing.answer("Data directory", "\r");
    typing.answer("User name to create", "\r");
    typing.answer("Password for that user (empty", "half\x03");
    let (_, seen) = typing.end();
    assert!(seen.contains(" echo ") && !seen.contains("half"), "{seen}");
    let files = |directory: &Path| -> Vec<PathBuf> {
        let files = fs::read_dir(directory).expect("a directory").flatten();
        files
            .map(|file| file.path())
            .filter(|path| path.is_file())
            .collect()
    };
    assert_eq!(files(scratch.path()), Vec::<PathBuf>::new());
}

#[test]
fn converted_configuration_starts_a_node() {
    let scratch = Scratch::new("convert");
    let source = Server::start(&scratch, "source", &[]);
    source.run(&["CREATE DATABASE d", "CREATE TABLE d.t (id INT PRIMARY KEY)"]);
    let file = |name: &str, text: &str| {
        let file = scratch.path().join(name);
        fs::write(&file, text).expect("written");
        file.display().to_string()
    };
    let old = file(
        "old.yaml",
        &format!(
            "\u{feff}# node name, keep unique in cluster\r\nname: 'kingbus_0'\r\n\
             admin-url: http://127.0.0.1:5000\r\ninitial-cluster: kingbus_0=http://127.0.0.1:9696\r\n\
             data-dir: {}/data\r\nreserve-data-size: 20\r\nlog-level: debug\r\n",
            scratch.path().display()
        ),
    );
    let port = source.port();
    let syncer = file(
        "syncer.json",
        &format!(
            r#"{{"message":"success","data":{{"mysql_addr":"127.0.0.1:{port}","mysql_password":"{REPL}",
            "mysql_user":"{REPL}","semi_sync":false,"status":"running","syncer_id":0}}}}"#
        ),
    );
    let server = file(
        "server.json",
        r#"{"message":"success","data":{"addr":"127.0.0.1:3390","user":"kb","password":"kb","slaves":[]}}"#,
    );
    let place = NodeLayout::new(&scratch);
    let arguments = [
        "convert", &old, "--syncer", &syncer, "--server", &server, "--config",
    ];
    let ports = &place.arguments()[4..];
    let ended = run(&[&arguments[..], &[&place.config], ports].concat(), REPL);
    assert!(ended.ok, "{}", ended.err);
    assert!(ended.err.contains("level = \"debug\""), "{}", ended.err);
    let written = fs::read_to_string(&place.config).expect("written");
    assert!(
        written.contains("/data-new\"")
            && written.contains("\nsemi_sync = false")
            && written.contains("\"20GiB\""),
        "{written}"
    );

    let _node = serve(&place.config);
    let statements = ended.out.replace("'PASSWORD'", "'kb'");
    assert_connects(&scratch, &statements, &source);
}

#[test]
fn init_leaves_the_acknowledgements_to_a_standby() {
    let scratch = Scratch::new("init-standby");
    let start = |name, flag| Server::start_version(&scratch, name, Version::Maria11_8, &[flag]);
    let source = start("source", "--rpl-semi-sync-master-enabled");
    let standby = start("standby", "--rpl-semi-sync-slave-enabled");
    let address = format!("127.0.0.1:{}", source.port());
    let init_acknowledges = || {
        let place = NodeLayout::new(&scratch);
        let arguments = ["init", "--source", &address, "--source-user", REPL];
        let ended = run(&[&arguments[..], &place.arguments()].concat(), REPL);
        assert!(ended.ok, "{}", ended.err);
        let config = fs::read_to_string(&place.config).expect("written");
        fs::remove_file(&place.config).expect("removed");
        !config.contains("semi_sync = false")
    };
    assert!(init_acknowledges());
    follow(&standby, &[source.port()]);
    source.run(&["CREATE DATABASE shop"]);
    wait_same_executed(&source, &standby);
    assert!(!init_acknowledges());
}
