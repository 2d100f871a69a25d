//! Tests that errors for invalid user input say where the mistake is and how to fix it.

use std::fs;
use std::process::Command;

use kingbus_harness::kingbus::Cluster;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::{binaries, ports, wait};

/// Starts a node with this configuration and returns its error output.
///
/// # Panics
/// If the node does not exit, or exits successfully.
fn refused(name: &str, config: &str) -> String {
    let scratch = Scratch::new(&format!("wrong-{name}"));
    let file = scratch.path().join("its-name.toml");
    let data = scratch.path().join("data");
    fs::write(&file, config.replace("DATA", &data.display().to_string())).expect("a file");
    let mut child = Command::new(binaries::kingbus())
        .args(["serve", "--config"])
        .arg(&file)
        .env_remove("KINGBUS_REPLICAS_PASSWORD")
        .stderr(std::process::Stdio::piped())
        .stdout(std::process::Stdio::piped())
        .spawn()
        .expect("kingbus starts");
    let ended = wait::poll(|| child.try_wait().expect("a child can be asked for"));
    let _ = child.kill();
    let output = child.wait_with_output().expect("its output");
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    let status = ended.unwrap_or_else(|| panic!("{name}: it runs: {text}"));
    assert!(!status.success(), "{name}: ended well: {text}");
    assert!(!text.contains("panicked"), "{name}: {text}");
    text
}

/// Returns a valid configuration with unused ports.
fn valid_config() -> String {
    format!(
        "data = \"DATA\"\n[replicas]\nlisten = \"127.0.0.1:{}\"\nuser = \"repl\"\npassword = \"repl\"\n\
         [admin]\nlisten = \"127.0.0.1:{}\"\nrequire_token = false\n",
        ports::free(),
        ports::free(),
    )
}

#[test]
fn each_mistake_in_a_configuration_names_file_and_key() {
    let cluster = "[cluster]\nid = 1\nsecret = \"a secret of these tests, long enough\"\n\
                   nodes = [{ id = 1, address = \"127.0.0.1:1\" }]\n";
    let mistakes = [
        (
            "unknown-key",
            valid_config().replace("user =", "usr ="),
            vec!["its-name.toml", "usr"],
        ),
        (
            "no-password",
            valid_config().replace("password = \"repl\"\n", ""),
            vec!["its-name.toml", "password"],
        ),
        (
            "bad-listen",
            valid_config().replace("127.0.0.1:", "nowhere-"),
            vec!["its-name.toml", "listen"],
        ),
        (
            "no-token",
            valid_config().replace("require_token = false\n", ""),
            vec!["its-name.toml", "admin.require_token = false"],
        ),
        (
            "plain-bucket",
            valid_config()
                + "[archive]\nurl = \"s3://binlog\"\nendpoint = \"http://127.0.0.1:1\"\n",
            vec!["its-name.toml", "archive.encrypt = false"],
        ),
        ("not-toml", "data = ".to_owned(), vec!["its-name.toml"]),
        (
            "no-data",
            valid_config().replace("data = \"DATA\"", ""),
            vec!["its-name.toml", "data"],
        ),
        (
            "open-admin",
            valid_config().replacen(
                "[admin]\nlisten = \"127.0.0.1",
                "[admin]\nlisten = \"0.0.0.0",
                1,
            ),
            vec!["its-name.toml", "admin", "token"],
        ),
        (
            "id-not-listed",
            valid_config()
                + "[identity]\nserver_id = 5\nserver_uuid = \"4b1d0c0f-57a1-11ef-a8a1-0242ac120002\"\n"
                + &cluster.replacen("id = 1", "id = 4", 1),
            vec!["its-name.toml", "4"],
        ),
        (
            "password-file-missing",
            valid_config().replace("password = \"repl\"", "password_file = \"/not/there\""),
            vec!["/not/there"],
        ),
        (
            "more-clients-than-files",
            valid_config().replace("[admin]", "connections_max = 4000000000\n[admin]"),
            vec!["connections_max = 4000000000", "open files", "LimitNOFILE"],
        ),
        (
            "data-is-a-file",
            valid_config().replace("DATA", "/etc/hostname"),
            vec!["/etc/hostname"],
        ),
    ];
    for (name, config, wanted) in mistakes {
        let text = refused(name, &config);
        for word in wanted {
            assert!(
                text.contains(word),
                "{name}: the answer does not name {word}: {text}"
            );
        }
    }
}

#[test]
fn a_port_in_use_and_a_data_directory_in_use_are_named() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("its address").port();
    let config = format!(
        "data = \"DATA\"\n[replicas]\nlisten = \"127.0.0.1:{port}\"\nuser = \"repl\"\n\
         password = \"repl\"\n[admin]\nlisten = \"127.0.0.1:{}\"\nrequire_token = false\n",
        ports::free(),
    );
    let text = refused("port-in-use", &config);
    assert!(text.contains(&port.to_string()), "{text}");

    let scratch = Scratch::new("wrong-shared");
    let mut cluster = Cluster::prepare(&scratch, 1, false);
    cluster.bootstrap();
    let data = cluster.nodes[0].data().display().to_string();
    let text = refused("data-in-use", &valid_config().replace("DATA", &data));
    assert!(text.contains(&data), "{text}");
}

#[test]
fn a_standalone_node_rejects_membership_changes() {
    let scratch = Scratch::new("wrong-alone");
    let cluster = Cluster::start(&scratch, 1);
    for change in [vec!["add", "2", "127.0.0.1:1"], vec!["remove", "1"]] {
        let arguments = [vec!["members"], change].concat();
        let (text, done) = cluster.nodes[0].command(&arguments, None);
        assert!(!done && text.contains("is standalone"), "{text}");
    }
}

#[test]
fn a_port_that_only_this_machine_reaches_is_named() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let in_use = listener.local_addr().expect("its address");
    // 127.1 is resolved like a host name, and resolves on every machine.
    let config = format!(
        "data = \"DATA\"\n[replicas]\nlisten = \"127.1:{}\"\nuser = \"repl\"\npassword = \"repl\"\n\
         [admin]\nlisten = \"{in_use}\"\nrequire_token = false\n",
        ports::free(),
    );
    let text = refused("only-here", &config);
    assert!(text.contains("Set replicas.listen to 0.0.0.0:"), "{text}");
}

#[test]
fn commands_without_a_node_or_with_a_wrong_address_say_so() {
    for (arguments, wanted) in [
        (vec!["status", "--admin", "127.0.0.1:1"], "127.0.0.1:1"),
        (
            vec!["source", "show", "--admin", "127.0.0.1:1"],
            "127.0.0.1:1",
        ),
        (
            vec!["serve", "--config", "/not/there.toml"],
            "/not/there.toml",
        ),
        (
            vec!["source", "set", "--host", "h", "--user", "u"],
            "KINGBUS_SOURCE_PASSWORD",
        ),
        (vec!["nonsense"], "nonsense"),
    ] {
        let output = Command::new(binaries::kingbus())
            .args(&arguments)
            .env_remove("KINGBUS_SOURCE_PASSWORD")
            .env_remove("KINGBUS_ADMIN")
            .output()
            .expect("kingbus runs");
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(!output.status.success(), "{arguments:?}: {text}");
        assert!(
            text.contains(wanted),
            "{arguments:?} does not name {wanted}: {text}"
        );
        assert!(!text.contains("panicked"), "{arguments:?}: {text}");
    }
}
