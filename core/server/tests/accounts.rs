//! Tests account management statements, and logins with accounts stored in the Raft log.

use std::sync::Arc;

use kingbus_protocol::auth::{Password, Plugin, encrypt_password, scramble};
use kingbus_server::{Greeting, Input, StoredAccounts, Tls};

use super::client::{Client, FAKE_RSA, PYMYSQL, SCRAMBLE, greeting, packet, response, server_key};
use super::logins::said;

const SSL: u32 = 1 << 11;
const FULL: &str = "AuthMoreData full authentication needed";

/// Connects a client, with or without TLS, but does not log in.
fn connect(stored: &Arc<StoredAccounts>, tls: bool) -> Client {
    connect_as(stored, tls, None)
}

/// Like `connect`, with a client certificate.
fn connect_as(stored: &Arc<StoredAccounts>, tls: bool, subject: Option<&str>) -> Client {
    let offered = if tls { Tls::Offered } else { Tls::None };
    let greeting = Greeting {
        tls: offered,
        ..greeting()
    };
    let key = Some(server_key());
    let mut client = Client::connect_to_accounts("repl", stored.clone(), Ok(greeting), key);
    client.sent.clear();
    if tls {
        let request = response(PYMYSQL | SSL, 255, "", &[], "")[..32].to_vec();
        client.bytes(&packet(1, &request));
        assert!(client.encrypted.take().is_some());
        client.step(Input::Encrypted {
            fingerprint: [0; 32],
            version: "TLSv1.3".to_owned(),
            cipher: "TLS_AES_256_GCM_SHA384".to_owned(),
            subject: subject.map(str::to_owned),
        });
    }
    client
}

/// Sends the handshake response and returns the server's reply.
fn begin(
    client: &mut Client,
    tls: bool,
    user: &str,
    password: &str,
    plugin: Plugin,
) -> Vec<String> {
    let answer = scramble(plugin, &SCRAMBLE, &Password::new(password));
    let (seq, capabilities) = if tls {
        (2, PYMYSQL | SSL)
    } else {
        (1, PYMYSQL)
    };
    client.packet(
        seq,
        &response(capabilities, 255, user, &answer, plugin.name()),
    );
    said(client)
}

/// Logs in using whichever exchange the server requests. Also returns the server's last message.
fn log_in(stored: &Arc<StoredAccounts>, tls: bool, user: &str, password: &str) -> (Client, String) {
    let mut client = connect(stored, tls);
    let mut last = begin(&mut client, tls, user, password, Plugin::CachingSha2);
    if last[0].contains(FULL) && tls {
        client.packet(4, &[password.as_bytes(), &[0]].concat());
        last = said(&mut client);
    } else if last[0].contains(FULL) {
        client.packet(3, &[2]);
        let (_, key) = client.take_packets().remove(0);
        let password = Password::new(password);
        let sent = encrypt_password(&key[1..], &SCRAMBLE, &password, FAKE_RSA).expect("a key");
        client.packet(5, &sent);
        last = said(&mut client);
    }
    (client, last.pop().expect("something"))
}

fn is_ok(said: &str) -> bool {
    said.starts_with("OK ")
}

/// Returns the response to a statement: `OK`, the error, or the raw rows.
fn ask(client: &mut Client, sql: &str) -> String {
    let packets = client.query(sql);
    match &packets[0].1[..] {
        [0, ..] => "OK ".to_owned(),
        [0xff, low, high, text @ ..] => {
            let code = u16::from_le_bytes([*low, *high]);
            format!("ERR {code} {}", String::from_utf8_lossy(text))
        }
        _ => {
            let all: Vec<u8> = packets.into_iter().flat_map(|(_, bytes)| bytes).collect();
            String::from_utf8_lossy(&all).into_owned()
        }
    }
}

/// Executes statements as the operator.
fn operate(stored: &Arc<StoredAccounts>, statements: &[&str]) -> Vec<String> {
    let (mut admin, last) = log_in(stored, false, "admin", "repl");
    assert!(is_ok(&last), "{last}");
    statements.iter().map(|sql| ask(&mut admin, sql)).collect()
}

