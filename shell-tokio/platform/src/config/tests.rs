//! Tests configuration parsing and its error messages.

use kingbus_log::state::catalog::Start;

use super::*;

const ALONE: &str = r#"
        data = "/d"
        [replicas]
        listen = "0.0.0.0:3307"
        user = "repl"
        password = "p"
    "#;

const CLUSTER: &str = r#"
        [identity]
        server_id = 7
        server_uuid = "3e11fa47-71ca-11e1-9e33-c80aa9429562"
        [cluster]
        id = 2
        secret = "0123456789abcdef"
        nodes = [{ id = 1, address = "a:7307" }, { id = 2, address = "b:7307" }]
    "#;

fn read(text: &str) -> Result<Config, String> {
    Config::parse(Path::new("k.toml"), text, &|_| None).map_err(|error| error.to_string())
}

#[track_caller]
fn refused(text: &str, parts: &[&str]) {
    let error = read(text).expect_err("refused");
    for part in parts.iter().chain(&["k.toml"]) {
        assert!(error.contains(part), "{error:?} lacks {part:?}");
    }
}

#[test]
fn one_node_alone_needs_a_directory_and_a_replica_account() {
    let config = read(ALONE).expect("accepted");
    assert_eq!(config.admin.listen.to_string(), ADMIN_DEFAULT);
    assert_eq!(
        config.identity,
        Identity {
            secret: None,
            server_id: None,
            server_uuid: None
        }
    );
    assert_eq!((config.node(), config.segment_bytes), (1, 256 << 20));
    assert_eq!(config.client_memory_bytes, 384 << 20);
    assert_eq!((config.source, config.cluster), (None, None));
}

#[test]
fn example_can_be_used_and_shows_every_key() {
    let example = include_str!("../../../../kingbus.example.toml");
    assert!(read(example).is_ok());
    let is_key = |text: &str| {
        let name = text.split_once(" = ").map_or("", |(name, _)| name);
        let named = !name.is_empty() && name.bytes().all(|b| b.is_ascii_lowercase() || b == b'_');
        named || text.starts_with('[') || text.starts_with("  {") || text == "]"
    };
    let shown = example.lines().map(|line| match line.strip_prefix("# ") {
        Some(text) if is_key(text) => text,
        Some(_) | None => line,
    });
    // The example's certificate and key files do not exist on this machine.
    let is_file = |line: &&str| {
        let files = ["ssl_ca", "ssl_cert", "ssl_key", "public_key", "key_file"];
        files.iter().any(|key| line.starts_with(key))
    };
    let shown = shown.filter(|line| !is_file(line));
    let all = shown.collect::<Vec<_>>().join("\n");
    let all = all.replace("secret = \"...\"", "secret = \"0123456789abcdef\"");
    let all = all.replace(
        "server_uuid = \"...\"",
        "server_uuid = \"3e11fa47-71ca-11e1-9e33-c80aa9429562\"",
    );
    let config = read(&all).expect("accepted with everything in it");
    let Admin {
        token,
        token_file_missing,
        ..
    } = config.admin;
    assert!(config.source.is_some() && (token.is_some() || token_file_missing.is_some()));
    assert_eq!(config.cluster.expect("three nodes").nodes.len(), 3);
}

#[test]
fn released_spellings_of_keys_are_accepted() {
    let with = |grace, secret| {
        read(&format!(
            "{grace} = '1GB'\n{ALONE}{CLUSTER}{secret} = 'old'"
        ))
    };
    let current = with("retain_grace_bytes", "previous_secret").expect("accepted");
    assert_eq!(with("retain_slack_bytes", "secret_before"), Ok(current));
    for variable in [
        "KINGBUS_CLUSTER_PREVIOUS_SECRET",
        "KINGBUS_CLUSTER_SECRET_BEFORE",
    ] {
        let env = |name: &str| (name == variable).then(|| "old".to_owned());
        let config = Config::parse(Path::new("k.toml"), &format!("{ALONE}{CLUSTER}"), &env);
        let cluster = config.expect("accepted").cluster.expect("a cluster");
        assert_eq!(cluster.secret_before, Some(Secret::new("old")));
    }
}

