//! Rotates passwords, tokens, certificates and keys.

use std::fs;
use std::path::Path;
use std::process::Command;

use kingbus_harness::http;
use kingbus_harness::mysqld::{REPL, Server};

use super::{Production, reload, until, with_keys};

/// Generates a self-signed certificate for 127.0.0.1. Returns its path and that of its key.
fn certificate(directory: &Path, name: &str) -> [String; 2] {
    let [certificate, key] =
        ["pem", "key"].map(|ending| format!("{}/{name}.{ending}", directory.display()));
    let made = Command::new("openssl")
        .args(
            "req -x509 -nodes -newkey rsa:2048 -days 90 -addext subjectAltName=IP:127.0.0.1"
                .split(' '),
        )
        .args([
            "-addext",
            "basicConstraints=critical,CA:FALSE",
            "-subj",
            &format!("/CN={name}"),
        ])
        .args(["-keyout", &key, "-out", &certificate])
        .output()
        .expect("openssl runs");
    assert!(made.status.success(), "{made:?}");
    [certificate, key]
}

fn reconnect(replica: &Server, options: &str) {
    let change = format!("CHANGE REPLICATION SOURCE TO {options}");
    replica.run(&["STOP REPLICA", &change, "START REPLICA"]);
}

#[test]
fn slow_rotating_the_password_and_then_the_secret_changes_nothing_else() {
    let mut production = Production::start("rotations", 3);
    let with_host = format!("source set --host {}", production.set.address(0));
    for (command, password) in [("source set", "second"), (&with_host, "third")] {
        let alter = |clause: &str| {
            production
                .source()
                .run(&[&format!("ALTER USER {REPL}@'%' {clause}")])
        };
        alter(&format!(
            "IDENTIFIED BY '{password}' RETAIN CURRENT PASSWORD"
        ));
        production.run(command, Some(password));
        alter("DISCARD OLD PASSWORD");
        production.check(command);
    }

    production.restart_each(|config| {
        config.replace(
            "\nsecret = ",
            "\nsecret = \"the secret of next year\"\nprevious_secret = ",
        )
    });
    until("the passwords are encrypted again", || {
        let mut nodes = production.set.cluster.nodes.iter();
        nodes.any(|node| node.log().contains("with the new cluster secret"))
    });
    production.restart_each(|config| {
        let kept = config
            .lines()
            .filter(|line| !line.starts_with("previous_secret"));
        kept.map(|line| format!("{line}\n")).collect()
    });
    production.check("rotate the cluster secret");
    production.finish();
}

#[test]
fn slow_rotating_client_credentials_changes_nothing_else() {
    let mut production = Production::start("credentials", 3);
    for (old, new) in [("none", "first"), ("first", "second")] {
        let keys = |name| {
            format!("token = '{name} admin token'\nmonitor_token = '{name} monitoring token'")
        };
        for node in &mut production.set.cluster.nodes {
            reload(node, |config| {
                with_keys(&config.replace(&keys(old), ""), "admin", &keys(new))
            });
            node.token = Some(format!("{new} admin token"));
            let code = |token: &str| {
                let header = format!("Authorization: Bearer {token}");
                http::request_with(node.admin(), "GET /metrics", &[&header], "")
                    .expect("a response")
                    .code
            };
            until("the new token works", || {
                code(&format!("{new} monitoring token")) == 200
            });
            until("the old token fails", || {
                code(&format!("{old} admin token")) == 401
            });
        }
    }
    production.check("change the tokens");

    production
        .reload_each(|config| config.replace("password = \"repl\"", "password = \"rotated\""));
    reconnect(production.candidate(), "SOURCE_PASSWORD = 'rotated'");
    production.check("change replicas.password");

    let file = production.set.scratch.path().join("password");
    let with_password = |line: &str, password: &str| {
        fs::write(&file, password).expect("it can be written");
        production.run(&format!("{line} --password-file {}", file.display()), None);
    };
    with_password("users add dc2", "first");
    reconnect(
        production.candidate(),
        "SOURCE_USER = 'dc2', SOURCE_PASSWORD = 'first'",
    );
    with_password("users set-password dc2 --keep-old", "second");
    production
        .candidate()
        .run(&["STOP REPLICA", "START REPLICA"]);
    production.check("give an account a second password");
    reconnect(production.candidate(), "SOURCE_PASSWORD = 'second'");
    production.run("users set-password dc2 --discard-old", None);
    production.check("discard an account's old password");
    production.finish();
}

#[test]
fn slow_rotating_certificates_and_the_archive_key_changes_nothing_else() {
    let mut production = Production::start("certificates", 3);
    let directory = production.set.scratch.directory("certificates");
    let mut before = "no keys yet".to_owned();
    for name in ["first", "second"] {
        let [certificate, key] = certificate(&directory, name);
        let keys = format!("ssl_cert = '{certificate}'\nssl_key = '{key}'");
        production.reload_each(|config| {
            with_keys(
                &with_keys(&config.replace(&before, ""), "replicas", &keys),
                "admin",
                &keys,
            )
        });
        let admin = production.leader().admin();
        production.run(
            &format!("status --admin https://127.0.0.1:{admin} --ca {certificate}"),
            None,
        );
        let verify = format!(
            "SOURCE_SSL = 1, SOURCE_SSL_CA = '{certificate}', SOURCE_SSL_VERIFY_SERVER_CERT = 1"
        );
        reconnect(production.candidate(), &verify);
        production.check("change the nodes' certificates");
        before = keys;
    }

    // kingbus trusts both CAs before the source changes its certificate.
    let ([certificate, key], bundle) = (
        certificate(&directory, "source"),
        directory.join("bundle.pem"),
    );
    let old = production.settings["ssl_ca"].as_str().expect("a CA");
    let both = old.to_owned() + &fs::read_to_string(&certificate).expect("it exists");
    fs::write(&bundle, &both).expect("it can be written");
    production.run(&format!("source set --ssl-ca {}", bundle.display()), None);
    production.settings["ssl_ca"] = both.into();
    production.source().run(&[
        &format!("SET GLOBAL ssl_ca = '{certificate}'"),
        &format!("SET GLOBAL ssl_cert = '{certificate}', GLOBAL ssl_key = '{key}'"),
        "ALTER INSTANCE RELOAD TLS",
    ]);
    production.check("change the source's certificate");

    let (file, [old, new]) = (
        directory.join("archive.key"),
        ["a", "b"].map(|digit| digit.repeat(64)),
    );
    let line = format!("key_file = '{}'", file.display());
    for keys in [
        old.clone(),
        format!("{old}\n{new}"),
        format!("{new}\n{old}"),
    ] {
        fs::write(&file, keys).expect("it can be written");
        production.reload_each(|config| with_keys(&config.replace(&line, ""), "archive", &line));
        production.check("change the archive's key");
    }
    let config = production.leader().config();
    production.run(
        &format!("archive verify --config {}", config.display()),
        None,
    );
    production.finish();
}
