//! Models the status of scheduled events. None of them runs, and a replica's status never changes.

use kingbus_mysql::EventStatus;

use super::statements::Outcome;
use super::{Change, Server, SessionId, error, rows};

const LIST: &str = "SELECT EVENT_SCHEMA, EVENT_NAME, DEFINER, STATUS, ";

impl Server {
    /// Returns `None` unless the statement lists all events or enables one.
    pub(super) fn event_statement(&mut self, id: SessionId, sql: &str) -> Option<Outcome> {
        if sql.starts_with(LIST) && !sql.contains(" WHERE ") {
            let definer = format!("{}@%", self.sessions[&id].user);
            let visible = self.events.iter().filter(|_| self.has(id, "EVENT"));
            let all = visible.map(|(name, status)| {
                let status = match status {
                    EventStatus::Enabled => "ENABLED",
                    EventStatus::Disabled => "DISABLED",
                    EventStatus::Replicated => "SLAVESIDE_DISABLED",
                };
                let row = ["d", name, &definer, status, "utf8mb4", "utf8mb4_bin", "ON"];
                row.map(str::to_owned).to_vec()
            });
            return Some(Err(rows(&[""; 7], all.collect())));
        }
        if sql.starts_with("SET character_set_client = ") {
            return Some(Ok(None));
        }
        let (_, rest) = sql
            .strip_prefix("ALTER DEFINER = ")?
            .split_once(" EVENT `d`.`")?;
        let name = rest.strip_suffix("` ENABLE")?;
        if !self.has(id, "EVENT") {
            return Some(Err(error(1044, "Access denied for user to database 'd'")));
        }
        Some(self.change_data(id, |server| {
            let status = server.events.get_mut(name);
            *status.ok_or_else(|| error(1539, "Unknown event"))? = EventStatus::Enabled;
            server.record(id, Change::EventEnabled(name.to_owned()));
            Ok(())
        }))
    }
}
