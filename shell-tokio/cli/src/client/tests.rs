//! Tests the admin client against local HTTP and HTTPS servers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::bail;
use axum::body::Body;
use axum::http::StatusCode;
use axum::http::header::LOCATION;
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use futures_util::{StreamExt, stream};
use kingbus_admin::server::auth::AccessPolicy;
use kingbus_admin::server::connections::{ConnectionInfo, Connections};
use kingbus_api::refusal::ErrorCode;
use kingbus_platform::config::Config;
use kingbus_platform::secret::Keys;
use serde_json::json;
use tokio::net::TcpListener;

use super::*;

fn authority(secret: &str) -> Authority {
    Authority::for_each_secret(&Keys::new(&Secret::new(secret))).remove(0)
}

/// Sends a request with these settings and returns the node's response.
fn asked(at: &str, encryption: Encryption, ca: Option<&str>) -> Result<Value> {
    asked_as(at, at, encryption, ca)
}

fn asked_as(name: &str, at: &str, encryption: Encryption, ca: Option<&str>) -> Result<Value> {
    let (name, at) = (name.to_owned(), at.to_owned());
    let client = Client::new(name, at, encryption, ca, None, None)?;
    Ok(client.call(&endpoints::SOURCE)?.value)
}

#[tokio::test(flavor = "multi_thread")]
async fn external_certificate_must_match_the_given_name() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let at = listener.local_addr().expect("an address").to_string();
    let key = rcgen::KeyPair::generate().expect("a key");
    let params = rcgen::CertificateParams::new(["kb.example".to_owned()]).expect("a name");
    let pem = params.self_signed(&key).expect("complete").pem();
    let tls = tls::acceptor(&pem, &Secret::new(key.serialize_pem()), None).expect("usable");
    let routes = Router::new().route("/source", get(|| async { Json(1) }));
    let (_, policy) = tokio::sync::watch::channel(AccessPolicy::open(tls).into());
    tokio::spawn(Connections::new(policy).serve(listener, routes));
    let asks = move || {
        let asked = |name: &str| asked_as(name, &at, Encryption::Always, Some(&pem));
        assert_eq!(asked("kb.example:9306").unwrap(), json!(1));
        let refused = asked("localhost:9306")
            .expect_err("another name")
            .to_string();
        assert!(refused.contains("is valid for kb.example."), "{refused}");
    };
    tokio::task::spawn_blocking(asks)
        .await
        .expect("as it should be");
}

#[tokio::test(flavor = "multi_thread")]
async fn node_is_verified_against_its_ca() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let at = listener.local_addr().expect("an address").to_string();
    let shown =
        |Extension(arrival): Extension<ConnectionInfo>| async move { Json(arrival.encrypted) };
    let routes = Router::new().route("/source", get(shown));
    let text = "data = '/d'\n[replicas]\nlisten = '0.0.0.0:1'\nuser = 'u'\npassword = 'p'";
    let config = Config::parse("k.toml".as_ref(), text, &|_| None).expect("accepted");
    let (_, policy) =
        tokio::sync::watch::channel(AccessPolicy::new(&config, &authority("own")).into());
    tokio::spawn(Connections::new(policy).serve(listener, routes));
    let asks = move || {
        let own = authority("own").pem();
        assert_eq!(asked(&at, Encryption::Never, None).unwrap(), json!(false));
        assert_eq!(asked(&at, Encryption::Always, None).unwrap(), json!(true));
        assert_eq!(
            asked(&at, Encryption::Always, Some(&own)).unwrap(),
            json!(true)
        );
        let aliased = at.replace("127.0.0.1", "127.1");
        assert_eq!(
            asked(&aliased, Encryption::Always, Some(&own)).unwrap(),
            json!(true)
        );
        let other = authority("other").pem();
        let refused = asked(&at, Encryption::Always, Some(&other))
            .expect_err("another one")
            .to_string();
        assert!(
            refused.contains("not issued by the CA") && refused.contains("ca.pem"),
            "{refused}"
        );
        let wrong = asked(&at, Encryption::Always, Some("?"))
            .expect_err("no certificate")
            .to_string();
        assert!(wrong.contains("--ca contains no certificate"), "{wrong}");
    };
    tokio::task::spawn_blocking(asks)
        .await
        .expect("as it should be");
}

