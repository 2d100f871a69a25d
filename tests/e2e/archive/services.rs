//! Tests the archive against MinIO and Azurite, each on 127.0.0.1 with explicit keys.

use std::fs;
use std::path::Path;
use std::process::Command;

use kingbus_harness::kingbus::{Cluster, Node};
use kingbus_harness::mysqld::Server;
use kingbus_harness::process::Process;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::tools::require;
use kingbus_harness::{ports, wait};

use super::{archive, assert_archived, done, fill, stage, text, wait_recoverable};

const MINIO_KEYS: (&str, &str) = ("kingbus", "secret-of-the-test");
const AZURE_KEYS: (&str, &str) = ("kingbus", "c2VjcmV0LW9mLXRoZS10ZXN0");

/// Creates the container `binlog`. The arguments are the endpoint, the account and its key.
const CREATE_CONTAINER: &str = r"
const [endpoint, account, key] = process.argv.slice(1);
const date = new Date().toUTCString();
const signed = `PUT${'\n'.repeat(12)}x-ms-date:${date}\nx-ms-version:2021-08-06\n` +
  `/${account}/${account}/binlog\nrestype:container`;
const signature = crypto.createHmac('sha256', Buffer.from(key, 'base64')).update(signed).digest('base64');
const headers = {
  'x-ms-date': date, 'x-ms-version': '2021-08-06', authorization: `SharedKey ${account}:${signature}`,
};
fetch(`${endpoint}/binlog?restype=container`, { method: 'PUT', headers })
  .then((response) => process.exit(response.ok ? 0 : 1));
";

fn installed(program: &str) -> Command {
    Command::new(require("cloud-storage").join(program))
}

fn succeeds(command: &mut Command) -> Option<()> {
    let output = command.output().expect("the program is installed");
    output.status.success().then_some(())
}

fn wait_alert(node: &Node, words: &str) {
    wait::until(&format!("an alert says `{words}`"), || {
        node.status()?["findings"].to_string().find(words)
    });
}

/// Archives a small file, a multipart one and the open one, purges, and imports the result.
fn exercise(scratch: &Scratch, mut cluster: Cluster, source: &Server, section: &str) {
    fill(source, 3, 100);
    source.run(&[
        "SET cte_max_recursion_depth = 10000",
        "INSERT INTO shop.t (b) WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n \
         WHERE i < 9000) SELECT RANDOM_BYTES(1024) FROM n",
        "FLUSH BINARY LOGS",
    ]);
    assert_archived(&cluster.nodes[0], source, &scratch.directory("files"));
    cluster.purge("binlog.000003");
    for _ in 0..4 {
        source.run(&["INSERT INTO shop.t (b) VALUES ('open')"]);
        wait_recoverable(&cluster.nodes[0], source);
    }
    let log = cluster.nodes[0].log();
    assert!(!log.contains("Cannot delete"), "{log}");
    cluster.nodes[0].kill();
    assert!(archive(&cluster.nodes[0], &["verify"]).1);

    let elsewhere = Scratch::new("archive-imported");
    let mut imported = Cluster::prepare(&elsewhere, 1, false);
    imported.nodes[0].archive(section);
    let config = imported.nodes[0].config();
    done(
        &imported.nodes[0],
        &["import", "--archive", "--config", text(&config)],
    );
    imported.start_all();
    imported.wait_executed(&source.executed());
}

/// Writes a CA to `ca.pem`, and a certificate for 127.0.0.1 under the names that MinIO expects.
fn write_certificates(directory: &Path) {
    let new = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2";
    for arguments in [
        "-subj /CN=ca -keyout ca.key -out ca.pem",
        "-subj /CN=minio -keyout private.key -out public.crt -CA ca.pem -CAkey ca.key \
         -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE",
    ] {
        let arguments = new.split(' ').chain(arguments.split(' '));
        succeeds(
            Command::new("openssl")
                .args(arguments)
                .current_dir(directory),
        )
        .expect("created");
    }
}

