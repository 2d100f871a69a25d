//! Tests what a settings file changes, keeps and is refused for.

use kingbus_api::retention::Limits;
use kingbus_base::sealed::Sealed;
use kingbus_log::state::catalog::SemiSync;
use kingbus_log::state::failover_state::{Candidate, FailoverChange, Server};
use kingbus_log::state::streams;
use kingbus_protocol::auth::Password;
use kingbus_protocol::encryption::SslMode;
use kingbus_settings::{
    Kind, Plan, Registration, RegistryStep, Request, Section, State, Step, Values, plan_section,
};
use serde_json::json;

use crate::cluster::{Stream, request};

const SETUP: &str = r#"
    [servers."db1:3306"]
    user = "kingbus"
    password = "hunter1"
    ssl_ca = "first\nsecond\n"
    [servers."db2:3306"]
    user = "kingbus"
    password = "hunter2"
    priority = 10
    ssl_cert = "certificate"
    ssl_key = "hunter3"
    [failover]
    after = "1500ms"
    promote = true
    [retention]
    age = "168h"
    [users."o'b \"x\""]
    password = "hunter4"
    privileges = ["query", "replicate"]
    [row_index]
    tables = "shop.*"
    [query_server]
    server = "db2:3306"
    user = "reader"
    password = "hunter5"
    [sinks.orders]
    kafka = "k1:9092"
    mask_columns = "shop.users.email"
    mask_key = "hunter6"
    sasl_mechanism = "PLAIN"
    user = "u"
    password = "hunter7"
    start = "snapshot"
    [sinks.search]
    url = "https://search/hunter8"
    secret = "hunter9"
    headers = ["Key: hunter10"]
    start = "latest"
"#;

fn with_source(text: &str, source: &str) -> Request {
    Request {
        source: Some(source.to_owned()),
        ..request(text)
    }
}

fn pruning(text: &str) -> Request {
    Request {
        prune: true,
        ..request(text)
    }
}

fn configured() -> Stream {
    let mut stream = Stream::default();
    stream.apply(&with_source(SETUP, "db1:3306"));
    stream
}

fn source(stream: &Stream) -> String {
    let source = stream.catalog.source.as_ref();
    source.expect("a source").server().to_string()
}

/// Promotes db2 as a failover does.
fn fail_over(stream: &mut Stream) {
    let catalog = &mut stream.catalog;
    let new = catalog.failover_state.candidates[0].definition.clone();
    let old = Candidate {
        definition: catalog.source.replace(new).expect("a source"),
        priority: u32::MAX,
        named_by: None,
    };
    catalog
        .failover_state
        .change(&FailoverChange::Add(Box::new(old)));
}

fn changed_keys(plan: &Plan) -> Vec<&str> {
    let keys = plan.changes.iter().flat_map(|change| &change.keys);
    keys.map(|change| &*change.key).collect()
}

#[test]
fn export_has_no_secrets_and_applies_unedited() {
    let stream = configured();
    let text = stream.export();
    assert!(
        !text.contains("hunter") && text.contains("# headers is set"),
        "{text}"
    );
    for request in [request(&text), pruning(&text), pruning(SETUP)] {
        let plan = stream.plan(&request);
        let is_empty = plan.changes.is_empty() && plan.kept.is_empty() && plan.problems.is_empty();
        assert!(is_empty, "{plan:?}");
    }
}

#[test]
fn plan_shows_no_secrets() {
    let plan = Stream::default().plan(&with_source(SETUP, "db1:3306"));
    assert_eq!(plan.changes.len(), 9);
    assert!(!json!(plan).to_string().contains("hunter"));
}

#[test]
fn file_is_the_same_after_a_failover_and_cannot_undo_it() {
    let mut stream = configured();
    let before = stream.export();
    fail_over(&mut stream);
    assert_eq!(stream.export(), before);
    let stale = Request {
        prune: true,
        ..with_source(SETUP, "db1:3306")
    };
    assert!(stream.apply(&stale).changes.is_empty());

    stream.apply(&request("[servers.'db1:3306']\npassword = 'new'"));
    let demoted = stream.catalog.definitions().find(|one| one.host == "db1");
    assert_eq!(
        demoted.map(|one| &one.password),
        Some(&Sealed("new".into()))
    );
    assert_eq!(source(&stream), "db2:3306");
}

#[test]
fn stream_without_a_source_gets_none_from_the_file() {
    let plan = Stream::default().plan(&request(SETUP));
    assert_eq!(plan.problems.len(), 5);
    assert!(
        plan.problems
            .iter()
            .all(|one| one.text.contains("--source"))
    );

    let mut stream = Stream::default();
    let plan = stream.apply(&with_source(SETUP, "db2:3306"));
    assert!(plan.changes[0].sets_source());
    assert_eq!(source(&stream), "db2:3306");
    assert_eq!(stream.export(), configured().export());
}

