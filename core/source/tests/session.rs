//! Tests login, setup and failures of a source session.

use kingbus_binlog::gtid::GtidSet;
use kingbus_fixtures::binlog::Binlog;
use kingbus_protocol::auth::{self, Password, Plugin, ServerKey, Verifier};
use kingbus_protocol::compression::{CompressionSettings, Method};
use kingbus_protocol::encryption::{PublicKey, SslMode};
use kingbus_protocol::packet::write_packet;
use kingbus_source::{Input, Settings};

use super::server::{
    FACTS, NONCE, OK, UNKNOWN_VARIABLE, Wire, dump, greeting, of_response, settings, stream,
};

#[test]
fn what_is_said_is_what_a_replica_says() {
    let mut wire = Wire::new(settings());
    wire.log_in();
    let mut said = Vec::new();
    while wire.established.is_none() {
        let (seq, command) = wire.next();
        assert_eq!(seq, 0);
        said.push(String::from_utf8_lossy(&command).into_owned());
        match said.len() {
            1 => wire.row(&FACTS),
            7 => wire.row(&["0"]),
            _ => wire.says(1, OK),
        }
    }
    assert!(said[0].starts_with("\u{3}SELECT VERSION(), @@GLOBAL.SERVER_ID"));
    // Variables that a replica does not need, but that other clients query kingbus for.
    let shown = said.remove(1);
    assert!(
        shown.starts_with("\u{3}SHOW GLOBAL VARIABLES WHERE Variable_name IN ('binlog_format', ")
    );
    assert_eq!(
        said[1],
        "\u{3}SET @master_heartbeat_period = 1000000000, @source_heartbeat_period = 1000000000, \
         @@session.net_write_timeout = 3600"
    );
    assert_eq!(
        said[2],
        "\u{3}SET @master_binlog_checksum = @@global.binlog_checksum, \
         @source_binlog_checksum = @@global.binlog_checksum"
    );
    let uuid = "11111111-1111-1111-1111-111111111111";
    assert_eq!(
        said[3],
        format!("\u{3}SET @slave_uuid = '{uuid}', @replica_uuid = '{uuid}'")
    );
    assert!(said[4].starts_with('\u{15}'));
    assert_eq!(said[5], "\u{3}SELECT @@global.rpl_semi_sync_source_enabled");
    assert_eq!(said[6], "\u{3}SET @rpl_semi_sync_replica = 1");
    assert_eq!(said.len(), 7);

    let set: GtidSet = "8bc176b8-e510-11f1-b9c4-02fc00000001:1-3".parse().unwrap();
    wire.step(dump(set));
    let (seq, dump) = wire.next();
    let hex: String = dump.iter().map(|byte| format!("{byte:02x}")).collect();
    // As recorded, except for the server ID.
    let recorded = "1e02002e81000000000000040000000000000030000000\
                    01000000000000008bc176b8e51011f1b9c402fc00000001\
                    010000000000000001000000000000000400000000000000";
    assert_eq!((seq, &*hex), (0, recorded));
}

#[test]
fn a_session_that_only_asks_for_the_facts_ends_in_good_order() {
    let mut wire = Wire::new(settings());
    wire.log_in();
    wire.set_up(&FACTS);
    wire.step(Input::Quit);
    assert_eq!(wire.next(), (0, (&[1][..]).into()));
    wire.step(Input::ConnectionLost("reset".to_owned()));
    assert_eq!((wire.silent(), wire.failed), (true, None));
}

/// Returns the counterpart of the stand-in for RSA in [`settings`], which prepends the public key.
fn source_key() -> ServerKey {
    let decrypt = |block: &[u8]| block.strip_prefix(b"PEM").map(<[u8]>::to_vec);
    ServerKey::new("PEM".to_owned(), decrypt)
}

#[test]
fn the_password_goes_encrypted_where_the_source_asks_for_it() {
    let key = source_key();
    let mut wire = Wire::new(settings());
    wire.says(0, &greeting("9.7.4-2", Plugin::CachingSha2));
    wire.next();
    wire.says(2, auth::FULL_AUTH_NEEDED);
    assert_eq!(wire.next(), (3, auth::PUBLIC_KEY_REQUEST.into()));
    wire.says(4, &auth::public_key(key.public_pem()));
    let (seq, sent) = wire.next();
    assert_eq!(seq, 5);
    let password = key.decrypt_password(&NONCE, &sent);
    assert_eq!(password, Some(Password::new("repl")));
    wire.says(6, OK);
    assert!(wire.next().1.starts_with(b"\x03SET NAMES"));
}