#[test]
fn cluster_listens_on_its_own_address() {
    let cluster = read(&format!("{ALONE}{CLUSTER}"))
        .expect("accepted")
        .cluster
        .expect("one");
    assert_eq!(
        (cluster.id, cluster.listen.as_str(), cluster.nodes.len()),
        (2, "b:7307", 2)
    );
}

#[test]
fn errors_name_the_key_and_the_remedy() {
    refused("", &["data"]);
    refused(
        &format!("datta = 1\n{ALONE}"),
        &["datta", "kingbus.example.toml"],
    );
    let without = ALONE.replace("password = \"p\"", "");
    refused(
        &without,
        &[
            "replicas.password",
            "password_file",
            "KINGBUS_REPLICAS_PASSWORD",
        ],
    );
    let twice = ALONE.replace("password = ", "password_file = \"f\"\npassword = ");
    refused(&twice, &["replicas.password", "conflicts"]);
    let unreadable = ALONE.replace("password = \"p\"", "password_file = \"/none\"");
    refused(&unreadable, &["replicas.password_file", "/none"]);
    refused(
        &ALONE.replace("0.0.0.0:3307", "3307"),
        &["replicas.listen", "HOST:PORT"],
    );
    refused(
        &format!("segment_mib = 1\n{ALONE}"),
        &["segment_mib", "8 to 4096"],
    );
    refused(
        &format!("stream_threads = 0\n{ALONE}"),
        &["stream_threads", "1 to 64"],
    );
    refused(
        &format!("scrub_within = \"0d\"\n{ALONE}"),
        &["scrub_within", "at least 1s"],
    );
    refused(
        &format!("join_bytes_per_second = 1000\n{ALONE}"),
        &["join_bytes_per_second", "1MB or more"],
    );
    refused(
        &format!("{ALONE}[admin]\nlisten = \"0.0.0.0:1\""),
        &["admin.token", "127.0.0.1"],
    );
    refused(
        &format!("{ALONE}[identity]\nserver_uuid = \"x\""),
        &["identity.server_uuid"],
    );
    refused(
        &format!("{ALONE}[identity]\nserver_id = 0"),
        &["identity.server_id"],
    );
    let source = format!("{ALONE}[source]\nhost = \"h\"\nuser = \"u\"\npassword = \"p\"\n");
    refused(
        &format!("{source}start = \"x:y\""),
        &["source.start", "GTID set"],
    );
    refused(&source.replace("password", "pasword"), &["pasword"]);
    let allowed = "zlib, zstd and uncompressed";
    refused(
        &ALONE.replace("user", "compression_algorithms = \"gzip\"\nuser"),
        &["replicas.compression_algorithms", "`gzip`", allowed],
    );
    refused(
        &format!("{source}compression_algorithms = \"\""),
        &["source.compression_algorithms", allowed],
    );
    refused(
        &format!("{source}zstd_compression_level = 0"),
        &["source.zstd_compression_level", "1 to 22"],
    );
}

#[test]
fn certificates_that_cannot_be_used_are_named_with_their_files() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = |name: &str, text: &str| {
        let path = directory.path().join(name);
        std::fs::write(&path, text).expect("written");
        path.display().to_string()
    };
    let key = rcgen::KeyPair::generate().expect("a key");
    let certificate = rcgen::CertificateParams::default().self_signed(&key);
    let right = file("right.pem", &certificate.expect("complete").pem());
    let (empty, key) = (file("empty", ""), file("key", &key.serialize_pem()));
    let other = rcgen::KeyPair::generate().expect("a key").serialize_pem();
    let other = file("other", &other);
    for section in ["admin", "replicas"] {
        let with = |certificate: &str, key: &str| {
            let keys = format!("ssl_cert = \"{certificate}\"\nssl_key = \"{key}\"\n");
            match section {
                "admin" => format!("{ALONE}[admin]\n{keys}"),
                _ => format!("{ALONE}{keys}"),
            }
        };
        assert!(read(&with(&right, &key)).is_ok());
        let [cert, private] = ["ssl_cert", "ssl_key"].map(|key| format!("{section}.{key}"));
        refused(
            &with("/none.pem", &key),
            &[&cert, "/none.pem", "cannot read"],
        );
        refused(
            &with(&empty, &key),
            &[&cert, &empty, "contains no certificate"],
        );
        refused(
            &with(&right, &empty),
            &[&private, &empty, "contains no private key"],
        );
        refused(&with(&right, &other), &[&private, &other, "does not match"]);
        let alone = with(&right, &key).replace("ssl_key", "#");
        refused(&alone, &[&private, "set together"]);
    }
}

