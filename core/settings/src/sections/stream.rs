//! Handles a stream's port, quota and number of copies.

use kingbus_api::input::{is_unlimited, size};
use kingbus_base::invalid::InvalidValue;
use kingbus_host::COPIES_DEFAULT;
use serde_json::json;

use super::{Edit, Resolved, values};
use crate::{Kind, Registration, RegistryStep, Section, State, Step, Values};

pub(super) fn stored(state: &State<'_>) -> Option<(Section, Values)> {
    let keys = match state.registration {
        Registration::Default => Values::new(),
        Registration::Missing => return None,
        Registration::Existing(stream) => {
            describe(stream.port, stream.placement.quota_bytes, stream.copies)
        }
    };
    Some((Section::of(Kind::Stream), keys))
}

pub(super) fn resolve(edit: &Edit<'_>) -> Result<Resolved, InvalidValue> {
    let port = edit.get("listen_port")?.filter(|port| *port > 0);
    let quota_bytes = edit
        .get::<String>("quota")?
        .filter(|text| !is_unlimited(text))
        .map(|text| size::parse_limit(&text))
        .transpose()
        .map_err(|error| InvalidValue::of("quota", error))?;
    let copies = edit.get("copies")?.unwrap_or(COPIES_DEFAULT);
    let keys = describe(port, quota_bytes, copies);
    let stream = match edit.state.registration {
        Registration::Existing(stream) => stream,
        Registration::Missing => {
            let step = RegistryStep::Create {
                port: port.unwrap_or(0),
                quota_bytes: quota_bytes.unwrap_or(0),
                copies: Some(copies).filter(|copies| *copies != COPIES_DEFAULT),
            };
            return Ok(Resolved::new(keys, vec![Step::Registry(step)]));
        }
        Registration::Default => {
            let key = edit.given.keys().next().map_or("", String::as_str);
            return Err(InvalidValue::of(
                key,
                "does not apply to the stream 'default'",
            ));
        }
    };
    if copies < stream.copies && !edit.prune {
        let text = format!(
            "going from {} to {copies} deletes copies. Add --prune",
            stream.copies
        );
        return Err(InvalidValue::of("copies", text));
    }
    let mut steps = Vec::new();
    if (port, quota_bytes) != (stream.port, stream.placement.quota_bytes) {
        steps.push(Step::Registry(RegistryStep::Set {
            port: port.unwrap_or(0),
            quota_bytes: quota_bytes.unwrap_or(0),
        }));
    }
    if copies != stream.copies {
        steps.push(Step::Registry(RegistryStep::SetCopies(copies)));
    }
    Ok(Resolved::new(keys, steps))
}

fn describe(port: Option<u16>, quota_bytes: Option<u64>, copies: usize) -> Values {
    values(json!({
        "listen_port": port,
        "quota": quota_bytes.map(size::exact),
        "copies": copies,
    }))
}
