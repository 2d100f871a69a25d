//! Reads an endpoint's request and response types from the signature of its handler.
//!
//! A handler can be routed only if each parameter is an `Input` and its result a `Reply`. The
//! OpenAPI description therefore cannot disagree with the code, and a handler cannot return an
//! untyped response. Descriptions are compiled only into the test build, which generates the docs.

use std::marker::PhantomData;

use axum::body::Bytes;
use axum::extract::rejection::{BytesRejection, QueryRejection};
use axum::extract::{FromRequest, Path, Query, RawQuery, Request, State};
use axum::http::HeaderMap;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use kingbus_admin_api::request::{Endpoint, Id, Raw};
#[cfg(feature = "schema")]
pub(crate) use schemars::JsonSchema as Documented;
use serde::Serialize;
use serde::de::DeserializeOwned;

use kingbus_base::invalid::InvalidValue;
use kingbus_platform::config::new_source::without_values;
use kingbus_platform::config::user_input::plain_types;

use super::streaming::JsonArray;

/// Stands in for `schemars::JsonSchema` outside the test build.
#[cfg(not(feature = "schema"))]
pub(crate) trait Documented {}

#[cfg(not(feature = "schema"))]
impl<T> Documented for T {}

/// Returns the schema of a type, or a reference to it.
#[cfg(feature = "schema")]
pub type SchemaOf = fn(&mut schemars::SchemaGenerator) -> schemars::Schema;

/// What an endpoint accepts and returns.
#[cfg(feature = "schema")]
#[derive(Default)]
pub struct Description {
    pub query: Option<SchemaOf>,
    pub body: Option<SchemaOf>,
    pub media_type: &'static str,
    /// `None` for a file.
    pub response: Option<SchemaOf>,
    /// Whether the status of success is 202 instead of 200.
    pub is_accepted: bool,
}

/// A handler's signature. `Inputs` is the tuple of its parameters.
pub(crate) trait Signature<Inputs> {
    /// The tuple of its parameters and its result.
    type Parts;

    #[cfg(feature = "schema")]
    fn describe() -> Description;
}

macro_rules! impl_signature {
    ($($input:ident),*) => {
        impl<H, F, $($input: Input),*> Signature<($($input,)*)> for H
        where
            H: FnOnce($($input),*) -> F,
            F: Future<Output: Reply>,
        {
            type Parts = ($($input,)* F::Output,);

            #[cfg(feature = "schema")]
            fn describe() -> Description {
                let mut description = Description::default();
                $($input::describe(&mut description);)*
                F::Output::describe(&mut description);
                description
            }
        }

        impl<T, $($input: Matches<T>,)* R: Matches<T>> Matches<T> for ($($input,)* R,) {}
    };
}

impl_signature!();
impl_signature!(A);
impl_signature!(A, B);
impl_signature!(A, B, C);
impl_signature!(A, B, C, D);
impl_signature!(A, B, C, D, E);

/// A parameter or result that agrees with the declaration `E`, which is an [`Endpoint`].
pub(crate) trait Matches<E> {}

impl<E> Matches<E> for crate::Port {}
impl<E> Matches<E> for State<crate::Port> {}
impl<E> Matches<E> for HeaderMap {}
impl<E, T> Matches<E> for Extension<T> {}
impl<E, T> Matches<E> for Option<Extension<T>> {}
impl<E, T: Matches<E>, Error> Matches<E> for Result<T, Error> {}
impl<Q, B, R> Matches<Endpoint<Id, Q, B, R>> for Path<String> {}
impl<P, Q, B, R> Matches<Endpoint<P, Q, B, R>> for Query<Q> {}
impl<P, Q, B, R> Matches<Endpoint<P, Q, B, R>> for JsonBody<B> {}
impl<P, Q, B, R> Matches<Endpoint<P, Q, B, R>> for Json<R> {}
impl<P, Q, B, T> Matches<Endpoint<P, Q, B, Vec<T>>> for JsonArray<T> {}

/// A parameter of a handler.
pub(crate) trait Input {
    #[cfg(feature = "schema")]
    fn describe(_: &mut Description) {}
}

