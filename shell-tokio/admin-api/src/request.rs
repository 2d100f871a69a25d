//! Builds a request from an endpoint's declaration.

use std::fmt::Display;
use std::marker::PhantomData;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use serde_json::Value;

/// Everything but the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~');

/// An endpoint with the path parameter `P`, the query `Q`, the body `B` and the response `R`.
///
/// A part is `()` if the endpoint has none, or once it has been supplied.
pub struct Endpoint<P, Q, B, R> {
    parts: Parts,
    types: PhantomData<(P, Q, B, R)>,
}

/// An endpoint with all its parts supplied.
pub type Request<R> = Endpoint<(), (), (), R>;

/// The path parameter of an endpoint: the name or ID of an object.
pub enum Id {}

/// A response that is not one JSON document.
pub enum Raw {}

struct Parts {
    route: &'static str,
    id: String,
    query: Vec<(String, String)>,
    body: Option<Value>,
}

/// Declares the endpoint with this [`route`](Endpoint::route).
pub(crate) const fn at<P, Q, B, R>(route: &'static str) -> Endpoint<P, Q, B, R> {
    Endpoint::new(Parts {
        route,
        id: String::new(),
        query: Vec::new(),
        body: None,
    })
}

impl<P, Q, B, R> Endpoint<P, Q, B, R> {
    const fn new(parts: Parts) -> Self {
        Endpoint {
            parts,
            types: PhantomData,
        }
    }

    /// Returns the method and the path, with the path parameter in braces.
    pub fn route(&self) -> &'static str {
        self.parts.route
    }
}

impl<Q, B, R> Endpoint<Id, Q, B, R> {
    /// Supplies the path parameter.
    pub fn of(mut self, id: impl Display) -> Endpoint<(), Q, B, R> {
        self.parts.id = id.to_string();
        Endpoint::new(self.parts)
    }
}

impl<P, Q: Serialize, B, R> Endpoint<P, Q, B, R> {
    /// Supplies the query. Parameters without a value are left out.
    pub fn query(mut self, query: &Q) -> Endpoint<P, (), B, R> {
        let form = serde_urlencoded::to_string(query).expect("a query is a flat struct");
        self.parts.query = serde_urlencoded::from_str(&form).expect("a form is a list of pairs");
        Endpoint::new(self.parts)
    }
}

impl<P, Q, B: Serialize, R> Endpoint<P, Q, B, R> {
    /// Supplies the body. Null fields are left out, because an older node rejects unknown ones.
    pub fn body(mut self, body: &B) -> Endpoint<P, Q, (), R> {
        let mut body = serde_json::to_value(body).expect("a body has only string keys");
        remove_nulls(&mut body);
        self.parts.body = Some(body);
        Endpoint::new(self.parts)
    }
}

impl<R> Request<R> {
    /// Returns the HTTP method.
    pub fn method(&self) -> &'static str {
        self.route().split_once(' ').expect("method and path").0
    }

    /// Returns the path with the query. The state file of `kingbus undo` has a hash of it, so the
    /// encoding must not change.
    pub fn target(&self) -> String {
        let (_, path) = self.route().split_once(' ').expect("method and path");
        let mut target = path.to_owned();
        if let Some((start, end)) = path.find('{').zip(path.find('}')) {
            let id = utf8_percent_encode(&self.parts.id, ESCAPED);
            target.replace_range(start..=end, &id.to_string());
        }
        let mut separator = '?';
        for (name, value) in &self.parts.query {
            target += &format!("{separator}{name}={}", utf8_percent_encode(value, ESCAPED));
            separator = '&';
        }
        target
    }

    /// Returns the body as JSON, if the method has one.
    pub fn json(&self) -> Option<String> {
        match (&self.parts.body, self.method()) {
            (Some(body), _) => Some(body.to_string()),
            (None, "GET" | "DELETE") => None,
            (None, _) => Some("{}".to_owned()),
        }
    }
}

fn remove_nulls(value: &mut Value) {
    if let Value::Object(fields) = value {
        fields.retain(|_, field| !field.is_null());
        fields.values_mut().for_each(remove_nulls);
    }
}

#[cfg(test)]
mod tests {
    use crate::cdc::WantedChanges;
    use crate::endpoints;
    use crate::inspection::UndoQuery;
    use crate::source::{NewCandidate, NewFailover, NewSwitch, Precheck};

    #[test]
    fn names_are_one_part_of_a_path() {
        let target = |name| endpoints::PAUSE_SINK.of(name).target();
        assert_eq!(target("dc2_r-1.x"), "/v1/sinks/dc2_r-1.x/pause");
        assert_eq!(target("a/b ü?"), "/v1/sinks/a%2Fb%20%C3%BC%3F/pause");
    }

    #[test]
    fn undo_keeps_the_encoding_that_its_state_file_hashes() {
        let text = |text: &str| Some(text.to_owned());
        let query = UndoQuery {
            target: text("7"),
            since: text("1 hour ago"),
            until: text(""),
            tables: text("a~.*"),
            operations: text("delete"),
            keys: text("+\n&"),
            connection: None,
            on_conflict: None,
            exempt_columns: None,
            ignore: None,
            time_zone: None,
        };
        assert_eq!(
            query.identity(),
            "/v1/undo/rows?target=7&since=1%20hour%20ago&until=&tables=a~.%2A&operations=delete\
             &keys=%2B%0A%26"
        );
    }

    #[test]
    fn unset_fields_are_not_sent() {
        let changes = endpoints::CHANGES.query(&WantedChanges::default());
        assert_eq!(changes.target(), "/v1/changes");
        let switchover = endpoints::SWITCHOVER.body(&NewSwitch::default());
        assert_eq!(switchover.json().unwrap(), "{}");
        let policy = endpoints::SET_FAILOVER.body(&NewFailover {
            promotes: Some(false),
            ..NewFailover::default()
        });
        assert_eq!(policy.json().unwrap(), r#"{"promotes":false}"#);
        let candidate = NewCandidate {
            server: Default::default(),
            priority: None,
        };
        let add = endpoints::ADD_CANDIDATE
            .query(&Precheck::default())
            .body(&candidate);
        assert_eq!(add.target(), "/v1/source/candidates");
        assert_eq!(add.json().unwrap(), r#"{"server":{}}"#);
    }
}
