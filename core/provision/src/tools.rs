//! Describes the programs that dump a server and load the dump.

use kingbus_log::state::failover_state::Server;
use kingbus_source::Release;

/// The programs of one flavor on this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tools {
    pub dump: String,
    pub client: String,
    /// That of the dump tool.
    pub release: Release,
}

/// A dump of the donor that is piped into the client. The shell adds the connection options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dump {
    pub donor: Server,
    pub tools: Tools,
    pub dump_options: Vec<&'static str>,
}

impl Dump {
    /// A dump that was cut off between two statements looks whole, except that it does not end with this.
    pub const LAST_LINE: &str = "-- Dump completed";

    /// The header ends here. After it, a routine or a comment could imitate any of its statements.
    pub const FIRST_DATABASE: &str = "\n-- Current Database: ";

    /// The options of the client that loads a dump.
    pub const CLIENT_OPTIONS: [&str; 4] = [
        "--init-command=SET SESSION sql_log_bin = 0",
        "--default-character-set=utf8mb4",
        "--max-allowed-packet=1G",
        "--binary-mode",
    ];

    /// Returns options that read every definition, but no rows, and take no lock.
    pub fn trial_options(&self) -> Vec<&'static str> {
        let mut options = vec![
            "--all-databases",
            "--no-data",
            "--skip-lock-tables",
            "--routines",
            "--events",
        ];
        options
            .extend((!self.tools.release.flavor().is_mariadb()).then_some("--set-gtid-purged=OFF"));
        options
    }
}