#[test]
fn omitted_sections_and_keys_are_removed_only_by_pruning() {
    let mut stream = configured();
    let before = stream.catalog.clone();
    let text = "[servers.'db2:3306']\nuser = 'kingbus'\n[sinks.orders]\nkafka = 'k1:9092'";
    let plan = stream.apply(&request(text));
    assert_eq!(stream.catalog, before);
    let kept = plan.kept.iter().flat_map(|kept| &kept.keys);
    assert!(kept.clone().any(|key| key == "mask_columns"), "{plan:?}");
    assert_eq!(plan.kept.len(), 9);

    let plan = stream.apply(&pruning(text));
    assert!(plan.changes.iter().all(|change| change.is_pruning));
    assert!(matches!(&plan.kept[..], [only] if only.is_source));
    assert_eq!(source(&stream), "db1:3306");
    assert_eq!(
        stream.catalog.failover_state.candidates[0]
            .definition
            .encryption
            .key,
        None
    );
    assert!(stream.catalog.accounts.all.is_empty() && stream.catalog.limits.is_none());
    let sink = stream.sink("orders");
    assert!(sink["mask_key"].is_null() && sink["password"].is_null());
    assert_eq!(
        (&sink["kafka"], &sink["repair"]),
        (&json!("k1:9092"), &json!("compare"))
    );
}

#[test]
fn removal_of_the_last_candidate_has_a_warning() {
    let other = "[servers.'db3:3306']\nuser = 'kingbus'\npassword = 'p'";
    for (text, expected) in [("[servers.'db1:3306']\nuser = 'kingbus'", 1), (other, 0)] {
        let plan = configured().apply(&pruning(text));
        let warnings = plan.changes.iter().flat_map(|change| &change.warnings);
        let count = warnings
            .filter(|text| text.contains("no failover candidate"))
            .count();
        assert_eq!(count, expected, "{plan:?}");
    }
}

#[test]
fn omitted_secret_is_kept_and_a_new_one_replaces_it() {
    let mut stream = configured();
    let user = "[users.\"o'b \\\"x\\\"\"]\n";
    let plan = stream.apply(&request(&format!(
        "{user}privileges = ['monitor']\nrequire = 'ssl'\n[servers.'db1:3306']\nsemi_sync = false"
    )));
    assert_eq!(changed_keys(&plan), ["semi_sync", "privileges", "require"]);
    assert!(plan.changes[0].warnings[0].contains("commits will block"));
    let has_password = |stream: &Stream, text: &str| {
        let account = stream
            .catalog
            .accounts
            .all
            .values()
            .next()
            .expect("an account");
        assert_eq!(account.rights.names(), ["monitor"]);
        account.password.is(&Password::new(text))
    };
    assert!(has_password(&stream, "hunter4"));
    let plan = stream.apply(&request(&format!("{user}password = 'new'")));
    assert_eq!(changed_keys(&plan), ["password"]);
    assert!(has_password(&stream, "new"));
}

#[test]
fn password_under_a_lost_cluster_secret_can_be_given_again() {
    let mut stream = configured();
    stream.catalog.source.as_mut().expect("a source").password = Sealed(vec![0xff]);
    assert!(stream.plan(&request(&stream.export())).changes.is_empty());
    assert_eq!(changed_keys(&stream.apply(&request(SETUP))), ["password"]);
}

#[test]
fn certificate_authority_turns_on_verification_and_its_line_endings_do_not_matter() {
    let mut stream = configured();
    let same = request("[servers.'db1:3306']\nssl_ca = \"first\\r\\nsecond\"");
    assert!(stream.plan(&same).changes.is_empty());
    stream.apply(&request("[servers.'db2:3306']\nssl_ca = 'other'"));
    let candidate = &stream.catalog.failover_state.candidates[0];
    assert_eq!(candidate.definition.encryption.mode, SslMode::VerifyCa);
}

#[test]
fn start_of_an_existing_sink_is_ignored() {
    let plan = configured().plan(&request("[sinks.orders]\nstart = 'earliest'"));
    assert!(
        plan.changes.is_empty() && plan.problems.is_empty(),
        "{plan:?}"
    );
}

#[test]
fn sink_from_an_older_version_is_recreated_with_the_same_records() {
    let mut stream = configured();
    let old = json!({ "kafka": "k1:9092", "format": "avro", "schema_registry": "http://registry" });
    stream.store_sink("old", &old);
    let text = stream
        .export()
        .replace("sinks.old]", "sinks.copy]\nstart = 'latest'");
    stream.apply(&request(&text));
    let copy = stream.sink("copy");
    let defaults = ["table_in_key", "repair", "avro_names"].map(|key| copy[key].as_str());
    assert_eq!(defaults, [Some("never"), Some("resend"), Some("legacy")]);
}

