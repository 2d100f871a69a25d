//! Handles the failover policy, the retention limits and the tables of the row index.

use kingbus_api::input::{duration, size};
use kingbus_api::retention::{Limits, LimitsChange};
use kingbus_base::invalid::InvalidValue;
use kingbus_log::state::catalog::Catalog;
use kingbus_log::state::failover_state::{Policy, PolicyError};
use kingbus_schema::Selection;
use serde_json::json;

use super::{Edit, Resolved, values};
use crate::{Kind, Section, Step, Values};

/// The value of `after` that disables automatic failover.
const NEVER: &str = "never";

pub(super) const DISABLES_FAILOVER: &str = "this disables automatic failover";

pub(super) fn stored(catalog: &Catalog) -> impl Iterator<Item = (Section, Values)> {
    let tables = catalog.cdc.indexed_tables.as_deref();
    let all = [
        (
            Kind::Failover,
            Some(describe_policy(catalog.failover_state.policy)),
        ),
        (Kind::Retention, catalog.limits.map(describe_limits)),
        (Kind::RowIndex, tables.map(describe_row_index)),
    ];
    all.into_iter()
        .filter_map(|(kind, keys)| Some((Section::of(kind), keys?)))
}

pub(super) fn resolve_failover(edit: &Edit<'_>) -> Result<Resolved, InvalidValue> {
    let after: String = edit.require("after")?;
    let policy = Policy {
        after_ms: (after != NEVER).then(|| parse_delay(&after)).transpose()?,
        promotes: edit.get("promote")?.unwrap_or(false),
        attaches: edit.get("attach_old_source")?.unwrap_or(false),
        allows_data_loss: edit.get("allow_data_loss")?.unwrap_or(false),
    };
    if policy.after_ms.is_none() {
        // As with `kingbus failover disable`, nothing else of the policy remains.
        let steps = vec![Step::SetPolicy(Policy::default())];
        let is_on = |key: &&str| edit.given.get(*key) == Some(&json!(true));
        if let Some(key) = ["promote", "attach_old_source", "allow_data_loss"]
            .into_iter()
            .find(is_on)
        {
            return Err(InvalidValue::of(
                key,
                "must be false with after = \"never\"",
            ));
        }
        let resolved = Resolved::new(describe_policy(Policy::default()), steps);
        return Ok(resolved.warn_if(true, DISABLES_FAILOVER));
    }
    let policy = policy.validated().map_err(|error| {
        let key = match error {
            PolicyError::AttachesWithoutPromoting => "attach_old_source",
            PolicyError::AllowsLossWithoutPromoting | PolicyError::Disabled => "allow_data_loss",
        };
        InvalidValue::of(key, "requires promote = true")
    })?;
    Ok(Resolved::new(
        describe_policy(policy),
        vec![Step::SetPolicy(policy)],
    ))
}

pub(super) fn resolve_retention(edit: &Edit<'_>) -> Result<Resolved, InvalidValue> {
    let get = |key| match edit.get::<String>(key)? {
        // It would differ with every run, and from one cluster to the next.
        Some(text) if text.contains('%') => Err(InvalidValue::of(
            key,
            "a settings file takes no percentages. Give a size, such as 50GB",
        )),
        // A template's unset variable must not lift a limit.
        None if edit.given.get(key).is_some_and(|value| value == "") => Err(InvalidValue::of(
            key,
            "is empty. Give a limit, or \"unlimited\"",
        )),
        text => Ok(text),
    };
    let change = LimitsChange {
        size: get("size")?,
        age: get("age")?,
        free: get("free")?,
        grace_size: get("grace_size")?,
        grace_age: get("grace_age")?,
    };
    let configured = edit.state.configured_limits;
    let old = edit.state.catalog.limits.unwrap_or(configured);
    // An omitted key takes its configured value, unless the stream is unlimited in that respect.
    let defaults = Limits {
        bytes: old.bytes.and(configured.bytes),
        seconds: old.seconds.and(configured.seconds),
        free_bytes: old.free_bytes.and(configured.free_bytes),
        ..configured
    };
    let limits = change
        .apply(defaults, None)
        .map_err(|(key, error)| InvalidValue::of(key, error))?;
    let is_lower =
        |new: Option<u64>, old: Option<u64>| new.unwrap_or(u64::MAX) < old.unwrap_or(u64::MAX);
    let may_purge = is_lower(limits.bytes, old.bytes)
        || is_lower(limits.seconds, old.seconds)
        || limits.free_bytes > old.free_bytes;
    let steps = vec![Step::SetRetention(Some(limits))];
    Ok(Resolved::new(describe_limits(limits), steps).warn_if(
        may_purge,
        "binlog beyond these limits is purged. Give them to `kingbus retention set --dry-run` to see which",
    ))
}

pub(super) fn resolve_row_index(edit: &Edit<'_>) -> Result<Resolved, InvalidValue> {
    let patterns: String = edit.require("tables")?;
    let selection: Selection = patterns
        .parse()
        .map_err(|error| InvalidValue::of("tables", error))?;
    if selection.is_all() {
        let text = "give at least one pattern, or *.* for all tables";
        return Err(InvalidValue::of("tables", text));
    }
    let keys = describe_row_index(&patterns);
    Ok(Resolved::new(keys, vec![Step::SetRowIndex(Some(patterns))]))
}

fn parse_delay(text: &str) -> Result<u64, InvalidValue> {
    match duration::parse_ms(text).map_err(|error| InvalidValue::of("after", error))? {
        ..1_000 => Err(InvalidValue::of(
            "after",
            "must be at least 1s, or \"never\"",
        )),
        ms => Ok(ms),
    }
}

fn describe_policy(policy: Policy) -> Values {
    let after = match policy.after_ms {
        None => NEVER.to_owned(),
        Some(ms) if ms % 1_000 == 0 => duration::exact(ms / 1_000),
        Some(ms) => format!("{ms} ms"),
    };
    let mut keys = values(json!({
        "after": after,
        "promote": policy.promotes,
        "attach_old_source": policy.attaches,
    }));
    // Release 1.2 refuses a file that has this key.
    if policy.allows_data_loss {
        keys.insert("allow_data_loss".to_owned(), true.into());
    }
    keys
}

fn describe_limits(limits: Limits) -> Values {
    let limit = |text: Option<String>| text.unwrap_or_else(|| "none".to_owned());
    values(json!({
        "size": limit(limits.bytes.map(size::exact)),
        "age": limit(limits.seconds.map(duration::exact)),
        "free": limit(limits.free_bytes.map(size::exact)),
        "grace_size": size::exact(limits.held_bytes),
        "grace_age": duration::exact(limits.held_seconds),
    }))
}

fn describe_row_index(patterns: &str) -> Values {
    values(json!({ "tables": patterns }))
}