#[test]
fn account_logs_in_with_its_password_alone() {
    let stored = Arc::default();
    let made = operate(
        &stored,
        &[
            "CREATE USER 'dba'@'%' IDENTIFIED BY 'hunter2'",
            "GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO 'dba'@'%'",
        ],
    );
    assert!(made.iter().all(|said| is_ok(said)), "{made:?}");
    for tls in [true, false] {
        // Nobody has logged in with this password yet, so full authentication is required.
        stored.set(Default::default());
        operate(&stored, &["CREATE USER dba IDENTIFIED BY 'hunter2'"]);
        let first = begin(
            &mut connect(&stored, tls),
            tls,
            "dba",
            "hunter2",
            Plugin::CachingSha2,
        );
        assert!(first[0].contains(FULL), "{first:?}");
        assert!(!is_ok(&log_in(&stored, tls, "dba", "hunter3").1));
        assert!(is_ok(&log_in(&stored, tls, "dba", "hunter2").1));
        let again = begin(
            &mut connect(&stored, tls),
            tls,
            "dba",
            "hunter2",
            Plugin::CachingSha2,
        );
        assert!(again[0].contains("fast auth ok"), "{again:?}");
        assert!(!is_ok(&log_in(&stored, tls, "dba", "hunter3").1));
        // The reply does not reveal whether the account exists.
        let nobody = begin(
            &mut connect(&stored, tls),
            tls,
            "nobody",
            "hunter2",
            Plugin::CachingSha2,
        );
        assert!(nobody[0].contains(FULL), "{nobody:?}");
    }
}

#[test]
fn old_password_is_valid_while_retained() {
    let stored = Arc::default();
    operate(&stored, &["CREATE USER r IDENTIFIED BY 'old'"]);
    let counts = |password| is_ok(&log_in(&stored, true, "r", password).1);
    operate(
        &stored,
        &["ALTER USER r IDENTIFIED BY 'new' RETAIN CURRENT PASSWORD"],
    );
    assert!(counts("old") && counts("new"));
    operate(&stored, &["ALTER USER r DISCARD OLD PASSWORD"]);
    assert!(!counts("old") && counts("new"));
    operate(&stored, &["DROP USER r"]);
    assert!(!counts("new"));
}

#[test]
fn old_replicas_have_accounts_of_their_kind() {
    let stored = Arc::default();
    let create = "CREATE USER old IDENTIFIED WITH mysql_native_password BY 'hunter2'";
    operate(&stored, &[create]);
    let native = begin(
        &mut connect(&stored, false),
        false,
        "old",
        "hunter2",
        Plugin::Native,
    );
    assert!(is_ok(&native[0]), "{native:?}");
    // A modern client is asked to switch to the old plugin.
    let mut client = connect(&stored, false);
    let asked = begin(&mut client, false, "old", "hunter2", Plugin::CachingSha2);
    assert!(asked[0].contains("mysql_native_password"), "{asked:?}");
    client.packet(
        3,
        &scramble(Plugin::Native, &SCRAMBLE, &Password::new("hunter2")),
    );
    assert!(is_ok(&said(&mut client)[0]));
}

#[test]
fn connection_must_have_what_the_account_requires() {
    let stored = Arc::default();
    operate(&stored, &["CREATE USER s IDENTIFIED BY 'p' REQUIRE SSL"]);
    assert!(is_ok(&log_in(&stored, true, "s", "p").1));
    assert!(log_in(&stored, false, "s", "p").1.starts_with("ERR 1045"));
    operate(&stored, &["ALTER USER s REQUIRE X509"]);
    assert!(log_in(&stored, true, "s", "p").1.starts_with("ERR 1045"));
    let mut certified = connect_as(&stored, true, Some("/CN=replica 1"));
    let said = begin(&mut certified, true, "s", "p", Plugin::CachingSha2);
    assert!(is_ok(said.last().expect("an answer")), "{said:?}");
}

