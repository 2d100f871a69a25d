//! Turns observations into comparable values, without UUIDs, IDs, ports, ages and message texts.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_harness::mysqld::Version;
use kingbus_mysql::{Channel, Observation};

/// Values by name.
pub(crate) type View = BTreeMap<String, String>;

/// Of the semi-sync plugin's variables and counters, the model has only those that the reconciler reads.
const SEMI_SYNC: [&str; 8] = [
    "enabled",
    "timeout",
    "wait_point",
    "wait_no_replica",
    "wait_for_replica_count",
    "status",
    "clients",
    "wait_sessions",
];

pub(crate) fn set(view: &mut View, name: &str, value: impl ToString) {
    view.insert(name.to_owned(), value.to_string());
}

fn is_compared(name: &str) -> bool {
    match name.strip_prefix("rpl_semi_sync_source_") {
        Some(name) => SEMI_SYNC.contains(&name),
        None => !matches!(name, "server_id" | "uptime") && !name.starts_with("com_xa_"),
    }
}

/// Adds what a statement has changed by the time it returns.
pub(crate) fn add_settings(view: &mut View, seen: &Observation, version: Version) {
    // The model of 9.7 is also compared with 9.6, which the gate can install.
    let series = if version == Version::V9_6 {
        "9.".to_owned()
    } else {
        version.to_string()
    };
    assert!(seen.version.starts_with(&series), "{}", seen.version);
    set(view, "version", version);
    set(view, "account", &seen.account);
    for (name, value) in seen.variables.iter().filter(|(name, _)| is_compared(name)) {
        set(view, name, value);
    }
    let is_persisted = |name: &&String| seen.persisted.iter().any(|all| all.contains_key(*name));
    let own: Vec<_> = seen
        .misdated
        .iter()
        .flatten()
        .filter(is_persisted)
        .collect();
    let values = [
        ("persisted", format!("{:?}", seen.persisted)),
        ("set at runtime", format!("{:?}", seen.set_at_runtime)),
        ("set by kingbus", format!("{own:?}")),
        ("old semi-sync", seen.has_old_semi_sync.to_string()),
        ("privileges", format!("{:?}", seen.privileges)),
        ("group", format!("{:?}", seen.group)),
        ("disabled events", format!("{:?}", seen.disabled_events)),
        ("sees channels", seen.channels.is_some().to_string()),
        ("sees sessions", seen.sessions.is_some().to_string()),
    ];
    view.extend(values.map(|(name, value)| (name.to_owned(), value)));
}

/// Adds what the server's threads change in the background. `role` names a session.
pub(crate) fn add_activity(view: &mut View, seen: &Observation, role: impl Fn(u64) -> String) {
    for (name, value) in seen.status.iter().filter(|(name, _)| is_compared(name)) {
        set(view, name, value);
    }
    let gtids = [&seen.executed, &seen.purged]
        .map(|set| set.to_string().replace(&seen.uuid.to_string(), "own"));
    set(view, "executed and purged", format!("{gtids:?}"));
    set(view, "lock", format!("{:?}", seen.lock));
    set(view, "unchecked", format!("{:?}", seen.unchecked));
    set(view, "uses XA", seen.uses_xa());
    set(
        view,
        "prepared",
        format!("{:?}", seen.open_writes.map(|open| open.prepared > 0)),
    );
    set(view, "binlog filters", format!("{:?}", seen.binlog_filters));
    set(
        view,
        "lock holder",
        seen.lock_holder.map_or("none".to_owned(), &role),
    );
    for channel in seen.channels.iter().flatten() {
        let code = |error: &Option<String>| Some(error.as_ref()?.split(':').next()?.to_owned());
        let normalized = Channel {
            receiver_error: code(&channel.receiver_error),
            applier_error: code(&channel.applier_error),
            ..channel.clone()
        };
        set(
            view,
            &format!("channel {:?}", channel.name),
            format!("{normalized:?}"),
        );
    }
    // The test itself is connected as root.
    let sessions = seen
        .sessions
        .iter()
        .flatten()
        .filter(|one| !one.client.starts_with("root@"));
    let sessions = sessions.map(|one| {
        let user = one.client.split('@').next().unwrap_or_default();
        let verb = one.statement.split(' ').next().unwrap_or_default();
        let (role, killed, writing) = (role(one.id), one.is_killed, one.writing_s.is_some());
        format!("{role} ({user}): killed {killed}, writing {writing}, statement `{verb}`")
    });
    let mut sessions: Vec<String> = sessions.collect();
    sessions.sort();
    set(view, "sessions", sessions.join("; "));
}

pub(crate) fn differences(model: &View, real: &View) -> String {
    let names: BTreeSet<&String> = model.keys().chain(real.keys()).collect();
    let different = names
        .into_iter()
        .filter(|name| model.get(*name) != real.get(*name));
    let lines = different.map(|name| {
        let [model, real] =
            [model, real].map(|view| view.get(name).map_or("(absent)", String::as_str));
        format!("  {name}\n    model: {model}\n    real:  {real}\n")
    });
    lines.collect()
}
