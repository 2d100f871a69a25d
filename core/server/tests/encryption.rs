//! Tests the TLS upgrade of a client connection.

use kingbus_protocol::auth::{Password, Plugin, scramble};
use kingbus_server::{Greeting, Input, Tls};

use super::client::{Client, PYMYSQL, SCRAMBLE, greeting, packet, response};
use super::logins::said;

const SSL: u32 = 1 << 11;

fn connect(tls: Tls) -> Client {
    let greeting = Greeting { tls, ..greeting() };
    let mut client = Client::connect(Ok(greeting), None);
    client.sent.clear();
    client
}

/// Returns the SSL request and the full handshake response, which starts with the same bytes.
fn login() -> (Vec<u8>, Vec<u8>) {
    let answer = scramble(Plugin::CachingSha2, &SCRAMBLE, &Password::new("repl"));
    let login = response(PYMYSQL | SSL, 255, "repl", &answer, "caching_sha2_password");
    (login[..32].to_vec(), login)
}

#[test]
fn client_that_requests_tls_continues_encrypted() {
    for tls in [Tls::Offered, Tls::Required] {
        let mut client = connect(tls);
        let (request, login) = login();
        // Clients do not wait for a reply to the SSL request.
        client.bytes(&[&packet(1, &request)[..], b"\x16\x03\x01"].concat());
        assert_eq!(
            client.encrypted.take().expect("asked for")[..],
            b"\x16\x03\x01"[..]
        );
        assert!(client.sent.is_empty() && client.closed.is_none());
        client.step(Input::Encrypted {
            fingerprint: [0; 32],
            version: "TLSv1.3".to_owned(),
            cipher: "TLS_AES_256_GCM_SHA384".to_owned(),
            subject: None,
        });
        client.packet(2, &login);
        assert!(client.closed.is_none(), "{:?}", client.closed);
        client.sent.clear();
        let rows = client.query("SHOW STATUS LIKE 'Ssl_cipher'");
        let text = |(_, row): &(u8, Vec<u8>)| String::from_utf8_lossy(row).into_owned();
        let rows: Vec<String> = rows.iter().map(text).collect();
        assert!(rows.concat().contains("TLS_AES_256_GCM_SHA384"), "{rows:?}");
    }
}

#[test]
fn nobody_encrypts_twice_or_where_it_is_not_offered() {
    let (request, _) = login();
    let mut client = connect(Tls::None);
    client.packet(1, &request);
    assert!(client.encrypted.is_none());
    assert!(said(&mut client)[0].starts_with("ERR 1043"));

    let mut client = connect(Tls::Offered);
    client.packet(1, &request);
    assert!(client.encrypted.take().is_some());
    client.packet(2, &request);
    assert!(client.encrypted.is_none() && client.closed.is_some());
}

#[test]
fn unencrypted_client_is_rejected_when_tls_is_required() {
    let (_, login) = login();
    for (tls, refused) in [(Tls::Offered, false), (Tls::Required, true)] {
        let mut client = connect(tls);
        client.packet(1, &login);
        let said = said(&mut client).join("\n");
        assert_eq!(said.contains("ERR 3159"), refused, "{said}");
    }
}

#[test]
fn client_without_a_certificate_is_rejected_when_one_is_required() {
    let (request, login) = login();
    for (subject, refused) in [(Some("/CN=replica 1".to_owned()), false), (None, true)] {
        let mut client = connect(Tls::ClientCertRequired);
        client.packet(1, &request);
        client.step(Input::Encrypted {
            fingerprint: [0; 32],
            version: "TLSv1.3".to_owned(),
            cipher: "TLS_AES_256_GCM_SHA384".to_owned(),
            subject,
        });
        client.packet(2, &login);
        assert_eq!(client.denied.is_some(), refused, "{:?}", client.denied);
        let said = said(&mut client).join("\n");
        assert_eq!(said.contains("ERR 1045"), refused, "{said}");
    }
    let mut client = connect(Tls::ClientCertRequired);
    client.packet(1, &login);
    assert!(said(&mut client).join("\n").contains("ERR 1045"));
}