#[test]
fn account_may_do_what_it_was_granted() {
    let stored = Arc::default();
    operate(
        &stored,
        &[
            "CREATE USER none IDENTIFIED BY 'p'",
            "CREATE USER watches IDENTIFIED BY 'p'",
            "GRANT REPLICATION CLIENT ON *.* TO watches",
            "CREATE USER rules IDENTIFIED BY 'p'",
            "GRANT ALL PRIVILEGES ON *.* TO rules WITH GRANT OPTION",
        ],
    );
    let may = |user: &str, sql: &str| {
        let (mut client, last) = log_in(&stored, false, user, "p");
        assert!(is_ok(&last), "{user}: {last}");
        !ask(&mut client, sql).starts_with("ERR 1227")
    };
    for (sql, allowed) in [
        ("SELECT @@server_id", [true, true, true]),
        ("SHOW BINARY LOGS", [false, true, true]),
        ("SHOW REPLICA STATUS", [false, true, true]),
        ("SHOW REPLICAS", [false, false, true]),
        ("STOP REPLICA", [false, false, true]),
        ("CREATE USER x IDENTIFIED BY 'p'", [false, false, true]),
        ("SHOW GRANTS FOR rules", [false, false, true]),
        ("SHOW GRANTS", [true, true, true]),
        ("FLUSH PRIVILEGES", [true, true, true]),
    ] {
        let is = ["none", "watches", "rules"].map(|user| may(user, sql));
        assert_eq!(is, allowed, "{sql}");
    }
    for (user, allowed) in [("watches", false), ("rules", true)] {
        let (mut client, _) = log_in(&stored, false, user, "p");
        let mut dump = vec![0x12, 4, 0, 0, 0, 0, 0, 1, 0, 0, 0];
        dump.extend_from_slice(b"binlog.000001");
        client.query("SET @source_binlog_checksum = 'CRC32'");
        client.packet(0, &dump);
        assert_eq!(client.dump.is_some(), allowed, "{user}");
    }
}

#[test]
fn accounts_change_their_own_password_and_nothing_else() {
    let stored = Arc::default();
    operate(
        &stored,
        &[
            "CREATE USER a IDENTIFIED BY 'p', 'q'",
            "CREATE USER a IDENTIFIED BY 'p'",
        ],
    );
    let (mut client, _) = log_in(&stored, true, "a", "p");
    let mut ask = |sql: &str| ask(&mut client, sql);
    assert!(is_ok(&ask("ALTER USER USER() IDENTIFIED BY 'q'")));
    assert!(is_ok(&ask("SET PASSWORD = 'r'")));
    assert!(ask("ALTER USER a REQUIRE NONE").starts_with("ERR 1227"));
    assert!(ask("SET PASSWORD = 's' RETAIN CURRENT PASSWORD").starts_with("ERR 1227"));
    let shown = ask("SHOW CREATE USER a");
    assert!(
        shown.contains("AS '<secret>'") && !shown.contains("$A$"),
        "{shown}"
    );
    assert!(ask("SET PASSWORD FOR admin = 'r'").starts_with("ERR 1227"));
    assert!(is_ok(&log_in(&stored, true, "a", "r").1));
}

#[test]
fn account_is_copied_from_another_server() {
    let stored = Arc::default();
    // The hash of `hunter2`, first as MySQL 8.0 prints it with print_identified_with_as_hex, then
    // as kingbus prints it.
    let text = kingbus_protocol::auth::crypt::make(b"hunter2", [9; 20]);
    let digits: String = text.bytes().map(|byte| format!("{byte:02X}")).collect();
    let create = format!(
        "CREATE USER `c`@`%` IDENTIFIED WITH 'caching_sha2_password' AS 0x{digits} REQUIRE NONE PASSWORD \
         EXPIRE DEFAULT ACCOUNT UNLOCK PASSWORD HISTORY DEFAULT PASSWORD REUSE INTERVAL DEFAULT PASSWORD \
         REQUIRE CURRENT DEFAULT"
    );
    let said = operate(&stored, &[&create, "SHOW CREATE USER c"]);
    assert!(is_ok(&said[0]), "{}", said[0]);
    assert!(is_ok(&log_in(&stored, true, "c", "hunter2").1));
    let again = format!("CREATE USER d IDENTIFIED WITH caching_sha2_password AS '{text}'");
    assert!(said[1].contains(&text) && is_ok(&operate(&stored, &[&again])[0]));
}

