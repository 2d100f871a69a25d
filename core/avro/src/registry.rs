//! Interprets the responses of a registry with Confluent's REST API.
//!
//! A schema is looked up first, and registered only if it is missing. So an account that may only read works
//! with schemas that someone else has registered, and a replay is not checked against newer versions.

use kingbus_base::text::printable;
use kingbus_sink::Failure;
use serde_json::{Value, json};

/// An error shows this much of the registry's reason, which can quote whole schemas.
const REASON_CHARS_MAX: usize = 400;

const SUBJECT_NOT_FOUND: u64 = 40401;
const SCHEMA_NOT_FOUND: u64 = 40403;
/// The registry or the subject is in read-only or import mode.
const NOT_PERMITTED: u64 = 42205;

/// A schema that needs an ID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registration {
    pub subject: String,
    pub schema: String,
}

#[derive(Debug)]
pub struct Response {
    status: u16,
    id: Option<u32>,
    schema: Option<String>,
    error_code: Option<u64>,
    /// The status and the registry's message, as one line.
    reason: String,
}

impl Registration {
    /// Returns the body of both requests.
    pub fn body(&self) -> Vec<u8> {
        json!({ "schema": self.schema }).to_string().into_bytes()
    }
}

impl Response {
    /// `redact` hides secrets, since an error page can quote the request.
    pub fn new(status: u16, body: &[u8], redact: impl Fn(&str) -> String) -> Response {
        let json: Value = serde_json::from_slice(body).unwrap_or_default();
        let text = String::from_utf8_lossy(body);
        let message = redact(json["message"].as_str().unwrap_or(&text));
        // Backticks mark the commands that an alert recommends.
        let message = message
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ")
            .replace('`', "'");
        let mut reason = format!("HTTP status {status}");
        if !message.is_empty() {
            reason += &format!(": {:.REASON_CHARS_MAX$}", printable(&message));
        }
        let id = json["id"].as_u64().filter(|_| (200..300).contains(&status));
        Response {
            status,
            id: id.and_then(|id| id.try_into().ok()),
            schema: json["schema"]
                .as_str()
                .filter(|_| status == 200)
                .map(str::to_owned),
            error_code: json["error_code"].as_u64(),
            reason,
        }
    }

    /// Interprets the response to `POST /subjects/SUBJECT`. `None` means that the schema must be registered.
    pub fn looked_up(&self) -> Result<Option<u32>, Failure> {
        // An account may be allowed to write but not to read, and registering gives the better reason.
        if self.id.is_some() || matches!(self.status, 400 | 403 | 404 | 413 | 422) {
            return Ok(self.id);
        }
        Err(Failure::transient(self.unavailable()))
    }

    /// Interprets the response to `POST /subjects/SUBJECT/versions`.
    pub fn registered(&self, subject: &str, sink: &str) -> Result<u32, Failure> {
        if let Some(id) = self.id {
            return Ok(id);
        }
        let reason = &self.reason;
        // The lookup was not refused with 401, so the password is right.
        if matches!(self.status, 401 | 403) || self.error_code == Some(NOT_PERMITTED) {
            return Err(Failure::transient(format!(
                "the schema registry does not allow a new schema in the subject {subject} ({reason}). Allow \
                 the account to read and write that subject, or register the schema yourself: it is in the \
                 leader's server log. The sink then continues"
            )));
        }
        Err(match self.status {
            409 => Failure::Fatal(format!(
                "the schema registry refuses an incompatible schema for the subject {subject} ({reason}). \
                 Nothing is lost. Once the consumers are ready for the change, set that subject's \
                 compatibility to NONE (in Apicurio, also the global one) and run `kingbus sinks resume \
                 {sink}`"
            )),
            400 | 413 | 422 => Failure::Fatal(format!(
                "the schema registry refuses the schema for the subject {subject} ({reason}). The schema is \
                 in the leader's server log. Make the registry accept it and run `kingbus sinks resume \
                 {sink}`, or leave out the cause with --exclude-columns or --tables"
            )),
            _ => Failure::transient(self.unavailable()),
        })
    }

    /// Interprets the response to `GET /schemas/ids/ID`. `None` means that there is no such schema.
    pub fn fetched(self) -> Result<Option<String>, String> {
        if self.schema.is_some() || self.status == 404 && self.error_code.is_some() {
            return Ok(self.schema);
        }
        Err(self.unavailable())
    }

    /// Interprets the lookup of an arbitrary schema, which tests the URL and the account and changes nothing.
    pub fn tested(&self, subject: &str) -> Result<(), String> {
        let is_missing = matches!(self.error_code, Some(SUBJECT_NOT_FOUND..=SCHEMA_NOT_FOUND));
        if self.id.is_some() || is_missing {
            return Ok(());
        }
        if self.status == 403 {
            return Err(format!(
                "the schema registry denies access to the subject {subject} ({}). Allow the account to read \
                 and write the subjects that start with the names of the sink's topics",
                self.reason
            ));
        }
        Err(self.unavailable())
    }

    fn unavailable(&self) -> String {
        let reason = &self.reason;
        match self.status {
            401 => format!(
                "the schema registry refuses the login ({reason}). Check --registry-user and \
                 --registry-password-file"
            ),
            300..=399 => format!(
                "the schema registry redirects the request ({reason}). Set --schema-registry to the final URL"
            ),
            200..300 | 404 | 405 | 415 => format!(
                "the server does not respond like a schema registry ({reason}). Set --schema-registry to the \
                 root of its Confluent-compatible API, such as /apis/ccompat/v7 for Apicurio"
            ),
            _ => format!("the schema registry is unavailable ({reason})"),
        }
    }
}
