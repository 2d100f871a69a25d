//! Tests accounts stored in the Raft log, with real clients and a real replica.

use std::process::Output;
use std::{fs, thread};

use kingbus_harness::check::{assert_same_data, wait_same_executed};
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Server;
use kingbus_harness::mysqld::Version::{V8_0, V8_4};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::side_by_side::command;
use kingbus_harness::wait;
use mysql::prelude::Queryable;
use mysql::{Conn, OptsBuilder, Row};

const OPERATOR: &str = "\n[replicas.operator]\nuser = \"admin\"\npassword = \"an operator's\"\n";

/// Runs `mysql` as this user. The last `--user` and `--password` take effect.
fn ask(port: u16, user: &str, password: &str, more: &[&str], sql: &str) -> Output {
    let (user, password) = (format!("--user={user}"), format!("--password={password}"));
    let account = [user.as_str(), password.as_str()];
    let arguments = [&account[..], more, &["--batch", "-e", sql]].concat();
    command(port, "mysql", &arguments).output().expect("mysql")
}

fn says(output: &Output) -> String {
    let text = [&output.stdout[..], &output.stderr].concat();
    String::from_utf8_lossy(&text).into_owned()
}

#[test]
fn account_created_on_one_node_works_on_all() {
    // `caching_sha2_password` needs 8.0.
    let versions = Versions::all(V8_4).source_min(V8_0);
    let scratch = Scratch::new("accounts");
    let mut cluster = Cluster::prepare(&scratch, 3, false);
    for node in &cluster.nodes {
        let config = fs::read_to_string(node.config()).expect("a configuration");
        fs::write(node.config(), config + OPERATOR).expect("written");
    }
    cluster.bootstrap();
    let source = versions.start_source(&scratch, &[]);
    cluster.follow(source.port(), "earliest");
    cluster.wait_serving();
    let ports = cluster.ports();
    let admin = |sql: &str| {
        let output = ask(ports[0], "admin", "an operator's", &[], sql);
        assert!(output.status.success(), "{sql}: {}", says(&output));
        says(&output)
    };
    admin("CREATE USER 'dc2'@'%' IDENTIFIED BY 'hunter2'");
    admin("GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO 'dc2'@'%'");
    // Copy an account from the source by its password hash, without knowing the password.
    source.run(&["CREATE USER copied IDENTIFIED BY 'of the source'"]);
    let created: (String,) = source
        .rows("SHOW CREATE USER copied /* as hexadecimal digits */")
        .pop()
        .expect("a row");
    let text = source.row::<(String,)>(
        "SELECT CONCAT('0x', HEX(authentication_string)) FROM mysql.user WHERE user = 'copied'",
    );
    assert!(created.0.contains("caching_sha2_password"));
    let text = text.expect("a row").0;
    admin(&format!(
        "CREATE USER copied IDENTIFIED WITH caching_sha2_password AS {text}"
    ));

    let plain = ["--ssl-mode=DISABLED", "--get-server-public-key"];
    let binlogs = "SHOW BINARY LOGS";
    for port in &ports {
        let of_dc2 = wait::until("the account is there", || {
            let output = ask(*port, "dc2", "hunter2", &[], binlogs);
            output.status.success().then(|| says(&output))
        });
        assert!(of_dc2.contains("binlog.0000"), "{of_dc2}");
        let plainly = ask(*port, "dc2", "hunter2", &plain, binlogs);
        assert!(plainly.status.success(), "{}", says(&plainly));
        let wrong = says(&ask(*port, "dc2", "hunter3", &[], binlogs));
        assert!(wrong.contains("ERROR 1045"), "{wrong}");
        wait::until("the copied account is there", || {
            let first = ask(*port, "copied", "of the source", &plain, "SELECT 1");
            first.status.success().then_some(())
        });
        // The account has no privileges.
        let refused = says(&ask(*port, "copied", "of the source", &[], binlogs));
        assert!(refused.contains("ERROR 1227"), "{refused}");
    }

    let replica = versions.start_replica(&scratch, "replica", &[]);
    replica.run(&[
        &format!(
            "CHANGE REPLICATION SOURCE TO SOURCE_HOST='127.0.0.1', SOURCE_PORT={}, SOURCE_USER='dc2', \
             SOURCE_PASSWORD='hunter2', SOURCE_AUTO_POSITION=1, SOURCE_SSL=1, SOURCE_CONNECT_RETRY=1",
            ports[1]
        ),
        "START REPLICA",
    ]);
    source.run(&[
        "CREATE DATABASE d",
        "CREATE TABLE d.t (v INT)",
        "INSERT INTO d.t VALUES (1)",
    ]);
    wait_same_executed(&source, &replica);
    assert_same_data(&source, &replica);
    let executed = source.executed();
    for (set, seconds, answer) in [(executed.as_str(), 20, "0"), (&replica.uuid(), 1, "1")] {
        let set = if set.contains(':') {
            set.to_owned()
        } else {
            format!("{set}:9")
        };
        let wait = format!("SELECT WAIT_FOR_EXECUTED_GTID_SET('{set}', {seconds}) AS late");
        let late = says(&ask(ports[2], "dc2", "hunter2", &[], &wait));
        assert!(late.contains(&format!("late\n{answer}")), "{late}");
    }

    // An administrator ends the dump of another account, and the replica reconnects.
    let dump_id = || {
        let listed = says(&ask(
            ports[1],
            "admin",
            "an operator's",
            &[],
            "SHOW PROCESSLIST",
        ));
        let dump = listed.lines().find(|line| line.contains("Binlog Dump"))?;
        dump.split('\t').next().map(str::to_owned)
    };
    let killed = wait::until("the replica's dump is listed", dump_id);
    let kill = format!("KILL {killed}");
    let denied = says(&ask(ports[1], "copied", "of the source", &[], &kill));
    assert!(denied.contains("ERROR 1095"), "{denied}");
    assert!(
        ask(ports[1], "admin", "an operator's", &[], &kill)
            .status
            .success()
    );
    wait::until("a new dump", || dump_id().filter(|id| *id != killed));

    // KILL QUERY ends a wait, and the connection runs its next statement.
    let operator = || {
        let options = OptsBuilder::new()
            .ip_or_hostname(Some("127.0.0.1"))
            .tcp_port(ports[1]);
        let options = options.user(Some("admin")).pass(Some("an operator's"));
        Conn::new(options.prefer_socket(false)).expect("a login")
    };
    let (mut waiter, mut killer) = (operator(), operator());
    let kill = format!("KILL QUERY {}", waiter.connection_id());
    let waiting = thread::spawn(move || {
        let never = "SELECT WAIT_FOR_EXECUTED_GTID_SET('3e11fa47-71ca-11e1-9e33-c80aa9429562:1')";
        let error = waiter.query_drop(never).expect_err("interrupted");
        assert!(error.to_string().contains("1317"), "{error}");
        waiter
    });
    wait::until("the wait is interrupted", || {
        killer.query_drop(&kill).expect("KILL QUERY");
        waiting.is_finished().then_some(())
    });
    let shown: Option<Row> = waiting
        .join()
        .expect("no panic")
        .query_first("SHOW REPLICA STATUS")
        .expect("still open");
    let uses_tls = shown.and_then(|row| row.get::<String, _>("Source_SSL_Allowed"));
    assert_eq!(uses_tls.as_deref(), Some("Yes"));

    // Accounts survive a cluster restart.
    for node in &mut cluster.nodes {
        node.stop();
    }
    cluster.start_all();
    cluster.wait_serving();
    let grants = says(&ask(ports[2], "dc2", "hunter2", &[], "SHOW GRANTS"));
    assert!(grants.contains("REPLICATION SLAVE"), "{grants}");
}