#[test]
fn typographic_characters_are_pointed_out() {
    refused(
        &ALONE.replace("data = ", "data =\u{a0}"),
        &["line 2", "typographic"],
    );
}

#[test]
fn value_of_the_wrong_type_is_not_printed() {
    let text = ALONE.replace("\"p\"", "20240517");
    let error = read(&text).expect_err("refused");
    assert!(
        error.contains("expected a string") && !error.contains("2024"),
        "{error}"
    );
}

#[test]
fn client_certificates_need_a_ca() {
    let with = |more: &str| ALONE.replace("user =", &format!("{more}\nuser ="));
    refused(
        &with("require_x509 = true"),
        &["replicas.ssl_ca", "require_x509"],
    );
    refused(
        &with("ssl_ca = \"/dev/null\""),
        &["replicas.ssl_ca", "no certificate"],
    );
}

#[test]
fn empty_password_of_replicas_is_refused() {
    refused(
        &ALONE.replace("\"p\"", "\"\""),
        &["replicas.password", "must not be empty"],
    );
}

#[test]
fn addresses_have_a_port() {
    assert!(is_address("db1:1") && is_address("[::1]:65535"));
    assert!(!is_address("db1") && !is_address(":1") && !is_address("db1:65536"));
}

#[test]
fn cluster_errors_name_the_key_and_the_remedy() {
    let with = |from: &str, to: &str| format!("{ALONE}{}", CLUSTER.replace(from, to));
    refused(
        &with("id = 2\n", "id = 3\n"),
        &["cluster.id", "cluster.nodes"],
    );
    refused(
        &with("0123456789abcdef", "short"),
        &["cluster.secret", "openssl rand"],
    );
    refused(
        &with("secret =", "secret_file = \"/none\" #"),
        &["cluster.secret_file"],
    );
    refused(&with("id = 1,", "id = 2,"), &["cluster.nodes", "ID 2"]);
    refused(&with("a:7307", "b:7307"), &["cluster.nodes", "b:7307"]);
    for (value, remedy) in [("zstd", "always"), ("Cross_Zone", "cluster.zone")] {
        refused(
            &with("secret =", &format!("compression = '{value}'\nsecret =")),
            &["cluster.compression", remedy],
        );
    }
}

#[test]
fn node_id_can_come_from_the_environment() {
    let text = format!("{ALONE}{}", CLUSTER.replace("id = 2\n", ""));
    let with = |id: Option<&str>| {
        let env = |name: &str| {
            id.filter(|_| name == "KINGBUS_CLUSTER_ID")
                .map(str::to_owned)
        };
        let read = Config::parse(Path::new("k.toml"), &text, &env);
        read.map(|config| config.node())
            .map_err(|error| error.to_string())
    };
    assert_eq!(with(Some("1")), Ok(1));
    for (id, part) in [
        (None, "KINGBUS_CLUSTER_ID"),
        (Some("x"), "`x`"),
        (Some("3"), "node 3"),
    ] {
        assert!(with(id).is_err_and(|text| text.contains("cluster.id") && text.contains(part)));
    }
}

#[test]
fn secrets_come_from_the_environment_when_the_file_has_none() {
    let text = ALONE.replace("password = \"p\"", "");
    let env = |name: &str| (name == "KINGBUS_REPLICAS_PASSWORD").then(|| "from env".to_owned());
    let config = Config::parse(Path::new("k.toml"), &text, &env).expect("accepted");
    assert_eq!(config.replicas.password, Secret::new("from env"));
    assert!(!format!("{config:?}").contains("from env"));
}