#[test]
fn servers_of_an_srv_name_are_exported_as_that_name() {
    let mut stream = configured();
    stream.apply(&request(
        "[servers.'_mysql._tcp.shop']\nuser = 'u'\npassword = 'p'",
    ));
    let before = stream.export();
    let server = |host: &str| Server {
        host: host.to_owned(),
        port: 3306,
    };
    let found = FailoverChange::Resolved(server("_mysql._tcp.shop"), vec![(server("db7"), 0)]);
    stream.catalog.failover_state.change(&found);
    assert_eq!(stream.export(), before);
    assert!(stream.plan(&pruning(&before)).changes.is_empty());
}

#[test]
fn invalid_section_is_refused_with_its_key() {
    let stream = configured();
    for (text, expected) in [
        ("[sinks.new]\nkafka = 'k:9092'", "start: missing"),
        (
            "[sinks.new]\nurl = 'http://h'\nstart = 'latest'",
            "secret: missing",
        ),
        (
            "[sinks.new]\nkafka = 'k:1'\nmask_columns = 'a.b.c'",
            "mask_key: missing",
        ),
        (
            "[sinks.orders]\nkafka = 'elsewhere:9092'",
            "password: missing",
        ),
        (
            "[sinks.orders]\npartitions = 70000",
            "partitions: out of range",
        ),
        ("[sinks.orders]\nnewer = 1", "newer: unknown"),
        ("[query_server]\nserver = 'db9:3306'", "password: missing"),
        (
            "[servers.'db3:3306']\nuser = 'kingbus'",
            "password: missing",
        ),
        (
            "[servers.'db1:3306']\nssl_mode = 'on'",
            "ssl_mode: unknown mode",
        ),
        ("[users.new]", "password: missing"),
        (
            "[users.new]\npassword = 'p'\nprivileges = ['all']",
            "privileges: unknown",
        ),
        ("[failover]\nafter = '10ms'", "after: must be at least 1s"),
        (
            "[failover]\npromote = false\nattach_old_source = true",
            "attach_old_source: requires",
        ),
        (
            "[retention]\nfree = '10%'",
            "free: a settings file takes no percentages",
        ),
        ("[retention]\nage = '0'", "age: "),
        ("[retention]\nage = ''", "age: is empty"),
        ("[row_index]\ntables = ''", "tables: missing"),
    ] {
        let problems = stream.plan(&request(text)).problems;
        let key = expected.split(':').next();
        assert!(
            matches!(&problems[..], [one] if one.text.starts_with(expected) && one.key.as_deref() == key),
            "{text}: {problems:?}"
        );
    }
}

#[test]
fn too_many_candidates_are_refused_before_any_is_added() {
    let servers = (0..16).map(|nth| format!("[servers.'h{nth}:1']\nuser = 'u'\npassword = 'p'\n"));
    let problems = configured()
        .plan(&request(&String::from_iter(servers)))
        .problems;
    assert!(matches!(&problems[..], [one] if one.text.contains("at most 16")));
}

#[test]
fn stream_loses_copies_only_by_pruning() {
    let stream = Stream::default();
    let entry = streams::Stream {
        copies: 3,
        ..streams::Stream::default()
    };
    let state = State {
        registration: Registration::Existing(&entry),
        ..stream.state()
    };
    let section = Section::of(Kind::Stream);
    let mut request = Request {
        sections: vec![(
            section.clone(),
            Values::from([("copies".to_owned(), json!(1))]),
        )],
        ..Request::default()
    };
    assert!(plan_section(&state, &request, &section).is_err());
    request.prune = true;
    let steps = plan_section(&state, &request, &section).expect("valid");
    assert!(matches!(
        steps[..],
        [Step::Registry(RegistryStep::SetCopies(1))]
    ));
}

#[test]
fn first_retention_table_keeps_the_configured_limits_that_it_omits() {
    let mut stream = Stream::default();
    let configured_limits = Limits {
        free_bytes: Some(4 << 30),
        ..Limits::default()
    };
    let steps = |stream: &Stream, request| {
        let state = State {
            configured_limits,
            ..stream.state()
        };
        plan_section(&state, &request, &Section::of(Kind::Retention)).expect("valid")
    };
    let text = "[retention]\nage = '7d'";
    let [Step::SetRetention(Some(limits))] = steps(&stream, request(text))[..] else {
        panic!("the limits are set");
    };
    assert_eq!(limits.free_bytes, configured_limits.free_bytes);
    stream.catalog.limits = Some(limits);
    assert!(steps(&stream, pruning(text)).is_empty());
}

#[test]
fn pruning_refuses_a_table_that_omits_a_key_without_a_default() {
    let plan = configured().plan(&pruning(&SETUP.replace("after = \"1500ms\"", "")));
    let keys = Vec::from_iter(plan.problems.iter().map(|problem| problem.key.as_deref()));
    assert_eq!(keys, [Some("after")]);
}

#[test]
fn file_without_semi_sync_never_asks_for_acknowledgements() {
    let mut stream = configured();
    let source = stream.catalog.source.as_mut().expect("a source");
    assert!(source.defers_to_standby());
    source.semi_sync = SemiSync::Off;
    assert!(stream.plan(&pruning(SETUP)).changes.is_empty());
}
