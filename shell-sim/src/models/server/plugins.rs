//! Models the installation of plugins, and a clone. The model's owner plays the transfer.

use kingbus_binlog::gtid::GtidSet;
use kingbus_source::Reply;

use super::statements::Outcome;
use super::{Server, SessionId, Version, error, rows};

pub(super) const DONORS: &str = "clone_valid_donor_list";

/// The row of `performance_schema.clone_status`.
#[derive(Debug)]
pub(super) struct CloneStatus {
    began_ms: u64,
    is_completed: bool,
}

impl Server {
    /// Executes `INSTALL PLUGIN`, or returns `None` if it names another plugin.
    pub(super) fn install_plugin(&mut self, id: SessionId, name: &str) -> Option<Outcome> {
        let options = &self.options;
        let is_installed = match name {
            "clone" if options.version > Version::V5_7 => options.has_clone,
            "rpl_semi_sync_source" | "rpl_semi_sync_master" => options.has_semi_sync,
            _ => return None,
        };
        if let Err(refused) = self.check_writable(id) {
            return Some(Err(refused));
        }
        if is_installed {
            return Some(Err(error(
                1125,
                format!("Function '{name}' already exists"),
            )));
        }
        self.options.has_clone |= name == "clone";
        self.options.has_semi_sync |= name != "clone";
        self.load_plugin_variables();
        Some(Ok(None))
    }

    /// Starts `CLONE INSTANCE`, which erases the data and the binlog.
    pub fn begin_clone(&mut self, id: SessionId, donor: &str) -> Result<(), Reply> {
        self.check_writable(id)?;
        if !self.variable(DONORS).split(',').any(|one| one == donor) {
            return Err(error(3869, "The donor is not in clone_valid_donor_list"));
        }
        self.reset_binlog();
        self.data.databases.clear();
        self.set_rows(&GtidSet::new());
        self.clone = Some(CloneStatus {
            began_ms: super::FIRST_SECOND * 1_000 + self.now_ms,
            is_completed: false,
        });
        Ok(())
    }

    /// Ends the transfer, and shuts down. The donor's channels and plugins replace the server's own, and its
    /// persisted variables remain.
    pub fn end_clone(&mut self, donor: &Server) {
        self.kill();
        self.data = donor.data.clone();
        self.record_gtids(GtidSet::new(), donor.executed.clone());
        self.set_rows(&donor.rows());
        self.channels = donor.channels.clone();
        for channel in &mut self.channels {
            channel.halt();
            channel.discard_relay_log();
        }
        self.options.has_clone = donor.options.has_clone;
        self.options.has_semi_sync = donor.options.has_semi_sync;
        self.clone.as_mut().expect("it has begun").is_completed = true;
    }

    /// Answers a query about plugins, or returns `None` if it is another one.
    pub(super) fn plugin_query(&self, sql: &str) -> Option<Reply> {
        if sql.starts_with("SELECT PLUGIN_NAME, PLUGIN_LIBRARY FROM information_schema.plugins ") {
            let semi_sync = ["rpl_semi_sync_source", "semisync_source.so"];
            let all = [
                (self.options.has_clone, ["clone", "mysql_clone.so"]),
                (self.options.has_semi_sync, semi_sync),
            ];
            let active = all.into_iter().filter(|(is_active, _)| *is_active);
            let active = active.map(|(_, row)| row.map(str::to_owned).to_vec());
            return Some(rows(&["name", "library"], active.collect()));
        }
        if !sql.ends_with("STATE, ERROR_MESSAGE FROM performance_schema.clone_status") {
            return None;
        }
        if !self.options.has_clone {
            return Some(error(1146, "Table 'clone_status' doesn't exist"));
        }
        let row = |status: &CloneStatus| {
            let state = if status.is_completed {
                "Completed"
            } else {
                "Failed"
            };
            vec![status.began_ms.to_string(), state.to_owned(), String::new()]
        };
        let status = self.clone.iter().map(row);
        Some(rows(&["began", "STATE", "ERROR_MESSAGE"], status.collect()))
    }
}
