//! Removes a webhook's secrets from its responses, since error pages often quote the request.

use std::cmp::Reverse;

use reqwest::Url;

/// A shorter text is no secret, and hiding it would garble the response.
const SECRET_BYTES_MIN: usize = 6;

/// A longer text may be a token even if it has only lowercase letters.
const WORD_BYTES_MAX: usize = 15;

pub(super) struct Redaction {
    /// The longest first, because one may contain another.
    secrets: Vec<String>,
}

impl Redaction {
    /// Takes the operator's headers as `NAME:VALUE`.
    pub(super) fn new(url: &Url, headers: &[String]) -> Redaction {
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
        let mut secrets: Vec<_> = [url.path(), query, url.password().unwrap_or_default()]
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
            .collect();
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

fn is_word(text: &str) -> bool {
    text.len() <= WORD_BYTES_MAX && text.bytes().all(|byte| byte.is_ascii_lowercase())
}

#[test]
fn quoted_url_and_headers_are_hidden_but_ordinary_words_are_not() {
    let url = Url::parse("https://u:passw0rd@example.com/events/T0KEN1?a=b&key=K3YK3Y");
    let headers = [
        "Authorization: Bearer ab/cd+ef==",
        "Content-Type: text/plain",
        "Key: T0PS3CRET/1",
    ];
    let redaction = Redaction::new(&url.expect("valid"), &headers.map(str::to_owned));
    for (response, expected) in [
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