#[test]
fn slow_minio_with_a_private_ca_an_object_lock_and_renewed_credentials() {
    let scratch = Scratch::new("archive-minio");
    let (certificates, (user, secret)) = (scratch.directory("certificates"), MINIO_KEYS);
    write_certificates(&certificates);
    let (address, ca) = (
        format!("127.0.0.1:{}", ports::free()),
        certificates.join("ca.pem"),
    );
    let mut minio = installed("minio/bin/minio");
    minio
        .args(["server", "--quiet", "--address", &address, "--certs-dir"])
        .args([&certificates, &scratch.directory("minio")])
        .envs([("MINIO_ROOT_USER", user), ("MINIO_ROOT_PASSWORD", secret)])
        .envs([
            ("MINIO_UPDATE", "off"),
            ("MINIO_BROWSER", "off"),
            ("MINIO_CI_CD", "on"),
        ]);
    let _minio = Process::start("MinIO", minio, &scratch.path().join("minio.log"));
    let lock = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>\
                <DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule>\
                </ObjectLockConfiguration>";
    for (query, body) in [("", ""), ("?object-lock=", lock)] {
        let mut curl = Command::new("curl");
        curl.args([
            "-f",
            "-X",
            "PUT",
            "--noproxy",
            "*",
            "--cacert",
            text(&ca),
            "-d",
            body,
        ])
        .args([
            "--aws-sigv4",
            "aws:amz:us-east-1:s3",
            "-u",
            &format!("{user}:{secret}"),
        ])
        .args(["-H", "x-amz-bucket-object-lock-enabled: true"])
        .args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"])
        .arg(format!("https://{address}/binlog{query}"));
        wait::until("MinIO has a locked bucket", || succeeds(&mut curl));
    }

    let credentials = scratch.path().join("credentials");
    let write_credentials = |secret: &str| {
        let lines = format!("AWS_ACCESS_KEY_ID={user}\nAWS_SECRET_ACCESS_KEY={secret}\n");
        fs::write(&credentials, lines).expect("written");
    };
    write_credentials("outdated");
    let untrusting = format!(
        "url = \"s3://binlog/shop\"\nendpoint = \"https://{address}\"\nupload_interval = \"1s\"\n\
         credentials_file = \"{}\"\n",
        credentials.display()
    );
    let (mut cluster, source) = stage(&scratch, 1, &untrusting);
    wait_alert(&cluster.nodes[0], "archive.ca_file");
    let section = format!("{untrusting}ca_file = \"{}\"\n", ca.display());
    cluster.nodes[0].archive(&section);
    cluster.nodes[0].process().hang_up();
    wait_alert(&cluster.nodes[0], "SignatureDoesNotMatch");
    write_credentials(secret);
    exercise(&scratch, cluster, &source, &section);
}

#[test]
fn slow_azurite_with_an_account_key() {
    let scratch = Scratch::new("archive-azurite");
    let (port, (account, key)) = (ports::free().to_string(), AZURE_KEYS);
    let mut azurite = installed("azurite/node_modules/.bin/azurite-blob");
    azurite
        .args(["--blobHost", "127.0.0.1", "--blobPort", &port, "--silent"])
        .args([
            "--inMemoryPersistence",
            "--disableTelemetry",
            "--skipApiVersionCheck",
        ])
        .env("AZURITE_ACCOUNTS", format!("{account}:{key}"))
        .current_dir(scratch.path());
    let _azurite = Process::start("Azurite", azurite, &scratch.path().join("azurite.log"));
    let endpoint = format!("http://127.0.0.1:{port}/{account}");
    wait::until("Azurite has a container", || {
        succeeds(Command::new("node").args(["-e", CREATE_CONTAINER, &endpoint, account, key]))
    });
    let credentials = scratch.path().join("credentials");
    let lines = format!("AZURE_STORAGE_ACCOUNT_NAME={account}\nAZURE_STORAGE_ACCESS_KEY={key}\n");
    fs::write(&credentials, lines).expect("written");
    let section = format!(
        "url = \"az://binlog/shop\"\nendpoint = \"{endpoint}\"\nupload_interval = \"1s\"\n\
         credentials_file = \"{}\"\n",
        credentials.display()
    );
    let (cluster, source) = stage(&scratch, 1, &section);
    exercise(&scratch, cluster, &source, &section);
}