#[test]
fn key_is_fetched_only_where_that_is_said() {
    let key = source_key();
    let asked = |public_key| {
        let settings = Settings {
            public_key,
            ..settings()
        };
        let mut wire = Wire::new(settings);
        wire.says(0, &greeting("9.7.4-2", Plugin::CachingSha2));
        wire.next();
        wire.says(2, auth::FULL_AUTH_NEEDED);
        wire
    };
    let mut given = asked(PublicKey::Given(key.public_pem().to_owned()));
    let (_, sent) = given.next();
    let password = key.decrypt_password(&NONCE, &sent);
    assert_eq!(password, Some(Password::new("repl")));
    let error = asked(PublicKey::None).failed.expect("it ends");
    assert!(error.contains("--public-key"), "{error}");
}

#[test]
fn an_account_of_another_plugin_is_followed() {
    let verifier = Verifier::new(&Password::new("repl"));
    for (default, account) in [
        (Plugin::CachingSha2, Plugin::Native),
        (Plugin::Native, Plugin::CachingSha2),
        (Plugin::Native, Plugin::Native),
    ] {
        let mut wire = Wire::new(settings());
        wire.says(0, &greeting("5.6.24-log", default));
        let (mut seq, response) = wire.next();
        let (plugin, mut answer) = of_response(&response);
        assert_eq!(plugin, default);
        let mut nonce = NONCE;
        if default != account {
            nonce = [9; 20];
            wire.says(2, &auth::switch_request(account, &nonce));
            let switched = wire.next();
            seq = switched.0;
            answer = switched.1.to_vec();
        }
        assert!(verifier.check(account, &nonce, &answer));
        wire.says(seq + 1, OK);
        assert!(wire.next().1.starts_with(b"\x03SET NAMES"));
    }
}

#[test]
fn a_refused_login_tells_what_and_what_to_do() {
    for (at_once, error, words) in [
        (
            false,
            &b"\xff\x15\x04#28000Access denied for user 'repl'"[..],
            "REQUIRE SSL",
        ),
        (
            false,
            b"\xff\x57\x0c#HY000Connections using insecure transport",
            "--ssl-mode",
        ),
        (
            true,
            b"\xff\x6a\x04Host '10.0.0.1' is not allowed to connect",
            "from this node's address",
        ),
        (
            true,
            b"\xff\x10\x04Too many connections",
            "error 1040: Too many connections",
        ),
        (false, b"\xfesha256_password\0nonce", "ALTER USER"),
        (false, b"\xfe", "malformed"),
        (false, b"\x01\x09", "malformed"),
        (true, b"SSH-2.0-OpenSSH", "Is it a MySQL server?"),
        (true, b"", "Is it a MySQL server?"),
    ] {
        let mut wire = Wire::new(settings());
        if !at_once {
            wire.says(0, &greeting("9.7.4-2", Plugin::CachingSha2));
        }
        wire.says(2, error);
        assert!(wire.failure().contains(words), "{}", wire.failure());
        assert!(!wire.failure().contains("secret") && !wire.session.wants_input());
    }
}

#[test]
fn any_cut_greeting_is_refused() {
    let whole = greeting("9.7.4-2", Plugin::CachingSha2);
    for len in 0..whole.len() - 23 {
        let mut wire = Wire::new(settings());
        wire.says(0, &whole[..len]);
        assert!(wire.failed.is_some(), "{len}");
    }
    // A nonce length that would overflow a signed byte.
    let mut odd = whole;
    odd[8 + 5 + 8 + 1 + 2 + 3 + 2] = 0x80;
    let mut wire = Wire::new(settings());
    wire.says(0, &odd);
    assert!(wire.failed.is_some());
}

fn with_facts(change: impl FnOnce(&mut [&str; 8])) -> Wire {
    let mut facts = FACTS;
    change(&mut facts);
    let mut wire = Wire::new(settings());
    wire.log_in();
    wire.set_up(&facts);
    wire
}

