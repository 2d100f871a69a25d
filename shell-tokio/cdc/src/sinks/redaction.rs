//! Removes a sink's secrets from the responses of a webhook, a schema registry or a token endpoint,
//! since error pages often quote the request.

use std::cmp::Reverse;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use kingbus_api::sink_settings::SinkSettings;
use percent_encoding::percent_decode_str;
use reqwest::Url;

/// A shorter text is no secret, and hiding it would garble the response.
const SECRET_BYTES_MIN: usize = 6;
const PASSWORD_BYTES_MIN: usize = 4;

/// A longer text may be a token even if it has only lowercase letters.
const WORD_BYTES_MAX: usize = 15;

pub(super) struct Redaction {
    /// The longest first, because one may contain another.
    secrets: Vec<String>,
}

impl Redaction {
    pub(super) fn new(settings: &SinkSettings) -> Redaction {
        let url = settings
            .url
            .as_deref()
            .and_then(|text| Url::parse(text.trim()).ok());
        let headers = settings.headers.as_deref().unwrap_or_default();
        let mut secrets = url
            .as_ref()
            .map(|url| secrets_in(url, headers))
            .unwrap_or_default();
        let decoded = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let in_url = url.and_then(|url| Some((decoded(url.username()), decoded(url.password()?))));
        let accounts = [
            in_url,
            settings.user.clone().zip(settings.password.clone()),
            settings
                .registry_user
                .clone()
                .zip(settings.registry_password.clone()),
        ];
        for (user, password) in accounts.into_iter().flatten() {
            secrets.push(STANDARD_NO_PAD.encode(format!("{user}:{password}")));
            secrets.extend(Some(password).filter(|password| password.len() >= PASSWORD_BYTES_MIN));
        }
        secrets.sort_by_key(|secret| Reverse(secret.len()));
        Redaction { secrets }
    }

    pub(super) fn apply(&self, text: &str) -> String {
        // Some JSON encoders escape slashes.
        let mut text = text.replace("\\/", "/");
        for secret in &self.secrets {
            text = text.replace(secret, "(hidden)");
        }
        text
    }
}

/// Takes the operator's headers as `NAME:VALUE`.
fn secrets_in(url: &Url, headers: &[String]) -> Vec<String> {
    let query = url.query().unwrap_or_default();
    let tokens = [url.path(), query]
        .into_iter()
        .flat_map(|text| text.split(['/', '&', '=']))
        .filter(|part| !is_word(part));
    let values = headers
        .iter()
        .filter_map(|header| header.split_once(':'))
        .filter(|(name, _)| !name.trim().eq_ignore_ascii_case("content-type"))
        .flat_map(|(_, value)| value.split([' ', ';', ',', '=']));
    [url.path(), query, url.password().unwrap_or_default()]
        .into_iter()
        .chain(tokens)
        .chain(values)
        // A page may escape the other characters.
        .flat_map(|secret| {
            secret
                .split(|c: char| !c.is_ascii_alphanumeric())
                .filter(|part| !is_word(part))
                .chain([secret])
        })
        .filter(|secret| secret.len() >= SECRET_BYTES_MIN)
        .map(str::to_owned)
        .collect()
}

fn is_word(text: &str) -> bool {
    text.len() <= WORD_BYTES_MAX && text.bytes().all(|byte| byte.is_ascii_lowercase())
}

#[test]
fn quoted_url_and_headers_are_hidden_but_ordinary_words_are_not() {
    let url = "https://u:passw0rd@example.com/events/T0KEN1?a=b&key=K3YK3Y";
    let headers = [
        "Authorization: Bearer ab/cd+ef==",
        "Content-Type: text/plain",
        "Key: T0PS3CRET/1",
    ];
    let settings =
        serde_json::json!({ "url": url, "headers": headers, "user": "id", "password": "open" });
    let redaction = Redaction::new(&serde_json::from_value(settings).expect("settings"));
    for (response, expected) in [
        ("Basic dTpwYXNzdzByZA==", "Basic (hidden)=="),
        ("open in Basic aWQ6b3Blbg==", "(hidden) in Basic (hidden)=="),
        ("Cannot POST /events/T0KEN1", "Cannot POST (hidden)"),
        (r#"{"path":"\/events\/T0KEN1"}"#, r#"{"path":"(hidden)"}"#),
        ("no hook T0KEN1", "no hook (hidden)"),
        ("key=T0PS3CRET%2F1", "key=(hidden)%2F1"),
        ("?a=b&amp;key=K3YK3Y", "?a=b&amp;key=(hidden)"),
        (r"passw0rd, ab\/cd+ef==", "(hidden), (hidden)=="),
        (
            "too many events for text/plain",
            "too many events for text/plain",
        ),
    ] {
        assert_eq!(redaction.apply(response), expected);
    }
}