#[test]
fn what_cannot_be_is_said() {
    let stored = Arc::default();
    operate(&stored, &["CREATE USER there IDENTIFIED BY 'p'"]);
    for (sql, error, part) in [
        (
            "CREATE USER there IDENTIFIED BY 'p'",
            1396,
            "CREATE USER failed for 'there'@'%'",
        ),
        ("DROP USER other", 1396, "DROP USER failed"),
        ("GRANT ALL ON *.* TO other", 1396, "GRANT failed"),
        ("ALTER USER repl IDENTIFIED BY 'p'", 1396, "configuration"),
        ("CREATE USER x IDENTIFIED BY ''", 1819, "must not be empty"),
        (
            "CREATE USER x IDENTIFIED WITH caching_sha2_password AS 'y'",
            1827,
            "SHOW CREATE USER",
        ),
        ("GRANT FILE ON *.* TO there", 1235, "REPLICATION SLAVE"),
        ("SHOW GRANTS FOR other", 1141, "no such grant"),
        ("SHOW GRANTS FOR repl", 1396, "configuration"),
        ("SHOW CREATE USER other", 1396, "SHOW CREATE USER failed"),
        ("CREATE USER x", 1235, "only this form"),
        ("CREATE USER 'x\\ny' IDENTIFIED BY 'p'", 1470, "line breaks"),
        (
            "CREATE USER x@localhost IDENTIFIED BY 'p'",
            1235,
            "('localhost'). Use '%'",
        ),
        ("GRANT SUPER ON *.* TO 'there'@'10.0.%'", 1235, "('10.0.%')"),
        ("DROP USER there@10.0.0.1", 1235, "('10.0.0.1')"),
        ("SHOW GRANTS FOR 'there'@'h'", 1235, "('h')"),
        ("DROP USER there, other", 1235, "one account at a time"),
        (
            "ALTER USER there PASSWORD EXPIRE",
            1235,
            "no password expiry",
        ),
        ("ALTER USER there ACCOUNT LOCK", 1235, "account locking"),
        (
            "GRANT SELECT ON shop.* TO there",
            1235,
            "only global privileges",
        ),
        ("GRANT readers TO there", 1235, "no roles"),
        ("RENAME USER there TO here", 1235, "cannot rename"),
    ] {
        let said = &operate(&stored, &[sql])[0];
        assert!(
            said.starts_with(&format!("ERR {error}")) && said.contains(part),
            "{sql}: {said}"
        );
    }
    for sql in [
        "CREATE USER IF NOT EXISTS there IDENTIFIED BY 'p'",
        "DROP USER IF EXISTS other",
    ] {
        assert!(is_ok(&operate(&stored, &[sql])[0]), "{sql}");
    }
}

#[test]
fn super_sees_the_status_and_kills_any_connection() {
    let stored = Arc::default();
    operate(
        &stored,
        &[
            "CREATE USER none IDENTIFIED BY 'p'",
            "CREATE USER watches IDENTIFIED BY 'p'",
            "GRANT PROCESS ON *.* TO watches",
            "CREATE USER dba IDENTIFIED BY 'p'",
            "GRANT SUPER ON *.* TO dba",
        ],
    );
    for (user, sees, kills) in [
        ("none", false, false),
        ("watches", true, false),
        ("dba", true, true),
    ] {
        let (mut client, _) = log_in(&stored, true, user, "p");
        let mut ask = |sql| ask(&mut client, sql);
        assert_eq!(
            ask("SHOW PROCESSLIST").contains("Binlog Dump"),
            sees,
            "{user}"
        );
        assert_eq!(
            ask("SHOW BINARY LOG STATUS").contains("binlog.000003"),
            sees,
            "{user}"
        );
        assert!(ask("SHOW ENGINES").contains("Savepoints"));
        assert_eq!(is_ok(&ask("KILL 13")), kills, "{user}");
    }
}

#[test]
fn new_password_keeps_the_plugin() {
    let stored = Arc::<StoredAccounts>::default();
    let create = "CREATE USER old IDENTIFIED WITH mysql_native_password BY 'p'";
    operate(&stored, &[create, "ALTER USER old IDENTIFIED BY 'q'"]);
    let hash = &stored.all()["old"].password;
    assert!(hash.plugin == Plugin::Native && hash.is(&Password::new("q")));
}