#[test]
fn a_source_that_cannot_be_followed_is_refused_with_its_reason() {
    let wire = with_facts(|facts| facts[3] = "OFF");
    assert!(
        wire.failure().contains("gtid_mode=OFF") && wire.failure().contains("Set gtid_mode=ON")
    );
    let wire = with_facts(|facts| facts[1] = "33070");
    assert!(wire.failure().contains("server_id as this cluster (33070)"));
    let wire = with_facts(|facts| facts[2] = "11111111-1111-1111-1111-111111111111");
    assert!(wire.failure().contains("server_uuid as this cluster (1111"));
    let wire = with_facts(|facts| facts[6] = "nonsense");
    assert!(
        wire.failure()
            .contains("cannot parse the source's gtid_executed: 'nonsense'")
    );
    let wire = with_facts(|facts| facts[4] = "SHA");
    assert!(wire.failure().contains("binlog_checksum"));

    let mut wire = Wire::new(settings());
    wire.log_in();
    wire.says(1, UNKNOWN_VARIABLE);
    wire.row(&["Debian n/a"]);
    assert!(wire.failure().contains("nor MariaDB"));
    let mut wire = Wire::new(settings());
    wire.log_in();
    wire.says(1, UNKNOWN_VARIABLE);
    wire.row(&["kingbus"]);
    assert!(wire.failure().contains("older kingbus"));
}

#[test]
fn semi_sync_is_asked_for_by_both_names_and_missed_without_harm() {
    for (new, old, variable) in [
        (true, false, Some("\u{3}SET @rpl_semi_sync_replica = 1")),
        (false, true, Some("\u{3}SET @rpl_semi_sync_slave = 1")),
        (false, false, None),
    ] {
        let mut wire = Wire::new(settings());
        wire.log_in();
        let mut last = String::new();
        while wire.established.is_none() {
            let command = String::from_utf8_lossy(&wire.next().1).into_owned();
            match &*command {
                text if text.contains("VERSION()") => wire.row(&FACTS),
                text if text.contains("source_enabled") && new => wire.row(&["1"]),
                text if text.contains("master_enabled") && old => wire.row(&["1"]),
                text if text.contains("_enabled") => wire.says(1, UNKNOWN_VARIABLE),
                _ => wire.says(1, OK),
            }
            last = command;
        }
        assert_eq!(wire.established.unwrap().semi_sync, variable.is_some());
        if let Some(variable) = variable {
            assert_eq!(last, variable);
        }
    }
}

#[test]
fn no_semi_sync_is_asked_for_when_it_is_not_wanted() {
    let mut settings = settings();
    settings.semi_sync = false;
    let mut wire = Wire::new(settings);
    wire.log_in();
    wire.set_up(&FACTS);
    assert!(!wire.established.unwrap().semi_sync);
}

#[test]
fn silence_ends_the_connection_in_every_phase_but_one() {
    // A source that does a reverse DNS lookup sends its greeting late.
    let mut wire = Wire::new(settings());
    wire.step(Input::Tick(30_000));
    assert_eq!(wire.failed, None);
    wire.says(0, &greeting("9.7.4-2", Plugin::CachingSha2));
    // A source with connection_control delays its reply after failed logins.
    wire.step(Input::Tick(60_000));
    assert_eq!(wire.failed, None);
    wire.step(Input::Tick(60_001));
    assert!(wire.failure().contains("connection_control"));
    let mut wire = Wire::new(settings());
    wire.log_in();
    wire.step(Input::Tick(5_001));
    assert!(
        wire.failure()
            .contains("did not respond for 5001 ms during")
    );
    let mut wire = Wire::new(settings());
    wire.step(Input::Tick(30_001));
    assert!(
        wire.failure()
            .contains("did not respond for 30001 ms during login")
    );

    let mut wire = Wire::new(settings());
    wire.log_in();
    wire.set_up(&FACTS);
    wire.step(Input::Tick(60_000));
    assert_eq!(wire.failed, None, "it is for us to say something");
    wire.step(dump(GtidSet::new()));
    wire.receives(&stream(&Binlog::new(true).stream, true));
    wire.step(Input::Tick(65_000));
    assert_eq!(wire.failed, None);
    wire.step(Input::Tick(65_100));
    assert!(wire.failure().contains("although heartbeats are due"));
}

#[test]
fn a_lost_connection_says_where() {
    let mut wire = Wire::new(settings());
    wire.step(Input::ConnectionLost(
        "Connection refused (os error 111)".to_owned(),
    ));
    assert!(
        wire.failure()
            .contains("cannot connect to the source: Connection refused")
    );
    let mut wire = Wire::dumping(settings());
    wire.step(Input::ConnectionLost("closed by the source".to_owned()));
    assert!(wire.failure().contains("closed by the source"));
    // Input after the failure is ignored.
    wire.step(Input::Received);
    wire.step(Input::Tick(1_000_000));
    wire.step(Input::Committed { seq: 0 });
}