#[test]
fn command_line_makes_and_changes_accounts() {
    let scratch = Scratch::new("users");
    let source = Server::start(&scratch, "source", &[]);
    let cluster = Cluster::start(&scratch, 1);
    cluster.follow(source.port(), "earliest");
    cluster.wait_serving();
    let node = &cluster.nodes[0];
    let made = |arguments: &[&str]| {
        let (text, well) = node.command(&[&["users"], arguments].concat(), None);
        assert!(well, "{arguments:?}: {text}");
        let password = text
            .lines()
            .find_map(|line| line.strip_prefix("password: "));
        password.map(str::to_owned).unwrap_or(text)
    };
    let logs_in = |password: &str| {
        let output = ask(node.port(), "watch", password, &[], "SHOW BINARY LOGS");
        output.status.success()
    };
    let first = made(&["add", "watch", "--privileges", "monitor"]);
    assert!(first.len() == 32 && logs_in(&first));
    let second = made(&["set-password", "watch", "--keep-old"]);
    assert!(logs_in(&first) && logs_in(&second));
    let listed = made(&["list"]);
    assert!(
        listed.contains("watch") && listed.contains("retained"),
        "{listed}"
    );
    made(&["set-password", "watch", "--discard-old"]);
    assert!(!logs_in(&first) && logs_in(&second));
    made(&["remove", "watch"]);
    assert!(!logs_in(&second));
    for (arguments, part) in [
        (&["remove", "watch"][..], "no account 'watch'"),
        (&["add", "repl"], "defined in the configuration file"),
        (&["add", "x@10.%"], "does not support host names"),
        (&["add", "x", "--privileges", "all"], "`all`"),
    ] {
        let (text, well) = node.command(&[&["users"], arguments].concat(), None);
        assert!(!well && text.contains(part), "{text}");
    }
}