#[test]
fn printed_statements_recreate_the_account() {
    // MySQL's salts contain any seven-bit character except NUL and `$`.
    let odd = format!(r"$A$005$\'\\\n\Z{}", "x".repeat(59));
    let plain = format!("$A$005${}", "x".repeat(63));
    for (hash, as_hex, literal) in [
        (&odd, "OFF", "AS 0x"),
        (&plain, "OFF", "AS '"),
        (&plain, "ON", "AS 0x"),
    ] {
        let original = Arc::<StoredAccounts>::default();
        let said = operate(
            &original,
            &[
                &format!(
                    "CREATE USER 'a`b@c' IDENTIFIED WITH caching_sha2_password AS '{hash}' REQUIRE SSL"
                ),
                "GRANT ALL ON *.* TO 'a`b@c'",
                &format!("SET print_identified_with_as_hex = {as_hex}"),
                "SHOW CREATE USER 'a`b@c'",
                "SHOW GRANTS FOR 'a`b@c'",
            ],
        );
        let statement = |raw: &str, first: &str, last: &str| {
            let (start, end) = (raw.find(first).expect(raw), raw.rfind(last).expect(raw));
            raw[start..end + last.len()].to_owned()
        };
        let create = statement(&said[3], "CREATE USER `", "REQUIRE SSL");
        assert!(create.contains(literal), "{create}");
        let copy = Arc::<StoredAccounts>::default();
        operate(&copy, &[&create, &statement(&said[4], "GRANT ", "@`%`")]);
        assert_eq!(copy.all(), original.all());
    }
}

#[test]
fn password_of_more_than_256_bytes_is_refused_before_it_is_hashed() {
    let (stored, longest) = (Arc::default(), "x".repeat(256));
    let made = operate(
        &stored,
        &[
            &format!("CREATE USER dba IDENTIFIED BY '{longest}'"),
            &format!("CREATE USER other IDENTIFIED BY '{longest}x'"),
            &format!("ALTER USER dba IDENTIFIED BY '{longest}x'"),
        ],
    );
    assert!(is_ok(&made[0]), "{made:?}");
    assert!(made[1..].iter().all(|said| said.contains("at most 256")));
    assert!(is_ok(&log_in(&stored, true, "dba", &longest).1));
    // Hashing this password would take gigabytes and minutes.
    for user in ["dba", "nobody"] {
        let (_, said) = log_in(&stored, true, user, &"x".repeat(65_000));
        assert!(said.contains("Access denied"), "{said}");
    }
}

#[test]
fn replace_checks_the_current_password() {
    let stored = Arc::default();
    operate(&stored, &["CREATE USER dba IDENTIFIED BY 'first'"]);
    let (mut client, _) = log_in(&stored, true, "dba", "first");
    let long = format!("SET PASSWORD = 'second' REPLACE '{}'", "x".repeat(100_000));
    for (sql, reply) in [
        (
            "ALTER USER USER() IDENTIFIED BY 'second' REPLACE 'wrong'",
            "ERR 3891",
        ),
        (&long, "ERR 3891"),
        (
            "ALTER USER USER() IDENTIFIED BY 'second' REPLACE 'first'",
            "OK",
        ),
        ("SET PASSWORD = 'third' REPLACE 'second'", "OK"),
    ] {
        assert!(ask(&mut client, sql).starts_with(reply), "{sql:.70}");
    }
}

#[test]
fn all_privileges_are_revoked_together_with_grant_option() {
    let stored = Arc::default();
    operate(&stored, &["CREATE USER dba IDENTIFIED BY 'first'"]);
    for revoke in [
        "REVOKE ALL PRIVILEGES, GRANT OPTION FROM 'dba'@'%'",
        "REVOKE ALL, GRANT OPTION FROM dba",
        "REVOKE ALL, GRANT OPTION ON *.* FROM dba",
    ] {
        let replies = operate(
            &stored,
            &["GRANT ALL ON *.* TO dba", revoke, "SHOW GRANTS FOR dba"],
        );
        assert!(replies[2].contains("GRANT USAGE"), "{replies:?}");
    }
}
