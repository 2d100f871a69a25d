//! Builds the headers of a webhook's requests: the operator's own, the sequence and the signatures.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use hmac::{Hmac, Mac};
use kingbus_base::invalid::InvalidValue;
use kingbus_sink::Config;
use reqwest::header::{HeaderName, HeaderValue};
use sha2::Sha256;

const CUSTOM_BYTES_MAX: usize = 8 << 10;
/// The prefixes of the headers that kingbus or HTTP itself needs.
const RESERVED: [&str; 8] = [
    "kingbus-",
    "webhook-id",
    "webhook-timestamp",
    "webhook-signature",
    "content-length",
    "content-encoding",
    "transfer-encoding",
    "connection",
];
const DEFAULTS: [(&str, &str); 2] = [
    ("content-type", "application/x-ndjson"),
    ("user-agent", concat!("kingbus/", env!("CARGO_PKG_VERSION"))),
];

pub(super) struct Headers {
    fixed: Vec<(String, String)>,
    sink: String,
    /// Tells it from sinks with the same name in other streams and clusters.
    sink_id: u64,
    secret: String,
    sequence: u64,
}

impl Headers {
    pub(super) fn new(
        config: &Config,
        sink_id: u64,
        sequence: u64,
    ) -> Result<Headers, InvalidValue> {
        let Config { name, settings, .. } = config;
        let secret = settings
            .secret
            .clone()
            .ok_or_else(|| InvalidValue::of("secret", "must not be empty"))?;
        let custom = settings.headers.as_deref().unwrap_or_default();
        if custom.iter().map(String::len).sum::<usize>() > CUSTOM_BYTES_MAX {
            return Err(InvalidValue::of(
                "headers",
                "must not exceed 8 KiB in total",
            ));
        }
        let mut fixed: Vec<_> = custom
            .iter()
            .zip(1..)
            .map(|(text, number)| parse(text, number))
            .collect::<Result<_, _>>()?;
        for (name, value) in DEFAULTS {
            if fixed.iter().all(|(given, _)| given != name) {
                fixed.push((name.to_owned(), value.to_owned()));
            }
        }
        Ok(Headers {
            fixed,
            sink: name.clone(),
            sink_id,
            secret,
            sequence,
        })
    }

    /// `request` also counts the retries of a batch.
    pub(super) fn of(
        &self,
        request: u64,
        batch: u64,
        body: &[u8],
        unix_s: u64,
    ) -> Vec<(String, String)> {
        let Headers {
            sink,
            sink_id,
            secret,
            sequence,
            ..
        } = self;
        let signature = hex::encode(sign(secret.as_bytes(), &format!("{unix_s}."), body));
        // The specification forbids dots.
        let id = format!(
            "msg_{}_{sink_id:016x}_{sequence}_{batch}",
            sink.replace('.', "~")
        );
        let own = [
            ("kingbus-sink", sink.clone()),
            ("kingbus-sink-id", format!("{sink_id:016x}")),
            ("kingbus-sequence", format!("{sequence:020}.{request:020}")),
            ("kingbus-signature", format!("t={unix_s},v1={signature}")),
            (
                "webhook-signature",
                standard_signature(secret, &id, unix_s, body),
            ),
            ("webhook-id", id),
            ("webhook-timestamp", unix_s.to_string()),
        ];
        let mut all = self.fixed.clone();
        all.extend(own.map(|(name, value)| (name.to_owned(), value)));
        all
    }
}

/// An error does not quote the text, which may be a secret.
fn parse(text: &str, number: usize) -> Result<(String, String), InvalidValue> {
    let malformed = || {
        InvalidValue::of(
            "headers",
            format!("header {number} must be NAME:VALUE, in one line of ASCII"),
        )
    };
    let (name, value) = text.split_once(':').ok_or_else(malformed)?;
    let name = name.trim().parse::<HeaderName>().map_err(|_| malformed())?;
    let value = value.trim();
    if !value.is_ascii() || HeaderValue::from_str(value).is_err() {
        return Err(malformed());
    }
    if RESERVED
        .iter()
        .any(|prefix| name.as_str().starts_with(prefix))
    {
        return Err(InvalidValue::of(
            "headers",
            format!("{name} is set by kingbus"),
        ));
    }
    Ok((name.to_string(), value.to_owned()))
}

/// Signs as Standard Webhooks specifies. Its libraries read a secret as base64, after an optional prefix.
fn standard_signature(secret: &str, id: &str, unix_s: u64, body: &[u8]) -> String {
    let encoded = secret
        .strip_prefix("whsec_")
        .unwrap_or(secret)
        .trim_end_matches('=');
    let key = STANDARD_NO_PAD
        .decode(encoded)
        .unwrap_or_else(|_| secret.into());
    format!(
        "v1,{}",
        STANDARD.encode(sign(&key, &format!("{id}.{unix_s}."), body))
    )
}

fn sign(key: &[u8], prefix: &str, body: &[u8]) -> [u8; 32] {
    let signer = Hmac::<Sha256>::new_from_slice(key).expect("a key can have any length");
    signer
        .chain_update(prefix)
        .chain_update(body)
        .finalize()
        .into_bytes()
        .into()
}

#[test]
fn signature_matches_the_test_vector_of_the_standard_webhooks_libraries() {
    let secret = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
    let signature = standard_signature(
        secret,
        "msg_p5jXN8AQM9LWM0D4loKWxJek",
        1_614_265_330,
        br#"{"test": 2432232314}"#,
    );
    assert_eq!(signature, "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=");
}

#[test]
fn malformed_or_reserved_header_is_refused_without_its_value() {
    for text in [
        "s3cret",
        "a b:s3cret",
        "a:s3cret\r\nb:c",
        "Kingbus-Sink:s3cret",
    ] {
        let error = parse(text, 1).expect_err(text).to_string();
        assert!(!error.contains("s3cret"), "{error}");
    }
}

#[test]
fn sinks_with_one_name_have_different_request_ids() {
    let settings = serde_json::from_str(r#"{"url":"http://h/","secret":"s"}"#).expect("settings");
    let config = Config::new("out", settings).expect("valid");
    let [one, other] = [1, 2].map(|sink_id| {
        let all = Headers::new(&config, sink_id, 7)
            .expect("valid")
            .of(1, 1, b"", 0);
        all.into_iter().find(|(name, _)| name == "webhook-id")
    });
    assert_ne!(one, other);
}