#[tokio::test(flavor = "multi_thread")]
async fn client_does_not_fall_back_to_plain_http() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let at = listener.local_addr().expect("an address").to_string();
    let routes = Router::new().route("/source", get(|| async { Json(1) }));
    tokio::spawn(async { axum::serve(listener, routes).await });
    let asks = move || {
        assert_eq!(asked(&at, Encryption::Never, None).unwrap(), json!(1));
        let refused = asked(&at, Encryption::Always, None)
            .expect_err("no encryption")
            .to_string();
        assert!(refused.contains("does not support TLS"), "{refused}");
    };
    tokio::task::spawn_blocking(asks)
        .await
        .expect("as it should be");
}

#[tokio::test(flavor = "multi_thread")]
async fn bodies_are_streamed_and_redirects_are_not_followed() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let at = listener.local_addr().expect("an address").to_string();
    let endless = || async {
        let first = stream::iter([Ok::<_, io::Error>("first")]);
        Body::from_stream(first.chain(stream::pending()))
    };
    let routes = Router::new()
        .route(
            "/source",
            get(|| async {
                (
                    StatusCode::TEMPORARY_REDIRECT,
                    [(LOCATION, "/other")],
                    Json(0),
                )
            }),
        )
        .route("/other", get(|| async { Json(1) }))
        .route("/readyz", get(endless));
    tokio::spawn(async { axum::serve(listener, routes).await });
    let asks = move || {
        let refused = asked(&at, Encryption::Never, None)
            .expect_err("a redirect")
            .to_string();
        assert_eq!(refused, format!("{at} responded with HTTP status 307"));
        let client = Client::new(at.clone(), at, Encryption::Never, None, None, None);
        let stop = |chunk: &[u8]| bail!("{}", String::from_utf8_lossy(chunk));
        let received = client
            .expect("a client")
            .download(&endpoints::READYZ.query(&Default::default()), stop);
        assert_eq!(received.unwrap_err().to_string(), "first");
    };
    tokio::task::spawn_blocking(asks)
        .await
        .expect("as it should be");
}

/// The fields of a status that every version reports.
fn status(leader: Option<u64>) -> Value {
    json!({
        "node": 1, "role": "follower", "leader": leader, "term": 1, "commit": 0, "applied": 0, "last": 0,
        "serving": false, "executed": "", "purged": "", "first": 0, "members": [], "replicas": [],
        "binlog": { "file": "", "position": 0 },
        "source": { "state": "none", "semi_sync": false },
        "disk": { "state": "ok", "segment": 0 },
    })
}

/// A node that refuses its first `refusals` requests with `code`.
async fn refusing_node(
    code: ErrorCode,
    refusals: usize,
    leader: Option<u64>,
) -> (String, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let at = listener.local_addr().expect("an address").to_string();
    let attempts = Arc::<AtomicUsize>::default();
    let counted = attempts.clone();
    let change = move || async move {
        match counted.fetch_add(1, Ordering::SeqCst) < refusals {
            true => (
                StatusCode::SERVICE_UNAVAILABLE,
                Json(json!({ "code": code, "error": "refused" })),
            ),
            false => (StatusCode::OK, Json(json!({}))),
        }
    };
    let routes = Router::new()
        .route("/v1/rejoin", post(change))
        .route("/status", get(Json(status(leader))));
    tokio::spawn(async { axum::serve(listener, routes).await });
    (at, attempts)
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_request_without_effect_is_repeated_after_an_election() {
    let (long, short) = (Duration::from_secs(120), Duration::from_millis(300));
    for (code, leader, leader_timeout, expected) in [
        (ErrorCode::NoLeader, Some(1), long, (Ok(()), 3)),
        (ErrorCode::NotLeader, Some(1), long, (Ok(()), 3)),
        (
            ErrorCode::NoLeader,
            None,
            short,
            (Err(ErrorCode::NoLeader), 1),
        ),
        (
            ErrorCode::Timeout,
            Some(1),
            long,
            (Err(ErrorCode::Timeout), 1),
        ),
    ] {
        let (at, attempts) = refusing_node(code, 2, leader).await;
        let change = move || {
            let client = Client::new(at.clone(), at, Encryption::Never, None, None, None);
            let client = Client {
                leader_timeout,
                ..client.expect("a client")
            };
            client.call(&endpoints::REJOIN)
        };
        let result = tokio::task::spawn_blocking(change).await.expect("no panic");
        let result = result.map(drop).map_err(|error| error.code());
        assert_eq!(
            (result, attempts.load(Ordering::SeqCst)),
            expected,
            "{code:?}"
        );
    }
}
