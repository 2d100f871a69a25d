//! Models how commits that wait for semi-sync keep new logins out.

use kingbus_source::Reply;

use super::commits::Work;
use super::sessions::Session;
use super::{Server, SessionId, Slots, Version};

pub const GRANT: &str = "GRANT SELECT ON d.* TO app";

impl Server {
    /// Returns the slots that are left. A waiting commit keeps its slot even after its client has gone.
    pub fn free_slots(&self) -> Slots {
        if self.slots == Slots::None || self.sessions.len() > self.max_connections {
            Slots::None
        } else if self.sessions.len() == self.max_connections {
            Slots::Reserved
        } else {
            self.slots
        }
    }

    /// Starts [`GRANT`], and returns its reply unless it has to wait.
    pub fn grant(&mut self, id: SessionId) -> Option<Reply> {
        self.begin_work(id, GRANT, Work::Queued { duration_ms: 0 })
    }

    /// Whether a `GRANT` waits with the ACL lock held. The model's owner must then delay every login.
    pub fn blocks_logins(&self) -> bool {
        let holds_lock = |session: &Session| {
            matches!(session.work, Some(Work::Committing(_))) && session.statement == GRANT
        };
        self.options.version > Version::V5_7 && self.sessions.values().any(holds_lock)
    }

    /// Whether the owner must also delay this statement on an open connection.
    pub fn blocks_statement(&self, sql: &str) -> bool {
        sql.starts_with("SHOW GLOBAL VARIABLES") && self.blocks_logins()
    }
}
