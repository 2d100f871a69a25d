//! Converts each kind of section from the stored state to its keys, and from its keys to steps.

mod policies;
mod servers;
mod sinks;
mod stream;
mod users;

use std::collections::BTreeMap;

use kingbus_base::invalid::InvalidValue;
use kingbus_log::state::failover_state::Policy;
use kingbus_protocol::accounts::{AccountChange, AccountOperation};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::{Kind, Section, State, Step, Values};

/// Shows in a diff that a server becomes the first source. It is not a key of the file.
pub(crate) const ROLE: &str = "role";

/// A section of a file, with what is stored for it.
pub(crate) struct Edit<'a> {
    pub(crate) state: &'a State<'a>,
    pub(crate) section: &'a Section,
    pub(crate) stored: Option<&'a Values>,
    pub(crate) given: &'a Values,
    /// The given keys, and the stored ones that are kept.
    pub(crate) merged: Values,
    pub(crate) prune: bool,
    pub(crate) is_first_source: bool,
    /// Whether the stream has a query server once the whole file is applied.
    pub(crate) has_query_server: bool,
}

/// A valid section.
pub(crate) struct Resolved {
    /// What [`stored`] returns after the steps, with all defaults and in canonical units.
    pub(crate) values: Values,
    pub(crate) steps: Vec<Step>,
    pub(crate) warning: Option<String>,
}

pub(crate) fn stored(state: &State<'_>) -> Result<BTreeMap<Section, Values>, InvalidValue> {
    let mut all = BTreeMap::new();
    all.extend(stream::stored(state));
    all.extend(servers::stored(state));
    all.extend(policies::stored(state.catalog));
    all.extend(users::stored(state.catalog));
    all.extend(sinks::stored(state)?);
    Ok(all)
}

pub(crate) fn resolve(edit: &Edit<'_>) -> Result<Resolved, InvalidValue> {
    match edit.section.kind {
        Kind::Stream => stream::resolve(edit),
        Kind::Server => servers::resolve(edit),
        Kind::Failover => policies::resolve_failover(edit),
        Kind::Retention => policies::resolve_retention(edit),
        Kind::User => users::resolve(edit),
        Kind::RowIndex => policies::resolve_row_index(edit),
        Kind::QueryServer => servers::resolve_query_server(edit),
        Kind::Sink => sinks::resolve(edit),
    }
}

/// Returns the step that removes a stored section, with a warning, or `None` if there is nothing to remove.
pub(crate) fn removal(
    state: &State<'_>,
    section: &Section,
) -> Option<(Step, Option<&'static str>)> {
    Some(match section.kind {
        Kind::Stream => return None,
        Kind::Server => {
            let server = servers::definition(state.catalog, &section.name)?.server();
            let is_demoted = (state.catalog.failover_state.intents.demoted(&server)).is_some();
            let warning = "it is a former source, which kingbus will no longer keep read-only";
            (Step::RemoveCandidate(server), is_demoted.then_some(warning))
        }
        Kind::Failover if state.catalog.failover_state.policy == Policy::default() => return None,
        Kind::Failover => (
            Step::SetPolicy(Policy::default()),
            Some(policies::DISABLES_FAILOVER),
        ),
        Kind::Retention => (
            Step::SetRetention(None),
            Some(
                "the limits in the leader's configuration file apply instead, and may purge binlog",
            ),
        ),
        Kind::User => {
            let change = AccountChange {
                name: section.name.clone(),
                what: AccountOperation::Drop { if_there: true },
            };
            (Step::Account(change), None)
        }
        Kind::RowIndex => (Step::SetRowIndex(None), None),
        Kind::QueryServer => (Step::SetQueryServer(None), None),
        Kind::Sink => (Step::RemoveSink, Some("the sink's position is lost")),
    })
}

impl Edit<'_> {
    /// Returns a key's value. An empty string counts as none.
    fn get<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, InvalidValue> {
        let value = self.merged.get(key);
        let Some(value) = value.filter(|value| !value.is_null() && *value != "") else {
            return Ok(None);
        };
        // The file's reader has checked the type.
        let parsed = T::deserialize(value).map_err(|_| InvalidValue::of(key, "out of range"))?;
        Ok(Some(parsed))
    }

    fn require<T: DeserializeOwned>(&self, key: &str) -> Result<T, InvalidValue> {
        self.get(key)?
            .ok_or_else(|| InvalidValue::of(key, "missing"))
    }

    fn is_unchanged(&self, key: &str) -> bool {
        self.stored.and_then(|stored| stored.get(key)) == self.merged.get(key)
    }
}

impl Resolved {
    pub(crate) fn new(values: Values, steps: Vec<Step>) -> Resolved {
        Resolved {
            values,
            steps,
            warning: None,
        }
    }

    fn warn_if(self, condition: bool, text: &str) -> Resolved {
        Resolved {
            warning: condition.then(|| text.to_owned()),
            ..self
        }
    }
}

/// Returns the fields of a JSON object that are not null.
fn values(object: Value) -> Values {
    let Value::Object(fields) = object else {
        panic!("a section is an object");
    };
    let all = fields.into_iter();
    all.filter(|(_, value)| !value.is_null()).collect()
}

fn missing_secret(key: &str, reason: &str) -> InvalidValue {
    let text = format!("missing. {reason}, so add {key}_file or {key}_env");
    InvalidValue::of(key, text)
}
