//! Describes a stream's replicated settings as a TOML file, and plans the changes that make the stream
//! match such a file.
//!
//! ```text
//! Catalog ──> State::sections ──> export ──> TOML
//!                   │
//!                   v
//! Request ──────> plan ──> Change: what the operator is shown, and the Steps that the shell executes
//! ```
//!
//! The file never says which server is the source, and has no positions. An old file therefore cannot undo
//! a failover or rewind a sink.

mod export;
mod plan;
mod schema;
mod sections;
mod step;

use std::collections::BTreeMap;

use kingbus_api::retention::Limits;
use kingbus_base::invalid::InvalidValue;
use kingbus_base::sealed::Sealed;
use kingbus_log::state::catalog::Catalog;
use kingbus_log::state::streams::Stream;
use kingbus_protocol::auth::crypt::SALT_LEN;
use serde_json::Value;

pub use self::export::{HEADER, export};
pub use self::plan::{Action, Change, Kept, KeyChange, Plan, Problem, Request, plan, plan_section};
pub use self::schema::{Key, Kind, Pruning, Section, Type};
pub use self::step::{RegistryStep, Step};

/// The keys of a section, with secrets in plain text. A secret that cannot be read back is null.
pub type Values = BTreeMap<String, Value>;

/// The cryptography that the shell provides.
pub trait Secrets {
    fn seal(&self, text: &str) -> Sealed;
    /// Returns `None` if it was encrypted with another cluster secret.
    fn open(&self, sealed: &Sealed) -> Option<String>;
    /// Returns random bytes for a password hash.
    fn salt(&self) -> [u8; SALT_LEN];
}

/// What is stored for one stream.
#[derive(Clone, Copy)]
pub struct State<'a> {
    pub catalog: &'a Catalog,
    pub registration: Registration<'a>,
    /// The retention limits of the configuration file, which apply while the catalog has none.
    pub configured_limits: Limits,
    pub secrets: &'a dyn Secrets,
}

/// A stream's entry in the registry of streams.
#[derive(Clone, Copy)]
pub enum Registration<'a> {
    /// The default stream has none.
    Default,
    /// The stream does not exist yet.
    Missing,
    Existing(&'a Stream),
}

impl State<'_> {
    /// Fails if a sink's settings cannot be decrypted.
    fn sections(&self) -> Result<BTreeMap<Section, Values>, InvalidValue> {
        sections::stored(self)
    }
}
