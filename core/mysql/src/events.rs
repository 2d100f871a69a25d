//! Lists scheduled events, and changes their status without changing their definer or their collation.

use kingbus_base::sql::identifier;
use kingbus_log::state::source_events::EventName;
use kingbus_source::Release;
use serde::{Deserialize, Serialize};

use crate::observation::Observation;

/// The events of a server with more are not recorded. Each takes 11 bytes in every checkpoint.
pub const EVENTS_MAX: usize = 10_000;

pub(crate) const ALL_EVENTS: &str = "SELECT EVENT_SCHEMA, EVENT_NAME, DEFINER, STATUS, \
    CHARACTER_SET_CLIENT, COLLATION_CONNECTION, @@GLOBAL.event_scheduler FROM information_schema.events";

/// The scheduled events of a server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Events {
    pub all: Vec<Event>,
    pub is_scheduler_on: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    pub name: EventName,
    /// `user@host`, or a role.
    pub definer: String,
    pub status: EventStatus,
    /// The `character_set_client` and the `collation_connection` with which its body runs.
    pub charset: [String; 2],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventStatus {
    Enabled,
    Disabled,
    /// It is disabled because it was created or changed through replication.
    Replicated,
}

impl Events {
    /// Parses the result of [`ALL_EVENTS`].
    pub(crate) fn parse(rows: &[Vec<String>]) -> Option<Events> {
        let mut events = Events::default();
        for row in rows {
            let [
                database,
                name,
                definer,
                status,
                client,
                collation,
                scheduler,
            ] = row.as_slice()
            else {
                return None;
            };
            events.is_scheduler_on = scheduler == "ON";
            events.all.push(Event {
                name: (database.clone(), name.clone()),
                definer: definer.clone(),
                charset: [client.clone(), collation.clone()],
                status: match status.as_str() {
                    "ENABLED" => EventStatus::Enabled,
                    "DISABLED" => EventStatus::Disabled,
                    _ => EventStatus::Replicated,
                },
            });
        }
        Some(events)
    }
}

impl Event {
    /// Returns the statements that apply a clause such as `ENABLE`. The event would otherwise get the
    /// account and the character set of the session.
    pub fn alter(&self, clause: &str) -> Vec<String> {
        let definer = match self.definer.rsplit_once('@').unwrap_or((&self.definer, "")) {
            (role, "") => identifier(role),
            (user, host) => format!("{}@{}", identifier(user), identifier(host)),
        };
        let [database, name] = [&self.name.0, &self.name.1].map(|name| identifier(name));
        let alter = format!("ALTER DEFINER = {definer} EVENT {database}.{name} {clause}");
        let [client, collation] = self.charset.each_ref().map(|name| identifier(name));
        // The server would misread other names in the event's character set.
        let client = if alter.is_ascii() {
            &*client
        } else {
            "utf8mb4"
        };
        vec![
            format!("SET character_set_client = {client}, collation_connection = {collation}"),
            alter,
            "SET character_set_client = utf8mb4, collation_connection = utf8mb4_general_ci"
                .to_owned(),
        ]
    }
}

impl Observation {
    /// Returns the privilege that [`can_set_definer`](Self::can_set_definer) looks for on this server.
    pub fn definer_privilege(&self) -> &'static str {
        match self.release() {
            _ if self.is_mariadb() => "SET USER",
            release if release >= Release([8, 2, 0]) => "SET_ANY_DEFINER",
            release if release.has_dynamic_privileges() => "SET_USER_ID",
            _ => "SUPER",
        }
    }

    /// Whether the account may name another one as a definer.
    pub fn can_set_definer(&self) -> bool {
        let names = ["ALL PRIVILEGES", "SUPER", self.definer_privilege()];
        names.iter().any(|name| self.privileges.contains(*name))
    }
}