impl Input for crate::Port {}
/// The default stream's port, whichever stream the request names.
impl Input for State<crate::Port> {}
impl<T> Input for Extension<T> {}
impl<T> Input for Option<Extension<T>> {}
impl Input for Path<String> {}
impl Input for HeaderMap {}
impl Input for RawQuery {}

impl<T: Documented> Input for Result<Query<T>, QueryRejection> {
    #[cfg(feature = "schema")]
    fn describe(endpoint: &mut Description) {
        endpoint.query = Some(T::json_schema);
    }
}

/// A request body that should be the JSON of a `T`, whatever its `Content-Type` says.
pub(crate) struct JsonBody<T>(Bytes, PhantomData<fn() -> T>);

impl<T: DeserializeOwned> JsonBody<T> {
    pub(crate) fn new(bytes: impl Into<Bytes>) -> JsonBody<T> {
        JsonBody(bytes.into(), PhantomData)
    }

    pub(crate) fn parse(&self) -> Result<T, InvalidValue> {
        serde_json::from_slice(&self.0)
            .map_err(|error| InvalidValue::new(plain_types(&error.to_string())))
    }

    /// Parses a body that may contain a password. The error quotes no values.
    pub(crate) fn parse_redacted(&self) -> Result<T, InvalidValue> {
        serde_json::from_slice(&self.0).map_err(|error| InvalidValue::new(without_values(&error)))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for JsonBody<T> {
    type Rejection = BytesRejection;

    async fn from_request(request: Request, state: &S) -> Result<Self, BytesRejection> {
        Bytes::from_request(request, state).await.map(JsonBody::new)
    }
}

impl<T: Documented> Input for JsonBody<T> {
    #[cfg(feature = "schema")]
    fn describe(endpoint: &mut Description) {
        endpoint.body = Some(schemars::SchemaGenerator::subschema_for::<T>);
    }
}

/// The result of a handler.
pub(crate) trait Reply: IntoResponse {
    #[cfg(feature = "schema")]
    fn describe(endpoint: &mut Description);
}

/// All errors have the same format, so only success is described.
impl<T: Reply, E: IntoResponse> Reply for Result<T, E> {
    #[cfg(feature = "schema")]
    fn describe(endpoint: &mut Description) {
        T::describe(endpoint);
    }
}

impl<T: Documented + Serialize> Reply for Json<T> {
    #[cfg(feature = "schema")]
    fn describe(endpoint: &mut Description) {
        endpoint.media_type = "application/json";
        endpoint.response = Some(schemars::SchemaGenerator::subschema_for::<T>);
    }
}

impl<T: Documented + Serialize> Reply for JsonArray<T> {
    #[cfg(feature = "schema")]
    fn describe(endpoint: &mut Description) {
        Json::<Vec<T>>::describe(endpoint);
    }
}

/// Declares a reply whose body the handler builds itself.
macro_rules! raw_reply {
    ($(#[$doc:meta])* $name:ident, $media_type:literal, $schema:expr) => {
        $(#[$doc])*
        pub(crate) struct $name(Response);

        impl $name {
            pub(crate) fn new(response: impl IntoResponse) -> $name {
                $name(response.into_response())
            }
        }

        impl IntoResponse for $name {
            fn into_response(self) -> Response {
                self.0
            }
        }

        impl<P, Q, B> Matches<Endpoint<P, Q, B, Raw>> for $name {}

        impl Reply for $name {
            #[cfg(feature = "schema")]
            fn describe(endpoint: &mut Description) {
                endpoint.media_type = $media_type;
                endpoint.response = $schema;
            }
        }
    };
}

raw_reply! {
    /// Plain text, for people, probes and Prometheus.
    Text, "text/plain", Some(String::json_schema)
}

raw_reply! {
    /// A stream with one JSON object per line.
    JsonLines, "application/x-ndjson", Some(String::json_schema)
}

raw_reply! {
    /// A JSON object that is already serialized.
    JsonDocument, "application/json", Some(|_| schemars::json_schema!({ "type": "object" }))
}

raw_reply! {
    /// The bytes of a file.
    FileContent, "application/octet-stream", None
}
