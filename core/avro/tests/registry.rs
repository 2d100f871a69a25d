//! Tests what each response of a registry does to a sink.

use kingbus_avro::registry::Response;
use kingbus_sink::Failure;

fn response(status: u16, body: &str) -> Response {
    Response::new(status, body.as_bytes(), |text| {
        text.replace("pass\"word", "(hidden)")
    })
}

#[test]
fn only_a_missing_schema_is_registered() {
    let lookup = |status, body| response(status, body).looked_up().ok();
    assert_eq!(lookup(200, r#"{"id":7,"version":1}"#), Some(Some(7)));
    assert_eq!(lookup(404, r#"{"error_code":40403}"#), Some(None));
    for status in [200, 302, 401, 429, 500] {
        assert_eq!(lookup(status, "<html>"), None);
    }
}

#[test]
fn refused_schema_stops_the_sink_and_other_errors_are_retried() {
    for (status, body, is_fatal, part) in [
        (409, r#"{"message":"no\n`default`"}"#, true, "no 'default'"),
        (422, r#"{"error_code":42201}"#, true, "--exclude-columns"),
        (422, r#"{"error_code":42205}"#, false, "yourself"),
        (403, r#"{"message":"pass\"word"}"#, false, "403: (hidden))"),
        (404, "", false, "--schema-registry"),
        (200, r#"{"id":4294967296}"#, false, "--schema-registry"),
        (500, r#"{"id":1}"#, false, "unavailable"),
    ] {
        let text = match response(status, body).registered("t-value", "s") {
            Err(Failure::Fatal(text)) if is_fatal => text,
            Err(Failure::Transient { text, .. }) if !is_fatal => text,
            other => panic!("{status}: {other:?}"),
        };
        assert!(text.contains(part), "{text}");
    }
}

#[test]
fn missing_subject_is_told_from_a_wrong_url() {
    assert!(response(404, r#"{"error_code":40401}"#).tested("t").is_ok());
    assert!(response(404, r#"{"error_code":404}"#).tested("t").is_err());
}