#[test]
fn secrets_of_files_and_variables_come_without_line_ends_and_marks() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), "\u{feff}0123456789abcdef\r\n").expect("written");
    let named = format!("secret_file = \"{}\"", file.path().display());
    let env =
        |name: &str| (name != "KINGBUS_MONITOR_TOKEN").then(|| "0123456789abcdef\n".to_owned());
    for (with, literal) in [
        (named.as_str(), "\u{feff}0123456789abcdef"),
        ("", "0123456789abcdef\n"),
    ] {
        let cluster = CLUSTER.replace("secret = \"0123456789abcdef\"", with);
        let text = format!("{ALONE}{cluster}[admin]");
        let config = Config::parse(Path::new("k.toml"), &text, &env).expect("accepted");
        let cluster = config.cluster.expect("one");
        assert_eq!(cluster.secret, Secret::new("0123456789abcdef"));
        assert_eq!(cluster.secret_literal, Secret::new(literal));
        assert_eq!(config.admin.token, Some(Secret::new("0123456789abcdef")));
    }
}

#[test]
fn values_are_taken_as_people_write_them() {
    let text = format!(
        "retain_bytes = \"100GB\"\n{}[source]\nhost = \"db1:3307\"\nuser = \"u\"\npassword = \"p\"\n\
             start = '3e11fa47-71ca-11e1-9e33-c80aa9429562:1-5,\\n4e11fa47-71ca-11e1-9e33-c80aa9429562:1'",
        ALONE.replace("/d", "~/d")
    );
    let env = |name: &str| (name == "HOME").then(|| "/home/me".to_owned());
    let config = Config::parse(Path::new("k.toml"), &text, &env).expect("accepted");
    assert_eq!(config.data, Path::new("/home/me/d"));
    assert_eq!(config.limits.bytes, Some(100_000_000_000));
    let source = config.source.expect("one");
    assert_eq!((source.host.as_str(), source.port), ("db1", 3307));
    assert!(matches!(source.start, Start::After(set) if set.count() == 6));
    refused(
        &format!("retain_bytes = \"much\"\n{ALONE}"),
        &["retain_bytes", "100GB"],
    );
    refused(
        &format!("segment_mib = \"8\"\n{ALONE}"),
        &["segment_mib", "line 1"],
    );
}

#[test]
fn ambiguous_retention_is_refused() {
    for (keys, key, reading) in [
        ("retain_for = '3M'", "retain_for", "3 months"),
        ("retain_bytes = 20", "retain_bytes", "20 gigabytes"),
        ("retain_bytes = '0'", "retain_bytes", "keep everything"),
        (
            "retain_bytes = '1GB'\nretain_grace_bytes = 50",
            "retain_grace_bytes",
            "50 gigabytes",
        ),
    ] {
        refused(&format!("{keys}\n{ALONE}"), &[key, reading]);
    }
}

#[test]
fn type_errors_name_no_rust_types() {
    let with = |more: &str| ALONE.replace("user =", &format!("{more}\nuser ="));
    refused(
        &with("connections_max = 'many'"),
        &["connections_max", "a whole number"],
    );
    refused(
        &with("operator = 'admin'"),
        &["operator", "a table of keys"],
    );
}

#[test]
fn source_starts_at_the_earliest_unless_told() {
    let base = format!("{ALONE}[source]\nhost = \"h\"\nuser = \"u\"\npassword = \"p\"\n");
    let source = |more: &str| read(&format!("{base}{more}")).expect("accepted").source;
    let start = |more: &str| source(more).expect("one").start;
    assert_eq!(start(""), Start::Earliest);
    assert_eq!(start("start = \"now\""), Start::Now);
    let set = "3e11fa47-71ca-11e1-9e33-c80aa9429562:1-5";
    let after = Start::After(set.parse().expect("a set"));
    assert_eq!(start(&format!("start = \"{set}\"")), after);
    assert_eq!(source("").expect("one").semi_sync, None);
}

#[test]
fn archive_and_hooks_are_compared_between_nodes() {
    let shared = |section: &str| {
        let text = format!(
            "data = '/d'\n[replicas]\nlisten = 'a:1'\nuser = 'u'\npassword = 'p'\n{section}"
        );
        Config::parse(Path::new("f"), &text, &|_| None)
            .expect("valid")
            .options
            .shared
    };
    let archive = shared("[archive]\nurl = 's3://b/one'");
    assert_eq!(archive, shared("[archive]\nurl = 's3://b/one/'"));
    assert_ne!(archive, shared("[archive]\nurl = 's3://b/two'"));
    assert_ne!(shared(""), shared("[hooks]\ncommand = 'true'"));
}
