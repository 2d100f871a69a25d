//! Handles what all endpoints share: connections, authentication, limits and error responses.

pub mod auth;
pub mod connections;
pub(crate) mod cross_site;
pub(crate) mod dispatch;
pub(crate) mod errors;
pub mod limits;
pub mod signature;
pub(crate) mod streaming;
pub mod tokens;
