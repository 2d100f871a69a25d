//! Models the locks that backup tools take on a whole server, and the loading of a dump.

use kingbus_mysql::Lock;
use kingbus_source::Reply;

use super::commits::Work;
use super::{Server, SessionId, Version, error, syntax_error};

impl Server {
    /// Starts loading a dump with the GTIDs that it has, which sets `gtid_purged` before the first row. On
    /// MariaDB it sets `gtid_slave_pos`, and leaves the binlog state empty.
    pub fn begin_load(&mut self) {
        if self.is_mariadb() {
            self.replicated = self.executed.clone();
        } else {
            self.assign("super_read_only", "OFF");
        }
        self.channels.clear();
        self.purged = self.executed.clone();
        self.filtered = self.executed.clone();
    }

    pub fn end_load(&mut self) {
        self.filtered.subtract(&self.purged);
        self.assign(self.options.version.fence_variable(), "ON");
    }

    pub fn was_loaded(&self) -> bool {
        !self.purged.is_empty()
    }

    /// Whether some session holds this lock.
    pub fn is_locked(&self, lock: Lock) -> bool {
        self.sessions.values().any(|one| one.lock == Some(lock))
    }

    /// Executes a statement that takes or releases a lock, or returns `None` if it is another one.
    pub(super) fn lock_statement(
        &mut self,
        id: SessionId,
        sql: &str,
    ) -> Option<Result<Option<Work>, Reply>> {
        let lock = match sql {
            "FLUSH TABLES WITH READ LOCK" => return Some(Ok(Some(Work::Locking))),
            "LOCK INSTANCE FOR BACKUP" | "UNLOCK INSTANCE"
                if self.options.version <= Version::V5_7 =>
            {
                return Some(Err(syntax_error()));
            }
            "LOCK INSTANCE FOR BACKUP" => Some(Lock::Backup),
            "UNLOCK TABLES" | "UNLOCK INSTANCE" => None,
            _ => return None,
        };
        self.session(id).lock = lock;
        Some(Ok(None))
    }

    pub(super) fn check_applier_may_stop(&self) -> Result<(), Reply> {
        let text = "Cannot stop the replica SQL thread while the instance is locked for backup";
        (!self.is_locked(Lock::Backup))
            .then_some(())
            .ok_or_else(|| error(3857, text))
    }
}