#[test]
fn first_wanted_algorithm_that_the_source_has_is_taken() {
    // The zlib and zstd capability bits to clear in this source's greeting.
    for (lacks_zlib, lacks_zstd, taken) in [
        (0, 0, Some(Method::Zstd { level: 3 })),
        (0, 4, Some(Method::Zlib)),
        (0x20, 4, None),
    ] {
        let compression =
            CompressionSettings::of_settings(Some("zstd,zlib"), None).expect("settings");
        let mut wire = Wire::new(Settings {
            compression,
            ..settings()
        });
        let mut greeting = greeting("9.7.4", Plugin::CachingSha2);
        let capabilities = 1 + "9.7.4\0".len() + 4 + 8 + 1;
        greeting[capabilities] &= !lacks_zlib;
        greeting[capabilities + 6] &= !lacks_zstd;
        wire.says(0, &greeting);
        let Some(taken) = taken else {
            let failure = wire.failure();
            assert!(failure.contains("zstd,zlib"), "{failure}");
            assert!(failure.contains("--compression-algorithms"), "{failure}");
            continue;
        };
        let said = wire.next().1;
        assert_eq!(said[0] & 0x20 != 0, taken == Method::Zlib);
        assert_eq!(said[3] & 4 != 0, taken == Method::Zstd { level: 3 });
    }
}

/// Clears the TLS capability bit in a greeting.
fn without_tls(mut greeting: Vec<u8>) -> Vec<u8> {
    let capabilities = 1 + "9.7.4\0".len() + 4 + 8 + 1;
    greeting[capabilities + 1] &= !0x08;
    greeting
}

#[test]
fn login_is_encrypted_where_the_source_can_and_the_mode_asks_for_it() {
    let modes = [
        SslMode::Disabled,
        SslMode::Preferred,
        SslMode::Required,
        SslMode::VerifyIdentity,
    ];
    for ssl_mode in modes {
        let settings = || Settings {
            ssl_mode,
            ..settings()
        };
        let greeting = greeting("9.7.4", Plugin::CachingSha2);
        let mut wire = Wire::new(settings());
        wire.says(0, &greeting);
        let first = wire.next();
        if ssl_mode == SslMode::Disabled {
            assert_eq!((wire.encrypted_at, first.1[1] & 0x08), (None, 0));
            continue;
        }
        // Only the SSL request is sent in cleartext, without the user name or the authentication
        // response.
        assert_eq!(
            (first.0, first.1.len(), wire.encrypted_at),
            (1, 32, Some(36))
        );
        let (seq, answer) = wire.next();
        assert_eq!((seq, &answer[..32]), (2, &first.1[..]));
        assert!(answer[1] & 0x08 != 0 && answer[32..].starts_with(b"repl\0"));
        // Over TLS the password is sent as is, so no public key is requested.
        wire.says(3, &[1, 4]);
        assert_eq!(wire.next().1, b"repl\0"[..]);

        let mut wire = Wire::new(settings());
        wire.says(0, &without_tls(greeting));
        match ssl_mode {
            SslMode::Preferred => assert!(wire.next().1.len() > 32),
            _ => assert!(wire.failure().contains("--ssl-mode preferred")),
        }
        assert_eq!(wire.encrypted_at, None);
    }
}

#[test]
fn what_comes_before_the_encryption_is_not_taken_for_encrypted() {
    let mut wire = Wire::new(Settings {
        ssl_mode: SslMode::Required,
        ..settings()
    });
    let mut both = Vec::new();
    write_packet(&mut both, &mut 0, &greeting("9.7.4", Plugin::CachingSha2));
    write_packet(&mut both, &mut 2, OK);
    wire.receives(&both);
    assert!(wire.failure().contains("before the TLS handshake"));
    assert_eq!(wire.encrypted_at, None);
}

#[test]
fn source_may_refuse_the_session_setup() {
    let mut wire = Wire::new(settings());
    wire.says(0, &greeting("5.6.24-log", Plugin::Native));
    wire.next();
    wire.says(2, OK);
    wire.next();
    wire.says(1, b"\xff\xa9\x04#HY000Unknown system variable");
    wire.set_up(&FACTS);
    assert!(wire.established.is_some());
}
